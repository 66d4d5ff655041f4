//! The checker on small histories of one key on three nodes. Times are in milliseconds.

use super::{Findings, Model, check};
use crate::checks::history::{Action, History, OpId, Seen};
use crate::faults::fault_log::{OutageKind, Partition};
use crate::world::BEGIN;
use crate::world::client::key_of;
use violet_base::time::{Duration, Instant};

const PASSES: [&str; 0] = [];
const STALE: [&str; 1] = ["reads are regular"];

fn at(millis: u64) -> Instant {
    BEGIN + Duration::from_millis(millis)
}

#[derive(Default)]
struct Case(History);

impl Case {
    /// Adds a request that takes 10 ms.
    fn request(mut self, millis: u64, via: usize, action: Action, seen: Seen) -> Self {
        let key = self.0.key(key_of("k"));
        let id = self.0.begin(0, key, action, via, at(millis));
        let op = &mut self.0.ops[id];
        (op.returned, op.seen, op.replicas, op.copies) = (Some(at(millis + 10)), seen, vec![0, 1, 2], 1);
        self
    }

    fn put(self, millis: u64, via: usize) -> Self {
        self.request(millis, via, Action::Put { value: Vec::new(), version: 0 }, Seen::Done)
    }

    fn get(self, millis: u64, via: usize, found: OpId) -> Self {
        self.request(millis, via, Action::Get, Seen::Found(found))
    }

    fn remove(self, millis: u64, via: usize, seen: Seen) -> Self {
        self.request(millis, via, Action::Remove, seen)
    }

    /// Isolates n0 from 1,000 ms on. Hints arrive 500 ms after the heal.
    fn partition_until(mut self, healed: u64) -> Self {
        let begun = Partition::new([(0, 1), (1, 0), (0, 2), (2, 0)].into(), at(1_000));
        let (healed, recovered) = (at(healed), at(healed + 500));
        self.0.faults.partitions.push(Partition { healed, reconnected: healed, recovered, ..begun });
        self
    }

    fn findings(&self) -> Findings {
        let model = Model {
            nodes: 3,
            is_quorum: false,
            has_guard: false,
            round_trip: Duration::ZERO,
            isolation_noticed_after: Duration::from_millis(1_800),
            recovered_by: Instant::FAR,
            final_reads_from: OpId::MAX,
        };
        check(&self.0, &[], &model)
    }

    fn violated(&self) -> Vec<&'static str> {
        self.findings().violations.iter().map(|violation| violation.claim).collect()
    }
}

/// A history that begins with a PUT, op 0.
fn written() -> Case {
    Case::default().put(0, 0)
}

#[test]
fn only_a_concurrent_read_may_return_the_old_value() {
    assert_eq!(written().put(100, 0).get(105, 1, 0).violated(), PASSES);
    assert_eq!(written().put(100, 0).get(111, 1, 0).violated(), STALE);
    assert_eq!(written().request(100, 1, Action::Get, Seen::Missing).violated(), STALE);
}

#[test]
fn a_cache_may_miss_a_key_only_while_no_replica_serves_it() {
    let violated = |is_cache, serving: &[usize], seen| {
        let mut case = written().put(100, 0).request(2_000, 1, Action::Get, seen);
        (case.0.is_cache, case.0.ops[2].serving) = (is_cache, Some(serving.iter().copied().collect()));
        case.0.faults.begin_outage(0, OutageKind::Paused, at(1_000));
        case.violated()
    };
    assert_eq!(violated(true, &[0], Seen::Missing), PASSES);
    assert_eq!(violated(true, &[0, 2], Seen::Missing), STALE);
    assert_eq!(violated(true, &[0], Seen::Found(0)), STALE);
    assert_eq!(violated(false, &[0], Seen::Missing), STALE);
}

#[test]
fn a_partition_exempts_only_writes_of_the_other_side() {
    let case = |write, via| written().partition_until(2_000).put(write, 1).get(1_500, via, 0);
    assert_eq!(case(1_100, 0).violated(), PASSES);
    assert_eq!(case(1_100, 0).findings().reads.to_string(), "0 checked, 1 exempt (1 other-side 100.00%)");
    assert_eq!(case(1_100, 2).violated(), STALE);
    assert_eq!(case(900, 0).violated(), STALE);
}

