//! The order, deadlines and progress of a connection, against simulated nodes.

mod delayed_flush;
mod failed_reads;
mod large_reads;
mod leases;
mod statistics;
mod wide_area;

use violet_base::config::Config;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_core::memcached::{BufferAllowance, Buffers, Connection, Context, Options};
use violet_core::outbox::Outbox;
use violet_link::Settings;
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::host::Plan;
use violet_sim::world::network::quiet;
use violet_store::log::Geometry;

const STRICT: &str = "consistency=strict data=yes";
const BACKUPS: &str = "backups=2 replicas=1 data=yes";

/// Three settled nodes with these settings.
fn cluster(settings: &str) -> World {
    cluster_with_links(settings, quiet())
}

fn cluster_with_links(settings: &str, links: Settings) -> World {
    cluster_with_bugs(settings, links, Bugs::default())
}

fn cluster_with_bugs(settings: &str, links: Settings, bugs: Bugs) -> World {
    // Few partitions settle faster.
    let settings = format!("{settings} partitions-log2=6");
    let flag = |name: &str| {
        settings.split(' ').find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    };
    let config = Config::load(None, |_| None, flag).unwrap();
    let plan = Plan { config, skew_nanos: 0, bugs, is_mixed: false };
    let mut world = World::new(1, vec![plan; 3], 3, links).with_geometry(Geometry::SMALL);
    (0..3).for_each(|node| world.start(node));
    world.run_for(Duration::from_secs(10));
    world
}

/// Lines that are separated by `; `.
fn text(lines: &str) -> Vec<u8> {
    (lines.replace("; ", "\r\n") + "\r\n").into()
}

fn packet(opcode: u8, extra_bytes: u8, key: &str) -> Vec<u8> {
    let head =
        [0x80, opcode, 0, key.len() as u8, extra_bytes, 0, 0, 0, 0, 0, 0, extra_bytes + key.len() as u8];
    [&head[..], &vec![0; 12 + usize::from(extra_bytes)], key.as_bytes()].concat()
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|key| format!("k{key}"))
}

fn key_line(verb: &str, count: usize) -> Vec<u8> {
    text(&format!("{verb} {}", keys(count).collect::<Vec<_>>().join(" ")))
}

/// A connection that has taken this input and gets no replies, and the number of requests that it has started.
fn unanswered(world: &World, input: &[u8]) -> (Connection, u64) {
    let process = world.hosts[0].process.as_ref().unwrap();
    let before = process.metrics.total(Metric::InternalRequests);
    let options = Options::new(world.hosts[0].config(), Instant::ZERO, 0);
    let context =
        Context { node: &process.node, options: &options, connections: 1, allowance: BufferAllowance::Ample };
    let mut connection = Connection::new(before, world.now);
    connection.receive(world.now, input);
    connection.advance(&context, world.now, &mut Outbox::new(process.metrics.sheet()), &mut Vec::new());
    (connection, process.metrics.total(Metric::InternalRequests) - before)
}

/// The replies to this input, and the milliseconds that they took.
fn run(world: &mut World, input: &[u8]) -> (String, u128) {
    let (started, session) = (world.now, world.send_memcached(0, input));
    while !world.sessions[session].is_closed {
        world.run_for(Duration::from_millis(10));
    }
    (String::from_utf8_lossy(&world.sessions[session].received).into(), world.now.since(started).as_millis())
}

/// Compares the replies of a node. Lines are separated by `; `.
#[track_caller]
fn check(world: &mut World, node: usize, lines: &str, expected: &str) {
    assert_eq!(together(world, &[(node, lines)]), [expected], "{lines}");
}

/// The replies to connections that send their lines to their nodes at the same time.
fn together(world: &mut World, inputs: &[(usize, &str)]) -> Vec<String> {
    let sessions: Vec<_> =
        inputs.iter().map(|(node, lines)| world.send_memcached(*node, &text(lines))).collect();
    while !sessions.iter().all(|session| world.sessions[*session].is_closed) {
        world.run_for(Duration::from_millis(10));
    }
    let lines =
        |it: usize| String::from_utf8_lossy(&world.sessions[it].received).trim_end().replace("\r\n", "; ");
    sessions.into_iter().map(lines).collect()
}

