//! Copies partitions in the order of the source's log, because with `values=disk` the order of its index costs one random read
//! per value. This is the receiver; [`source`] answers it.
//!
//! The receiver offers partitions, and the source picks those for which reading its whole log is cheaper. The receiver then
//! requests the segments page by page, and gets the entries that are still current.
//!
//! Invariant: a scan only saves work. It may miss any record, so the digests are compared afterwards as without it.

pub mod source;

use super::Replica;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use violet_base::peer::PartitionSet;
use violet_base::time::Duration;
use violet_store::log::Locator;

/// The first byte of a log scan's bulk requests.
pub const LOG_SCAN: u8 = 48;
/// How often a scan that waits for the local log tries again. A regular tick would leave the disk idle.
pub const RESUME_EVERY: Duration = Duration::from_millis(4);
/// Requests in flight, so that the source reads one page while this node applies another.
const LANES: usize = 2;
/// A page fills at most this fraction (1/n) of the receiver's log buffer.
const BUFFER_SHARE: usize = 8;
/// A scan that compaction keeps overtaking ends after this many times the log's initial length.
const PASSES_MAX: u64 = 2;

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Partitions, each with the receiver's number of records. The response is a [`Plan`].
    Offer(Vec<(u16, u64)>),
    /// The response is a [`Progress`], followed by records.
    Page { partitions: PartitionSet, from: Cursor, bytes: usize },
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Plan {
    partitions: PartitionSet,
    segments: Range<u64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Cursor {
    segment: u64,
    /// 0 at the start of the segment.
    entry: Locator,
}

#[derive(Debug, Serialize, Deserialize)]
enum Progress {
    /// The segment goes on here.
    Continues(Cursor),
    /// The segment has ended, or its rest is unreadable.
    Ended,
    /// Compaction has moved the segment's records to the end of the log, which now has these segments.
    Compacted(Range<u64>),
}

/// One scan of one source.
#[derive(Debug)]
pub struct LogScan {
    /// The segments that no lane has begun, and until the source has answered the offer, all offered partitions.
    plan: Plan,
    is_planned: bool,
    segments_left: u64,
    /// Where the lanes without a request in flight continue.
    cursors: Vec<Cursor>,
    in_flight: usize,
}

impl LogScan {
    /// A scan that offers these partitions.
    #[must_use]
    pub fn new(partitions: PartitionSet) -> Self {
        let plan = Plan { partitions, segments: 0..0 };
        Self { plan, is_planned: false, segments_left: 0, cursors: Vec::new(), in_flight: 0 }
    }

    /// The partitions being scanned; none if the source has declined.
    #[must_use]
    pub fn partitions(&self) -> &PartitionSet {
        &self.plan.partitions
    }

    /// Whether no request is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Whether all pages have arrived.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.is_planned && self.is_idle() && self.cursors.is_empty() && !self.has_segments()
    }

    fn has_segments(&self) -> bool {
        0 < self.segments_left && !self.plan.segments.is_empty()
    }

    /// A request to send now. Call it until there is none; the responses need not be told apart.
    pub fn next_request(&mut self, replica: &Replica) -> Option<Vec<u8>> {
        let request = if self.is_planned {
            let log = replica.journal.log().filter(|log| self.in_flight < LANES && log.admits_repair())?;
            let from = self.cursors.pop().or_else(|| self.begin_segment())?;
            Request::Page {
                partitions: self.plan.partitions.clone(),
                from,
                bytes: log.limit_bytes() / BUFFER_SHARE,
            }
        } else {
            let with_records = |partition| (partition, replica.records_in(partition) as u64);
            self.is_idle().then(|| Request::Offer(self.plan.partitions.iter().map(with_records).collect()))?
        };
        self.in_flight += 1;
        Some(encode(&request, vec![LOG_SCAN]))
    }

    fn begin_segment(&mut self) -> Option<Cursor> {
        self.segments_left = self.segments_left.checked_sub(1)?;
        Some(Cursor { segment: self.plan.segments.next()?, entry: 0 })
    }

    /// Takes a response and returns its [records](violet_base::peer::transfer::records), or `None` if it is invalid.
    pub fn on_response<'a>(&mut self, response: &'a [u8]) -> Option<&'a [u8]> {
        self.in_flight = self.in_flight.checked_sub(1)?;
        if !self.is_planned {
            let (plan, records) = postcard::take_from_bytes::<Plan>(response).ok()?;
            plan.partitions.iter().all(|partition| self.plan.partitions.contains(partition)).then_some(())?;
            self.segments_left =
                plan.segments.end.checked_sub(plan.segments.start)?.checked_mul(PASSES_MAX)?;
            (self.plan, self.is_planned) = (plan, true);
            return Some(records);
        }
        let (progress, records) = postcard::take_from_bytes(response).ok()?;
        match progress {
            Progress::Continues(cursor) => self.cursors.push(cursor),
            Progress::Ended => {}
            Progress::Compacted(now) => self.plan.segments = self.plan.segments.start.max(now.start)..now.end,
        }
        Some(records)
    }
}

fn encode(message: &impl Serialize, out: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(message, out).expect("a vector takes any length")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_follows_compaction_for_a_bounded_number_of_segments() {
        let (mut scan, mut begun) = (LogScan::new(PartitionSet::default()), Vec::new());
        let mut response = encode(&Plan { segments: 1..3, ..Plan::default() }, Vec::new());
        loop {
            scan.in_flight = 1;
            scan.on_response(&response).unwrap();
            let Some(Cursor { segment, .. }) = scan.begin_segment() else { break };
            begun.push(segment);
            response = encode(&Progress::Compacted(segment + 5..segment + 7), Vec::new());
        }
        assert!(scan.is_done());
        assert_eq!(begun, [1, 6, 11, 16]);
    }
}
