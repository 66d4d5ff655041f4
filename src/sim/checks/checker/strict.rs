//! The history checker of `consistency=strict`: every key is linearizable.
//!
//! All answered GETs and REMOVEs are checked, and each mutation takes effect at most once. A mutation without a reply may
//! take effect at any later time, or never.
//!
//! Invariant: no fault exempts a request. Only a recovery, in which an operator accepts the loss, splits the history of the
//! keys that it names: the next part begins with any earlier value or with none.
//!
//! A search that gives up fails the run. A mutation has no effect if it was answered "out of space", and is never
//! answered "overloaded". A retry that spans a recovery may execute again, and item commands around one are exempt as
//! `copies-lost`.

mod search;
#[cfg(test)]
mod tests;

use super::{EFFECT_WITHIN, Findings, Violation, name_of, tell};
use crate::checks::history::{Action, History, Op, OpId, Seen};
use crate::faults::fault_log::{OutageKind, Window};
use crate::world::BEGIN;
use crate::world::host::Host;
use search::{Effect, Failure, Request, Value};
use std::collections::BTreeMap;
use violet_base::time::Instant;
use violet_wire::Status;

/// Checks a history in which a write needs `copies_min` copies. The hosts only add detail to the reports.
#[must_use]
pub fn check(history: &History, hosts: &[Host], copies_min: usize) -> Findings {
    let mut findings = Findings { ops: history.ops.len(), ..Findings::default() };
    let mut of_key: Vec<Vec<OpId>> = vec![Vec::new(); history.keys.len()];
    for (id, op) in history.ops.iter().enumerate() {
        of_key[op.key].push(id);
        findings.unanswered += usize::from(op.seen == Seen::Nothing);
        match (&op.action, &op.seen) {
            (Action::Get, Seen::Found(_) | Seen::Missing) => findings.reads.count(None),
            (Action::Remove, Seen::Done | Seen::Missing) => findings.statuses.count(None),
            _ => {}
        }
        if op.is_mutation() && 1 < op.copies {
            findings.retries.count(None);
        }
    }
    for (key, ops) in of_key.iter().enumerate() {
        let rollbacks = history.rollbacks.get(&key).map_or(&[][..], Vec::as_slice);
        let checker = KeyChecker { history, ops, rollbacks, copies_min };
        let anomaly = ops.iter().find_map(|id| checker.check_reply(*id)).or_else(|| checker.check_order());
        let Some(Anomaly { claim, focus, what }) = anomaly else { continue };
        findings.undecided += usize::from(claim == DECIDED);
        let mut story =
            format!("key {}: {what}\n{}", name_of(history, key), tell(history, hosts, key, &focus));
        for at in rollbacks {
            story.push_str(&format!("  recovery at +{:.3}s\n", at.since(BEGIN).as_secs_f64()));
        }
        findings.violations.push(Violation { claim, story });
    }
    findings
}

const DECIDED: &str = "the linearizability search ends";

/// The first failed check of a key.
struct Anomaly {
    claim: &'static str,
    focus: Vec<OpId>,
    what: String,
}

struct KeyChecker<'a> {
    history: &'a History,
    /// The key's requests, in the order of their start.
    ops: &'a [OpId],
    /// When recoveries named its partition, in ascending order.
    rollbacks: &'a [Instant],
    copies_min: usize,
}

