//! The startup barrier after a full cluster restart.
//!
//! A member that stopped first and restarts first has stale data. Invariant: it joins only when all members of its last
//! layouts have answered, a peer has already joined, or `await-members-s` has expired. Waiting nodes answer polls, so the
//! barrier cannot deadlock.

use super::Control;
use crate::cluster::layout::{Layout, replicas_in};
use crate::cluster::{MemberState, Turn};
use crate::events::Level;
use crate::ids::MemberId;
use crate::metrics::Metric;
use crate::node::persisted_state::PersistedState;
use crate::outbox::Outbox;
use crate::replica::state::Join;
use crate::time::{Duration, Instant};
use std::collections::BTreeSet;

/// The members that a process waits for before it joins.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    pub(super) members: BTreeSet<MemberId>,
    until: Instant,
    /// This process has data itself, which may be older than theirs.
    has_data: bool,
    /// When to log the missing members.
    log_wait_at: Instant,
}

/// A wait is logged only after this long, and only if this much of it remains.
const LOG_WAIT_AFTER: Duration = Duration::from_secs(3);

impl Control {
    /// Restores the persisted cluster state and awaits the members of its layouts, or the seeds if the log is new. Call it
    /// before the first tick.
    pub fn recall(&mut self, now: Instant) {
        let persisted = self.node.persisted();
        let layouts = persisted.layouts();
        let listed = || self.membership.known().keys().map(|address| MemberId::of(*address)).collect();
        let mut members: BTreeSet<MemberId> =
            if layouts.is_empty() { listed() } else { layouts.into_iter().flatten().collect() };
        self.recall_replica_count(&persisted);
        members.retain(|member| replicas_in(&[*member]).is_none());
        members.remove(&self.me.id);
        members.remove(&persisted.me);
        if inject!(self.node.replica(), startup_barrier_is_skipped) {
            members.clear();
        }
        let (until, log_wait_at) = (now + self.await_for, now + LOG_WAIT_AFTER);
        self.awaited =
            Awaited { members, until, has_data: persisted != PersistedState::default(), log_wait_at };
        if !self.awaited.members.is_empty() {
            self.node.states().advance_join(Join::AwaitingMembers);
        }
        if persisted != PersistedState::default() {
            self.membership.merge_cluster_id(persisted.cluster);
            self.membership.add_seeds(&persisted.addresses().collect::<Vec<_>>());
            self.node.recall(now);
        }
    }

    /// Persists the cluster state, but not before the join: until then the stored state is at least as accurate.
    pub(super) fn note_cluster(&mut self, now: Instant) {
        if self.node.states().condition().has_joined() {
            self.persisted_at = now;
            let alive = self.membership.known().iter().filter(|(_, state)| **state == MemberState::Alive);
            let addresses: Vec<String> = alive.map(|(address, _)| address.to_string()).collect();
            self.node.note_cluster(now, self.membership.name(), self.replicas, addresses.join("\n"));
        }
    }

    /// Ends the wait when the cluster is running or the timeout expires.
    pub(super) fn follow_awaited(&mut self, now: Instant, outbox: &mut Outbox) {
        if self.awaited.members.is_empty() {
            return;
        }
        let view = self.node.view();
        let others = view.members().iter().filter(|member| member.id != self.me.id);
        let heard = others.filter(|member| Instant::ZERO < member.peer.heard_at());
        let (mut is_living, mut missing) = (false, self.awaited.members.clone());
        for member in heard {
            is_living |= member.peer.member_status().joined;
            missing.remove(&member.id);
        }
        if is_living || !self.node.states().condition().is_fenced() {
            self.awaited.members.clear();
        } else if self.awaited.until <= now {
            self.awaited.members.clear();
            if !missing.is_empty() {
                self.note_orphans(now, &missing);
                self.node.defer_directory_check(&missing);
                outbox.count(Metric::StartedWithout);
                let names = self.names_of(&missing);
                let text = format!("data: starting without {names}; reads may be stale until they return");
                outbox.say(Level::Warn, "data", text);
            }
        } else if self.awaited.log_wait_at <= now
            && LOG_WAIT_AFTER < self.awaited.until.since(now)
            && !missing.is_empty()
        {
            self.awaited.log_wait_at = Instant::FAR;
            let (names, patience) = (self.names_of(&missing), self.awaited.until.since(now).as_secs());
            let text =
                format!("data: startup waits for {names}, which may have newer data; timeout {patience} s");
            outbox.say(Level::Info, "data", text);
        }
    }

    /// Records the partitions that only these members held when the cluster stopped.
    fn note_orphans(&self, now: Instant, missing: &BTreeSet<MemberId>) {
        let layouts = self.node.persisted().layouts();
        // The oldest layout in use had all the data.
        let Some(list) = layouts.get(1).or(layouts.first()) else { return };
        let layout = Layout::on_sites(
            list.iter().copied().collect(),
            &self.sites(),
            self.replicas,
            self.partitions_log2,
        );
        for partition in 0..layout.table().partitions() as u16 {
            let replicas: Vec<MemberId> = layout
                .table()
                .replicas_of(partition)
                .iter()
                .map(|place| layout.ids()[usize::from(*place)])
                .collect();
            if replicas.iter().all(|replica| missing.contains(replica)) {
                self.node.replica().completeness.add_orphan(
                    partition,
                    &replicas,
                    self.node.clock().latest(now).as_nanos(),
                );
            }
        }
    }

    /// Advances the check of the data directory against the members' GC histories.
    pub(super) fn check_directory(&self, now: Instant, outbox: &mut Outbox) {
        let (view, suspect_after) = (self.node.view(), self.node.suspect_after(now));
        if let Some(records @ 1..) =
            self.node.check_directory(&mut Turn { now, view: &view, suspect_after, outbox })
        {
            let text = format!(
                "data: the directory is older than deletes whose tombstones are gone; discarded {records} records \
                 and will copy the current ones from other replicas"
            );
            outbox.say(Level::Warn, "data", text);
        }
    }

    /// Whether this process has data that may be older than that of others, and waits for them.
    pub(super) fn awaits_data(&self) -> bool {
        self.awaited.has_data
            && !self.awaited.members.is_empty()
            && self.node.states().condition().is_fenced()
    }

    /// Whether the join must wait because peers with data are at the barrier. They would mistake a joined node for a running
    /// cluster and proceed without the newer data. The same timeout applies.
    pub(super) fn others_await(&self, now: Instant) -> bool {
        if self.node.states().condition().has_joined()
            || self.awaited.until <= now
            || inject!(self.node.replica(), new_members_skip_barrier)
        {
            return false;
        }
        let view = self.node.view();
        let heard = view.members().iter().filter(|member| Instant::ZERO < member.peer.heard_at());
        let mut statuses = heard.map(|member| member.peer.member_status());
        statuses.clone().any(|theirs| theirs.awaits_data) && !statuses.any(|theirs| theirs.joined)
    }

    fn names_of(&self, missing: &BTreeSet<MemberId>) -> String {
        const NAMED_MAX: usize = 5;
        let known = self.membership.known().keys();
        let known = known.filter(|address| missing.contains(&MemberId::of(**address)));
        let addresses: Vec<String> = known.take(NAMED_MAX).map(ToString::to_string).collect();
        let (count, plural) = (missing.len(), if missing.len() == 1 { "" } else { "s" });
        let more = if addresses.len() < count { " …" } else { "" };
        format!("{count} member{plural} ({}{more})", addresses.join(", "))
    }
}
