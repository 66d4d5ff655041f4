//! The strict checker on small histories of one key. Times are in milliseconds.

use crate::checks::history::{Action, History, Seen};
use crate::world::BEGIN;
use crate::world::client::key_of;
use Kind::{Get, Put, Remove};
use Seen::{Done, Found, Missing, Nothing, Refused};
use violet_base::time::{Duration, Instant};
use violet_wire::Status;

const PASSES: [&str; 0] = [];
const FAILS: [&str; 1] = ["every key is linearizable"];

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Get,
    Remove,
}

fn at(millis: u64) -> Instant {
    BEGIN + Duration::from_millis(millis)
}

fn history(requests: &[(u64, u64, Kind, Seen)]) -> History {
    let mut history = History::default();
    let key = history.key(key_of("k"));
    for (invoked, returned, kind, seen) in requests {
        let action = match kind {
            Put => Action::Put { value: Vec::new(), version: 0 },
            Get => Action::Get,
            Remove => Action::Remove,
        };
        let id = history.begin(0, key, action, 0, at(*invoked));
        let op = &mut history.ops[id];
        (op.returned, op.seen, op.holders, op.copies) = (Some(at(*returned)), seen.clone(), vec![0, 1], 1);
    }
    history
}

fn violated(history: &History) -> Vec<&'static str> {
    super::check(history, &[], 2).violations.iter().map(|violation| violation.claim).collect()
}

fn check(requests: &[(u64, u64, Kind, Seen)]) -> Vec<&'static str> {
    violated(&history(requests))
}

#[test]
fn a_legal_history_passes() {
    let requests = [
        (1, 2, Put, Done),
        (3, 9, Put, Done),
        (4, 5, Get, Found(0)),
        (6, 7, Get, Found(1)),
        (10, 11, Put, Nothing),
        (12, 13, Remove, Done),
        (14, 15, Remove, Missing),
        (90_000, 90_001, Get, Found(4)),
    ];
    assert_eq!(check(&requests), PASSES);
}

#[test]
fn a_stale_read_fails() {
    assert_eq!(check(&[(1, 2, Put, Done), (3, 4, Put, Done), (5, 6, Get, Found(0))]), FAILS);
}

#[test]
fn a_new_and_then_an_old_read_fail() {
    for seen in [Done, Nothing] {
        let requests = [(1, 2, Put, Done), (3, 9, Put, seen), (4, 5, Get, Found(1)), (6, 7, Get, Found(0))];
        assert_eq!(check(&requests), FAILS);
    }
}

#[test]
fn a_second_execution_fails() {
    let put = [(1, 2, Put, Nothing), (3, 4, Get, Found(0)), (5, 6, Put, Done), (7, 8, Get, Found(0))];
    assert_eq!(check(&put), FAILS);
    let remove = [
        (1, 2, Put, Done),
        (3, 4, Remove, Nothing),
        (5, 6, Get, Missing),
        (7, 8, Put, Done),
        (9, 10, Get, Missing),
    ];
    assert_eq!(check(&remove[..4]), PASSES);
    assert_eq!(check(&remove), FAILS);
    let unread = [(1, 2, Put, Nothing), (3, 4, Remove, Done), (5, 6, Remove, Done)];
    assert_eq!(check(&unread[..2]), PASSES);
    assert_eq!(check(&unread), FAILS);
}

#[test]
fn a_lost_write_fails() {
    assert_eq!(check(&[(1, 2, Put, Done), (3, 4, Get, Missing)]), FAILS);
    assert_eq!(check(&[(1, 2, Put, Done), (3, 4, Remove, Missing)]), FAILS);
}

#[test]
fn only_one_of_two_concurrent_removes_finds_the_key() {
    assert_eq!(check(&[(1, 2, Put, Done), (3, 6, Remove, Done), (4, 5, Remove, Missing)]), PASSES);
    assert_eq!(check(&[(1, 2, Put, Done), (3, 6, Remove, Done), (4, 5, Remove, Done)]), FAILS);
}

#[test]
fn a_refused_write_has_no_effect() {
    let refused = || (1, 2, Put, Refused(Status::OutOfSpace));
    assert_eq!(check(&[refused(), (3, 4, Get, Found(0))]), ["a refused write has no effect"]);
    assert_eq!(check(&[refused(), (3, 4, Remove, Done)]), FAILS);
}

#[test]
fn an_acknowledged_write_needs_two_copies() {
    let mut history = history(&[(1, 2, Put, Done)]);
    history.ops[0].holders.pop();
    assert_eq!(violated(&history), ["an acknowledged write is on two nodes"]);
}

#[test]
fn a_recovery_allows_one_step_back() {
    let recovered = |first: Seen, second: Seen| {
        let mut history =
            history(&[(1, 2, Put, Done), (3, 4, Put, Done), (20, 21, Get, first), (22, 23, Get, second)]);
        history.rollbacks.insert(0, vec![at(10)]);
        violated(&history)
    };
    for seen in [Found(0), Found(1), Missing] {
        assert_eq!(recovered(seen.clone(), seen), PASSES);
    }
    assert_eq!(recovered(Found(0), Found(1)), FAILS);
    assert_eq!(recovered(Found(1), Missing), FAILS);
}

#[test]
fn a_recovery_excuses_nothing_before_it() {
    let mut history = history(&[(1, 2, Put, Done), (3, 4, Get, Missing)]);
    history.rollbacks.insert(0, vec![at(10)]);
    assert_eq!(violated(&history), FAILS);
}

#[test]
fn many_unanswered_mutations_are_decided() {
    let unanswered = (0..400).map(|time| (time, time + 1, if time % 2 == 0 { Put } else { Remove }, Nothing));
    let removes = (1..=201).map(|number| (1_000 * number, 1_000 * number + 1, Remove, Done));
    let requests: Vec<_> = unanswered.chain(removes).collect();
    assert_eq!(check(&requests[..600]), PASSES);
    assert_eq!(check(&requests), FAILS);
}
