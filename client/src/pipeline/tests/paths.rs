//! Paths on which some datagrams vanish, and distant ones.

use super::*;

fn with_deadline(nodes: u8, millis: u64) -> World {
    World::new(nodes, Options { deadline: Some(Duration::from_millis(millis)), ..Options::default() })
}

#[test]
fn after_two_silent_attempts_datagrams_are_small_for_a_while() {
    let mut world = World::new(1, Options { datagram_bytes: Some(9_000), ..Options::default() });
    world.mtu = NETWORK_DATAGRAM_BYTES;
    for (pause, lost) in [(0, 2), (9, 2), (1, 4)] {
        world.now += Duration::from_secs(pause);
        world.submit(put(b"key", &[1; 3_000]));
        world.check();
        assert_eq!(world.sent.iter().filter(|sent| world.mtu < sent.1).count(), lost);
    }
}

#[test]
fn three_silent_attempts_change_the_socket_also_across_calls() {
    let mut world = with_deadline(1, 5);
    world.dead.push(node(1));
    for socket in [0, 0, 1, 1, 1, 2] {
        (0..100).for_each(|key| world.submit(Command::Get(&[key])));
        world.drain();
        world.transmit();
        assert_eq!(world.socket, socket);
    }
}

#[test]
fn retries_for_a_firewall_do_not_slow_down_later_ones() {
    for (mut world, millis) in [(with_deadline(1, 150), 20), (World::new(1, Options::default()), 151)] {
        world.engine.adapt_timeouts();
        world.is_firewalled = true;
        assert!((0..40).all(|_| world.run(1, DISTINCT, 10) < Duration::from_millis(millis)));
    }
}

#[test]
fn behind_a_firewall_each_listed_server_gets_two_copies_from_one_socket() {
    for dead in [1, 2] {
        let mut world = World::new(2, Options::default());
        (world.is_firewalled, world.dead) = (true, vec![node(dead)]);
        assert!(world.run(1, DISTINCT, 10) < Duration::from_secs(2));
    }
}

#[test]
fn a_short_deadline_causes_no_retry_before_one_rtt() {
    let mut world = with_deadline(1, 500);
    world.delay = Duration::from_millis(150);
    for _ in 0..2 {
        world.sent.clear();
        world.run(1, DISTINCT, 10);
    }
    assert_eq!(world.sent.len(), 1);
    (0..200).for_each(|key| world.submit(put(&[key], &[1; 5_000])));
    let started = world.now;
    world.drain();
    let too_late = world.sent.iter().filter(|sent| started < sent.2).count();
    assert!(too_late < 40, "{too_late} datagrams could not meet their deadline");
}

#[test]
fn a_local_firewall_costs_a_retry_and_is_named_in_the_timeout() {
    let mut engine = items::engine();
    engine.submit(Command::Remove(b"key")).unwrap();
    let (mut now, mut attempts) = (Duration::ZERO, 0);
    while let Some(to) = engine.transmit(now, Flush::All, &mut Datagrams::default()) {
        engine.on_send_error(now, to, &std::io::Error::from_raw_os_error(crate::udp::EPERM));
        (now, attempts) = (engine.deadline().unwrap(), attempts + 1);
        engine.on_timeout(now);
    }
    assert!(RetryPolicy::default().waits.len() <= attempts);
    assert!(items::results(&mut engine).contains("EPERM"));
}

#[test]
fn a_write_gets_through_a_queue_that_drops_the_end_of_every_burst() {
    let mut world = routed(1);
    world.engine.adapt_timeouts();
    world.burst_max = 2;
    world.submit(put(b"key", &[1; 10_000]));
    world.check();
}
