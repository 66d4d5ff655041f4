//! Checks an item against a sequential model, by tracking every state that it can have after each round.
//!
//! Some order of a round's commands must explain their replies. A write without a reply may take effect in any later round. In the
//! default mode a read that overlaps a write may see any state on the way. The commands of a pipeline execute in order.
//!
//! Invariant: in an exempt round each reply must still fit some earlier state, so no fault excuses an expired or invented value.

use super::{Anomaly, KeyChecker};
use crate::checks::checker::{Exemption, Findings, REFUSAL_IS_FINAL};
use crate::load::verbs::history::{Answer, Command, Form, Kind, Round};
use std::collections::BTreeSet;
use violet_base::time::Duration;

/// An item is readable for this long after its expiry: the documented 0.1 s, and a tick that waits for a busy worker.
const HIDDEN_WITHIN: Duration = Duration::from_millis(150);
/// The most times that a command may execute in an exempt round: once for each of a client's attempts.
const EXECUTIONS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    value: usize,
    /// The call that last wrote or touched it.
    write: usize,
}

/// The item, and the commands that have yet to take effect.
type State = (Option<Item>, Vec<usize>);

/// What a command returns in the model.
#[derive(Clone, Copy)]
enum Expected {
    Done,
    Missing,
    Conflict,
    Value(usize),
}