impl KeyChecker<'_> {
    fn ops(&self) -> impl Iterator<Item = (OpId, &Op)> {
        self.ops.iter().map(|id| (*id, &self.history.ops[*id]))
    }

    /// The checks that need no search.
    fn check_reply(&self, id: OpId) -> Option<Anomaly> {
        const WRITTEN: &str = "reads return only written values";
        let op = &self.history.ops[id];
        let anomaly =
            |claim, other: OpId, what: String| Some(Anomaly { claim, focus: vec![id, other], what });
        if self.history.shed_mutations.contains(&id) {
            return anomaly("no mutation is answered 'overloaded'", id, format!("op {id} was shed"));
        }
        if let Some(replies) = self.history.conflicting_replies.get(&id)
            && !self.rollbacks.iter().any(|at| op.invoked <= *at && is_retried_after(op, *at))
        {
            return anomaly("retries get the same reply", id, replies.clone());
        }
        match op.seen {
            Seen::Invented(ref what) => anomaly(WRITTEN, id, format!("op {id} read {what}")),
            Seen::Found(put) if op.window().until < self.history.ops[put].invoked => {
                anomaly(WRITTEN, put, format!("op {id} read what op {put} wrote later"))
            }
            Seen::Found(put) if is_refused(&self.history.ops[put]) => {
                anomaly("a refused write has no effect", put, format!("op {id} read what op {put} wrote"))
            }
            Seen::Done if op.holders.len() < self.copies_min && self.are_holders_known(id) => {
                let what = format!("op {id} was acknowledged, and only {:?} had it", op.holders);
                anomaly("an acknowledged write is on two nodes", id, what)
            }
            Seen::Found(_) | Seen::Done | Seen::Missing | Seen::Nothing | Seen::Refused(_) => None,
        }
    }

    /// Whether a request is a PUT whose copies must all have lasted until its client got the reply.
    fn are_holders_known(&self, id: OpId) -> bool {
        let put = &self.history.ops[id];
        let may_replace = |(other, op): (OpId, &Op)| {
            let until = if op.is_acknowledged() { op.window().until } else { Instant::FAR };
            other != id && op.is_mutation() && Window { since: op.invoked, until }.overlaps(put.window())
        };
        let mut crashes = self.history.faults.outages.iter().filter(|outage| outage.kind == OutageKind::Down);
        matches!(put.action, Action::Put { .. })
            && put.copies == 1
            && !crashes.any(|outage| (put.invoked..=put.window().until).contains(&outage.window.since))
            && !self.ops().any(may_replace)
    }

    fn check_order(&self) -> Option<Anomaly> {
        let starts = std::iter::once(Instant::ZERO).chain(self.rollbacks.iter().copied());
        let ends = self.rollbacks.iter().copied().chain([Instant::FAR]);
        let failure =
            starts.zip(ends).find_map(|(since, until)| self.search(Window { since, until }).err())?;
        Some(match failure {
            Failure::Unexplained(id) => {
                let source = if let Seen::Found(put) = self.history.ops[id].seen { put } else { id };
                let what = format!("no order explains the reply to op {id}");
                Anomaly { claim: "every key is linearizable", focus: vec![id, source], what }
            }
            Failure::Undecided(id) => {
                Anomaly { claim: DECIDED, focus: vec![id], what: format!("too many orders at op {id}") }
            }
        })
    }

    /// Searches the part of the history between two recoveries.
    fn search(&self, part: Window) -> Result<(), Failure> {
        let is_inside = |op: &Op| part.since <= op.invoked && op.window().until <= part.until;
        // For each PUT that was read, when the first such read returned.
        let mut read_by: BTreeMap<OpId, Instant> = BTreeMap::new();
        for (_, op) in self.ops().filter(|(_, op)| is_inside(op)) {
            if let Seen::Found(put) = op.seen {
                let first = read_by.entry(put).or_insert(Instant::FAR);
                *first = op.window().until.min(*first);
            }
        }
        let (mut initial, mut requests) = (vec![None], Vec::new());
        for (id, op) in self.ops().filter(|(_, op)| op.invoked <= part.until && !is_refused(op)) {
            let (is_put, read_by) = (matches!(op.action, Action::Put { .. }), read_by.get(&id).copied());
            let value = if read_by.is_some() { Value::Of(id) } else { Value::Unread };
            let (effect, returned) = match op.seen {
                Seen::Found(put) if is_inside(op) => (Effect::Read(Some(Value::Of(put))), op.window().until),
                Seen::Missing if is_inside(op) => (Effect::Read(None), op.window().until),
                Seen::Done if is_inside(op) => {
                    (if is_put { Effect::Write(value) } else { Effect::Remove }, op.window().until)
                }
                _ if !op.is_mutation() => continue,
                _ if op.is_acknowledged()
                    && op.window().until < part.since
                    && !is_retried_after(op, part.since) =>
                {
                    initial.extend(is_put.then_some(Some(value)));
                    continue;
                }
                // The outcome in this part is unknown, unless a read has revealed it.
                _ => match read_by {
                    Some(read_by) => (Effect::Write(value), read_by),
                    None => (if is_put { Effect::MayWrite } else { Effect::MayRemove }, Instant::FAR),
                },
            };
            requests.push(Request { id, invoked: op.invoked, returned, effect });
        }
        search::check(&initial, &requests)
    }
}

/// Whether a request must have had no effect.
fn is_refused(op: &Op) -> bool {
    op.seen == Seen::Refused(Status::OutOfSpace)
}

/// Whether a copy of a mutation can arrive after a recovery, which may have lost its completion record.
fn is_retried_after(op: &Op, recovery: Instant) -> bool {
    1 < op.copies && recovery <= op.last_sent + EFFECT_WITHIN
}
