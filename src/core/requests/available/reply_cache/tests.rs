//! The reply cache against a model, under overload and at its limits.

use super::*;
use violet_base::sorted::VecMap;
use violet_link::Rng;
use violet_wire::Status;

const KIB: usize = 1024;
const WINDOW: Duration = Duration::from_secs(10);
const ONE: Cost = Cost { records: 1, has_result: false, is_flooder: false };
const DONE: Progress = Progress::Done(Status::Success);

fn at(millis: u64) -> Instant {
    Instant::from_nanos(1_000_000_000_000 + millis * 1_000_000)
}

fn request(number: u64) -> RequestId {
    RequestKey::of(&number.to_le_bytes()).into()
}

fn in_session(session: u64, sequence: u32, lag: u16) -> RequestId {
    let id = SessionId { session, sequence, lag }.encode();
    RequestId::new(RequestKey::of(&id.0), id)
}

fn cache(bytes_max: usize) -> ReplyCache {
    let budget = Arc::new(Budget::new(24 << 20));
    let numbers = Arc::new(Numbers::new(Arc::clone(&budget), WINDOW));
    let cache = ReplyCache::new(WINDOW, bytes_max, 24 << 20, numbers, budget, 1);
    cache.review(at(0));
    cache
}

fn execute(cache: &ReplyCache, millis: u64, request: RequestId, cost: Cost) -> bool {
    cache.begin(at(millis), request, cost) == Admission::New && cache.record(at(millis), request, DONE)
}

fn expire_all(cache: &ReplyCache, millis: u64) {
    for step in 0..EXPIRY_STEPS as u64 {
        cache.expire(at(millis + 100 * step));
    }
}

#[test]
fn a_request_is_known_from_before_it_runs_until_the_window_ends() {
    let (cache, id) = (cache(64 * KIB), request(1));
    assert_eq!(cache.begin(at(0), id, ONE), Admission::New);
    let steps =
        [(Progress::Replicated, Progress::Running), (DONE, DONE), (Progress::Done(Status::NoSuchKey), DONE)];
    for (recorded, expected) in steps {
        assert!(cache.record(at(1), id, recorded));
        assert_eq!(cache.begin(at(1), id, ONE), Admission::Known(expected));
    }
    assert_eq!(cache.begin(at(10_000), id, ONE), Admission::Known(DONE));
    assert_eq!(cache.begin(at(10_625), id, ONE), Admission::New);
    assert_eq!(cache.look_up(at(20_625), id), Some(Progress::Running));
    expire_all(&cache, 40_000);
    assert_eq!((cache.bytes(), cache.budget.used_bytes()), (0, 0));
}

#[test]
fn a_replicated_write_overrides_a_completion_check() {
    let cache = cache(64 * KIB);
    assert!((1..=2).all(|number| cache.record(at(0), request(number), Progress::Asking)));
    assert!(cache.record(at(0), request(2), Progress::Replicated));
    (1..=2).for_each(|number| cache.forget_asking(request(number).key));
    assert_eq!(
        [1, 2].map(|number| cache.look_up(at(0), request(number))),
        [None, Some(Progress::Replicated)]
    );
}

#[test]
fn it_agrees_with_a_map_through_removals_resizes_and_epoch_wraps() {
    let (cache, mut rng, mut now) = (cache(256 * KIB), Rng::of_part(1, "cache", 0), 0);
    let mut expiries = VecMap::new();
    for _ in 0..200_000 {
        now += if rng.chance(200) { rng.below(45_000) } else { rng.below(8) };
        let number = rng.below(3_000);
        let is_known = expiries.get(&number).is_some_and(|expiry| now < *expiry);
        assert_eq!(cache.look_up(at(now), request(number)).is_some(), is_known);
        if rng.chance(300_000) {
            cache.forget(request(number).key);
            expiries.remove(&number);
        } else if !is_known {
            assert!(cache.record(at(now), request(number), DONE));
            expiries.insert(number, (now / 625 + 17) * 625);
        } else if rng.chance(10_000) {
            cache.expire(at(now));
        }
    }
    assert_eq!(cache.bytes(), cache.budget.used_bytes());
}

#[test]
fn overload_is_admitted_at_a_steady_rate_that_leaves_room_for_replicas() {
    for records in [1, 3] {
        let (cache, mut numbers, mut admitted) = (cache(256 * KIB), 0.., [0; 30]);
        let mut next = || request(numbers.next().unwrap());
        for now in (0..300_000).map(|tenth| tenth / 10) {
            if execute(&cache, now, next(), Cost { records, ..ONE }) {
                admitted[now as usize / 1_000] += records;
                assert!((1..records).all(|_| cache.record(at(now), next(), Progress::Replicated)));
            }
        }
        // 11/16 of 32,768 slots in 10.625 s.
        assert!(admitted[1..].iter().all(|count| (2_050..2_200).contains(count)), "{admitted:?}");
        assert!(cache.bytes() <= 256 * KIB);
    }
}

