//! Per-second statistics that attribute each outcome to the second in which its request was scheduled.
//!
//! If outcomes were attributed by completion time, a fault's timeouts would count against the seconds after it.

use std::collections::BTreeMap;

use violet_results::packed::Packed;
use violet_results::periods::HISTOGRAM_SECONDS_MAX;
use violet_results::result::Second;

use super::Verdict;
use super::sheet::{Latencies, QUARTERS, Sheet};

/// A second keeps its histogram for this long, which is the end of the histogram's scale. A later outcome is still
/// counted, but changes no percentile.
const OPEN_SECONDS_MAX: u64 = 60;

/// The per-second statistics of all threads, by scheduled start time.
#[derive(Default)]
pub struct ByStart {
    seconds: Vec<Second>,
    /// Those of the closed seconds.
    histograms: Vec<[Packed; 2]>,
    latencies: BTreeMap<u64, Latencies>,
}

impl ByStart {
    /// Adds a sheet to its second. Outcomes in `sheet.carried` go to the second in which their request was scheduled.
    pub fn add(&mut self, mut sheet: Sheet) {
        let at = sheet.quarter / QUARTERS;
        let mut moved = Latencies::default();
        for carried in std::mem::take(&mut sheet.carried) {
            let (second, latency) = self.second(carried.second);
            for (from, to, applies) in [
                (&mut sheet.answered, &mut second.answered, carried.verdict.is_some()),
                (&mut sheet.good, &mut second.good, carried.verdict.is_some_and(Verdict::is_good)),
                (&mut sheet.wrong, &mut second.wrong, carried.verdict == Some(Verdict::Wrong)),
                (&mut sheet.timed_out, &mut second.timed_out, carried.verdict.is_none()),
            ] {
                *from -= u64::from(applies);
                *to += u64::from(applies);
            }
            latency.into_iter().chain([&mut moved]).for_each(|it| it.record(carried.kind, carried.latency));
        }
        sheet.latency.subtract(&moved);
        let (second, latency) = self.second(at);
        second.offered += sheet.offered;
        second.answered += sheet.answered;
        second.good += sheet.good;
        second.wrong += sheet.wrong;
        second.timed_out += sheet.timed_out;
        if let Some(latency) = latency {
            latency.add(&sheet.latency);
        }
    }

    /// All seconds in order, and their histograms unless there are too many.
    pub fn seconds(mut self) -> (Vec<Second>, Vec<[Packed; 2]>) {
        self.close_before(u64::MAX);
        let is_complete = self.histograms.len() == self.seconds.len();
        (self.seconds, if is_complete { self.histograms } else { Vec::new() })
    }

    fn second(&mut self, at: u64) -> (&mut Second, Option<&mut Latencies>) {
        for at in self.seconds.len() as u64..=at {
            self.seconds.push(Second { at, ..Second::default() });
            self.latencies.insert(at, Latencies::default());
            self.close_before(at.saturating_sub(OPEN_SECONDS_MAX));
        }
        (&mut self.seconds[at as usize], self.latencies.get_mut(&at))
    }

    fn close_before(&mut self, at: u64) {
        let open = self.latencies.split_off(&at);
        for (at, latency) in std::mem::replace(&mut self.latencies, open) {
            let second = &mut self.seconds[at as usize];
            *second = latency.reduced(*second);
            if self.histograms.len() < HISTOGRAM_SECONDS_MAX {
                self.histograms.push(latency.packed());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_timeout_counts_where_its_request_began() {
        let mut account = ByStart::default();
        for at in [1, OPEN_SECONDS_MAX + 1, OPEN_SECONDS_MAX + 2] {
            let mut sheet = Sheet::new(at * QUARTERS);
            sheet.record(0, crate::tally::Kind::Get, Duration::from_secs(at), None);
            sheet.record(
                at * 1_000_000_000,
                crate::tally::Kind::Get,
                Duration::from_millis(5),
                Some(Verdict::Good),
            );
            account.add(sheet);
        }
        assert_eq!(account.latencies.len() as u64, OPEN_SECONDS_MAX + 1);
        let [first, second, ..] = account.seconds().0[..] else { panic!("too few") };
        assert!((first.timed_out, first.good) == (3, 0) && 1_000.0 <= first.p50_ms, "{first:?}");
        assert_eq!((second.timed_out, second.good, second.max_ms.round()), (0, 1, 5.0));
    }
}
