//! Answers the requests of a [`LogScan`](super::LogScan), without keeping state.
//!
//! Invariant: an entry is sent only if the index has its version now, so no overwritten or deleted value leaves the log.

use super::{Cursor, LOG_SCAN, Plan, Progress, Request, encode};
use crate::cluster::ClusterView;
use crate::replica::Replica;
use crate::replica::receipts::REPORT_BYTES_MAX;
use violet_base::peer::PartitionSet;
use violet_base::peer::bulk::LARGE_FRAME_BYTES_MAX;
use violet_base::peer::transfer::{Answer, Copied};
use violet_store::log::{Entry, Log, ReadSlot, SegmentReader};

/// A page takes no further batch once its records reach this fraction (1/n) of a segment.
const PAGE_SHARE: usize = 16;
/// Covers the fields of a record beside its value, and the [`Progress`].
const OVERHEAD_BYTES: usize = 256;
/// A disk reads about this much in sequence in the time of one random read.
const SEEK_BYTES: u64 = 64 << 10;
/// A scan also sends what the receiver has, so the receiver must lack over this fraction (1/n) of a partition's records.
const MISSING_SHARE: u64 = 4;

/// What a scan reads.
pub struct Source<'a> {
    /// The records and their log.
    pub replica: &'a Replica,
    /// Maps keys to partitions.
    pub view: &'a ClusterView,
    /// Whether this node has a complete copy of a partition.
    pub is_complete: &'a dyn Fn(u16) -> bool,
}

impl Source<'_> {
    /// Appends the response. Returns `false` for any other or an invalid request.
    pub fn answer(&self, request: &[u8], read: ReadSlot<'_>, out: &mut Vec<u8>) -> bool {
        let Some(Ok(request)) = request.strip_prefix(&[LOG_SCAN]).map(postcard::from_bytes) else {
            return false;
        };
        let start = out.len();
        let mut answer = Answer::new(out);
        let head = match (request, self.replica.journal.log()) {
            (Request::Offer(offer), log) => {
                encode(&log.and_then(|log| self.plan(log, &offer)).unwrap_or_default(), Vec::new())
            }
            (Request::Page { partitions, from, bytes }, Some(log)) => {
                let page = Page { partitions, bytes: bytes.min(log.geometry().segment_bytes() / PAGE_SHARE) };
                let progress = self.fill(log, &page, from, read, &mut answer).unwrap_or_else(|| {
                    let segments = log.segment_numbers();
                    if from.segment < segments.start {
                        Progress::Compacted(segments)
                    } else {
                        Progress::Ended
                    }
                });
                encode(&progress, Vec::new())
            }
            (Request::Page { .. }, None) => return false,
        };
        out.splice(start..start, head);
        true
    }

    /// Chooses which offered partitions to scan; `None` if reading the missing values one by one costs less.
    fn plan(&self, log: &Log, offer: &[(u16, u64)]) -> Option<Plan> {
        let (usage, segments) = (self.replica.usage(), log.segment_numbers());
        let (mut partitions, mut missing) = (PartitionSet::default(), 0);
        for &(partition, theirs) in offer.iter().filter(|(partition, _)| *partition < self.view.partitions())
        {
            let own = self.replica.records_in(partition) as u64;
            if own / MISSING_SHARE < own.saturating_sub(theirs) && (self.is_complete)(partition) {
                partitions.extend([partition]);
                missing += own - theirs;
            }
        }
        let records = (usage.keys + usage.tombstones).max(1) as u64;
        let cold_reads = missing.saturating_mul(usage.cold_keys as u64) / records;
        let random_bytes = cold_reads.saturating_mul(SEEK_BYTES + usage.payload_bytes as u64 / records);
        let is_cheaper =
            (segments.end - segments.start) * (log.geometry().segment_bytes() as u64) < random_bytes;
        is_cheaper.then_some(Plan { partitions, segments })
    }

    /// Adds the current records from a cursor on. `None` if the segment cannot be read to its end.
    fn fill(
        &self,
        log: &Log,
        page: &Page,
        from: Cursor,
        read: ReadSlot<'_>,
        answer: &mut Answer<'_>,
    ) -> Option<Progress> {
        let segment = log.segment_view(from.segment)?;
        let (range, mut reader) = (segment.range(), SegmentReader::new(&segment, read));
        let mut at = from.entry.max(range.start);
        let mut entries_left = self.replica.journal.limits().entries_per_page;
        while at < range.end {
            let (entry, next) = reader.entry(at)?;
            if let Some(record) = entry.and_then(|entry| self.current(&page.partitions, entry)) {
                let bytes = OVERHEAD_BYTES + record.value.map_or(0, |value| value.bytes.len());
                if LARGE_FRAME_BYTES_MAX < answer.bytes() + bytes + REPORT_BYTES_MAX {
                    break;
                }
                answer.copy(&record);
                entries_left = entries_left.saturating_sub(1);
            }
            at = next;
            // A page that ended within a batch would have the next one read that batch again.
            let is_full = entries_left == 0 || page.bytes <= answer.bytes() || reader.has_read_enough();
            if is_full && !reader.has_batch_of(at) {
                break;
            }
        }
        Some(if at < range.end { Progress::Continues(Cursor { entry: at, ..from }) } else { Progress::Ended })
    }

    /// The record of an entry, if it is wanted and current. A version does not identify a sibling set, and sets are in memory.
    fn current<'e>(&self, partitions: &PartitionSet, entry: Entry<'e>) -> Option<Copied<'e>> {
        let Entry::Record { key, version, value, form, .. } = entry else { return None };
        let partition = self.view.partition_of(key.as_bytes());
        if form.is_siblings() || !partitions.contains(partition) {
            return None;
        }
        let is_current = self.replica.meta(partition, &key).is_some_and(|meta| {
            (meta.version, meta.removed, meta.form) == (version, value.is_none(), form)
                && !self.replica.is_evicted(&meta)
        });
        is_current.then_some(Copied { partition, key, version, value, is_set: form.is_set_or_item() })
    }
}

/// What the receiver wants in a page.
struct Page {
    partitions: PartitionSet,
    bytes: usize,
}
