//! Checks the reads of a key with siblings.
//!
//! Invariant: an acknowledged value stays until a writer who has read it replaces it, and then stays away. A network partition
//! exempts only the reads during it, because the sides merge their sets.

use super::{Anomaly, KeyChecker};
use crate::checks::checker::{Exemption, Findings, REFUSAL_IS_FINAL};
use crate::faults::fault_log::Window;
use crate::load::verbs::history::{Answer, Command};

impl KeyChecker<'_> {
    pub(super) fn check_siblings(&self, findings: &mut Findings) -> Result<(), Anomaly> {
        let calls = &self.key.calls;
        for (number, read) in calls.iter().enumerate() {
            if read.command != Command::Get || read.answer == Answer::Unknown {
                continue;
            }
            let (round, values) = (&self.key.rounds[read.round], read.answer.values());
            if values.iter().any(|value| round.calls.end <= *value || calls[*value].command == Command::Get) {
                return Err(("reads return only written values", read.round));
            }
            if values.iter().any(|value| self.is_finally_refused(*value)) {
                return Err((REFUSAL_IS_FINAL, read.round));
            }
            let mut counted = None;
            for write in (0..round.calls.start).filter(|write| calls[*write].answer == Answer::Done) {
                let exemption = self.may_miss(write, number);
                counted = counted.or(exemption);
                if exemption.is_some() {
                    continue;
                }
                let may_be_replaced =
                    (0..round.calls.end).any(|other| self.replaced_by(other).contains(&write));
                if !(values.contains(&write) || may_be_replaced || self.may_be_dropped(write, round)) {
                    return Err(("concurrent writes survive as siblings", read.round));
                }
                if self.replaced_by(write).iter().any(|old| values.contains(old) && !self.may_repeat(*old)) {
                    return Err(("a write replaces the siblings that its writer has read", read.round));
                }
            }
            self.count(number, counted, findings);
        }
        Ok(())
    }

    /// The values that the context of a write stands for.
    fn replaced_by(&self, call: usize) -> &[usize] {
        let Command::Merge { read: Some(read) } = self.key.calls[call].command else { return &[] };
        self.key.calls[read].answer.values()
    }

    fn may_repeat(&self, write: usize) -> bool {
        let round = self.key.round_of(write);
        1 < round.coordinators || self.fault_during(round).is_some()
    }

    /// A newer set need not contain an older one, so this follows the holders of the write, and not those of the newest version.
    fn may_miss(&self, write: usize, read: usize) -> Option<Exemption> {
        let (written, round) = (self.key.round_of(write), self.key.round_of(read));
        let between = Window { since: written.window.since, ..round.window };
        // No node has it in memory if it was replaced, flushed or moved to disk before its reply.
        let known = &self.key.calls[write].holders;
        let holders = || if known.is_empty() { &written.after.replicas } else { known }.iter();
        let (replicas, has_lost) =
            (&written.after.replicas, |node: &usize| self.exemptions.may_have_lost(*node, between));
        // A fallback replica drops its copy after hinted handoff, so that copy shares the fate of the replicas.
        let is_lost =
            |node: &usize| has_lost(node) || (!replicas.contains(node) && replicas.iter().all(has_lost));
        if holders().all(is_lost) {
            return Some(Exemption::CopiesLost);
        }
        if holders().all(|node| self.exemptions.is_out(*node, round.window) || is_lost(node)) {
            return Some(Exemption::CopiesUnavailable);
        }
        self.exemption_of(self.key.calls[read].round).filter(|it| *it != Exemption::TwoCoordinators)
    }
}
