//! The engine with small socket buffers, a datagram size limit, and NAT.

use super::*;

#[test]
fn the_replies_in_flight_fit_the_receive_buffer() {
    // Linux reports twice the size that it grants.
    for buffer in [2 * 212_992, 2 * 65_536, 65_536] {
        for value_bytes in [10, 600, 1_000, 1_300, 10_000] {
            let mut world = World::new(1, Options::default());
            (0..600_u32).for_each(|key| world.submit(put(&key.to_be_bytes(), &vec![1; value_bytes])));
            world.check();
            world.engine.set_socket_buffers(buffer, buffer);
            // Only a single batch is in flight before the size of the values is known. That may overflow 64 kB.
            if buffer == 65_536 {
                world.submit(Command::Get(&[0; 4]));
                world.check();
            }
            world.buffered_max = 0;
            (0..600_u32).for_each(|key| world.submit(Command::Get(&key.to_be_bytes())));
            world.check();
            assert!(world.buffered_max <= buffer, "{value_bytes}: {} of {buffer}", world.buffered_max);
            assert!(
                buffer / 8 < world.buffered_max || value_bytes == 10,
                "{value_bytes}: {}",
                world.buffered_max
            );
        }
    }
}

#[test]
fn the_requests_in_flight_fit_the_send_buffer() {
    let mut world = World::new(1, Options::default());
    world.engine.set_socket_buffers(65_536, 65_536);
    (0..100).for_each(|key| world.submit(put(&[key], &[1; 10_000])));
    world.transmit();
    assert!(world.sent.iter().map(|sent| sent.1).sum::<usize>() <= 65_536);
    world.check();
}

#[test]
fn a_request_that_the_system_cannot_send_fails_alone_and_at_once() {
    let mut world = World::new(3, Options { datagram_bytes: Some(59_000), ..Options::default() });
    world.datagram_bytes_max = 9_216;
    (0..100).for_each(|key| world.submit(put(&[key], &vec![1; if key == 50 { 10_000 } else { 1_000 }])));
    world.drain();
    assert!(
        matches!(&world.errors[..], [error] if error.to_string().contains("EMSGSIZE")),
        "{:?}",
        world.errors
    );
    assert!(world.now < FIRST_TIMEOUT && world.cluster.writes_executed == 99);
}

#[test]
fn without_a_placement_the_first_retry_goes_to_the_same_server() {
    let mut world = World::new(2, Options::default());
    world.dead = world.cluster.members.clone();
    world.submit(put(b"key", b"value"));
    world.drain();
    let length = world.sent[0].1;
    let servers: Vec<_> = world.sent.iter().filter(|sent| sent.1 == length).map(|sent| sent.0).collect();
    assert!(servers[0] == servers[1] && servers[1] != servers[2], "{servers:?}");
}

#[test]
fn a_write_is_never_resent_late_under_any_policy_backoff_or_pause() {
    let seconds = Duration::from_secs;
    let slow =
        RetryPolicy { waits: vec![seconds(3); 20], overload_rounds_max: 1_000, ..RetryPolicy::default() };
    for policy in [RetryPolicy::course_2016(), RetryPolicy::default().lasting(seconds(3_600)), slow] {
        for (keys, is_overload, pause) in
            [(1, false, 0), (1, true, 0), (9, false, 0), (9, true, 0), (9, false, 8)]
        {
            let mut world = World::new(3, Options { policy: policy.clone(), ..Options::default() });
            // The reply shows that the servers support batches, so overload does not change the ID.
            (0..2).for_each(|key| world.submit(Command::Get(&[key])));
            world.check();
            world.cluster.overload_percent = 100;
            world.dead = if is_overload { Vec::new() } else { world.cluster.members.clone() };
            (0..keys).for_each(|key| world.submit(put(&[key], &[1; 100])));
            let started = world.now;
            world.transmit();
            world.now += seconds(pause);
            world.drain();
            assert_eq!(world.errors.len(), usize::from(keys));
            let last_write = world.sent.iter().rfind(|sent| 100 < sent.1).unwrap().2;
            assert!(
                last_write - started <= crate::exchange::RESEND_AGE_MAX,
                "{policy:?} {keys} {is_overload}"
            );
        }
    }
}
