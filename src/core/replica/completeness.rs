//! Known gaps in this node's copies. Anti-entropy records them; health reports, `dump` and returning nodes rely on them.
//!
//! - A copy is *incomplete* while another member has records that this node could not copy.
//! - A partition is *orphaned* while all its earlier replicas are down: they may return with data that no live node has.
//! - A copy's *origin* is the cluster time at which its line of descent started from nothing. A copy inherits the origin
//!   of the replicas it was synced from. A key that is absent from it was deleted only if it was written after the origin.
//!
//! An orphaned partition is cleared when its earlier replicas return and hand it off, or are forgotten. Only in a cache does
//! that also happen after 24 times `hint-keep-s`. A new copy of an orphaned partition inherits the mark.
//! Origins are rounded up, which errs towards keeping records.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_base::ids::MemberId;
use violet_base::peer::PartitionSet;
use violet_base::sorted::CompactSort;
use violet_base::sync::Mutex;
use violet_base::time::Duration;

/// A replica that counts as in sync may still lack a write for this long, until anti-entropy repairs it.
pub(crate) const REPAIRED_WITHIN: Duration = Duration::from_secs(330);
/// Origins this close, in nanoseconds, are sent and persisted as the latest of them. A later origin is always safe.
const ORIGIN_PRECISION: u64 = 5_000_000_000;
/// With more groups of origins than this, the oldest are merged.
const ORIGIN_GROUPS_MAX: usize = 16;

/// The gaps of one node. All locks are leaf locks.
#[derive(Debug, Default)]
pub struct Completeness {
    /// Incomplete copies, each with a member that has more.
    incomplete: Mutex<BTreeSet<(u16, MemberId)>>,
    /// Whether `incomplete` has entries, so that reads can skip its lock.
    has_incomplete: AtomicBool,
    /// See [`Completeness::refused_until`].
    refused_until: AtomicU64,
    /// See [`Completeness::is_salvaged`].
    is_salvaged: AtomicBool,
    /// See [`Completeness::has_restarted_empty`].
    has_restarted_empty: AtomicBool,
    /// The partitions whose last sync found no copy from before this process.
    without_history: Mutex<BTreeSet<u16>>,
    /// See [`Completeness::losses`].
    losses: Mutex<BTreeMap<u16, u64>>,
    orphans: Mutex<Orphans>,
    /// Whether `orphans` has partitions, so that reads can skip its lock.
    has_orphans: AtomicBool,
    origins: Mutex<BTreeMap<u16, Origin>>,
}

/// Orphaned partitions. They are tracked together, so the state stays small enough to persist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphans {
    /// The partitions.
    pub partitions: PartitionSet,
    /// The IDs of the partitions' earlier replicas that have not returned.
    pub missing: Vec<u64>,
    /// The fewest replicas that any of the partitions had. With fewer missing members than this, each has a replica again.
    pub replicas_min: usize,
    /// Cluster time of the last addition.
    since: u64,
}

#[derive(Clone, Copy, Debug)]
struct Origin {
    time: u64,
    /// The origin comes from the data directory, and the copy has not been synced since.
    is_restored: bool,
}

impl Completeness {
    /// Whether the copies come from a log that has lost entries, and are not all synced yet.
    #[must_use]
    pub fn is_salvaged(&self) -> bool {
        self.is_salvaged.load(Ordering::Acquire)
    }

    /// See [`Completeness::is_salvaged`].
    pub fn set_salvaged(&self, is_salvaged: bool) {
        self.is_salvaged.store(is_salvaged, Ordering::Release);
    }

    /// Whether this process started without data, although its cluster knew an earlier one.
    #[must_use]
    pub fn has_restarted_empty(&self) -> bool {
        self.has_restarted_empty.load(Ordering::Relaxed)
    }

    /// See [`Completeness::has_restarted_empty`].
    pub fn note_restarted_empty(&self) {
        self.has_restarted_empty.store(true, Ordering::Relaxed);
    }

    /// Records whether a sync has found a copy from before this process.
    pub(super) fn note_history(&self, partition: u16, has_history: bool) {
        let mut partitions = self.without_history.lock();
        _ = if has_history { partitions.remove(&partition) } else { partitions.insert(partition) };
    }

    /// The partitions whose last sync found no copy from before this process.
    pub(crate) fn without_history(&self) -> Vec<u16> {
        self.without_history.lock().iter().copied().collect()
    }

    /// The incomplete copies.
    #[must_use]
    pub fn incomplete(&self) -> PartitionSet {
        self.incomplete.lock().iter().map(|(partition, _)| *partition).collect()
    }