#[test]
fn only_the_commands_that_the_order_allows_overlap() {
    // The requests that start at once with full, barriers and per-key.
    let mut cases = vec![
        (text("get a b a; mn; mg c"), [4, 4, 4]),
        (text("set a 0 0 1; x; get b; ms c 1 T9; x"), [1, 3, 3]),
        (text("set a 0 0 1; x; get a; get b"), [1, 1, 1]),
        (text("delete a; md b; mn; delete c; incr d 1"), [1, 3, 4]),
        (text("decr a 1; ma b MD; decr a 1"), [1, 2, 2]),
        (text("incr a 1; incr a 1; ma b; incr a 1"), [2, 4, 4]),
        (text("set a 0 0 1; x; set b 0 0 1; x; set a 0 -1 1; x"), [1, 2, 2]),
        (text("cas a 0 0 1 7; x; ms b 1 C7; x; add c 0 0 1; x"), [1, 2, 3]),
        (text("md a; md b C7"), [1, 1, 2]),
        (text("set a 0 0 1; x; stats; set b 0 0 1; x"), [1, 1, 2]),
    ];
    let barriers = "delete b noreply|add b 0 0 1; x|replace b 0 0 1; x|cas b 0 0 1 7; x|append b 0 0 1; x|\
        prepend b 0 0 1; x|incr b 1|decr b 1|touch b 9|set b 0 -1 1; x|set b 0 2592001 1; x|md b q|ma b|\
        ms b 1 C7; x|ms b 1 ME; x|ms b 1 MA; x";
    for barrier in barriers.split('|') {
        for plain in ["set a 0 0 1; x", "get a"] {
            cases.push((text(&format!("{plain}; {barrier}")), [1, 1, 2]));
            cases.push((text(&format!("{barrier}; {plain}")), [1, 1, 2]));
        }
    }
    cases.extend(["get a; gat 9 b", "get a; mg b T9"].map(|lines| (text(lines), [1, 1, 2])));
    for (opcode, extra_bytes) in [(0x12, 8), (0x14, 0), (0x15, 20), (0x19, 0), (0x1e, 4)] {
        cases.push(([packet(0x11, 8, "a"), packet(opcode, extra_bytes, "b")].concat(), [1, 1, 2]));
    }
    for (settings, column) in
        [(STRICT, 0), (BACKUPS, 0), ("memcached-order=full", 0), ("", 1), ("memcached-order=per-key", 2)]
    {
        // A quorum read is never answered locally.
        let is_strict = settings.contains("data");
        let world = cluster(&format!("{settings}{}", if is_strict { "" } else { " read-rule=quorum" }));
        for (input, expected) in &cases {
            assert_eq!(unanswered(&world, input).1, expected[column], "{settings}: {}", input.escape_ascii());
        }
    }
}

#[test]
fn replies_are_held_for_one_nearby_round_and_only_while_more_are_expected() {
    let mut world = cluster("");
    run(&mut world, &text(&format!("set a 0 0 1; x; set long 0 0 50000; {}", "x".repeat(50_000))));
    for lines in
        ["get a", "get a; get a; get absent", "get a; set b 0 0 1 noreply; x", "get long; set b 0 0 1; x"]
    {
        let mut connection = unanswered(&world, &text(lines)).0;
        assert!(connection.hold_output(world.now).is_none() && !connection.output().is_empty(), "{lines}");
    }
    let mut connection = unanswered(&world, &text("get a; set b 0 0 1; x")).0;
    let until = connection.hold_output(world.now).unwrap();
    assert_eq!(until.since(world.now).as_millis(), 4);
    assert_eq!(
        [until - Duration::from_micros(1), until].map(|now| connection.hold_output(now)),
        [Some(until), None]
    );
}

#[test]
fn replies_behind_a_write_keep_their_order_beyond_the_limit_of_the_backlog() {
    let (mut world, value) = (cluster(""), "x".repeat(3_000));
    run(&mut world, &text(&format!("set a 0 0 3000; {value}")));
    let input = format!("set b 0 0 1; x; {}", "get a absent; ".repeat(60)).repeat(2) + "version";
    let held_bytes = unanswered(&world, &text(&input)).0.held_bytes();
    assert!((48 << 10..200 << 10).contains(&held_bytes), "{held_bytes}");
    let expected =
        format!("STORED\r\n{}", format!("VALUE a 0 3000\r\n{value}\r\nEND\r\n").repeat(60)).repeat(2);
    assert!(run(&mut world, &text(&input)).0.starts_with(&expected));
}

