//! Latency histograms, on every thread's [`super::Sheet`]: one for each command, and one for each [`Timer`].
//!
//! A sample's highest set bit selects its bucket, so bucket bounds are powers of two and no search is needed.

use super::{Metric, Metrics};
use std::sync::atomic::{AtomicU64, Ordering};

/// The label and request counter of each command that has a histogram, in the order of the [`Metric`] variants.
pub const COMMANDS: [(&str, Metric); 4] = [
    ("put", Metric::RequestsPut),
    ("get", Metric::RequestsGet),
    ("remove", Metric::RequestsRemove),
    ("other", Metric::RequestsOther),
];

const BITS: usize = u64::BITS as usize;
/// The number of commands and timers, rounded up to a power of two.
const HISTOGRAMS: usize = 8;

/// A wait that outlasts the handler in which it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    /// A write, from its receipt by the first node until its acknowledgement.
    Commit = COMMANDS.len() as isize,
    /// A read that needed other members, from its receipt until its reply.
    RemoteRead,
    /// One fsync of the log or of a backup segment.
    Fsync,
    /// A member's frame, from its receipt until this node handles it.
    PeerQueue,
}

/// One thread's latency histograms, in nanoseconds.
#[derive(Debug)]
pub(super) struct Times {
    by_highest_bit: [[AtomicU64; BITS]; HISTOGRAMS],
    sums: [AtomicU64; HISTOGRAMS],
}

/// The index in [`COMMANDS`] of the command that this metric counts.
#[inline]
pub const fn command_of(metric: Metric) -> u8 {
    (metric as u8).wrapping_sub(Metric::RequestsPut as u8)
}

impl Times {
    pub(super) fn new() -> Self {
        Self {
            by_highest_bit: [const { [const { AtomicU64::new(0) }; BITS] }; _],
            sums: [const { AtomicU64::new(0) }; _],
        }
    }

    /// Records `samples` samples of `nanos`. As with [`super::Sheet::add`], only the sheet's own thread may call this.
    #[inline]
    pub(super) fn add(&self, histogram: u8, nanos: u64, samples: u64) {
        let add = |count: &AtomicU64, amount: u64| {
            count.store(count.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
        };
        // The mask saves the bounds checks.
        let histogram = usize::from(histogram) % HISTOGRAMS;
        add(&self.by_highest_bit[histogram][(nanos | 1).ilog2() as usize], samples);
        add(&self.sums[histogram], nanos.wrapping_mul(samples));
    }
}

/// The times of one command or timer, over all threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Histogram {
    by_highest_bit: [u64; BITS],
    /// The sum of all times, in nanoseconds.
    pub sum: u64,
}

impl Histogram {
    /// How many requests took less than two to the power of `bits` nanoseconds.
    #[must_use]
    pub fn below(&self, bits: usize) -> u64 {
        self.by_highest_bit[..bits].iter().sum()
    }

    /// How many requests there were.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.below(BITS)
    }
}

impl Metrics {
    /// The samples of a timer.
    #[must_use]
    pub fn timer(&self, timer: Timer) -> Histogram {
        self.times(timer as usize)
    }

    /// The latency histogram of the command with this index in [`COMMANDS`], summed over all threads.
    #[must_use]
    pub fn times(&self, command: usize) -> Histogram {
        let mut all = Histogram { by_highest_bit: [0; BITS], sum: 0 };
        for sheet in self.0.lock().iter() {
            all.sum = all.sum.wrapping_add(sheet.times.sums[command].load(Ordering::Relaxed));
            for (total, count) in all.by_highest_bit.iter_mut().zip(&sheet.times.by_highest_bit[command]) {
                *total += count.load(Ordering::Relaxed);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_time_is_in_the_bucket_of_its_highest_bit() {
        let metrics = Metrics::default();
        let sheets = [metrics.sheet(), metrics.sheet()];
        for (place, nanos) in [0, 1, 1_023, 1_024, 1_025, u64::MAX].into_iter().enumerate() {
            sheets[place % 2].add_time(command_of(Metric::RequestsGet), nanos);
        }
        let gets = metrics.times(1);
        assert_eq!([1, 9, 10, 11, 63, 64].map(|bits| gets.below(bits)), [2, 2, 3, 5, 5, 6]);
        assert_eq!((gets.count(), metrics.times(0).count()), (6, 0));
    }

    #[test]
    fn commands_stand_in_the_order_of_their_counts() {
        for (place, (_, metric)) in COMMANDS.iter().enumerate() {
            assert_eq!(usize::from(command_of(*metric)), place);
        }
    }
}