    /// Whether this copy is incomplete.
    #[must_use]
    #[inline]
    pub fn is_incomplete(&self, partition: u16) -> bool {
        self.lacks_from(partition, |_| true)
    }

    /// Whether this copy lacks records of a member that satisfies the predicate.
    #[inline]
    pub fn lacks_from(&self, partition: u16, predicate: impl Fn(MemberId) -> bool) -> bool {
        self.has_incomplete.load(Ordering::Acquire) && self.has_uncopied_source(partition, predicate)
    }

    #[cold]
    #[inline(never)]
    fn has_uncopied_source(&self, partition: u16, predicate: impl Fn(MemberId) -> bool) -> bool {
        let sources = (partition, MemberId(0))..=(partition, MemberId(u64::MAX));
        self.incomplete.lock().range(sources).any(|(_, source)| predicate(*source))
    }

    pub(super) fn set_incomplete(&self, incomplete: BTreeSet<(u16, MemberId)>) {
        self.has_incomplete.store(!incomplete.is_empty(), Ordering::Release);
        *self.incomplete.lock() = incomplete;
    }

    /// The version time of the newest replicated write that did not fit. Its copy counts as incomplete only after the
    /// next comparison.
    #[must_use]
    pub fn refused_until(&self) -> u64 {
        self.refused_until.load(Ordering::Relaxed)
    }

    pub(super) fn note_refused(&self, time: u64) {
        self.refused_until.fetch_max(time, Ordering::Relaxed);
    }

    /// How often this process has dropped live keys of a partition, after a handoff or for lack of memory.
    #[must_use]
    pub fn losses(&self, partition: u16) -> u64 {
        self.losses.lock().get(&partition).copied().unwrap_or(0)
    }

    /// Counts a loss of live keys in a partition. Call it before they are dropped.
    #[cold]
    pub(super) fn note_loss(&self, partition: u16) {
        *self.losses.lock().entry(partition).or_default() += 1;
    }

    /// Starts a new line of descent for all copies, because they know nothing of the cluster that this node is joining.
    pub fn reset_origins(&self, time: u64) {
        self.origins.lock().values_mut().for_each(|origin| origin.time = time);
    }

    /// The orphaned partitions.
    #[must_use]
    pub fn orphans(&self) -> Orphans {
        self.orphans.lock().clone()
    }

    /// Whether this node saw the partition become orphaned.
    #[must_use]
    #[inline]
    pub fn is_orphaned(&self, partition: u16) -> bool {
        self.has_orphans.load(Ordering::Acquire) && self.lists_orphan(partition)
    }

    #[cold]
    fn lists_orphan(&self, partition: u16) -> bool {
        self.orphans.lock().partitions.contains(partition)
    }

    /// Marks a partition as orphaned: only `replicas`, which are all down, had the whole of it.
    pub fn add_orphan(&self, partition: u16, replicas: &[MemberId], cluster_time: u64) {
        let missing: Vec<u64> = replicas.iter().map(|id| id.0).collect();
        self.add_orphans(&[partition], (&missing, replicas.len()), cluster_time);
    }

    /// Marks partitions as orphaned until fewer than `replicas_min` of the `missing` members are still away.
    pub fn add_orphans(
        &self,
        partitions: &[u16],
        (missing, replicas_min): (&[u64], usize),
        cluster_time: u64,
    ) {
        let mut orphans = self.orphans.lock();
        if orphans.partitions.is_empty() || replicas_min < orphans.replicas_min {
            orphans.replicas_min = replicas_min;
        }
        orphans.partitions.extend(partitions.iter().copied());
        orphans.missing.extend(missing);
        orphans.missing.compact_sort();
        orphans.missing.dedup();
        orphans.since = cluster_time;
        self.has_orphans.store(true, Ordering::Release);
    }

    /// Clears the orphans once a replica of each has returned or all are forgotten, or if they date from before `expired_before`.
    pub fn review_orphans(&self, returned: &[MemberId], forgotten: &[MemberId], expired_before: u64) {
        let mut orphans = self.orphans.lock();
        let before = orphans.missing.len();
        orphans.missing.retain(|id| !forgotten.contains(&MemberId(*id)));
        // The other replicas of a forgotten member's partitions still have the data.
        orphans.replicas_min = orphans.replicas_min.saturating_sub(before - orphans.missing.len()).max(1);
        orphans.missing.retain(|id| !returned.contains(&MemberId(*id)));
        if orphans.missing.len() < orphans.replicas_min || orphans.since < expired_before {
            *orphans = Orphans::default();
            self.has_orphans.store(false, Ordering::Release);
        }
    }

