//! The admission of the log's background writers: compaction, GC and repair.
//!
//! Invariant: unless their work is urgent, they alone fill at most a quarter of the buffer and one step, and clients are shed only
//! from a half on.
//!
//! Under a backlog they keep a share of the log's offsets: they may append while the end lies in every other *stretch*. Their own
//! entries end that stretch, so no thread has to account for them. That share is all that they get of a [loan](super::Loan),
//! even if their work is urgent.

use super::{Log, Pressure};
use std::sync::atomic::Ordering::Relaxed;
use violet_base::time::{Duration, Instant};

/// A stretch, and the backlog below which background writers are always admitted, as a fraction (1/n) of the buffer.
const STRETCHES: usize = 8;
/// The backlog, in stretches, at which even urgent work waits. It is above the clients' limit, so they cannot starve it.
const BACKLOG_MAX: usize = 5;
/// While others write, compaction may copy this many bytes for each byte that they append, so it about doubles the disk's load.
const COPIED_PER_BYTE: u64 = 1;
/// The bytes that compaction may copy per microsecond, in addition to [`COPIED_PER_BYTE`].
const COPIED_PER_MICROSECOND: u64 = 1;
/// The log is idle if other writers take this long to append [`IDLE_BYTES`]. A node's own bookkeeping stays below that
/// rate.
const IDLE_AFTER: Duration = Duration::from_millis(100);
const IDLE_BYTES: u64 = 16 << 10;

impl Log {
    /// Whether a background writer may append one step. On a full disk all of them are urgent.
    #[must_use]
    pub fn admits_background(&self, is_urgent: bool) -> bool {
        let stretch_bytes = (self.buffer_bytes_max / STRETCHES).max(1);
        let has_room = if (self.end() / stretch_bytes as u64).is_multiple_of(2) {
            !self.has_backlog_of(BACKLOG_MAX * stretch_bytes)
        } else {
            let stretches = if is_urgent || self.is_short_of_space() { BACKLOG_MAX } else { 1 };
            self.waiting_bytes() < stretches * stretch_bytes
        };
        has_room && !self.is_read_only()
    }

    /// Whether GC may append one step. It leaves the last slots of a full disk to a running compaction.
    #[must_use]
    pub fn admits_gc(&self) -> bool {
        self.admits_background(false) && !self.yields_to_compaction()
    }

    /// Whether repair may append records from other members. They wait for disk space, as client writes do.
    #[must_use]
    pub fn admits_repair(&self) -> bool {
        self.admits_background(false) && self.pressure.load(Relaxed) == Pressure::None as u8
    }

    /// Whether the few entries may be appended that accompany client writes: receipts, and the GC of a delete.
    #[must_use]
    pub fn admits_bookkeeping(&self) -> bool {
        !(self.is_crowded() || self.is_read_only() || self.yields_to_compaction())
    }

    /// Whether the remaining disk space is reserved for a running compaction. If none runs, GC must go on, because only
    /// GC can give compaction something to reclaim.
    fn yields_to_compaction(&self) -> bool {
        self.is_stuck() && self.is_compacting.load(Relaxed)
    }

    pub(super) fn is_short_of_space(&self) -> bool {
        self.lacks_slots() || self.pressure.load(Relaxed) != Pressure::None as u8
    }
}

/// Limits the rate of a compaction from memory while others write. It would otherwise take a whole core and lengthen every fsync.
#[derive(Debug, Default)]
pub struct Pace {
    /// The log offset up to which compaction may append.
    until: u64,
    /// The time and the log's end after compaction's last step.
    stepped: (Instant, u64),
    /// The bytes of other writers since `busy_at`.
    foreign_bytes: u64,
    busy_at: Instant,
}

impl Pace {
    /// Calls `step` while compaction may append, until it returns `false`.
    pub fn run(&mut self, now: Instant, log: &Log, is_urgent: bool, mut step: impl FnMut() -> bool) {
        let (start, elapsed) = (log.end(), now.since(self.stepped.0).min(IDLE_AFTER));
        let foreign = start.saturating_sub(self.stepped.1);
        self.foreign_bytes += foreign;
        if IDLE_BYTES <= self.foreign_bytes {
            (self.foreign_bytes, self.busy_at) = (0, now);
        }
        let earned = (1 + COPIED_PER_BYTE) * foreign + COPIED_PER_MICROSECOND * elapsed.as_micros() as u64;
        self.until = (self.until + earned).min(start + (log.buffer_bytes_max / STRETCHES) as u64);
        let is_unlimited = is_urgent || log.is_short_of_space() || IDLE_AFTER <= now.since(self.busy_at);
        while (is_unlimited || log.end() < self.until) && log.admits_background(is_urgent) && step() {}
        if is_unlimited {
            self.until = log.end();
        }
        self.stepped = (now, log.end());
    }

    /// Call this while no compaction is due, so that the next one does not begin with a burst.
    pub fn rest(&mut self, now: Instant, log: &Log) {
        self.run(now, log, false, || false);
        self.until = log.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Entry, Geometry};

    const BUFFER_BYTES: usize = 1 << 20;

    fn log() -> Log {
        Log::remote(Geometry::STANDARD, BUFFER_BYTES, 0)
    }

    /// Appends about a kilobyte.
    fn append(log: &Log) {
        log.append(&Entry::StrictNote { note: &[0; 1_000] });
    }

    #[test]
    fn on_a_stalled_disk_only_urgent_work_reaches_the_limit_of_clients() {
        for earlier in (0..300).step_by(7) {
            let log = log();
            (0..earlier).for_each(|_| append(&log));
            log.discard();
            while log.admits_gc() || log.admits_repair() {
                append(&log);
            }
            assert!((BUFFER_BYTES / 8..BUFFER_BYTES / 4 + 2_000).contains(&log.waiting_bytes()));
            while log.admits_background(true) {
                append(&log);
            }
            assert!(log.is_behind() && !log.is_saturated());
        }
    }

    #[test]
    fn under_saturating_writes_each_side_keeps_a_share() {
        let (log, mut clients, mut background) = (log(), 0, 0);
        for _ in 0..1_000 {
            clients += (0..).take_while(|_| !log.is_behind()).inspect(|_| append(&log)).count();
            background += (0..).take_while(|_| log.admits_gc()).inspect(|_| append(&log)).count();
            log.note_replicated(log.written() + 10_000);
        }
        assert!(background <= clients && clients < 2 * background, "{clients} and {background}");
    }

    #[test]
    fn compaction_saves_up_nothing_while_it_rests() {
        let (log, mut pace, now) = (log(), Pace::default(), Instant::ZERO + IDLE_AFTER);
        (0..100).for_each(|_| append(&log));
        pace.rest(now, &log);
        pace.run(now, &log, false, || panic!("it has earned no step"));
    }

    #[test]
    fn compaction_is_paced_only_beside_other_writers_and_unless_it_is_urgent() {
        let copied_per_millisecond = |foreign: usize, is_urgent| {
            let (log, mut pace, mut copied) = (log(), Pace::default(), 0);
            for now in (1_000..1_200).map(|millis| Instant::ZERO + Duration::from_millis(millis)) {
                (0..foreign).for_each(|_| append(&log));
                pace.run(now, &log, is_urgent, || {
                    append(&log);
                    copied += 1;
                    true
                });
                log.discard();
            }
            copied / 200
        };
        assert!((10..=12).contains(&copied_per_millisecond(10, false)));
        assert!(130 <= copied_per_millisecond(0, false) && 600 <= copied_per_millisecond(10, true));
    }
}
