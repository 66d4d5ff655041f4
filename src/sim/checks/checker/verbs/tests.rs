//! Each check of the verb load accepts a right history and rejects a wrong one.

use super::*;
use crate::faults::fault_log::{OutageKind, Strain};
use crate::load::verbs::history::Call;
use crate::world::BEGIN;
use Answer::{Conflict, Done, Missing, Unknown};
use Command::{Add, Delete, Get, Increment, Merge, Set, Swap, Touch};
use violet_base::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
const ATOMIC: &str = "item commands are atomic";
const EXPIRED: &str = "an expired item is neither served nor renewed";

fn found(values: &[usize]) -> Answer {
    Answer::Found { values: values.to_vec(), token: 0, context: Vec::new() }
}

/// The broken claim. Each call has its start in milliseconds, and those with the same start are a round.
fn claim_of(history: &History, kind: Kind, calls: &[(u64, Command, Answer)]) -> &'static str {
    claim_with(false, history, kind, calls)
}

fn claim_with(
    has_guard: bool,
    history: &History,
    kind: Kind,
    calls: &[(u64, Command, Answer)],
) -> &'static str {
    let mut key = KeyHistory::new("k".into(), kind);
    for calls in calls.chunk_by(|a, b| a.0 == b.0) {
        let (since, round) = (BEGIN + Duration::from_millis(calls[0].0), key.rounds.len());
        let copies = || Copies { version: None, holders: vec![0, 1], replicas: vec![0, 1], serving: vec![1] };
        key.rounds.push(Round {
            form: <_>::default(),
            calls: key.calls.len()..key.calls.len() + calls.len(),
            window: Window { since, until: since },
            version_time_min: since.as_nanos(),
            before: copies(),
            after: copies(),
            coordinators: calls.len(),
        });
        key.calls.extend(calls.iter().cloned().map(|(_, command, answer)| Call {
            command,
            node: 0,
            holders: vec![0],
            round,
            answer,
        }));
    }
    let model = Model {
        nodes: 2,
        is_quorum: false,
        has_guard,
        round_trip: Duration::ZERO,
        isolation_noticed_after: SECOND,
        recovered_by: Instant::FAR,
        final_reads_from: 0,
    };
    let mut findings = Findings::default();
    check(&[key], history, &model, &mut findings);
    findings.violations.first().map_or("", |violation| violation.claim)
}

/// The history must pass, and break the claim if its last answer is the wrong one.
fn check_last(kind: Kind, calls: &[(u64, Command, Answer)], wrong: Answer, claim: &str) {
    let mut calls = calls.to_vec();
    assert_eq!(claim_of(&History::default(), kind, &calls), "", "{calls:?}");
    calls.last_mut().unwrap().2 = wrong;
    assert_eq!(claim_of(&History::default(), kind, &calls), claim, "{calls:?}");
}

#[test]
fn only_one_of_two_conditional_writes_succeeds() {
    let swap = Swap { read: 1, ttl: None };
    let swaps = [(0, Set(None), Done), (1, Get, found(&[0])), (2, swap, Done), (2, swap, Conflict)];
    check_last(Kind::Lasting, &swaps, Done, ATOMIC);
    check_last(Kind::Lasting, &swaps[..3], Conflict, ATOMIC);
    check_last(Kind::Lasting, &[(0, Add(None), Done), (0, Add(None), Conflict)], Done, ATOMIC);
    check_last(
        Kind::Lasting,
        &[(0, Set(None), Done), (1, Delete, Done), (2, Get, Missing)],
        found(&[0]),
        ATOMIC,
    );
}

#[test]
fn an_increment_without_a_reply_counts_at_most_once() {
    let calls = [(0, Increment, Unknown), (1, Increment, found(&[1])), (2, Increment, found(&[3]))];
    for wrong in [1, 4] {
        check_last(Kind::Counter, &calls, found(&[wrong]), "each increment counts once");
    }
}

#[test]
fn an_item_lives_for_its_last_ttl() {
    let (set, touch) = (|| (0, Set(Some(SECOND)), Done), || (900, Touch(SECOND), Done));
    check_last(Kind::Expiring, &[set(), touch(), (1_800, Get, found(&[0]))], Missing, ATOMIC);
    check_last(Kind::Expiring, &[set(), touch(), (2_100, Get, Missing)], found(&[0]), EXPIRED);
    check_last(Kind::Expiring, &[set(), (1_200, Touch(SECOND), Missing)], Done, EXPIRED);
}

#[test]
fn a_fault_excuses_a_stale_value_but_no_expired_one() {
    let mut history = History::default();
    history.faults.separate_clusters.push(Window { since: BEGIN, until: Instant::FAR });
    for (at, claim) in [(900, ""), (1_200, EXPIRED)] {
        let calls = [(0, Set(Some(SECOND)), Done), (1, Delete, Done), (at, Get, found(&[0]))];
        assert_eq!(claim_of(&history, Kind::Expiring, &calls), claim);
    }
}