    /// The origin of a copy that was synced at some time.
    #[must_use]
    pub fn origin(&self, partition: u16) -> Option<u64> {
        self.origins.lock().get(&partition).map(|origin| origin.time)
    }

    /// The copies that have an origin.
    pub(crate) fn with_origin(&self) -> Vec<u16> {
        self.origins.lock().keys().copied().collect()
    }

    /// All copies that have an origin and are not incomplete, with their origins.
    #[must_use]
    pub fn origins(&self) -> Vec<(u16, u64)> {
        let incomplete = self.incomplete();
        let origins = self.origins.lock();
        origins
            .iter()
            .map(|(partition, origin)| (*partition, origin.time))
            .filter(|(partition, _)| !incomplete.contains(*partition))
            .collect()
    }

    /// Sets the origin of a copy after a sync. `serving` is the earliest origin among the source replicas that serve
    /// it; `any` is the earliest among all sources, or the current time.
    pub(super) fn on_synced(&self, partition: u16, serving: Option<u64>, any: u64) {
        let mut origins = self.origins.lock();
        let time = match (origins.get(&partition), serving) {
            // A backup that is merged into a younger cluster does not close the gap between the two.
            (Some(Origin { is_restored: true, .. }), Some(serving)) => serving,
            (Some(own), _) => own.time.min(any),
            (None, serving) => serving.unwrap_or(any),
        };
        origins.insert(partition, Origin { time, is_restored: false });
    }

    /// Forgets the origins of the partitions that `keep` rejects.
    pub fn retain_origins(&self, keep: impl Fn(u16) -> bool) {
        self.origins.lock().retain(|partition, _| keep(*partition));
    }

    /// Restores what the previous process persisted.
    pub fn restore(&self, complete: &[(u64, PartitionSet)], orphans: Orphans) {
        let mut origins = self.origins.lock();
        for (time, partitions) in complete {
            origins.extend(
                partitions.iter().map(|partition| (partition, Origin { time: *time, is_restored: true })),
            );
        }
        drop(origins);
        self.has_orphans.store(!orphans.partitions.is_empty(), Ordering::Release);
        *self.orphans.lock() = orphans;
    }
}

/// Groups partitions by origin, the latest first. No partition gets an earlier origin than it has.
#[must_use]
pub fn group_by_origin(mut origins: Vec<(u16, u64)>) -> Vec<(u64, PartitionSet)> {
    origins.compact_sort_by_key(|(_, origin)| std::cmp::Reverse(*origin));
    let mut groups: Vec<(u64, PartitionSet)> = Vec::new();
    for (partition, origin) in origins {
        let is_full = groups.len() == ORIGIN_GROUPS_MAX;
        match groups.last_mut().filter(|(latest, _)| is_full || latest - origin <= ORIGIN_PRECISION) {
            Some((_, partitions)) => partitions.extend([partition]),
            None => groups.push((origin, [partition].into_iter().collect())),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_origins_are_rounded_up() {
        let origins: Vec<_> =
            (0..100).map(|partition| (partition, u64::from(partition) * ORIGIN_PRECISION)).collect();
        let groups = group_by_origin(origins.clone());
        assert_eq!(groups.len(), ORIGIN_GROUPS_MAX);
        for (partition, origin) in origins {
            assert!(origin <= groups.iter().find(|(_, set)| set.contains(partition)).unwrap().0);
        }
    }

    #[test]
    fn orphans_end_when_a_replica_returns_or_they_expire() {
        let completeness = Completeness::default();
        for (returned, expired_before, remains) in [(3, 10, true), (1, 10, false), (3, 11, false)] {
            completeness.add_orphan(7, &[MemberId(1), MemberId(2)], 10);
            completeness.review_orphans(&[MemberId(returned)], &[], expired_before);
            assert_eq!(completeness.is_orphaned(7), remains);
        }
    }

    #[test]
    fn orphans_last_until_every_replica_is_forgotten_or_one_returns() {
        let [a, b, c] = [1, 2, 3].map(MemberId);
        for (returned, forgotten) in [(&[b][..], &[a][..]), (&[], &[a, b, c])] {
            let completeness = Completeness::default();
            completeness.add_orphan(7, &[a, b, c], 10);
            (0..3).for_each(|_| completeness.review_orphans(&[], &[a], 0));
            assert!(completeness.is_orphaned(7));
            completeness.review_orphans(returned, forgotten, 0);
            assert!(!completeness.is_orphaned(7));
        }
    }
}
