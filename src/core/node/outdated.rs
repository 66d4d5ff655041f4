//! Keeps an outdated data directory from reviving deleted keys.
//!
//! A node that starts with data shares none of it until every reachable member has sent its [`GcHistory`]. If tombstones
//! were collected that are newer than the directory, a key that only the directory has may be a deleted one. The node then
//! [prunes](crate::replica::prune) its old records, or discards them all if the members are too old to list their keys.
//! If the node had to start without some members, it repeats the
//! check with each of them when it appears.
//!
//! Invariant: a record is discarded only if another member vouches for its partition and
//! [must have had it](super::unreplicated). So a lone node and a wholly restored cluster keep everything.

use super::Node;
use super::sweep::{COLLECTING_WITHIN, DEPARTURE_MARGIN};
use crate::cluster::Turn;
use crate::cluster::link::retry::Topic;
use crate::ids::MemberId;
use crate::peer::notice::{GcHistory, Notice};
use crate::peer::{NOTICES_SINCE, PRUNING_SINCE, PartitionSet};
use crate::replica::completeness::REPAIRED_WITHIN;
use crate::replica::completeness::group_by_origin;
use crate::replica::prune::{Prune, Voucher};
use crate::replica::state::SyncReason;
use crate::replica::unreplicated::Period;
use crate::sorted::{VecMap, VecSet};
use crate::storage::digest::ALL_LEAVES;
use crate::storage::{Cursor, Scan};
use crate::time::{Duration, Instant};

/// After a late discard, other outdated nodes get this long to start theirs before this node copies from them.
pub(super) const LATE_DISCARD_PAUSE: Duration = Duration::from_secs(2);

/// The last contact with a member that was running until just now, or that handed everything off.
const NO_ABSENCE: u64 = u64::MAX;

/// The progress of the check.
#[derive(Debug, Default)]
pub(super) struct DirectoryCheck {
    histories: VecMap<MemberId, GcHistory>,
    /// Once decided: the remaining partitions, and which of their records are discarded.
    to_discard: Option<Vec<(u16, Cutoff)>>,
    /// Runs first, and takes the partitions that it has compared off that list.
    prune: Option<Prune>,
    cursor: Cursor,
    discarded: u64,
    /// Partitions that were chosen for a discard.
    chosen: PartitionSet,
    /// Members that were absent at startup and whose history is not evaluated yet.
    unchecked: VecSet<MemberId>,
    paused_until: Instant,
}

/// The records up to a version time, except those of a period.
#[derive(Clone, Copy, Debug)]
struct Cutoff {
    until: u64,
    unproven: Period,
}

impl Node {
    /// Whether a member's answer to a catch-up counts yet. If its history is still needed, this requests it.
    pub(super) fn has_history_of(
        &self,
        turn: &mut Turn<'_>,
        from: u16,
        round: u64,
        (seen_at, outlived): (u64, &[u8]),
    ) -> bool {
        let member = turn.view.member(from);
        if !self.states.condition().is_unverified()
            || self.directory_check.lock().histories.contains_key(&member.id)
        {
            return true;
        }
        if !self.link.speaks(&member.peer, NOTICES_SINCE) {
            let (horizon, vouched) =
                (seen_at + DEPARTURE_MARGIN.as_nanos() as u64, PartitionSet::from_bytes(outlived));
            self.on_gc_history(
                member.id,
                GcHistory { is_live: false, horizon, purged_until: horizon, seen_at, vouched },
            );
            return true;
        }
        self.request_history(turn, from, Some(round));
        false
    }

    pub(super) fn request_history(&self, turn: &mut Turn<'_>, from: u16, round: Option<u64>) {
        let persisted = self.persisted();
        let synced_until = persisted.synced_until().unwrap_or(persisted.until).as_nanos();
        let member = persisted.me.0;
        self.send_notice(
            turn,
            from,
            &Notice::CheckDirectory { round, cluster: persisted.cluster, member, synced_until },
        );
    }

    pub(super) fn on_gc_history(&self, from: MemberId, history: GcHistory) {
        let mut check = self.directory_check.lock();
        if self.states.condition().is_unverified() || check.unchecked.contains(&from) {
            check.histories.entry(from).or_insert(history);
        }
    }

    /// The node starts without these members of its previous cluster.
    pub(crate) fn defer_directory_check(&self, absent: &VecSet<MemberId>) {
        if self.states.condition().is_unverified() {
            self.directory_check.lock().unchecked.clone_from(absent);
        }
    }

