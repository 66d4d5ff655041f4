//! What commands cost when every RTT is 200 ms.

use super::*;
use violet_base::metrics::traffic::FrameKind;
use violet_client::wire::item::key_of;

const RTT_MS: u128 = 200;

fn distant(settings: &str) -> World {
    let mut links = quiet();
    links.apply(&Settings::parse_change("delay=100ms").unwrap());
    let mut world = cluster_with_links(settings, links);
    world.found_configuration();
    world.run_for(Duration::from_secs(20));
    world
}

/// Checks that the commands are answered in one RTT, and returns the replies.
#[track_caller]
fn in_one_rtt(world: &mut World, input: &[u8]) -> String {
    let (replies, ms) = run(world, input);
    assert!((RTT_MS..RTT_MS * 12 / 10).contains(&ms), "{ms} ms");
    replies
}

fn sent_bytes(world: &World, kinds: &[FrameKind]) -> u64 {
    let metrics = world.hosts.iter().map(|host| &host.process.as_ref().unwrap().metrics);
    metrics.flat_map(|metrics| kinds.iter().map(|kind| metrics.sent(*kind).bytes)).sum()
}

#[test]
fn sets_take_one_rtt_and_return_the_stored_token() {
    for settings in ["", "write-rule=quorum"] {
        let world = &mut distant(settings);
        let sets: Vec<_> = keys(32).flat_map(|key| text(&format!("set {key} 0 90 1; x"))).collect();
        assert_eq!(in_one_rtt(world, &sets).matches("STORED").count(), 32);
        for key in keys(8) {
            let stored = in_one_rtt(world, &text(&format!("ms {key} 1 T90 c; y")));
            assert_eq!(run(world, &text(&format!("mg {key} c"))).0, stored);
        }
    }
}

#[test]
fn a_witnessed_value_crosses_twice_and_has_one_expiry() {
    let world = &mut distant("");
    keys(8)
        .for_each(|key| _ = in_one_rtt(world, &text(&format!("set {key} 0 90 8000; {}", "x".repeat(8_000)))));
    world.run_for(Duration::from_secs(1));
    assert!(sent_bytes(world, &[FrameKind::Request, FrameKind::Write]) < 8 * 8_000 * 28 / 10);
    let expiry_at = |node: usize, name: &str| {
        let (node, key) =
            (&world.hosts[node].process.as_ref().unwrap().node, key_of(name.as_bytes()).unwrap());
        node.replica().meta(node.view().partition_of(key.as_bytes()), &key).unwrap().expires_at
    };
    assert!(keys(8).all(|key| (1..3).all(|node| expiry_at(node, &key) == expiry_at(0, &key))));
}

#[test]
fn a_strict_read_takes_one_rtt_and_moves_no_value_even_just_after_its_write() {
    let world = &mut distant(STRICT);
    for (key, bytes) in keys(12).zip([600, 8_000, 100_000].into_iter().cycle()) {
        run(world, &text(&format!("set {key} 0 0 {bytes}; {}", "x".repeat(bytes))));
        let before = sent_bytes(world, &[FrameKind::Reply]);
        assert!(bytes < in_one_rtt(world, &text(&format!("get {key}"))).len());
        assert!(sent_bytes(world, &[FrameKind::Reply]) < before + 600);
    }
}
