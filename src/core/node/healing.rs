//! Heals a node of the default mode that has started from a salvaged log.
//!
//! Any of its records may be stale or deleted, and any key may be missing. The node therefore vouches for nothing, and its
//! [directory check](super::outdated) waits until other members have a good copy of each of its partitions. It then prunes
//! against them and syncs. Members that are all damaged count as one good copy if they have lost different periods.
//!
//! Invariant: the log stays marked until the node is in sync, so a crash starts the healing over.
//!
//! If all copies have lost the same period, the members wait for the operator. A period is an estimate, and can miss
//! old records that compaction or repair had moved there. Members that are all damaged also cannot prune, so a key
//! returns if one of them has lost both its tombstone and the entry of that tombstone's collection.

use super::Node;
use super::persisted_state::PersistedState;
use crate::cluster::Turn;
use crate::cluster::layout::replicas_in;
use crate::cluster::link::retry::Topic;
use crate::config::Config;
use crate::events::Level;
use crate::ids::MemberId;
use crate::peer::notice::{Copies, CopiesQuery, GcHistory, Notice};
use crate::peer::scan::Coverage;
use crate::peer::{PRUNING_SINCE, PartitionSet};
use crate::sorted::VecMap;
use crate::time::{Duration, Instant};
use std::net::SocketAddr;
use std::ops::Range;

/// When a wait for good copies is logged first, and how often after that.
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The partitions that such a line lists.
const NAMED_PARTITIONS: usize = 8;

/// The state of a node whose log has lost entries.
#[derive(Debug)]
pub(super) struct Healing {
    /// The version times between which the lost entries were written.
    period: Range<u64>,
    /// The partitions that they may belong to.
    partitions: PartitionSet,
    answers: VecMap<MemberId, Copies>,
    /// Set when the wait begins.
    warn_at: Option<Instant>,
}

impl Healing {
    /// Whether some period is lost in all damaged copies of a partition.
    fn has_common_gap(&self, partition: u16) -> bool {
        let holders = self.answers.values().filter(|copies| copies.partitions.contains(partition));
        let overlap = |a: Range<u64>, b: &Range<u64>| a.start.max(b.start)..a.end.min(b.end);
        !holders
            .filter_map(|copies| copies.lost_period.as_ref())
            .fold(self.period.clone(), overlap)
            .is_empty()
    }
}

/// Whether other nodes should have copies of a directory's data. If not, only the operator can decide about its damage.
#[must_use]
pub fn has_other_copies(config: &Config, seeds: &[SocketAddr], stored: &PersistedState) -> bool {
    let replicas = stored.layouts().first().and_then(|list| replicas_in(list)).unwrap_or(config.replicas);
    let remembered = stored.identity.as_ref().map_or("", |identity| &identity.separate_cluster);
    let is_split_off = config.separate_cluster.get().is_some_and(|name| name != remembered);
    let recalls_others =
        stored.members().iter().any(|name| name.id != stored.id()) || !stored.departed.is_empty();
    let has_seeds = seeds.iter().any(|seed| *seed != config.address());
    (1 < replicas || 0 < config.backups) && (has_seeds || (recalls_others && !is_split_off))
}

impl Node {
    /// Call it after the replay of a salvaged log, and before the wipeout floor is restored.
    pub(super) fn begin_healing(&self, period: Range<u64>, wiped_at: u64, persisted: &mut PersistedState) {
        let (count, held) = (self.view().partitions(), self.replica.partitions_held());
        // The entry of a wipeout may be lost, but every later batch has its time.
        held.iter().for_each(|partition| self.replica.forget_until(*partition, wiped_at));
        // Even a log that has lost everything is not a new one.
        persisted.until = persisted.until.max(Instant::from_nanos(1));
        let complete = std::mem::take(&mut persisted.extension.get_or_insert_default().complete);
        let partitions = if complete.is_empty() {
            (0..count).collect()
        } else {
            complete.iter().flat_map(|(_, set)| set.iter()).chain(held).filter(|it| *it < count).collect()
        };
        self.replica.completeness.set_salvaged(true);
        *self.healing.lock() = Some(Healing { period, partitions, answers: VecMap::new(), warn_at: None });
    }

    /// While the node heals, the latest version that a lost entry can have superseded.
    pub(super) fn lost_until(&self) -> Option<u64> {
        self.healing.lock().as_ref().map(|healing| healing.period.end)
    }

    /// Ends the healing once all partitions are in sync.
    pub(super) fn follow_healing(&self) {
        if self.replica.completeness.is_salvaged() && self.has_been_in_sync() {
            *self.healing.lock() = None;
            self.replica.completeness.set_salvaged(false);
            self.replica.local_log().inspect(|log| log.note_repaired());
        }
    }