#[test]
fn merged_commands_get_the_replies_of_separate_ones() {
    let input = text(
        "incr a 1; incr a 1; set a 1 0 1; x; set b 0 0 1; y; set a 2 0 1 noreply; 4; set a 3 0 1; 5; \
         incr a 1; incr b 1; incr a 18446744073709551615; incr b 1; incr a 10; decr a 99; decr a 1; \
         ma c v; ma c N0 J7 v; ma c N9 J1 D3 v t; ma d N-1 J7 v; ma d N-1 J7 v; get a b c d",
    );
    for (settings, merged) in [("", 7), ("memcached-order=per-key", 7), (STRICT, 3), (BACKUPS, 3)] {
        // With per-key order, what is merged depends on where the keys are.
        let mut world = cluster(&format!("{settings} partitions-log2=11"));
        let separate = run(&mut cluster(&format!("{settings} batch-execution=split")), &input).0;
        assert_eq!(run(&mut world, &input).0, separate, "{settings}");
        assert_eq!(
            world.hosts[0].process.as_ref().unwrap().metrics.total(Metric::MemcachedMerged),
            merged,
            "{settings}"
        );
    }
}

#[test]
fn only_the_last_merged_set_has_the_items_token() {
    let mut world = cluster("");
    let replies = run(&mut world, &text("ms a 1 c; x; ms a 1 c; y")).0;
    let deletes = replies.lines().map(|line| run(&mut world, &text(&format!("md a C{}", &line[4..]))).0);
    assert_eq!(deletes.collect::<String>(), "EX\r\nHD\r\n");
}

#[test]
fn merged_commands_time_out_together() {
    let mut world = cluster(STRICT);
    (1..3).for_each(|node| world.pause(node));
    let (replies, ms) = run(&mut world, &text("incr a 1; incr a 2; incr a 3"));
    assert_eq!((replies.matches("timeout").count(), ms / 100), (3, 30));
}

#[test]
fn pipelined_increments_stay_exact_and_ordered_under_packet_loss() {
    let mut links = quiet();
    links.apply(&Settings::parse_change("loss=2%").unwrap());
    for sent_requests_are_merged in [false, true] {
        let mut world = cluster_with_bugs("", links, Bugs { sent_requests_are_merged, ..Bugs::default() });
        let input: Vec<_> = (0..2_000).flat_map(|it| text(&format!("ma k{} N0 J0 v", it % 20))).collect();
        let replies = run(&mut world, &input).0;
        let is_exact =
            replies.lines().filter_map(|line| line.parse::<u32>().ok()).eq((0..2_000).map(|it| it / 20));
        assert_eq!(is_exact, !sent_requests_are_merged);
    }
}

#[test]
fn a_command_has_one_deadline() {
    let packets = |opcode, extra_bytes| keys(200).flat_map(|key| packet(opcode, extra_bytes, &key)).collect();
    let inputs = [
        key_line("get", 200),
        key_line("gats 9", 200),
        keys(200).flat_map(|key| text(&format!("mg {key} v q"))).collect(),
        packets(0x0d, 0),
        packets(0x1e, 4),
    ];
    for settings in ["replicas=1 suspect-after-ms=5000", STRICT, BACKUPS] {
        for input in &inputs {
            let mut world = cluster(settings);
            (1..3).for_each(|node| world.pause(node));
            let (replies, ms) = run(&mut world, input);
            assert_eq!(replies.contains("timeout"), input.starts_with(b"mg"), "{settings}: {replies}");
            assert!(!replies.contains("END"), "{settings}: {replies}");
            assert!((3_000..3_100).contains(&ms), "{settings}: {ms} ms for {}", input[..9].escape_ascii());
        }
    }
}

#[test]
fn the_command_after_a_timeout_has_its_own_deadline() {
    let mut world = cluster(STRICT);
    (1..3).for_each(|node| world.pause(node));
    let (replies, ms) = run(&mut world, &text("mg a T9 q; ma b T9; mn"));
    assert_eq!((replies.matches("timeout").count(), replies.ends_with("MN\r\n"), ms / 100), (2, true, 60));
}