#[test]
fn only_strict_mode_orders_the_reads_around_an_expiry() {
    let calls = [(0, Set(Some(SECOND)), Done), (1_010, Get, Missing), (1_020, Get, found(&[0]))];
    for (is_strict, claim) in [(false, ""), (true, ATOMIC)] {
        let mut history = History::default();
        history.is_strict = is_strict;
        assert_eq!(claim_of(&history, Kind::Expiring, &calls), claim);
    }
}

#[test]
fn a_context_replaces_exactly_what_was_read() {
    let (blind, informed) = (Merge { read: None }, Merge { read: Some(1) });
    let calls = [
        (0, blind, Done),
        (1, Get, found(&[0])),
        (2, blind, Done),
        (3, informed, Done),
        (4, Get, found(&[3, 2])),
    ];
    check_last(Kind::Siblings, &calls, found(&[3]), "concurrent writes survive as siblings");
    check_last(
        Kind::Siblings,
        &calls,
        found(&[3, 2, 0]),
        "a write replaces the siblings that its writer has read",
    );
    check_last(Kind::Siblings, &calls, found(&[3, 2, 9]), "reads return only written values");
}

#[test]
fn an_item_may_be_lost_only_if_every_holder_stops_before_its_fsync() {
    let calls = [(0, Set(None), Done), (5_000, Get, Missing)];
    for (crashed, durable_within, claim) in
        [(2, None, ""), (2, Some(2 * SECOND), ""), (2, Some(SECOND / 2), ATOMIC), (1, None, ATOMIC)]
    {
        let mut history = History::default();
        (0..crashed).for_each(|node| history.faults.note_lossy_end(node, BEGIN + SECOND, durable_within));
        assert_eq!(claim_of(&history, Kind::Lasting, &calls), claim, "{crashed}, {durable_within:?}");
    }
}

#[test]
fn a_replica_that_was_down_during_a_write_does_not_preserve_it() {
    let calls = [(2_000, Set(None), Done), (9_000, Get, Missing)];
    for (is_down, claim) in [(true, ""), (false, ATOMIC)] {
        let mut history = History::default();
        if is_down {
            history.faults.begin_outage(0, OutageKind::Down, BEGIN + SECOND);
            history.faults.end_outage(0, BEGIN + 4 * SECOND);
        }
        history.faults.note_lossy_end(1, BEGIN + 3 * SECOND, Some(2 * SECOND));
        assert_eq!(claim_of(&history, Kind::Lasting, &calls), claim, "{is_down}");
    }
}

#[test]
fn a_pause_excuses_two_coordinators_and_a_crash_does_not() {
    let passes = |kind, strain, number| {
        let mut history = History::default();
        history.faults.begin_outage(0, kind, BEGIN);
        history.faults.note_strain(1, strain, Window { since: BEGIN, until: Instant::FAR });
        let calls =
            [(0, Increment, found(&[1])), (1, Increment, found(&[2])), (1, Increment, found(&[number]))];
        claim_of(&history, Kind::Counter, &calls).is_empty()
    };
    assert!(!passes(OutageKind::Down, Strain::Suspected, 2));
    assert!(passes(OutageKind::Paused, Strain::Suspected, 2));
    assert!(!passes(OutageKind::Paused, Strain::Suspected, 1), "both coordinators have the first increment");
}

#[test]
fn unavailable_copies_and_one_empty_node_excuse_no_guarded_item() {
    let claim = |has_guard, restarts| {
        let mut history = History::default();
        for node in 0..2 {
            history.faults.begin_outage(node, OutageKind::Down, BEGIN + SECOND);
        }
        (0..restarts).for_each(|node| history.faults.end_outage(node, BEGIN + 2 * SECOND));
        history.faults.separate_clusters.push(Window { since: BEGIN + 2 * SECOND, until: Instant::FAR });
        claim_with(has_guard, &history, Kind::Lasting, &[(0, Set(None), Done), (2_000, Get, Missing)])
    };
    assert_eq!([claim(false, 0), claim(true, 0), claim(true, 1), claim(true, 2)], ["", ATOMIC, ATOMIC, ""]);
}

#[test]
fn a_cache_may_miss_an_item_only_while_no_replica_serves_it() {
    let claim = |is_cache, down, last: (u64, Command, Answer)| {
        let mut history = History::default();
        history.is_cache = is_cache;
        history.faults.begin_outage(down, OutageKind::Down, BEGIN + SECOND);
        claim_of(&history, Kind::Lasting, &[(0, Set(None), Done), last])
    };
    // Only n1 serves the key.
    assert_eq!(claim(true, 1, (2_000, Get, Missing)), "");
    assert_eq!(claim(true, 0, (2_000, Get, Missing)), ATOMIC);
    assert_eq!(claim(false, 1, (2_000, Get, Missing)), ATOMIC);
    assert_eq!(claim(true, 1, (2_000, Add(None), Done)), ATOMIC);
}