    /// Whether this node's data has been checked against all members, and has been in sync.
    pub(super) fn is_current(&self) -> bool {
        self.has_been_in_sync()
            && !self.states.condition().is_unverified()
            && self.directory_check.lock().unchecked.is_empty()
    }

    /// Whether this node's records may be copied by another member or by a client.
    pub(super) fn may_share(&self, reader: MemberId) -> bool {
        let view = self.view.load();
        let is_deferred = self.directory_check.lock().unchecked.contains(&reader);
        // A client's copy is safe during the check of a return, because an outdated node is syncing.
        let may_repair = |index| self.is_checked_for(reader) && self.is_in_scope(view.member(index), 0);
        !is_deferred
            && !self.states.condition().is_unverified()
            && view.index_of(reader).is_none_or(may_repair)
    }

    pub(super) fn on_directory_listing(&self, turn: &mut Turn<'_>, ticket: u64, response: Option<&[u8]>) {
        if let Some(prune) = &mut self.directory_check.lock().prune {
            prune.on_bulk(&self.replica, &self.states, turn, ticket, response);
        }
    }

    /// Repeats the check with members that appear late. Serving stops only if something must be discarded.
    fn check_with_late_members(&self, turn: &mut Turn<'_>) {
        let mut check = self.directory_check.lock();
        if self.comes_back_within() < turn.now.since(self.states.started_at()) {
            check.unchecked.clear();
        }
        if !check.unchecked.is_empty() && !inject!(self.replica, forgotten_members_stay_unchecked) {
            for name in self.persisted.lock().forgotten() {
                check.unchecked.remove(&name.id);
            }
        }
        let (mut to_ask, mut has_news) = (Vec::new(), false);
        let DirectoryCheck { unchecked, histories, .. } = &mut *check;
        unchecked.retain(|id| {
            let Some(index) = turn.view.index_of(*id) else { return true };
            let peer = &turn.view.member(index).peer;
            let is_heard = Instant::ZERO < peer.heard_at();
            let is_done = histories.contains_key(id) || (is_heard && !self.link.speaks(peer, NOTICES_SINCE));
            has_news |= is_done;
            to_ask.extend((is_heard && !is_done && turn.is_usable(index)).then_some(index));
            !is_done
        });
        if has_news {
            check.to_discard =
                Some(self.decide(turn, &mut check)).filter(|partitions| !partitions.is_empty());
            if check.to_discard.is_some() {
                check.paused_until = turn.now + LATE_DISCARD_PAUSE;
                self.states.fence(turn.now, SyncReason::OutdatedDirectory, turn.now);
            }
        }
        drop(check);
        to_ask.retain(|to| self.link.may_ask(turn, *to, Topic::Directory));
        to_ask.into_iter().for_each(|index| self.request_history(turn, index, None));
    }

    /// Answers the check of `asker`, and holds the tombstones that it needs. A check `is_late` if that node serves already.
    pub(super) fn answer_directory_check(
        &self,
        turn: &Turn<'_>,
        asker: MemberId,
        (cluster, writer): (u64, MemberId),
        synced_until: u64,
        is_late: bool,
    ) -> GcHistory {
        self.horizon.hold(turn.now);
        let mut history = self.gc_history(cluster, writer, Instant::from_nanos(synced_until));
        if history.is_live {
            self.hold_tombstones(turn.now, asker, synced_until, history.purged_until);
            // Such a node counts as back from its first frame, which can precede its check.
            if is_late && history.seen_at == 0 {
                history.seen_at = self.persisted.lock().returned.get(&writer).map_or(0, |at| at.as_nanos());
            }
            // A quick restart leaves no record of an absence, but the last contact shows whether the directory is an old copy.
            if history.seen_at == 0
                && let Some(heard_at) = turn
                    .view
                    .index_of(writer)
                    .and_then(|index| turn.view.member(index).peer.predecessor_heard_at())
                && Instant::from_nanos(synced_until) + DEPARTURE_MARGIN < self.last_contact(heard_at)
            {
                history.seen_at = self.last_contact(heard_at).as_nanos();
            }
        }
        history
    }