#[test]
fn a_healed_partition_exempts_reads_until_hints_arrive() {
    let case = |healed, writer, read| written().partition_until(healed).put(1_100, writer).get(read, 0, 0);
    assert_eq!(case(2_000, 1, 2_400).violated(), PASSES);
    assert_eq!(case(2_000, 1, 2_600).violated(), STALE);
    assert_eq!(case(5_000, 0, 5_400).violated(), PASSES);
    assert_eq!(case(5_000, 1, 5_400).violated(), STALE, "the minority must have fenced itself");
}

#[test]
fn a_remove_that_finds_nothing_is_a_write() {
    let case = written().partition_until(2_000).put(1_100, 0).remove(1_200, 1, Seen::Missing);
    assert_eq!(case.violated(), PASSES);
    assert_eq!(case.get(3_000, 1, 1).violated(), ["a REMOVE that finds nothing supersedes earlier writes"]);
}

#[test]
fn only_one_of_two_concurrent_removes_succeeds() {
    let case = |second| written().remove(100, 0, Seen::Done).remove(101, 1, second);
    assert_eq!(case(Seen::Missing).violated(), PASSES);
    assert_eq!(case(Seen::Done).violated(), ["mutations are totally ordered"]);
}

#[test]
fn a_remove_may_guess_its_status_only_if_no_replica_serves() {
    let passes = |down: &[usize], serving: &[usize]| {
        let mut case = Case::default().remove(100, 0, Seen::Done);
        case.0.ops[0].serving = Some(serving.iter().copied().collect());
        down.iter().for_each(|node| case.0.faults.begin_outage(*node, OutageKind::Down, at(0)));
        case.violated().is_empty()
    };
    assert!(passes(&[0, 1], &[]) && passes(&[0], &[0]));
    assert!(!passes(&[0, 1], &[2]) && !passes(&[0], &[0, 1]));
    assert!(passes(&[0], &[3]) && !passes(&[], &[3]), "n3 is a former replica");
}

#[test]
fn a_retried_remove_may_find_nothing_only_if_a_possible_coordinator_failed() {
    let passes = |forwarded_to: usize| {
        let mut case = written().remove(100, 0, Seen::Missing);
        case.0.ops[1].copies = 2;
        case.0.ops[1].forwarded_to.insert(forwarded_to);
        case.0.faults.begin_outage(2, OutageKind::Down, at(105));
        case.violated().is_empty()
    };
    assert!(passes(2) && !passes(1));
}

#[test]
fn only_a_paused_coordinator_may_report_a_miss_after_a_retry_has_succeeded() {
    let passes = |missed_by: usize| {
        let mut case = written().remove(100, 0, Seen::Done);
        (case.0.ops[1].copies, case.0.ops[1].missed_by) = (2, Some(missed_by));
        case.0.conflicting_replies.insert(1, String::new());
        case.0.faults.begin_outage(2, OutageKind::Paused, at(105));
        case.violated().is_empty()
    };
    assert!(passes(2) && !passes(1));
}

#[test]
fn only_a_vm_pause_exempts_reads_and_only_for_200_ms() {
    let violated = |kind, read| {
        let mut case = written().put(500, 0).get(read, 1, 0);
        case.0.faults.begin_outage(1, kind, at(100));
        case.0.faults.end_outage(1, at(1_000));
        case.violated()
    };
    assert_eq!(violated(OutageKind::Frozen, 1_200), PASSES);
    assert_eq!(violated(OutageKind::Frozen, 1_201), STALE);
    assert_eq!(violated(OutageKind::Paused, 1_001), STALE);
}

#[test]
fn a_shed_id_may_execute_only_if_it_had_several_copies() {
    for (copies, is_allowed) in [(1, false), (2, true)] {
        let mut case = written().remove(100, 0, Seen::Missing);
        let remove = &mut case.0.ops[1];
        remove.copies = copies;
        remove.abandon_id();
        remove.copies = 1;
        assert_eq!(case.violated().is_empty(), is_allowed);
    }
}

#[test]
fn a_lost_write_is_exempt_only_if_a_fault_has_hit_every_copy() {
    for (crashed, is_allowed) in [(0, false), (2, false), (3, true)] {
        let mut case = written().request(2_000, 1, Action::Get, Seen::Missing);
        (case.0.ops[0].holders, case.0.ops[0].lost_at) = (vec![0, 1, 2], Some(at(100)));
        (0..crashed).for_each(|node| case.0.faults.note_lossy_end(node, at(100), None));
        assert_eq!(case.violated().is_empty(), is_allowed);
    }
}
