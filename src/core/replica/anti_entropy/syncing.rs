//! The sync barrier: determines from when comparisons count, and reports completed syncs to the state machine.
//!
//! Invariant: a comparison counts only once all live members use this layout, or [`CONFIRM_WITHIN`] has expired.
//!
//! `stale-after-ms` must then pass too, so that writes under the earlier layout have arrived or expired.

use super::{Item, Local, State, status_of};
use crate::cluster::Turn;
use crate::replica::state::sync_guard::Source;
use violet_base::time::Duration;

/// The longest wait for all members to adopt the layout.
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);

impl State {
    /// Returns whether every live member uses the current layout, and sets the time from which comparisons count.
    pub(super) fn follow_confirmations(
        &mut self,
        local: &Local,
        turn: &Turn<'_>,
        stale_after: Duration,
    ) -> bool {
        let uses_it = |member: u16| status_of(turn, member).layout == turn.view.layout();
        let confirmed = self.living(local, turn).all(uses_it);
        if self.since.is_some() {
            return confirmed;
        }
        let calm =
            turn.view.is_settled() && self.living(local, turn).all(|member| status_of(turn, member).settled);
        if confirmed && calm {
            // No transition is in progress, so only this node's fence matters.
            self.since = Some(local.states.fenced_at());
        } else if confirmed {
            // By then, frames sent under an older layout have arrived or are rejected as stale.
            self.since = Some(turn.now + stale_after);
        } else if CONFIRM_WITHIN <= turn.now.since(self.basis_at) {
            self.since = Some(turn.now);
        }
        confirmed
    }

    pub(super) fn syncing<'a>(&'a self, local: &'a Local) -> impl Iterator<Item = u16> + 'a {
        self.sure.iter().copied().filter(|partition| local.states.is_syncing(*partition))
    }

    /// Presents the comparisons of each syncing partition to the state machine.
    pub(super) fn end_syncs(&self, local: &Local, turn: &Turn<'_>) {
        let (Some(since), Some((.., round))) = (self.since, self.basis) else { return };
        for partition in self.syncing(local) {
            let partner = |replica: u16| self.partners.get(&turn.view.member(replica).id);
            let source = |replica: u16| {
                let partner = partner(replica)?;
                let Item { verified_at, is_served, .. } = *partner.items.get(&partition)?;
                Some(Source {
                    verified_at,
                    is_in_sync: is_served,
                    has_uncopied: partner.uncopied.contains(&partition),
                })
            };
            let source = |replica: u16| source(replica).unwrap_or_default();
            let Some(synced) = local.rules.may_end_sync(turn, partition, (round, since), source) else {
                continue;
            };
            let reachable = turn.view.other_replicas(partition).filter(|replica| turn.is_usable(*replica));
            let wiped_at =
                reachable.filter_map(|replica| Some(partner(replica)?.items.get(&partition)?.wiped_at)).min();
            if let Some(wiped_at) =
                wiped_at.filter(|at| local.states.in_sync_until(&local.clock).as_nanos() <= *at)
            {
                if local.replica.wiped_at() < wiped_at && local.replica.journal.is_behind() {
                    continue;
                }
                // All other replicas were wiped while this node was absent, so it would have been wiped too.
                local.replica.forget_until(partition, wiped_at);
            }
            // A replica that the sync has skipped has passed nothing on, so it counts as down.
            let is_source = |replica| {
                turn.is_usable(replica) && (replica == turn.view.me() || since <= source(replica).verified_at)
            };
            let is_orphan = turn.view.has_lost_oldest_replicas(partition, is_source);
            if is_orphan {
                local.states.note_orphan(partition);
            }
            self.note_descent(local, turn, partition, is_source, is_orphan);
            local.states.end_sync(&synced);
        }
    }

    /// Records the origin of a copy that was just synced, and whether its partition is orphaned or has restarted empty.
    fn note_descent(
        &self,
        local: &Local,
        turn: &Turn<'_>,
        partition: u16,
        is_source: impl Fn(u16) -> bool,
        is_orphan: bool,
    ) {
        let (completeness, now) = (&local.replica.completeness, local.clock.latest(turn.now).as_nanos());
        let sources = || {
            let copied = turn.view.other_replicas(partition).filter(|index| is_source(*index));
            copied.filter_map(|index| self.partners.get(&turn.view.member(index).id)?.items.get(&partition))
        };
        let started = local.clock.time_at(local.states.started_at()).as_nanos();
        let is_new = |item: &Item| item.origin.map_or(!item.is_served, |origin| started <= origin);
        if completeness.has_restarted_empty() {
            let is_old = completeness.origin(partition).is_some_and(|origin| origin < started);
            completeness.note_history(partition, is_old || is_orphan || !sources().all(is_new));
        }
        let serving = sources().filter(|item| item.is_served).filter_map(|item| item.origin).min();
        completeness.on_synced(
            partition,
            serving,
            sources().filter_map(|item| item.origin).fold(now, u64::min),
        );
        let earlier = || turn.view.oldest_replicas(partition).iter().map(|index| turn.view.member(*index));
        // A listed member that never started had no data.
        if is_orphan && earlier().any(|member| member.peer.addressed_generation() != 0 && !member.has_left())
        {
            completeness.add_orphan(partition, &earlier().map(|member| member.id).collect::<Vec<_>>(), now);
        }
    }
}
