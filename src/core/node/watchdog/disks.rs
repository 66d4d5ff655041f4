//! The disk threads of a node: that of its log and, with `backups`, the two lanes of its segment files.

use super::meter::{Meter, Sample};
use violet_base::ids::RequestKey;
use violet_base::time::Duration;
use violet_store::log::{Entry, Log};

/// A meter for each thread.
#[derive(Debug, Default)]
pub(super) struct Disks {
    pub(super) log: Meter,
    lanes: [Meter; 2],
}

impl Disks {
    /// Samples all threads.
    pub(super) fn advance(
        &mut self,
        elapsed: Duration,
        log: &Log,
        flush_after: Duration,
        lane_counts: [u64; 2],
    ) {
        let (synced, written, end) = (log.durable_offset(), log.written(), log.end());
        let is_due = written < end || log.is_sync() || synced < log.urgent_offset();
        let has_work = synced < end && !log.is_read_only();
        let due_after = has_work.then_some(if is_due { Duration::ZERO } else { flush_after });
        self.log.advance(elapsed, Sample { written, synced, due_after });
        for (meter, count) in self.lanes.iter_mut().zip(lane_counts) {
            let due_after = (count % 2 == 1).then_some(Duration::ZERO);
            meter.advance(elapsed, Sample { written: 0, synced: count / 2, due_after });
        }
    }

    /// The largest reading of any thread.
    pub(super) fn worst<T: Ord>(&self, reading: impl Fn(&Meter) -> T) -> T {
        self.lanes.iter().map(&reading).fold(reading(&self.log), T::max)
    }
}

/// Makes the log fsync, so that its disk can be timed. An idle log has nothing to fsync, so it gets an entry without effect,
/// unless it is full: its last pages are reserved for deletes.
pub(super) fn probe(log: &Log) {
    if log.end() <= log.durable_offset() && !log.is_full() && !log.is_behind() {
        log.append(&Entry::Done { request: RequestKey(0), time: 0, status: 0 });
    }
    log.request_sync();
}
