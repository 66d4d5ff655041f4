//! Isolation decisions for synthetic traffic.

use super::*;

/// Drives [`Floods`] as the listener does, with 32 datagrams per millisecond.
#[derive(Default)]
struct Traffic {
    floods: Floods,
    millis: u64,
    /// When each isolation began and ended, in seconds.
    changes: Vec<u64>,
}

impl Traffic {
    /// The `busy` senders take turns, and each `quiet` one sends every 100 ms.
    fn run(&mut self, millis: u64, is_overloaded: bool, busy: &[SocketAddr], quiet: &[SocketAddr]) {
        let mut busy = busy.iter().copied().cycle();
        for _ in 0..millis {
            let (now, floods) = (Instant::from_nanos(self.millis * 1_000_000), &mut self.floods);
            let was_any = floods.is_any();
            floods.release(now);
            if is_overloaded {
                floods.on_overload(now);
            }
            let quiet = quiet.iter().copied().filter(|_| self.millis.is_multiple_of(100));
            floods.count(now, busy.by_ref().take(32).chain(quiet));
            if was_any != floods.is_any() {
                self.changes.push(self.millis / 1_000);
            }
            self.millis += 1;
        }
    }
}

fn v4(range: u8, host: u8, port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, range, host], port))
}

fn v6(range: u8, host: u8, port: u16) -> SocketAddr {
    SocketAddr::from(([0xfd00, 0, 0, range.into(), 0, 0, 0, host.into()], port))
}

fn isolated(busy: &[SocketAddr], quiet: &[SocketAddr]) -> Vec<Flooder> {
    let mut traffic = Traffic::default();
    traffic.run(400, true, busy, quiet);
    traffic.floods.flooders
}

#[test]
fn isolation_narrows_by_socket_then_host_then_range() {
    for at in [v4, v6] {
        let sockets = |count: usize| (0..count as u16).map(|port| at(1, 1, port)).collect::<Vec<_>>();
        let hosts = |count: usize| (1..=count as u8).map(|host| at(1, host, 1)).collect::<Vec<_>>();
        let (same_host, same_range, elsewhere) = ([at(1, 1, 9_999)], [at(1, 250, 1)], [at(2, 1, 1)]);
        let each = |senders: Vec<SocketAddr>| senders.into_iter().map(Flooder::Sender).collect::<Vec<_>>();
        for count in [1, 32, SOCKETS_MAX] {
            assert_eq!(isolated(&sockets(count), &same_host), each(sockets(count)));
        }
        for count in [SOCKETS_MAX + 1, 5_000] {
            assert_eq!(isolated(&sockets(count), &same_range), [Flooder::Host(at(1, 1, 0).ip())]);
            assert_eq!(isolated(&sockets(count), &same_host), []);
        }
        assert_eq!(isolated(&hosts(ADDRESSES_MAX), &same_range), each(hosts(ADDRESSES_MAX)));
        assert_eq!(isolated(&hosts(ADDRESSES_MAX + 1), &elsewhere), [Flooder::Range(at(1, 0, 0).ip())]);
        assert_eq!(isolated(&hosts(ADDRESSES_MAX + 1), &same_range), []);
    }
}

#[test]
fn nobody_is_isolated_without_other_traffic() {
    let one_range: Vec<_> = (1..=50).map(|host| v4(1, host, 1)).collect();
    let many_ranges: Vec<_> = (0..200).map(|range| v4(range, 1, 1)).collect();
    for busy in [&one_range[..1], &one_range, &many_ranges] {
        assert_eq!(isolated(busy, &[]), []);
    }
}

#[test]
fn a_flood_that_may_hide_others_is_steered_aside_and_throttled_once_they_appear() {
    let (mut traffic, busy) = (Traffic::default(), [v4(1, 1, 1)]);
    traffic.floods.on_overflow(Instant::ZERO);
    traffic.run(400, false, &busy, &[]);
    assert_eq!(traffic.floods.flooders(), [Flooder::Sender(busy[0])]);
    assert!(!traffic.floods.is_throttling());
    traffic.run(400, true, &busy, &[v4(1, 2, 1)]);
    traffic.run(2_000, true, &busy, &[]);
    assert!(traffic.floods.is_throttling());
}

#[test]
fn overload_lasts_until_the_backlog_is_gone() {
    let (mut floods, later) = (Floods::default(), Instant::ZERO + 2 * OVERLOAD_LASTS);
    floods.on_overflow(Instant::ZERO);
    assert!(floods.is_counting(later));
    floods.on_drained();
    assert!(!floods.is_counting(later));
}

#[test]
fn moderate_clients_are_not_isolated_after_the_flooder() {
    let mut busy = vec![v4(1, 1, 1); 300];
    busy.extend([v4(1, 2, 1), v4(1, 3, 1)].repeat(10));
    assert_eq!(isolated(&busy, &[v4(1, 4, 1)]), [Flooder::Sender(v4(1, 1, 1))]);
}

#[test]
fn an_isolation_expires_and_needs_new_overload_to_return() {
    let (mut traffic, busy, quiet) = (Traffic::default(), [v4(1, 1, 1)], [v4(1, 2, 1)]);
    traffic.run(2_000, true, &busy, &quiet);
    traffic.run(3_000, false, &busy, &quiet);
    assert_eq!(traffic.changes, [0, 2]);
    assert!(!traffic.floods.is_counting(Instant::from_nanos(traffic.millis * 1_000_000)));
}

#[test]
fn a_lasting_flood_is_measured_again_at_growing_intervals() {
    let mut traffic = Traffic::default();
    traffic.run(23_000, true, &[v4(1, 1, 1)], &[v4(1, 2, 1)]);
    assert_eq!(traffic.changes, [0, 2, 2, 6, 6, 14, 14, 22, 22]);
}

#[test]
fn a_quiet_client_is_remembered_for_one_more_lease() {
    let mut traffic = Traffic::default();
    traffic.run(500, true, &[v4(1, 1, 1)], &[v4(1, 2, 1)]);
    traffic.run(10_000, true, &[v4(1, 1, 1)], &[]);
    assert_eq!(traffic.changes, [0, 2, 2, 6]);
}

#[test]
fn a_small_sample_suffices_only_if_one_socket_is_clearly_heavy() {
    for (sockets, is_isolated) in [(8, true), (16, false)] {
        let mut floods = Floods::default();
        floods.on_overflow(Instant::ZERO);
        let senders = (0..COUNTED_MIN as u16).map(|number| v4(1, 1, number % sockets));
        assert_eq!(floods.count(Instant::ZERO + DECIDE_EVERY, senders), is_isolated, "{sockets}");
    }
}

#[test]
fn the_buffer_stays_short_and_the_lease_grows_only_while_a_lone_flood_keeps_returning() {
    let (mut traffic, busy) = (Traffic::default(), [v4(1, 1, 1)]);
    let flood = |traffic: &mut Traffic, millis| {
        traffic.floods.on_overflow(Instant::from_nanos(traffic.millis * 1_000_000));
        traffic.run(millis, false, &busy, &[]);
    };
    flood(&mut traffic, 2_100);
    assert!(traffic.floods.shorten_buffer() && !traffic.floods.shorten_buffer());
    flood(&mut traffic, 7_000);
    assert!(traffic.floods.has_short_buffer());
    flood(&mut traffic, 100);
    assert_eq!((&traffic.changes[..], traffic.floods.has_short_buffer()), (&[0, 2, 2, 6, 9][..], false));
}
