//! The check that the mutations of a key are totally ordered, by a linearizability search.
//!
//! Invariant: one order explains the status of every REMOVE and the result of every GET that overlaps no mutation. An
//! exempt REMOVE stays in the order as a blind delete, and an exempt GET is left out.

use super::{EFFECT_WITHIN, Exemption, Findings, KeyChecker};
use crate::checks::history::{Action, Op, OpId, Seen};
use crate::checks::linear::{self, Effect, Span, Verdict};
use violet_base::time::Instant;

/// The search gives up after this many steps.
const SEARCH_STEPS_MAX: usize = 100_000;

impl KeyChecker<'_> {
    pub(super) fn check_order(&self, ops: &[OpId], findings: &mut Findings) {
        let (mut spans, mut ids) = (Vec::new(), Vec::new());
        for &id in ops {
            let op = self.op(id);
            if let Some(effect) = self.certain_effect(id, findings) {
                spans.push(Span {
                    invoked: op.invoked,
                    returned: op.window().until,
                    effect,
                    is_optional: false,
                });
            }
            let effect =
                if op.action == Action::Remove { Effect::MayRemove } else { Effect::Write(id as u32) };
            let optional = |returned| Span { invoked: op.invoked, returned, effect, is_optional: true };
            if op.is_mutation() && !op.is_acknowledged() {
                spans.push(optional(Instant::FAR));
            }
            if self.retries[id].is_some() {
                let executions = op.abandoned_ids + op.copies.saturating_sub(1);
                spans.extend(std::iter::repeat_n(optional(op.last_sent + EFFECT_WITHIN), executions));
            }
            ids.resize(spans.len(), id);
        }
        match linear::check(&spans, SEARCH_STEPS_MAX) {
            Verdict::Linearizable => {}
            Verdict::Unknown => findings.undecided += 1,
            Verdict::Not(stuck) => {
                let what = format!("no order explains the reply to op {}", ids[stuck]);
                self.report(findings, "mutations are totally ordered", &[ids[stuck]], &what);
            }
        }
    }

    /// What a request must have done between its start and its reply.
    fn certain_effect(&self, id: OpId, findings: &mut Findings) -> Option<Effect> {
        let op = self.op(id);
        let is_dropped = || self.predecessors_of(id).any(|write| self.finds_dropped(op, write));
        let is_checked = || !self.overlaps_mutation(op) && !is_dropped() && self.exemption_of(id).is_none();
        match (&op.action, &op.seen) {
            (Action::Put { .. }, Seen::Done) => Some(Effect::Write(id as u32)),
            (Action::Remove, Seen::Done | Seen::Missing) => {
                let exemption = self.retries[id]
                    .or_else(|| self.exemptions.of_status(op))
                    .or_else(|| self.exemption_of(id))
                    .or_else(|| {
                        self.mutations.iter().find_map(|other| self.exemptions.of_race(op, self.op(*other)))
                    });
                findings.statuses.count(exemption);
                let checked = if op.seen == Seen::Done { Effect::Remove } else { Effect::SawNone };
                Some(if exemption.is_some() || is_dropped() { Effect::MayRemove } else { checked })
            }
            (Action::Get, Seen::Missing) if is_checked() => Some(Effect::SawNone),
            (Action::Get, Seen::Found(put)) if self.op(*put).is_acknowledged() && is_checked() => {
                Some(Effect::Saw(*put as u32))
            }
            _ => None,
        }
    }

    fn overlaps_mutation(&self, read: &Op) -> bool {
        self.mutations.iter().any(|id| {
            let write = self.op(*id);
            let may_repeat = self.retries[*id].is_some() && read.invoked <= write.last_sent + EFFECT_WITHIN;
            write.invoked <= read.window().until && (read.invoked <= self.first_end(*id) || may_repeat)
        })
    }

    /// The mutations that can directly precede a request.
    fn predecessors_of(&self, id: OpId) -> impl Iterator<Item = OpId> {
        let read = self.op(id);
        let latest = self.acknowledged_before(read).next_back();
        let since = latest.map_or(Instant::ZERO, |latest| self.op(latest).invoked);
        let started =
            self.mutations.iter().take_while(move |write| self.op(**write).invoked <= read.window().until);
        started.copied().filter(move |write| *write != id && since <= self.first_end(*write))
    }

    /// The exemption, if any, that allows a request to miss a mutation that can directly precede it.
    fn exemption_of(&self, id: OpId) -> Option<Exemption> {
        let read = self.op(id);
        let latest = self.acknowledged_before(read).next_back();
        self.predecessors_of(id)
            .find_map(|write| self.exemption_from(read, write))
            .or_else(|| self.is_wiped_between(latest, read).then_some(Exemption::Wipeout))
    }
}