    /// This node's answer about a directory that `member` of `cluster` wrote.
    pub(super) fn gc_history(&self, cluster: u64, member: MemberId, synced_until: Instant) -> GcHistory {
        let persisted = self.persisted();
        let (is_live, own_until) = (self.is_current(), persisted.synced_until().unwrap_or_default());
        let extension = persisted.extension.unwrap_or_default();
        // Clusters that merge take the lower ID, so the current one may come from that very directory.
        let had_this_id = cluster == persisted.cluster
            && extension.merged_at <= (synced_until + DEPARTURE_MARGIN).as_nanos();
        if cluster == 0 || !(had_this_id || cluster == extension.former_cluster) {
            return GcHistory::default();
        }
        let was_in_sync = !is_live || synced_until <= self.states.in_sync_until(self.clock());
        let vouches = |&(partition, origin): &(u16, u64)| {
            let is_whole = origin <= synced_until.as_nanos() && self.copy_status(partition).has_no_gap();
            (is_whole || inject!(self.replica, survivors_had_all))
                && (was_in_sync || self.states.is_current(partition))
        };
        let vouched = self
            .replica
            .completeness
            .origins()
            .into_iter()
            .filter(vouches)
            .map(|(partition, _)| partition)
            .collect();
        let departed_at = persisted.departed.get(&member).copied();
        let (purged_until, seen_at) = if is_live {
            (self.purged_until(), departed_at.unwrap_or_default())
        } else {
            (extension.purged_until, departed_at.unwrap_or(own_until).min(own_until))
        };
        // A full node collects tombstones ahead of the horizon.
        let horizon = self.horizon.highest().max(purged_until + COLLECTING_WITHIN.as_nanos() as u64);
        GcHistory { is_live, horizon, purged_until, seen_at: seen_at.as_nanos(), vouched }
    }

    /// The answer for a member of release `5895255`, which does not send its directory's age: the last contact, and the
    /// vouched partitions if the horizon has passed that.
    pub(super) fn legacy_gc_history(&self, member: MemberId) -> (u64, PartitionSet) {
        let persisted = self.persisted();
        let Some(seen_at) = persisted.departed.get(&member) else { return Default::default() };
        let history = self.gc_history(persisted.cluster, member, *seen_at);
        if history.seen_at < history.horizon {
            (history.seen_at, history.vouched)
        } else {
            Default::default()
        }
    }

    /// Advances the check by a bounded amount of work. When it ends, returns the number of discarded records.
    pub(crate) fn check_directory(&self, turn: &mut Turn<'_>) -> Option<u64> {
        if !self.states.condition().is_unverified() {
            self.follow_healing();
            self.check_with_late_members(turn);
            return None;
        }
        let mut check = self.directory_check.lock();
        if check.to_discard.is_none()
            && self.states.waits_only_for(|member| check.histories.contains_key(member))
            && self.has_good_copies(turn, &mut check.histories)
        {
            check.to_discard = Some(self.decide(turn, &mut check));
        }
        let DirectoryCheck {
            to_discard: Some(to_discard),
            prune,
            cursor,
            discarded,
            histories,
            unchecked,
            chosen,
            ..
        } = &mut *check
        else {
            return None;
        };
        if let Some(running) = prune {
            running.advance(&self.replica, turn).then_some(())?;
            *discarded += running.dropped;
            to_discard.retain(|(partition, _)| !running.requested.contains(*partition));
            for member in &running.unfinished {
                histories.remove(member);
                unchecked.insert(*member);
            }
            *chosen = running.pruned.clone();
            self.stop_vouching(&to_discard.iter().map(|(partition, _)| *partition).collect());
            *prune = None;
        }
        let mut budget = self.replica.limits().discards_per_tick;
        while let Some(&(partition, Cutoff { until, unproven })) = to_discard.last() {
            if budget == 0 || !self.replica.admits_discards() {
                return None;
            }
            let mut old = Vec::new();
            let scan = Scan { leaves: ALL_LEAVES, cursor: *cursor, with_values: false };
            let next = self.replica.scan_page(partition, scan, &mut |key, meta, _| {
                let is_old = meta.version.time <= until && !unproven.contains(meta.version.time);
                old.extend(is_old.then_some((*key, meta.version)));
                budget -= 1;
                0 < budget
            });
            old.iter().for_each(|(key, version)| self.replica.prune_record(partition, key, *version));
            *discarded += old.len() as u64;
            *cursor = next.unwrap_or_default();
            to_discard.pop_if(|_| next.is_none());
        }
        if turn.now < check.paused_until {
            return None;
        }
        self.states.on_directory_verified();
        check.to_discard = None;
        Some(std::mem::take(&mut check.discarded))
    }

