//! A master's table of the segments before its head: who holds each, which need another copy, and whom to audit.
//!
//! Invariant: a copy is given up only when the segment is freed, the copy is known to be bad, its node restarted before
//! the fsync, or enough others are fsynced.

use super::message::{Ack, Append, COPIES_PER_PAGE};
use super::scatter::Candidate;
use super::stream::{Stream, Transport};
use super::{Backup, Id, LogId, Name, SegmentNumber};
use std::collections::BTreeMap;
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::{Duration, Instant};

/// A copy that is not fsynced after this long no longer counts.
const FSYNC_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
struct Holder {
    backup: Backup,
    /// When the master began to wait for this copy's fsync; `None` once it is fsynced.
    unsynced_since: Option<Instant>,
    /// Whether the backup is an active member whose fsync is not overdue.
    is_present: bool,
    is_leaving: bool,
}

#[derive(Debug)]
struct Segment {
    length: u32,
    /// The log offset after its entries.
    log_end: u64,
    closed_at: Instant,
    holders: Vec<Holder>,
}

/// A segment that needs another copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The segment's name.
    pub name: Name,
    /// Its committed bytes.
    pub length: u32,
    /// The holders from which the segment can be read now.
    pub sources: Vec<Id>,
    /// All members that have a copy, including absent ones.
    pub holders: Vec<Id>,
}

/// The closed and abandoned segments of one log.
#[derive(Debug)]
pub struct ClosedSegments {
    log: LogId,
    backups: usize,
    segments: BTreeMap<SegmentNumber, Segment>,
    last: Option<(SegmentNumber, u32)>,
    /// Derived from `segments`: the copies per member, and the newest segment that no present member has.
    loads: VecMap<Id, usize>,
    newest_lost: Option<SegmentNumber>,
    /// Members that may have more or fewer copies than listed here.
    pub to_audit: VecSet<Id>,
    /// Members that have restarted since their last audit, perhaps from an old copy of their directory.
    unverified: VecSet<Id>,
}

impl Segment {
    fn present(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(|it| it.is_present)
    }

    fn copies(&self) -> usize {
        self.present().filter(|it| !it.is_leaving).count()
    }
}

impl ClosedSegments {
    /// An empty table for a log with this many copies.
    #[must_use]
    pub fn new(log: LogId, backups: usize) -> Self {
        let (segments, loads, to_audit, unverified) = Default::default();
        Self { log, backups, segments, last: None, loads, newest_lost: None, to_audit, unverified }
    }

    /// Adds the former head, whose entries end at this log offset.
    pub fn push(&mut self, now: Instant, head: &Stream, log_end: u64) {
        debug_assert!(
            self.last.is_none_or(|(last, _)| last < head.name.segment),
            "segments are closed once, in order"
        );
        let length = head.committed();
        let holders = head.followers.iter().map(|it| Holder {
            backup: it.backup,
            unsynced_since: (it.synced < length).then_some(now),
            is_present: true,
            is_leaving: false,
        });
        self.segments.insert(
            head.name.segment,
            Segment { length, log_end, closed_at: now, holders: holders.collect() },
        );
        self.last = Some((head.name.segment, length));
    }

    /// Records a copy that re-replication has completed.
    pub fn add_holder(&mut self, now: Instant, segment: SegmentNumber, backup: Backup) {
        let holder = Holder { backup, unsynced_since: Some(now), is_present: true, is_leaving: false };
        self.segments.entry(segment).and_modify(|it| it.holders.push(holder));
        self.to_audit.extend((!self.segments.contains_key(&segment)).then_some(backup.id));
        self.derive();
    }

    /// Records that a member's copy is gone or damaged.
    pub fn remove_holder(&mut self, segment: SegmentNumber, id: Id) {
        self.segments.entry(segment).and_modify(|it| it.holders.retain(|holder| holder.backup.id != id));
        self.derive();
    }

    /// Updates each segment's holders from the layout register's active members, and drops lost and surplus copies.
    pub fn follow(&mut self, now: Instant, members: &[Candidate]) {
        let members: VecMap<Id, &Candidate> = members.iter().map(|it| (it.backup.id, it)).collect();
        for segment in self.segments.values_mut() {
            segment.holders.retain_mut(|holder| {
                let Some(member) = members.get(&holder.backup.id) else {
                    holder.is_present = false;
                    return true;
                };
                let has_restarted = member.backup != holder.backup;
                let is_overdue = holder.unsynced_since.is_some_and(|since| FSYNC_WITHIN < now.since(since));
                if has_restarted || (!holder.is_present && !is_overdue) {
                    self.to_audit.insert(holder.backup.id);
                }
                self.unverified.extend(has_restarted.then_some(holder.backup.id));
                let has_survived =
                    holder.unsynced_since.is_none() && member.backup.directory == holder.backup.directory;
                (holder.backup, holder.is_present, holder.is_leaving) =
                    (member.backup, !is_overdue, member.is_leaving);
                !has_restarted || has_survived
            });
            let counts = |it: &Holder| it.is_present && !it.is_leaving && it.unsynced_since.is_none();
            if self.backups <= segment.holders.iter().filter(|it| counts(it)).count() {
                self.to_audit.extend(segment.holders.extract_if(.., |it| !counts(it)).map(|it| it.backup.id));
                self.to_audit.extend(segment.holders.drain(self.backups..).map(|it| it.backup.id));
            }
        }
        self.derive();
    }

