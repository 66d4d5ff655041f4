//! From when on comparisons count, and when a partition that is this node's own has been filled.

use super::{Local, State, other_replicas, status_of};
use crate::cluster::Turn;
use crate::time::{Duration, Instant};

/// Members that do not come to use the same layout are not waited for longer than this.
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);

impl State {
    /// Looks whether every living member uses the layout in force; sets from when on comparisons count.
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
            // Nothing has changed but that this node was away.
            self.since = Some(local.fence.round().1);
        } else if confirmed {
            // What was sent by an older layout arrives by then, or is refused.
            self.since = Some(turn.now + stale_after);
        } else if CONFIRM_WITHIN <= turn.now.since(self.basis_at) {
            self.since = Some(turn.now);
        }
        confirmed
    }

    pub(super) fn syncing<'a>(&'a self, local: &'a Local) -> impl Iterator<Item = u16> + 'a {
        self.sure.iter().copied().filter(|partition| local.fence.is_syncing(*partition))
    }

    pub(super) fn end_syncs(&self, local: &Local, turn: &Turn<'_>) {
        let Some(since) = self.since.filter(|_| local.fence.is_active()) else { return };
        let (round, _) = local.fence.round();
        for partition in self.syncing(local) {
            let mut wiped_at = None;
            let is_verified =
                other_replicas(turn, partition).filter(|owner| turn.is_usable(*owner)).all(|owner| {
                    let partner = self.partners.get(&turn.view.member(owner).id);
                    let item = partner.and_then(|partner| partner.items.get(&partition));
                    let item = item.filter(|item| since <= item.verified_at);
                    let Some(item) = item else { return false };
                    wiped_at = Some(wiped_at.map_or(item.wiped_at, |least: u64| least.min(item.wiped_at)));
                    true
                });
            let is_orphan = turn.view.was_given_up(partition, |owner| turn.is_usable(owner));
            if is_verified && !self.may_be_old(local, turn, partition) && !self.lacks_room(turn, partition) {
                let wiped_at =
                    wiped_at.filter(|at| local.fence.in_sync_until(&local.clock).as_nanos() <= *at);
                if let Some(wiped_at) = wiped_at {
                    if local.replica.wiped_at() < wiped_at && local.replica.is_behind() {
                        continue;
                    }
                    // All others were wiped while this node was away: so it would have been.
                    local.replica.forget_until(partition, wiped_at);
                }
                if is_orphan {
                    local.fence.note_orphan(partition);
                }
                self.note_descent(local, turn, partition, is_orphan);
                local.fence.end_sync(round, partition);
            }
        }
    }

    /// Records what a copy that was just synced descends from.
    fn note_descent(&self, local: &Local, turn: &Turn<'_>, partition: u16, is_orphan: bool) {
        let (completeness, now) = (&local.replica.completeness, local.clock.latest(turn.now).as_nanos());
        let sources = || {
            let usable = other_replicas(turn, partition).filter(|owner| turn.is_usable(*owner));
            usable.filter_map(|owner| self.partners.get(&turn.view.member(owner).id)?.items.get(&partition))
        };
        let serving = sources().filter(|item| item.is_served).filter_map(|item| item.origin).min();
        completeness.on_synced(
            partition,
            serving,
            sources().filter_map(|item| item.origin).fold(now, u64::min),
        );
        let earlier = || turn.view.oldest_replicas(partition).iter().map(|owner| turn.view.member(*owner));
        // A listed member that never started had no data.
        if is_orphan && earlier().any(|member| Instant::ZERO < member.peer.heard_at() && !member.has_left()) {
            completeness.add_orphan(partition, &earlier().map(|member| member.id).collect::<Vec<_>>(), now);
        }
    }

    /// Whether this node is to take a partition over, has no room for all of it, and no other owner in force has all. Then the
    /// former owners must go on being asked, so the partition is not full here.
    fn lacks_room(&self, turn: &Turn<'_>, partition: u16) -> bool {
        let (view, me) = (turn.view, turn.view.me());
        if view.oldest_replicas(partition).contains(&me) {
            return false;
        }
        // What a member has that cannot be asked keeps nobody waiting.
        let partner_of =
            |owner: u16| self.partners.get(&view.member(owner).id).filter(|_| turn.is_usable(owner));
        let has_more =
            |owner: u16| partner_of(owner).is_some_and(|partner| partner.uncopied.contains(&partition));
        let item_of = |owner: u16| partner_of(owner)?.items.get(&partition);
        let has_all = |owner: &u16| item_of(*owner).is_some_and(|item| item.is_served);
        view.former_replicas(partition).any(has_more) && !view.replicas_of(partition).iter().any(has_all)
    }

    /// Whether absent owners may have newer data than all that are there: none of these has been an owner all the time, or
    /// was filled by one that was. They are awaited, because they may come back with what they have on their disks.
    fn may_be_old(&self, local: &Local, turn: &Turn<'_>, partition: u16) -> bool {
        if local.await_for.is_zero() || inject!(local.replica, absent_owners_know_no_better) {
            return false;
        }
        let has_all = |owner: u16| {
            let partner = self.partners.get(&turn.view.member(owner).id);
            let item = partner.and_then(|partner| partner.items.get(&partition));
            turn.is_usable(owner) && item.is_some_and(|item| item.is_served)
        };
        // One that this process has never heard may have gone right before it came.
        let is_ignored = inject!(local.replica, unheard_are_long_gone);
        let came_at = if is_ignored { Instant::ZERO } else { local.fence.started_at() };
        let gone_since = |owner: u16| turn.view.member(owner).peer.heard_at().max(came_at);
        let is_awaited =
            |owner: u16| !turn.is_usable(owner) && turn.now.since(gone_since(owner)) < local.await_for;
        other_replicas(turn, partition).any(is_awaited) && !other_replicas(turn, partition).any(has_all)
    }
}