#[test]
fn retries_add_up_to_the_deadline_and_distance_does_not() {
    for (delay, reply, times) in [
        ("delay=20ms", "END\r\n", 4_000..20_000),
        ("delay=150ms", "END\r\n", 30_000..60_000),
        ("delay=20ms loss=20%", "", 3_000..10_000),
    ] {
        let mut links = quiet();
        links.apply(&Settings::parse_change(delay).unwrap());
        let (replies, ms) = run(&mut cluster_with_links("replicas=1", links), &key_line("get", 20_000));
        assert!(replies == reply && times.contains(&ms), "{delay}: {replies} after {ms} ms");
    }
}

#[test]
fn the_transfer_of_large_values_does_not_use_up_the_deadline() {
    let mut links = quiet();
    links.apply(&Settings::parse_change("delay=150ms").unwrap());
    let (mut world, value) = (cluster_with_links("replicas=1", links), "x".repeat(100_000));
    run(
        &mut world,
        &keys(100).flat_map(|key| text(&format!("set {key} 0 0 100000; {value}"))).collect::<Vec<_>>(),
    );
    let (replies, ms) = run(&mut world, &key_line("get", 100));
    assert_eq!((replies.matches("VALUE").count(), 5_000 < ms), (100, true), "{ms} ms");
}

#[test]
fn a_large_hit_is_sent_from_its_read_buffer_in_every_protocol() {
    let (mut world, value) = (cluster(""), "0123456789".repeat(10_000));
    run(&mut world, &text(&format!("set k 0 0 100000; {value}")));
    let binary_get = [&[0x80, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1][..], &[0; 12], b"k"].concat();
    let process = world.hosts[0].process.as_ref().unwrap();
    let options = Options::new(world.hosts[0].config(), Instant::ZERO, 0);
    let context =
        Context { node: &process.node, options: &options, connections: 1, allowance: BufferAllowance::Ample };
    for input in [text("get k"), text("mg k s; mg k v s"), binary_get] {
        let copied = unanswered(&world, &input).0.output().to_vec();
        for sent in [0, 5, 50_000, copied.len() - 1, copied.len()] {
            let (mut connection, mut buffers) = (Connection::new(0, world.now), Buffers::default());
            connection.receive(world.now, &input);
            connection.borrow_buffer(&mut buffers);
            connection.advance(
                &context,
                world.now,
                &mut Outbox::new(process.metrics.sheet()),
                &mut buffers.value,
            );
            let parts: Vec<_> = connection.output_parts().collect();
            assert!(parts.concat() == copied && parts[1] == value.as_bytes());
            let attached_end = parts[1].as_ptr_range().end;
            connection.on_sent(world.now, sent);
            connection.return_buffer(&mut buffers);
            assert!(connection.output() == &copied[sent..]);
            assert_eq!(attached_end, buffers.value.as_ptr_range().end);
        }
    }
}

#[test]
fn small_reads_and_writes_add_up_to_progress() {
    let mut world = cluster("");
    run(&mut world, &text(&format!("set k 0 0 500000; {}", "x".repeat(500_000))));
    let [mut upload, mut download] = ["set k 0 0 500000", "get k"].map(|it| unanswered(&world, &text(it)).0);
    for now in (0..100).map(|step| world.now + Duration::from_millis(step * 100)) {
        upload.receive(now, &[0; 4_000]);
        download.on_sent(now, 4_000);
        assert_eq!([upload.is_stalled(now), download.is_stalled(now)], [false; 2]);
    }
    let later = world.now + Duration::from_secs(20);
    assert!(upload.is_stalled(later) && download.is_stalled(later));
}

#[test]
fn a_large_value_takes_no_buffer_while_an_earlier_read_may_need_one() {
    let world = cluster(STRICT);
    let wanted = |lines| unanswered(&world, &text(lines)).0.wanted_bytes(BufferAllowance::Ample);
    assert_eq!(["get a; set b 0 0 500000", "delete a; set b 0 0 500000"].map(wanted), [0, 500_002]);
}

#[test]
fn an_http_request_closes_the_connection() {
    let mut world = cluster("");
    for line in ["POST / HTTP/1.1", "GET /a?b HTTP/1.0", "PRI * HTTP/2.0"] {
        assert_eq!(run(&mut world, &text(&format!("mn; {line}; Host: a; ; set k 0 0 1; x"))).0, "MN\r\n");
    }
    assert_eq!(run(&mut world, &text("get k HTTP/1.1; delete HTTP/1.1")).0, "END\r\nNOT_FOUND\r\n");
}
