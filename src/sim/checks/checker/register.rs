//! The check that a key is a regular register (Lamport 1986) whose writes execute at most once.
//!
//! Invariant: no GET returns a *superseded* state, one that was written before an acknowledged write began that ended
//! before the GET. A REMOVE that was answered "no such key" is an acknowledged write.

use super::{EFFECT_WITHIN, Exemption, Findings, KeyChecker};
use crate::checks::history::{Action, Op, OpId, Seen};
use violet_base::time::Instant;

impl KeyChecker<'_> {
    /// Checks a GET that was answered with a value or with "no such key".
    pub(super) fn check_read(&self, id: OpId, findings: &mut Findings) {
        let read = self.op(id);
        let mut missed = self.missed_by(read, |write| self.first_end(write));
        let latest = self.acknowledged_before(read).next_back();
        let mut exemption = latest.and_then(|write| self.exemption_from(read, write));
        if let Some(&first) = missed.first() {
            findings.staleness.push(read.invoked.since(self.op(first).window().until));
            missed = self.missed_by(read, |write| self.last_end(write, read));
            exemption = match missed.last() {
                Some(write) => self.may_miss(read, *write),
                None => self.sources_of(read).rev().find_map(|write| self.retries[write]),
            };
        }
        let required = missed.iter().find(|write| self.may_miss(read, **write).is_none());
        if let Some(&write) = required {
            self.report_stale(id, write, findings);
        }
        let is_wiped = || read.seen == Seen::Missing && self.is_wiped_between(latest, read);
        findings.reads.count(exemption.or_else(|| is_wiped().then_some(Exemption::Wipeout)));
    }

    /// The exemption, if any, that lets `read` miss `write`. Under `quorum`, a wipeout can leave a write on a minority.
    fn may_miss(&self, read: &Op, write: OpId) -> Option<Exemption> {
        let has_lost_majority = || self.model.is_quorum && self.is_wiped_between(Some(write), read);
        self.exemption_from(read, write).or_else(|| has_lost_majority().then_some(Exemption::Wipeout))
    }

    /// The mutations that can have written what a read returned.
    fn sources_of(&self, read: &Op) -> impl DoubleEndedIterator<Item = OpId> {
        self.mutations.iter().chain(self.wipes).copied().filter(move |id| match read.seen {
            Seen::Found(put) => *id == put,
            _ => {
                !matches!(self.op(*id).action, Action::Put { .. })
                    && self.op(*id).invoked < read.window().until
            }
        })
    }

    /// The writes that supersede what a read returned, if mutations have no effect after `end_of`.
    fn missed_by(&self, read: &Op, end_of: impl Fn(OpId) -> Instant) -> Vec<OpId> {
        let written_by = self.sources_of(read).map(end_of).max().unwrap_or(Instant::ZERO);
        let newer = self.acknowledged_before(read).filter(|id| written_by < self.op(*id).invoked);
        newer.filter(|id| !self.finds_dropped(read, *id)).collect()
    }

    /// The latest time at which a mutation can take effect, including exempt re-executions that `read` may have seen.
    fn last_end(&self, id: OpId, read: &Op) -> Instant {
        let write = self.op(id);
        let is_first_execution =
            read.version.is_some() && read.version == write.version && write.versions_seen() <= 1;
        if self.retries[id].is_none() || is_first_execution {
            return self.first_end(id);
        }
        self.first_end(id).max(write.last_sent + EFFECT_WITHIN)
    }

    fn report_stale(&self, id: OpId, missed: OpId, findings: &mut Findings) {
        let (read, write) = (self.op(id), self.op(missed));
        let source = self.sources_of(read).max_by_key(|source| self.op(*source).last_sent);
        let is_executed_again = match read.seen {
            Seen::Found(put) => {
                self.op(put).version.is_some_and(|first| Some(first) < read.version)
                    && write.version < read.version
            }
            _ => self.history.is_removed_after(self.key, write.version, read.window().until),
        };
        let claim = if is_executed_again {
            "a write executes at most once"
        } else if write.seen == Seen::Missing {
            "a REMOVE that finds nothing supersedes earlier writes"
        } else if self.model.final_reads_from <= id {
            "acknowledged writes persist"
        } else {
            "reads are regular"
        };
        let focus: Vec<OpId> = source.into_iter().chain([missed, id]).collect();
        self.report(findings, claim, &focus, &format!("op {id} did not see op {missed}"));
    }
}
