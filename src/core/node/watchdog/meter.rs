//! Measures the latency of a disk thread from outside, by sampling its counters. A thread that hangs cannot report that.
//!
//! Invariant: a wait counts only between two samples that both saw work pending, so latency is never overestimated.

use violet_base::time::Duration;

/// An fsync of more than this many bytes measures bandwidth, so it does not count as slow.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// A measurement is valid until the disk has been idle for this long.
const VALID_FOR: Duration = Duration::from_secs(1);
/// A small fsync is slow from this latency on.
pub(super) const SLOW_FROM: Duration = Duration::from_millis(400);

/// The counters of a disk thread at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) written: u64,
    pub(super) synced: u64,
    /// How long the thread may leave both counters unchanged without being stalled; `None` if it has no work.
    pub(super) due_after: Option<Duration>,
}

/// The latency of one disk thread.
#[derive(Debug, Default)]
pub(super) struct Meter {
    last: Sample,
    /// The time with pending work since a counter last moved, and the part of it in which that work was due.
    pending_for: Duration,
    stalled_for: Duration,
    /// The longest stall since the last fsync.
    longest: Duration,
    /// The latencies of the last two fsyncs, the latest first.
    fsyncs: [Option<Duration>; 2],
    was_small: bool,
    slow_for: Duration,
    idle_for: Duration,
}

impl Meter {
    /// Takes the next sample.
    pub(super) fn advance(&mut self, elapsed: Duration, sample: Sample) {
        let last = std::mem::replace(&mut self.last, sample);
        if (last.written, last.synced) != (sample.written, sample.synced) {
            (self.pending_for, self.stalled_for, self.idle_for) = Default::default();
        } else if let Some(due_after) = last.due_after.filter(|_| sample.due_after.is_some()) {
            if due_after <= self.pending_for {
                self.stalled_for += elapsed;
            }
            self.pending_for += elapsed;
            self.longest = self.longest.max(self.stalled_for);
        } else {
            self.idle_for += elapsed;
        }
        if last.synced < sample.synced {
            let latency = std::mem::take(&mut self.longest);
            self.fsyncs = [Some(latency), self.fsyncs[0]];
            self.was_small = sample.synced - last.synced <= SMALL_BYTES_MAX;
            let is_slow = self.was_small && SLOW_FROM <= latency;
            self.slow_for = if is_slow { self.slow_for + latency } else { Duration::ZERO };
        } else if VALID_FOR <= self.idle_for {
            *self = Self { last: sample, ..Self::default() };
        }
    }

    /// For how long work has been due without any progress.
    pub(super) fn stalled_for(&self) -> Duration {
        self.stalled_for
    }

    /// For how long every fsync has been slow.
    pub(super) fn slow_for(&self) -> Duration {
        self.slow_for
    }

    /// Whether the last fsync was small and still took this long.
    pub(super) fn took(&self, latency: Duration) -> bool {
        self.was_small && Some(latency) <= self.fsyncs[0]
    }

    /// The worst of the last two fsyncs and the running task.
    pub(super) fn latency(&self) -> Duration {
        self.fsyncs.into_iter().flatten().fold(self.stalled_for, Duration::max)
    }

    /// Whether two fsyncs have ended lately. One alone can be fast by chance.
    pub(super) fn is_measured(&self) -> bool {
        self.fsyncs[1].is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);

    /// Keeps work pending for some steps, then fsyncs some bytes.
    fn fsync(meter: &mut Meter, steps: u32, bytes: u64, due_after: Duration) {
        let pending = Sample { due_after: Some(due_after), ..meter.last };
        (0..=steps).for_each(|_| meter.advance(STEP, pending));
        meter.advance(STEP, Sample { synced: pending.synced + bytes, due_after: None, ..pending });
    }

    #[test]
    fn only_small_fsyncs_in_a_row_are_slow() {
        let mut meter = Meter::default();
        for (steps, bytes, slow_steps) in
            [(4, 1, 4), (5, SMALL_BYTES_MAX, 9), (3, 1, 0), (4, 1, 4), (9, SMALL_BYTES_MAX + 1, 0)]
        {
            fsync(&mut meter, steps, bytes, Duration::ZERO);
            assert_eq!(meter.slow_for(), STEP * slow_steps);
        }
    }

    #[test]
    fn the_flush_interval_is_no_latency_and_measurements_expire() {
        let mut meter = Meter::default();
        (0..2).for_each(|_| fsync(&mut meter, 52, 1, 50 * STEP));
        assert!(meter.is_measured() && meter.latency() == 2 * STEP);
        meter.advance(VALID_FOR, meter.last);
        assert!(!meter.is_measured());
    }
}