impl KeyChecker<'_> {
    pub(super) fn check_item(&self, findings: &mut Findings) -> Result<(), Anomaly> {
        let (mut states, mut past) = (BTreeSet::from([(None, Vec::new())]), BTreeSet::from([None]));
        for (number, round) in self.key.rounds.iter().enumerate() {
            let exemption = self.exemption_of(number);
            round.calls.clone().for_each(|call| self.count(call, exemption, findings));
            states = match exemption {
                None => self.run_in_order(round, states, &mut past),
                // Both coordinators have the acknowledged writes of the earlier rounds.
                Some(Exemption::TwoCoordinators)
                    if self.writes_in(round).iter().all(|call| round.calls.contains(call)) =>
                {
                    let mut recent = states.into_iter().map(|(item, _)| item).collect();
                    let states = self.run_on_any_copy(round, &mut recent);
                    past.extend(recent);
                    states
                }
                Some(_) => self.run_on_any_copy(round, &mut past),
            };
            if states.is_empty() {
                return Err((self.claim_of(round, &past), number));
            }
        }
        Ok(())
    }

    fn claim_of(&self, round: &Round, past: &BTreeSet<Option<Item>>) -> &'static str {
        let is_expired = |call: usize| {
            let (command, answer) = (self.key.calls[call].command, &self.key.calls[call].answer);
            let is_touched = matches!((command, answer), (Command::Touch(_), Answer::Done));
            let mut seen =
                past.iter().flatten().filter(|it| is_touched || answer.values() == [it.value]).peekable();
            seen.peek().is_some() && seen.all(|item| !self.may_be_live(*item, round))
        };
        if round.calls.clone().any(is_expired) {
            "an expired item is neither served nor renewed"
        } else if round.form == Form::Scan {
            "a scan lists every key that exists"
        } else if round.calls.clone().any(|call| self.is_finally_refused(call)) {
            REFUSAL_IS_FINAL
        } else if self.key.kind == Kind::Appended {
            "each append applies once"
        } else if self.key.kind == Kind::Counter {
            "each increment counts once"
        } else {
            "item commands are atomic"
        }
    }

    /// The possible states after a round; empty if no order explains its replies. Adds intermediate states to `past`.
    fn run_in_order(
        &self,
        round: &Round,
        from: BTreeSet<State>,
        past: &mut BTreeSet<Option<Item>>,
    ) -> BTreeSet<State> {
        let is_in_pipeline = |call: &usize| round.form == Form::Pipeline && !self.is_unknown(*call);
        let are_reads_ordered = self.history.is_strict || self.writes_in(round).iter().all(is_in_pipeline);
        let (ordered, unordered): (Vec<_>, Vec<_>) = round
            .calls
            .clone()
            .filter(|call| self.is_write(*call) || !self.is_unknown(*call))
            .partition(|call| are_reads_ordered || self.is_write(*call));
        let mut open: Vec<State> =
            from.into_iter().map(|(item, left)| (item, [&left[..], &ordered].concat())).collect();
        let mut reached: BTreeSet<State> = open.iter().cloned().collect();
        while let Some((item, left)) = open.pop() {
            let is_next = |call: &&usize| {
                !is_in_pipeline(call) || left.iter().find(|it| is_in_pipeline(it)) == Some(call)
            };
            for &call in left.iter().filter(is_next) {
                for (after, _) in self.execute(item, call, round).filter(|(_, it)| self.fits(call, *it)) {
                    let state = (after, left.iter().copied().filter(|other| *other != call).collect());
                    open.extend(reached.insert(State::clone(&state)).then_some(state));
                }
            }
        }
        let on_the_way: BTreeSet<_> = reached.iter().map(|(item, _)| *item).collect();
        let are_reads_explained = unordered.iter().all(|call| self.is_explained(*call, &on_the_way, round));
        past.extend(on_the_way);
        reached.retain(|(_, left)| are_reads_explained && left.iter().all(|call| self.is_unknown(*call)));
        reached
    }

    /// The possible states after an exempt round, whose commands may see any state in `past` and may execute repeatedly.
    fn run_on_any_copy(&self, round: &Round, past: &mut BTreeSet<Option<Item>>) -> BTreeSet<State> {
        let mut writes = self.writes_in(round);
        for call in writes.repeat(EXECUTIONS_MAX) {
            let results: Vec<_> = past.iter().flat_map(|item| self.execute(*item, call, round)).collect();
            past.extend(results.into_iter().map(|(item, _)| item));
        }
        if !round.calls.clone().all(|call| self.is_explained(call, past, round)) {
            return BTreeSet::new();
        }
        writes.retain(|call| self.is_unknown(*call));
        past.iter().map(|item| (*item, writes.clone())).collect()
    }

    /// The writes that may take effect during a round.
    fn writes_in(&self, round: &Round) -> Vec<usize> {
        let is_open = |call: &usize| round.calls.contains(call) || self.is_unknown(*call);
        (0..round.calls.end).filter(|call| self.is_write(*call)).filter(is_open).collect()
    }

    fn is_write(&self, call: usize) -> bool {
        self.key.calls[call].command != Command::Get
    }

    fn is_explained(&self, call: usize, items: &BTreeSet<Option<Item>>, round: &Round) -> bool {
        items.iter().flat_map(|item| self.execute(*item, call, round)).any(|(_, it)| self.fits(call, it))
    }

    fn fits(&self, call: usize, expected: Expected) -> bool {
        let call = &self.key.calls[call];
        match (&call.answer, expected) {
            (Answer::Unknown | Answer::Executed | Answer::Refused, _) => true,
            // Without the guard a delete's status has its own exemptions, and is checked on the plain keys.
            (Answer::Done | Answer::Missing, _)
                if call.command == Command::Delete && !self.history.is_strict && !self.is_guarded() =>
            {
                true
            }
            (answer, Expected::Done) => *answer == Answer::Done,
            (answer, Expected::Missing) => *answer == Answer::Missing,
            (answer, Expected::Conflict) => *answer == Answer::Conflict,
            (answer, Expected::Value(value)) => answer.values() == [value],
        }
    }

    /// The possible results of a command, as (new state, reply). There are two if expiry or eviction is uncertain.
    fn execute(
        &self,
        stored: Option<Item>,
        call: usize,
        round: &Round,
    ) -> impl Iterator<Item = (Option<Item>, Expected)> {
        // A write without a reply may have been evaluated at once, and surface only now.
        let live = stored.filter(|item| self.may_be_live(*item, self.key.round_of(call))).map(Some);
        let gone = stored.is_none_or(|item| self.may_be_gone(item, round)).then_some(None);
        live.into_iter().chain(gone).map(move |seen| {
            let written = |value| Some(Item { value, write: call });
            // Only strict mode makes a miss final.
            let kept = if self.history.is_strict { seen } else { stored };
            match (self.key.calls[call].command, seen.map(|item| item.value)) {
                _ if self.is_finally_refused(call) => (stored, Expected::Conflict),
                (Command::Append, length) => (written(length.unwrap_or(0) + 1), Expected::Done),
                (Command::Get, Some(value)) => (kept, Expected::Value(value)),
                (Command::Get | Command::Swap { .. } | Command::Touch(_), None) => (kept, Expected::Missing),
                (Command::Set(_) | Command::Merge { .. }, _) | (Command::Add(_), None) => {
                    (written(call), Expected::Done)
                }
                (Command::Swap { read, .. }, Some(value))
                    if self.key.calls[read].answer.values() == [value] =>
                {
                    (written(call), Expected::Done)
                }
                (Command::Add(_) | Command::Swap { .. }, Some(_)) => (kept, Expected::Conflict),
                (Command::Touch(_), Some(value)) => (written(value), Expected::Done),
                (Command::Delete, Some(_)) => (None, Expected::Done),
                (Command::Delete, None) => (None, Expected::Missing),
                (Command::Increment, value) => {
                    let next = value.unwrap_or(0) + 1;
                    (written(next), Expected::Value(next))
                }
            }
        })
    }

    fn ttl_of(&self, item: Item) -> Option<Duration> {
        match self.key.calls[item.write].command {
            Command::Set(ttl) | Command::Add(ttl) | Command::Swap { ttl, .. } => ttl,
            Command::Touch(ttl) => Some(ttl),
            Command::Get | Command::Delete | Command::Append | Command::Increment | Command::Merge { .. } => {
                None
            }
        }
    }

    /// How far two nodes can disagree about the time by the end of a round.
    fn clock_error(&self, round: &Round) -> Duration {
        self.model.round_trip + self.history.faults.clock_error(round.window.until)
    }

    fn may_be_live(&self, item: Item, round: &Round) -> bool {
        let age_min = round.window.since.since(self.key.round_of(item.write).window.until);
        self.is_unknown(item.write)
            || self.ttl_of(item).is_none_or(|ttl| age_min <= ttl + HIDDEN_WITHIN + self.clock_error(round))
    }

    fn may_be_gone(&self, item: Item, round: &Round) -> bool {
        let age_max = round.window.until.since(self.key.round_of(item.write).window.since);
        self.may_be_dropped(item.write, round)
            || self.ttl_of(item).is_some_and(|ttl| ttl <= age_max + self.clock_error(round))
    }
}