    /// Whether the directory check may decide. If not, this asks the members for their copies.
    pub(super) fn has_good_copies(
        &self,
        turn: &mut Turn<'_>,
        histories: &mut VecMap<MemberId, GcHistory>,
    ) -> bool {
        let mut guard = self.healing.lock();
        let Some(healing) = &mut *guard else { return true };
        histories.extend(healing.answers.iter().map(|(id, copies)| (*id, copies.history.clone())));
        let intact = self.intact_partitions(turn, healing, histories);
        let damaged: Vec<u16> = healing.partitions.iter().filter(|it| !intact.contains(*it)).collect();
        let lost: Vec<u16> = damaged.iter().copied().filter(|it| healing.has_common_gap(*it)).collect();
        if lost.is_empty() {
            if !damaged.is_empty() {
                let text = format!(
                    "data: all reachable copies of {} are damaged, in different places; merging them. A key that all of them have lost stays lost",
                    name_partitions(&damaged)
                );
                turn.outbox.say(Level::Warn, "damaged", text);
            }
            return true;
        }
        if *healing.warn_at.get_or_insert(turn.now + WARN_AFTER) <= turn.now {
            healing.warn_at = Some(turn.now + WARN_EVERY);
            let text = format!(
                "data: the log has lost entries, and no reachable member has a good copy of {}; this node serves nothing. \
                 Start the other replicas, or stop it and run `violet log --accept-loss`",
                name_partitions(&lost)
            );
            turn.outbox.say(Level::Warn, "damaged", text);
        }
        drop(guard);
        self.ask_for_copies(turn);
        false
    }

    /// The partitions of which another member has an undamaged copy.
    fn intact_partitions(
        &self,
        turn: &Turn<'_>,
        healing: &Healing,
        histories: &VecMap<MemberId, GcHistory>,
    ) -> PartitionSet {
        let answered = healing.answers.values().filter(|copies| copies.lost_period.is_none());
        let sets = answered.map(|copies| &copies.partitions).chain(histories.values().map(|it| &it.vouched));
        // An older release cannot be asked, but neither does it start from a damaged log.
        let is_old_and_live = |index: u16| {
            let member = turn.view.member(index);
            !self.link.speaks(&member.peer, PRUNING_SINCE)
                && histories.contains_key(&member.id)
                && member.peer.member_status().joined
        };
        let on_old_releases =
            healing.partitions.iter().filter(|it| turn.view.other_replicas(*it).any(is_old_and_live));
        sets.flat_map(PartitionSet::iter).chain(on_old_releases).collect()
    }

    fn ask_for_copies(&self, turn: &mut Turn<'_>) {
        let (persisted, view) = (self.persisted(), turn.view);
        let query = CopiesQuery {
            cluster: persisted.cluster,
            member: if persisted.cluster == 0 { self.me.0 } else { persisted.me.0 },
            synced_until: persisted.synced_until().unwrap_or(persisted.until).as_nanos(),
        };
        for (index, member) in
            (0..).zip(view.members()).filter(|(index, _)| *index != view.me() && view.is_up(*index))
        {
            if !self.link.may_ask(turn, index, Topic::Copies) {
                continue;
            }
            if self.link.speaks(&member.peer, PRUNING_SINCE) {
                self.send_notice(turn, index, &Notice::CheckCopies(query));
            } else {
                self.request_history(turn, index, None);
            }
        }
    }

    pub(super) fn on_check_copies(&self, turn: &mut Turn<'_>, from: u16, query: CopiesQuery) {
        let cluster = if query.cluster == 0 { self.persisted.lock().cluster } else { query.cluster };
        let history =
            self.gc_history(cluster, MemberId(query.member), Instant::from_nanos(query.synced_until));
        let damaged = self.healing.lock().as_ref().map(|own| (own.partitions.clone(), own.period.clone()));
        let (partitions, lost_period) = damaged.unzip();
        let partitions = partitions.unwrap_or_else(|| self.synced_partitions(turn));
        self.send_notice(turn, from, &Notice::Copies(Copies { partitions, lost_period, history }));
    }

    fn synced_partitions(&self, turn: &Turn<'_>) -> PartitionSet {
        let completeness = &self.replica.completeness;
        // A directory names no copies if its loss was accepted, or if its cluster was stopped just after it had formed.
        let is_unknown = self.states.restored_at().is_some() && completeness.origins().is_empty();
        let was_synced = |partition: &u16| is_unknown || completeness.origin(*partition).is_some();
        (0..turn.view.partitions())
            .filter(was_synced)
            .filter(|it| self.copy_status(*it).contents != Coverage::Orphaned)
            .collect()
    }

    pub(super) fn on_copies(&self, from: MemberId, copies: Copies) {
        if let Some(healing) = &mut *self.healing.lock() {
            healing.answers.insert(from, copies);
        }
    }
}

fn name_partitions(partitions: &[u16]) -> String {
    let named: Vec<String> = partitions.iter().take(NAMED_PARTITIONS).map(u16::to_string).collect();
    let more = if named.len() < partitions.len() { " …" } else { "" };
    format!("{} partitions ({}{more})", partitions.len(), named.join(", "))
}
