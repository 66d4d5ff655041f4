//! The parts of a link, each on its own.

use super::payload::Header;
use super::queue::Queue;
use super::retry::{Budget, backoff};
use super::rtt::Rtt;
use super::stream::{Connection, Stream};
use super::window::{WINDOW_BYTES_MIN, Window};
use super::*;
use violet_base::metrics::traffic::FrameKind;
use violet_base::peer::stream::{Class, Part};
use violet_base::time::Instant;

const STALE_AFTER: Duration = Duration::from_secs(2);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn at(millis: u64) -> Instant {
    Instant::ZERO + ms(1_000_000 + millis)
}

fn rtt_of(samples: &[u64]) -> Rtt {
    let rtt = Rtt::default();
    samples.iter().for_each(|sample| _ = rtt.note(at(0), ms(*sample)));
    rtt
}

fn push(queue: &mut Queue, class: Class, id: u32, bytes: usize, total: &Arc<AtomicUsize>) {
    let payload = Payload::new(class, Some(PayloadId::of(id)));
    let header = Header { payload, kind: FrameKind::Write, sent_at: at(0), answered_within: ms(50) };
    queue.push(header, vec![0; bytes].into(), total);
}

#[test]
fn the_estimate_follows_a_route_in_three_samples() {
    let longer = rtt_of(&[80, 80, 200, 200, 200]);
    assert_eq!((longer.path(), longer.timeout(), longer.detour()), (ms(200), ms(225), ms(0)));
    assert_eq!(rtt_of(&[200, 80, 80, 80]).timeout(), ms(90));
    let spike = rtt_of(&[80, 80, 400]);
    assert!(spike.path() == ms(80) && ms(400) < spike.timeout() && spike.wants_samples());
    assert_eq!(rtt_of(&[1, 316, 316, 316]).detour(), ms(300), "no route within a site is that long");
}

#[test]
fn backoff_grows_to_its_limit_and_differs_between_requests() {
    let intervals = |waited: u64| (0..50).map(move |since| backoff(at(since + waited), at(since)));
    assert!(intervals(400).all(|it| ms(75) <= it && it <= ms(125)));
    assert!(intervals(60_000).all(|it| ms(375) <= it && it <= ms(625)));
    assert!(25 < intervals(400).collect::<std::collections::BTreeSet<_>>().len());
}

#[test]
fn a_budget_has_a_burst_a_rate_and_a_reserve() {
    let budget = Budget::new(100, 20);
    let taken = |now, leaves_reserve| (0..100).filter(|_| budget.take(at(now), 1, leaves_reserve)).count();
    assert_eq!([taken(0, true), taken(0, false), taken(50, false)], [10, 10, 5]);
    budget.earn(3);
    assert_eq!([taken(50, false), taken(60_000, false)], [3, 20]);
}

#[test]
fn repair_keeps_a_share_beside_writes() {
    let (mut queue, total) = (Queue::default(), Arc::default());
    push(&mut queue, Class::Repair, 1, 1_000, &total);
    push(&mut queue, Class::Write, 2, 1_000, &total);
    (0..40).for_each(|_| drop(queue.pop(at(0), STALE_AFTER, 10)));
    assert_eq!([Class::Write, Class::Repair].map(|class| queue.bytes_of(class)), [700, 900]);
    drop(queue);
    assert_eq!(total.load(Ordering::Relaxed), 0);
}

#[test]
fn a_message_expires_unless_it_is_renewed() {
    let (mut queue, total) = (Queue::default(), Arc::default());
    (1..=2).for_each(|id| push(&mut queue, Class::Write, id, 100, &total));
    assert_eq!(queue.pop(at(0), STALE_AFTER, 60).map(|slice| slice.number), Some(1));
    queue.renew(at(1_500), PayloadId::of(2_u32));
    let next = queue.pop(at(3_000), STALE_AFTER, 60).expect("the renewed one");
    assert_eq!((next.number, next.renewed_at, queue.dropped, queue.bytes()), (2, at(1_500), 1, 40));
    assert_eq!([1_u32, 2].map(|id| queue.has(at(3_000), PayloadId::of(id))), [false, true]);
}

#[test]
fn a_stream_stops_at_its_window_and_starts_a_message_again_on_a_new_connection() {
    let (mut stream, rtt) = (Stream::default(), rtt_of(&[10]));
    push(&mut stream.queue, Class::Write, 1, 1 << 20, &Arc::default());
    assert!(stream.should_connect(at(0)));
    stream.on_connecting(at(0));
    stream.on_open(at(20));
    while stream.next(at(20), &rtt, STALE_AFTER).is_some() {}
    assert!((256 << 10..300 << 10).contains(&stream.in_flight_bytes), "{}", stream.in_flight_bytes);
    stream.on_acknowledged(at(40), &rtt);
    assert!(!stream.on_closed(at(50)) && stream.should_connect(at(50)));
    assert_eq!((stream.queue.bytes(), stream.in_flight_bytes), (1 << 20, 0));
    stream.on_connecting(at(50));
    assert!(!stream.review(at(2_000), &rtt, true) && stream.review(at(2_200), &rtt, true));
    assert!(stream.is_broken() && !stream.is_busy() && stream.connection == Connection::Closed);
}

#[test]
fn only_loss_with_a_standing_queue_limits_the_window() {
    let limit = |arrived: u32, samples: &[u64]| {
        let (window, rtt) = (Window::default(), rtt_of(samples));
        for round in 0..2 {
            window.on_sent(1_000_000);
            window.on_probe(at(200 * round), 1_000 * round);
            window.on_echo(at(200 * round + 150), at(200 * round), arrived * round as u32, &rtt);
        }
        assert_eq!(window.unacknowledged(), 0);
        window.limit()
    };
    let (queued, empty) = ([50, 150, 150, 150], [50]);
    assert_eq!([limit(1_000, &queued), limit(400, &empty)], [None, None]);
    assert_eq!([limit(400, &queued), limit(1, &queued)], [Some(300_000), Some(WINDOW_BYTES_MIN)]);
}

#[test]
fn the_inbox_delivers_only_whole_messages_and_is_bounded() {
    let mut inbox = Inbox::default();
    let mut add = |from, message, total_bytes, offset, bytes: &[u8]| {
        let part = Part { class: Class::Write, message, total_bytes, offset, queued_ms: 0, age_ms: 0, bytes };
        inbox.add(at(0), (MemberId(from), 1), &part).map(|whole| whole.to_vec())
    };
    assert_eq!([add(1, 1, 4, 0, b"ab"), add(1, 1, 4, 2, b"cd")], [None, Some(b"abcd".to_vec())]);
    assert_eq!([add(1, 2, 4, 0, b"a"), add(1, 2, 4, 2, b"cd")], [None, None], "a gap");
    assert_eq!([add(1, 3, 4, 0, b"ab"), add(1, 4, 4, 2, b"cd")], [None, None], "another message");
    assert_eq!([add(1, 5, 1, 0, b"ab"), add(1, 6, u32::MAX, 0, b"ab")], [None, None], "wrong lengths");
    (0..20).for_each(|from| drop(add(from, 7, 1 << 20, 0, b"ab")));
    assert_eq!(inbox.bytes(), INBOX_BYTES_MAX);
    assert_eq!((inbox.expire(at(10_000)), inbox.bytes()), (22, 0));
}