    /// Chooses what to discard, and the members to prune against.
    fn decide(
        &self,
        turn: &Turn<'_>,
        DirectoryCheck { histories, chosen, prune, .. }: &mut DirectoryCheck,
    ) -> Vec<(u16, Cutoff)> {
        let (persisted, live, mut vouchers) = (self.persisted(), merge_live(histories), Vec::new());
        let synced_until = persisted.synced_until().unwrap_or(persisted.until);
        let lost_until = self.lost_until().filter(|_| !inject!(self.replica, salvaged_logs_are_not_pruned));
        let unproven_for = |history: &GcHistory| {
            let seen_at = (history.seen_at != NO_ABSENCE).then(|| Instant::from_nanos(history.seen_at));
            let is_ignored = inject!(self.replica, newer_directory_is_discarded);
            if is_ignored { Period::default() } else { self.unproven_records(&persisted, seen_at) }
        };
        if histories.values().any(|history| history.is_live) {
            // The members are about to forget the absence, but this node may restart again before they have those records.
            self.replica.mark_sole(turn.now, unproven_for(&live));
        }
        let mut cutoffs: VecMap<u16, Cutoff> = VecMap::new();
        for (id, own) in histories.iter() {
            let history = if own.is_live { &live } else { own };
            let is_outdated = synced_until.as_nanos() < history.horizon
                && (synced_until - REPAIRED_WITHIN).as_nanos() < history.purged_until;
            // A lost tombstone returns by repair, unless the other replicas collect theirs first.
            let collectable = history.horizon.saturating_add(REPAIRED_WITHIN.as_nanos() as u64);
            let suspect_until = match lost_until {
                _ if is_outdated => Instant::FAR,
                Some(lost_until) => Instant::from_nanos(lost_until.min(collectable)),
                None => continue,
            };
            let (unproven, mut until) = (unproven_for(history), persisted.until);
            if unproven.contains(until.as_nanos()) {
                until = Instant::from_nanos(unproven.from.saturating_sub(1));
            }
            // A member that stopped with this node may lack its last writes. It has collected no tombstone that supersedes those.
            let until = if own.is_live { until } else { until.min(Instant::from_nanos(own.purged_until)) };
            let until = until.min(suspect_until);
            let partitions = || own.vouched.iter().filter(|partition| !chosen.contains(*partition));
            for partition in partitions() {
                let own = Cutoff { until: until.as_nanos(), unproven };
                let cutoff = cutoffs.entry(partition).or_insert(own);
                *cutoff = std::cmp::max_by_key(*cutoff, own, |it| it.until);
            }
            let peer = turn.view.index_of(*id).map(|index| &turn.view.member(index).peer);
            vouchers.extend(peer.filter(|peer| self.link.speaks(peer, PRUNING_SINCE)).map(|peer| Voucher {
                member: *id,
                generation: peer.generation(),
                partitions: partitions().collect(),
                times: 0..=until.as_nanos(),
                spared: <_>::default(),
                unproven,
                origin_max: synced_until.as_nanos(),
            }));
        }
        chosen.extend(cutoffs.keys().copied());
        *prune = (!cutoffs.is_empty()).then(|| Prune::new(&self.replica, vouchers));
        cutoffs.into_iter().collect()
    }

    /// These partitions are about to lose records that were not deleted.
    fn stop_vouching(&self, partitions: &PartitionSet) {
        let mut persisted = self.persisted.lock();
        self.replica.completeness.retain_origins(|partition| !partitions.contains(partition));
        persisted.incomplete.extend(partitions.iter());
        persisted.extension.get_or_insert_default().complete =
            group_by_origin(self.replica.completeness.origins());
        self.persist(&persisted);
    }
}

/// Live members share one history, of which each may know only a part: some have joined since.
fn merge_live(histories: &VecMap<MemberId, GcHistory>) -> GcHistory {
    let mut merged = GcHistory::default();
    for history in histories.values().filter(|history| history.is_live) {
        merged.horizon = merged.horizon.max(history.horizon);
        merged.purged_until = merged.purged_until.max(history.purged_until);
        merged.seen_at = merged.seen_at.max(history.seen_at);
    }
    if merged.seen_at == 0 {
        merged.seen_at = NO_ABSENCE;
    }
    merged
}
