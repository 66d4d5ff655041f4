//! The latency in a second or a longer period of a load. Percentiles cannot be averaged, so they come from merged histograms.

use std::ops::Range;

use crate::access::Access;
use crate::result::{Latency, Percentiles, Phase, Second};

/// A longer load keeps no histograms of its seconds, so that its result stays below 50 MB.
pub const HISTOGRAM_SECONDS_MAX: usize = 6 * 3_600;

impl Phase {
    /// The latencies of the requests that were due in these seconds. A request that timed out counts with its whole wait.
    pub fn latency_in(&self, seconds: Range<u64>, part: Access) -> Latency {
        let mut sum = Latency::new();
        let period = self.histograms_by_start.iter().take(seconds.end as usize).skip(seconds.start as usize);
        for (histogram, of) in period.flat_map(|both| both.iter().zip([Access::Reads, Access::Writes])) {
            if part == of || part == Access::All {
                sum.add(&histogram.open());
            }
        }
        sum
    }
}

impl Second {
    /// This second with the percentiles of its reads and writes.
    #[must_use]
    pub fn with_latencies(self, both: &[Latency; 2]) -> Self {
        let [reads, writes] =
            both.each_ref().map(|it| Percentiles { p50_ms: it.ms(50.0), p99_ms: it.ms(99.0) });
        let mut all = both[0].clone();
        all.add(&both[1]);
        Self { p50_ms: all.ms(50.0), p99_ms: all.ms(99.0), max_ms: all.ms(100.0), reads, writes, ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::packed::Packed;

    #[test]
    fn one_slow_request_is_the_p99_of_its_second_but_not_of_its_period() {
        let second = |slowest_ms| {
            let mut reads = Latency::new();
            (0..80).for_each(|read| {
                reads.record(Duration::from_millis(if read == 0 { slowest_ms } else { 10 }))
            });
            [Packed::coarse(&reads), Packed::default()]
        };
        let histograms_by_start = [10, 2_000, 10, 10].map(second).into();
        let phase = Phase { histograms_by_start, ..crate::fake::phase(80.0, 320, 0) };
        let p99 = |seconds| (phase.latency_in(seconds, Access::Reads).ms(99.0) / 10.0).round();
        assert!((198.0..=201.0).contains(&p99(1..2)) && p99(0..9) == 1.0, "{}", p99(1..2));
        assert!(phase.latency_in(0..9, Access::Writes).0.is_empty());
    }
}