#[test]
fn a_flood_delays_neither_sessions_nor_other_clients() {
    let cache = cache(256 * KIB);
    let flood = |number: &u64| execute(&cache, 0, request(*number), Cost { is_flooder: true, ..ONE });
    assert!((100..10_000).filter(flood).count() < 2_000);
    cache.review(at(0));
    assert!(cache.is_nearly_full());
    assert!((0..100).all(|number| execute(&cache, 0, request(number), ONE)));
    assert!((0..100_000).all(|sequence| execute(&cache, 0, in_session(1, sequence, 63), ONE)));
}

#[test]
fn a_full_cache_evicts_nothing_and_reports_what_it_dropped() {
    let cache = cache(8 * KIB);
    let kept: Vec<u64> = (0..2_000).filter(|number| cache.record(at(0), request(*number), DONE)).collect();
    assert_eq!(kept.len(), 1_024 / 8 * 7);
    assert!(kept.iter().all(|number| cache.look_up(at(9_999), request(*number)) == Some(DONE)));
    assert!(cache.is_incomplete(at(9_999)) && !execute(&cache, 9_999, request(2_000), ONE));
    assert!(!cache.is_incomplete(at(10_625)) && execute(&cache, 10_625, request(2_000), ONE));
}

#[test]
fn borrowed_memory_is_returned_without_a_stall() {
    let (cache, mut admitted) = (cache(usize::MAX), [0; 24]);
    for now in (0..24_000).step_by(100) {
        if now == 6_000 {
            assert!(cache.is_borrowing());
            cache.budget.charge(16 << 20);
        }
        if now == 10_000 {
            cache.budget.charge(3 << 20);
        }
        cache.review(at(now));
        cache.expire(at(now));
        let offered = (0..if now < 6_000 { 6_500 } else { 2_700 }).map(|number| request(now << 16 | number));
        admitted[now as usize / 1_000] +=
            offered.filter(|request| execute(&cache, now, *request, ONE)).count();
    }
    assert!(!cache.is_borrowing() && admitted.iter().all(|count| 24_000 < *count), "{admitted:?}");
}

#[test]
fn a_session_frees_acknowledged_records_and_rejects_their_duplicates() {
    let (cache, first) = (cache(64 * KIB), in_session(1, 0, 0));
    assert_eq!(cache.begin(at(0), first, ONE), Admission::New);
    assert!(execute(&cache, 0, in_session(1, 1, 0), ONE));
    assert_eq!(cache.look_up(at(0), first), Some(Progress::Running));
    assert!(cache.record(at(0), first.key.into(), DONE) && execute(&cache, 0, in_session(1, 2, 1), ONE));
    expire_all(&cache, 6_000);
    assert_eq!(cache.look_up(at(10_000), first.key.into()), None);
    assert_eq!(cache.begin(at(10_000), first, ONE), Admission::Known(Progress::Retired));
    assert_eq!(cache.look_up(at(10_000), in_session(1, 1, 0)), Some(DONE));
    expire_all(&cache, 21_000);
    assert_eq!((cache.sessions(), cache.bytes(), cache.budget.used_bytes()), (0, 0, 0));
}

#[test]
fn requests_beyond_the_session_limits_are_still_deduplicated() {
    let many_sessions = |number| in_session(u64::from(number), 0, 0);
    let never_acknowledged = |number| in_session(1, number, u16::MAX);
    for request in [many_sessions, never_acknowledged] {
        let cache = cache(256 * KIB);
        assert!((0..1_500).all(|number| execute(&cache, 0, request(number), ONE)));
        assert!(
            !(1_500..5_000).all(|number| execute(&cache, 0, request(number), ONE)),
            "the excess is paced"
        );
        assert!((0..1_500).all(|number| cache.look_up(at(1), request(number)) == Some(DONE)));
        assert!(cache.sessions.bytes() <= 32 * KIB && cache.sessions() <= 32 * KIB / sessions::SESSION_BYTES);
    }
}

#[test]
fn racing_threads_admit_each_request_once() {
    let cache = cache(1_024 * KIB);
    let run = || (0..20_000).filter(|sequence| execute(&cache, 0, in_session(1, *sequence, 3), ONE)).count();
    let counts =
        std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(run)).map(|thread| thread.join().unwrap()));
    assert!(counts.iter().sum::<usize>() <= 20_000, "{counts:?}");
}
