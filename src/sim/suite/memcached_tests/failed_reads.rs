//! A text or binary read that fails, or a write with `noreply`, closes its connection.

use super::*;

/// A cluster whose other nodes are paused, a key of n0 with the value `x`, and a key of a paused node.
fn outage() -> (World, String, String) {
    let mut world = cluster("replicas=1 suspect-after-ms=20000 forget-after-ms=60000");
    let view = world.hosts[0].process.as_ref().unwrap().node.view();
    let is_local = |key: &String| view.replicas_of(view.partition_of(key.as_bytes())) == [view.me()];
    let (live, dead) = (keys(100).find(is_local).unwrap(), keys(100).find(|key| !is_local(key)).unwrap());
    drop(view);
    check(&mut world, 0, &format!("set {live} 0 0 1; x"), "STORED");
    (1..3).for_each(|node| world.pause(node));
    (world, live, dead)
}

#[test]
fn the_text_replies_end_before_the_failed_key() {
    for verb in ["get", "gets", "gat 99", "gats 99"] {
        let (mut world, live, dead) = outage();
        let replies = run(&mut world, &text(&format!("mn; {verb} {live} {dead} {live}; mn; get {live}"))).0;
        let lines: Vec<_> = replies.lines().map(|line| line.split(' ').next().unwrap()).collect();
        assert_eq!(lines, ["MN", "VALUE", "x"], "{verb}");
    }
}

#[test]
fn the_binary_replies_end_before_the_failed_key() {
    let gets = [0x00, 0x09, 0x0c, 0x0d].map(|opcode| (opcode, 0));
    for (opcode, extra_bytes) in gets.into_iter().chain([0x1d, 0x1e, 0x23, 0x24].map(|opcode| (opcode, 4))) {
        let (mut world, live, dead) = outage();
        let (hit, nothing) = (packet(0x00, 0, &live), packet(0x0a, 0, ""));
        let input = [&hit[..], &packet(opcode, extra_bytes, &dead), &hit, &nothing].concat();
        assert_eq!(run(&mut world, &input).0, run(&mut world, &hit).0, "{opcode:#x}");
    }
}

#[test]
fn writes_and_meta_commands_keep_their_errors() {
    let (mut world, _, dead) = outage();
    let replies = run(&mut world, &text(&format!("touch {dead} 9; mg {dead} v; mn"))).0;
    assert!(replies.matches("SERVER_ERROR timeout").count() == 2 && replies.ends_with("MN\r\n"), "{replies}");
    assert!(run(&mut world, &packet(0x1c, 4, &dead)).0.contains("timeout"));
}

#[test]
fn no_command_starts_after_a_failed_read() {
    let (mut world, live, dead) = outage();
    check(&mut world, 0, &format!("append {live} 0 0 1 noreply; y; get {dead}; delete {live}"), "");
    check(&mut world, 0, &format!("mg {live} v"), "VA 2; xy");
}

#[test]
fn a_get_and_touch_that_cannot_be_logged_is_no_miss() {
    let script = "nodes 1 data=yes\nmc n0 set k 0 0 1; x\n  STORED\ndisk n0 is read-only\n\
        mc-send n0 set other 0 0 1; x\nrun 5s\nmc n0 mn; gat 9 k; mn\n  MN\n";
    assert_eq!(violet_sim::runs::script::play(script).unwrap(), script);
}

#[test]
fn input_is_discarded_for_a_limited_time_after_the_last_reply() {
    let world = cluster(STRICT);
    let process = world.hosts[0].process.as_ref().unwrap();
    let options = Options::new(world.hosts[0].config(), Instant::ZERO, 0);
    let allowance = BufferAllowance::Ample;
    let context = Context { node: &process.node, options: &options, connections: 1, allowance };
    let advance = |connection: &mut Connection, now| {
        connection.advance(&context, now, &mut Outbox::new(process.metrics.sheet()), &mut Vec::new());
    };
    for client_closes in [false, true] {
        let mut connection = unanswered(&world, &text("mn; get a; set b 0 0 500000")).0;
        let now = world.now + Duration::from_secs(3);
        advance(&mut connection, now);
        assert!(!connection.take_end_of_output(now), "a reply is unsent");
        connection.on_sent(now, "MN\r\n".len());
        assert_eq!([(); 2].map(|()| connection.take_end_of_output(now)), [true, false]);
        connection.receive(now, &text("mn"));
        advance(&mut connection, now);
        assert!(connection.output().is_empty() && 0 < connection.wanted_bytes(allowance));
        assert!(!connection.is_finished());
        assert_eq!(connection.deadline(), now + Duration::from_secs(5));
        if client_closes {
            connection.end_input();
        } else {
            advance(&mut connection, now + Duration::from_secs(5));
        }
        assert!(connection.is_finished());
    }
}

#[test]
fn a_failed_write_with_noreply_closes_the_connection() {
    for write in
        ["set KEY 0 0 1 noreply; y", "delete KEY noreply", "incr KEY 1 noreply", "touch KEY 9 noreply"]
    {
        let (mut world, _, dead) = outage();
        check(&mut world, 0, &format!("mn; {}; mn", write.replace("KEY", &dead)), "MN");
    }
}

#[test]
fn a_conflict_with_noreply_keeps_the_connection() {
    let (mut world, live, _) = outage();
    check(&mut world, 0, &format!("add {live} 0 0 1 noreply; y; incr {live} 1 noreply; mn"), "MN");
}

#[test]
fn no_input_is_discarded_after_a_failed_write_with_noreply() {
    let world = cluster(STRICT);
    let process = world.hosts[0].process.as_ref().unwrap();
    let options = Options::new(world.hosts[0].config(), Instant::ZERO, 0);
    let allowance = BufferAllowance::Ample;
    let context = Context { node: &process.node, options: &options, connections: 1, allowance };
    let mut connection = unanswered(&world, &text("delete a noreply")).0;
    let now = world.now + Duration::from_secs(3);
    connection.advance(&context, now, &mut Outbox::new(process.metrics.sheet()), &mut Vec::new());
    assert!(connection.take_end_of_output(now));
    assert_eq!(connection.deadline(), now);
}