    fn derive(&mut self) {
        self.loads.clear();
        for holder in self.segments.values().flat_map(|it| &it.holders) {
            *self.loads.entry(holder.backup.id).or_default() += 1;
        }
        self.newest_lost =
            self.segments.iter().rfind(|(_, it)| it.present().next().is_none()).map(|(number, _)| *number);
    }

    /// Handles a backup's report of an fsync, or its refusal, which may mean damage.
    pub fn on_ack(&mut self, from: Id, ack: &Ack) {
        if ack.is_refused {
            self.to_audit.insert(from);
        }
        let Some(segment) =
            self.segments.get_mut(&ack.name.segment).filter(|it| !ack.is_refused && it.length <= ack.synced)
        else {
            return;
        };
        let is_sender = |it: &&mut Holder| (it.backup.id, it.backup.incarnation) == (from, ack.incarnation);
        segment.holders.iter_mut().filter(is_sender).for_each(|it| it.unsynced_since = None);
    }

    /// Asks for the outstanding fsyncs.
    pub fn poll_fsyncs(&self, transport: &mut impl Transport) {
        for (&segment, Segment { length, holders, .. }) in &self.segments {
            for Holder { backup, .. } in
                holders.iter().filter(|it| it.is_present && it.unsynced_since.is_some())
            {
                let name = Name { log: self.log, segment };
                let append =
                    Append { name, incarnation: backup.incarnation, at: *length, stamp: 0, wants_sync: true };
                transport.send(backup.id, &append, [&[], &[]], false);
            }
        }
    }

    /// Frees the segments that an fsynced digest no longer names.
    pub fn free_before(&mut self, first: SegmentNumber) {
        if self.has_before(first) {
            let freed = self.segments.extract_if(..first, |_, _| true);
            self.to_audit.extend(freed.flat_map(|(_, it)| it.holders).map(|it| it.backup.id));
            self.derive();
        }
    }

    /// Whether all present copies of a segment are fsynced.
    #[must_use]
    pub fn is_synced(&self, segment: SegmentNumber) -> bool {
        self.segments
            .get(&segment)
            .is_none_or(|it| it.present().all(|holder| holder.unsynced_since.is_none()))
    }

    /// The newest segment that no present member has. Only the cleaner can repair that.
    #[must_use]
    pub fn newest_lost(&self) -> Option<SegmentNumber> {
        self.newest_lost
    }

    /// The segments with too few copies.
    pub fn shortages(&self) -> impl DoubleEndedIterator<Item = Shortage> {
        self.segments.iter().filter(|(_, it)| it.copies() < self.backups).map(|(segment, it)| Shortage {
            name: Name { log: self.log, segment: *segment },
            length: it.length,
            sources: it.present().map(|holder| holder.backup.id).collect(),
            holders: it.holders.iter().map(|holder| holder.backup.id).collect(),
        })
    }

    /// Records that a member has answered the last page of an audit.
    pub fn on_audited(&mut self, id: Id) {
        if !self.to_audit.contains(&id) {
            self.unverified.remove(&id);
        }
    }

    /// How many segments have too few copies, not counting those on a restarted member that has yet to confirm them.
    #[must_use]
    pub fn under_replicated(&self) -> usize {
        let counts = |it: &&Holder| !it.is_leaving && !self.unverified.contains(&it.backup.id);
        self.segments.values().filter(|it| it.present().filter(counts).count() < self.backups).count()
    }

    /// One page of the segments that a member should have, with their lengths.
    #[must_use]
    pub fn list_of(&self, id: Id, from: SegmentNumber) -> Vec<(SegmentNumber, u32)> {
        let held = self
            .segments
            .range(from..)
            .filter(|(_, it)| it.holders.iter().any(|holder| holder.backup.id == id));
        held.map(|(number, it)| (*number, it.length)).take(COPIES_PER_PAGE).collect()
    }

    /// How many segments a member has.
    #[must_use]
    pub fn held_by(&self, id: Id) -> usize {
        self.loads.get(&id).copied().unwrap_or(0)
    }

    /// The newest segment and its length, even if it is freed.
    #[must_use]
    pub fn last(&self) -> Option<(SegmentNumber, u32)> {
        self.last
    }

    /// The oldest segment that was still the head at this time.
    #[must_use]
    pub fn first_closed_after(&self, time: Instant) -> Option<SegmentNumber> {
        self.segments
            .iter()
            .rev()
            .take_while(|(_, it)| time <= it.closed_at)
            .last()
            .map(|(number, _)| *number)
    }

    /// The oldest segment with entries after this log offset.
    #[must_use]
    pub fn first_after(&self, offset: u64) -> Option<SegmentNumber> {
        self.segments.iter().find(|(_, it)| offset < it.log_end).map(|(number, _)| *number)
    }

    /// Whether any segment before this one is not freed yet.
    #[must_use]
    pub fn has_before(&self, segment: SegmentNumber) -> bool {
        self.segments.range(..segment).next().is_some()
    }

    /// The number of segments.
    #[must_use]
    pub fn count(&self) -> usize {
        self.segments.len()
    }

    /// The total length of the segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.values().map(|it| u64::from(it.length)).sum()
    }
}
