//! Schedules digest comparisons, earliest deadline first. Invariant: a tick sends at most `compares_per_tick` batches.

use super::{AntiEntropy, COMPARE_TIME, Local, Partner, State};
use crate::cluster::Turn;
use crate::cluster::link::retry::Topic;
use violet_base::peer::Roots;
use violet_base::sorted::{CompactSort, VecSet};
use violet_base::time::{Duration, Instant};

impl AntiEntropy {
    /// Compares a partition with its other replicas at the next tick.
    pub fn compare_soon(&self, partition: u16) {
        for partner in self.state.lock().partners.values_mut() {
            if let Some(item) = partner.items.get_mut(&partition) {
                (item.due, partner.due) = (Instant::ZERO, Instant::ZERO);
            }
        }
    }
}

impl State {
    pub(super) fn send_compares(&mut self, local: &Local, turn: &mut Turn<'_>) {
        let (mut messages, skipped) = (0, self.half_streamed(turn.now));
        // The most overdue first, so that the limit starves no member.
        let mut due: Vec<_> =
            self.partners.iter_mut().filter(|(_, partner)| partner.due <= turn.now).collect();
        due.compact_sort_by_key(|(_, partner)| partner.due);
        for (member, partner) in due {
            let Some(index) = turn.view.index_of(*member).filter(|index| turn.is_usable(*index)) else {
                continue;
            };
            // A member that does not answer gets one datagram per retry.
            while partner.due <= turn.now
                && messages < local.replica.journal.limits().compares_per_tick
                && (partner.is_responsive(turn, index) || local.link.may_ask(turn, index, Topic::Compare))
            {
                let asked = partner.send_compare(local, turn, index, &skipped, self.required.is_empty());
                messages += usize::from(0 < asked);
                if asked < local.replica.journal.limits().roots_per_message {
                    let earliest = partner.items.values().map(|item| item.due).min();
                    partner.due = earliest.unwrap_or(Instant::FAR);
                    break;
                }
            }
        }
    }
}

impl Partner {
    /// Whether no comparison is overdue. A member may send but not receive, and a pull from it would block other pulls until
    /// long after the link recovers.
    pub(super) fn is_responsive(&self, turn: &Turn<'_>, index: u16) -> bool {
        let patience = COMPARE_TIME + self.takes(turn, index);
        self.unanswered_since.is_none_or(|since| turn.now.since(since) <= patience)
    }

    /// Compares a partition again at most `after` the last request, plus the response time.
    pub(super) fn retry_compare(&mut self, partition: u16, after: Duration) {
        if let Some(item) = self.items.get_mut(&partition) {
            item.due = item.due.min(item.asked_at + after + self.answer_took);
            self.due = self.due.min(item.due);
        }
    }

    /// The expected response time.
    fn takes(&self, turn: &Turn<'_>, index: u16) -> Duration {
        turn.view.member(index).peer.flow.rtt.timeout().max(self.answer_took)
    }

    /// Probes with one comparison, because no regular one may be due.
    pub(super) fn probe_responsiveness(&mut self, local: &Local, turn: &mut Turn<'_>, index: u16) {
        if !local.link.may_ask(turn, index, Topic::Compare) {
            return;
        }
        let mut roots = Vec::new();
        for &partition in self.wanted.iter().take(1) {
            Roots::push(&mut roots, partition, local.replica.digest(partition).root());
        }
        local.compare(turn, index, &roots);
    }

    /// Sends one datagram of due items and returns their number.
    fn send_compare(
        &mut self,
        local: &Local,
        turn: &mut Turn<'_>,
        index: u16,
        skipped: &VecSet<u16>,
        may_summarize: bool,
    ) -> usize {
        let takes = self.takes(turn, index);
        if may_summarize && self.send_summary(local, turn, index, takes) {
            return 1;
        }
        let mut roots = Vec::new();
        let mut asked = 0;
        let due = self
            .items
            .iter_mut()
            .filter(|(partition, item)| item.due <= turn.now && !skipped.contains(partition));
        for (&partition, item) in due.take(local.replica.journal.limits().roots_per_message) {
            item.asked_at = turn.now;
            item.asked_root = local.replica.digest(partition).root();
            // A retry invalidates the reply in flight, so allow for the response time.
            item.due = turn.now + COMPARE_TIME + takes;
            Roots::push(&mut roots, partition, item.asked_root);
            asked += 1;
        }
        if 0 < asked {
            self.unanswered_since.get_or_insert(turn.now);
            local.compare(turn, index, &roots);
        }
        asked
    }
}
