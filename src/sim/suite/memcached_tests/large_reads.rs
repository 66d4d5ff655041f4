//! Large reads of one connection run in parallel, within a bound on bytes.

use super::*;

const KEYS: usize = 60;

/// A cluster in which node 0 must forward reads, and the reply to a `get` of all its keys.
fn filled(settings: &str, link: &str, lengths: &[usize]) -> (World, String) {
    let mut links = quiet();
    links.apply(&Settings::parse_change(link).unwrap());
    let (mut world, mut expected) = (cluster_with_links(settings, links), String::new());
    for (key, &length) in keys(KEYS).zip(lengths.iter().cycle()) {
        let value = key.clone() + &"x".repeat(length - key.len());
        assert_eq!(run(&mut world, &text(&format!("set {key} 0 0 {length}; {value}"))).0, "STORED\r\n");
        expected += &format!("VALUE {key} 0 {length}\r\n{value}\r\n");
    }
    (world, expected + "END\r\n")
}

/// Awaits a session's replies. Returns the milliseconds that this took, and the connection's peak memory.
#[track_caller]
fn finish(world: &mut World, session: usize, expected: &str) -> (u128, usize) {
    let started = world.now;
    while !world.sessions[session].is_closed {
        world.run_for(Duration::from_millis(10));
    }
    let session = &world.sessions[session];
    assert!(
        session.received == expected.as_bytes(),
        "{} of {} bytes",
        session.received.len(),
        expected.len()
    );
    (world.now.since(started).as_millis(), session.peak_bytes)
}

#[test]
fn large_reads_share_round_trips_only_while_buffers_are_in_surplus() {
    for settings in ["replicas=1", STRICT, BACKUPS] {
        let (mut world, expected) = filled(settings, "delay=2ms", &[20_000]);
        let [parallel, serial] = [BufferAllowance::Surplus, BufferAllowance::Ample].map(|allowance| {
            let session = world.send_memcached(0, &key_line("get", KEYS).repeat(3));
            world.sessions[session].allowance = allowance;
            finish(&mut world, session, &expected.repeat(3))
        });
        assert!(3 * parallel.0 < serial.0 && serial.1 < 100_000, "{settings}: {parallel:?}, {serial:?}");
    }
}

#[test]
fn replies_of_any_length_keep_their_order_under_packet_loss() {
    let lengths = [17_000, 300_000, 10, 40_000, 16_380, 90_000, 25_000];
    for settings in ["replicas=1", STRICT] {
        let (mut world, expected) = filled(settings, "delay=1ms loss=0.2%", &lengths);
        for allowance in [BufferAllowance::Surplus, BufferAllowance::Ample] {
            let session = world.send_memcached(0, &[key_line("get", KEYS), key_line("gat 0", KEYS)].concat());
            world.sessions[session].allowance = allowance;
            finish(&mut world, session, &expected.repeat(2));
        }
    }
}

#[test]
fn a_client_that_does_not_read_cannot_grow_its_buffers() {
    let (mut world, expected) = filled(STRICT, "delay=1ms", &[100_000]);
    let session = world.send_memcached(0, &key_line("get", KEYS));
    // The wait for a client is no part of the command's timeout.
    world.sessions[session].reads_from = world.now + Duration::from_secs(5);
    let (_, peak_bytes) = finish(&mut world, session, &expected);
    // The output's capacity may be twice its length.
    assert!(peak_bytes <= 2 << 20, "{peak_bytes}");
}

#[test]
fn parallel_reads_do_not_time_out_in_their_own_queue() {
    let (mut world, expected) = filled("replicas=1", "delay=20ms rate=10Mbit", &[70_000]);
    let sessions: Vec<_> = (0..12).map(|_| world.send_memcached(0, &key_line("get", KEYS))).collect();
    for session in sessions {
        finish(&mut world, session, &expected);
    }
}
