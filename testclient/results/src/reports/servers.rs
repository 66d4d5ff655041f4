//! Per-server statistics and outlier detection.
//!
//! A server is an outlier if its p99 is over twice the median of the others', if it fails much more often, or if its
//! request count differs from their median by more than half. This needs at least three servers. Deliberately not here:
//! diagnosing the cause.

use super::digest::Load;
use crate::result::{Counts, Latency};
use crate::statistics::Estimate;
use crate::words;

/// The fewest servers among which an outlier can be identified.
const SERVERS_MIN: usize = 3;
/// Uneven load is reported only if the other servers' median request count is at least this.
const ANSWERS_MIN: u64 = 100;
/// A latency outlier needs at least this many slow requests, to rule out chance.
const SLOW_ANSWERS_MIN: u64 = 20;
/// A server is slow if its p99 exceeds this multiple of the other servers' median p99.
const TIMES_SLOWER: f64 = 2.0;
/// A server is an outlier by failures only if more than this fraction of its requests failed.
const FAILURE_SHARE_MIN: f64 = 0.01;
/// A server is an outlier by failures only if its failure rate exceeds this multiple of the others' median.
const TIMES_MORE_FAILURES: f64 = 5.0;

/// One server's statistics over all repetitions of a load.
#[derive(Clone, Debug)]
pub struct Split {
    /// Its address.
    pub server: String,
    /// The outcomes of the requests sent to this server.
    pub counts: Counts,
    /// Latency from the scheduled send time.
    pub latency: Latency,
    /// Why the server is an outlier, if it is.
    pub odd: Option<String>,
}

/// The statistics of each server that received requests; empty if fewer than two did.
pub fn split(load: &Load) -> Vec<Split> {
    let mut splits: Vec<Split> = Vec::new();
    for share in load.phases.iter().flat_map(|phase| &phase.by_server) {
        match splits.iter_mut().find(|split| split.server == share.server) {
            Some(split) => {
                split.counts.add(&share.counts);
                split.latency.add(&share.latency.open());
            }
            None => splits.push(Split {
                server: share.server.clone(),
                counts: share.counts,
                latency: share.latency.open(),
                odd: None,
            }),
        }
    }
    splits.retain(|split| 0 < split.counts.offered);
    if splits.len() < 2 {
        return Vec::new();
    }
    let odd: Vec<Option<String>> = (0..splits.len()).map(|index| odd(&splits, index)).collect();
    splits.iter_mut().zip(odd).for_each(|(split, odd)| split.odd = odd);
    splits
}

/// A sentence for each server that stands out in a load.
pub fn outliers(loads: &[Load]) -> Vec<String> {
    let of_load = |load: &Load| {
        let odd = split(load).into_iter().filter_map(|split| Some((split.server, split.odd?)));
        odd.map(|(server, why)| format!("In {}, {server} stands out: {why}.", load.name)).collect::<Vec<_>>()
    };
    loads.iter().flat_map(of_load).collect()
}

fn odd(splits: &[Split], index: usize) -> Option<String> {
    if splits.len() < SERVERS_MIN {
        return None;
    }
    let others = |figure: &dyn Fn(&Split) -> f64| {
        let all = splits.iter().enumerate().filter(|(other, _)| *other != index);
        Estimate::of(&all.map(|(_, split)| figure(split)).collect::<Vec<_>>()).map(|estimate| estimate.median)
    };
    let one = &splits[index];
    let (failures, theirs) = (one.counts.failure_share(), others(&|split| split.counts.failure_share())?);
    if FAILURE_SHARE_MIN < failures && TIMES_MORE_FAILURES * theirs < failures {
        let (failures, theirs) = (words::percent(failures), words::percent(theirs));
        return Some(format!(
            "{failures} of its requests failed, against a median of {theirs} on the other servers"
        ));
    }
    let p99 = |split: &Split| split.latency.ms(99.0);
    let theirs = others(&p99)?;
    let limit_ns = (TIMES_SLOWER * theirs * 1e6) as u64;
    let slow = one.latency.0.count_between(limit_ns, u64::MAX);
    if SLOW_ANSWERS_MIN <= slow && TIMES_SLOWER * theirs < p99(one) {
        let (own, theirs) = (words::latency(p99(one)), words::latency(theirs));
        return Some(format!("its p99 is {own}, against a median of {theirs} on the other servers"));
    }
    let offered = |split: &Split| split.counts.offered as f64;
    let theirs = others(&offered)?;
    let times = offered(one) / theirs;
    let is_uneven = ANSWERS_MIN as f64 <= theirs && !(0.5..=1.5).contains(&times);
    is_uneven.then(|| format!("it received {times:.1} times the median request count of the other servers"))
}

#[cfg(test)]
mod tests {
    use super::super::{digest, samples};
    use super::*;
    use crate::packed::Packed;

    #[test]
    fn the_bad_server_is_named_and_no_other() {
        let faults = samples::faults();
        let sentences = outliers(&digest::loads(&faults));
        assert_eq!(sentences.len(), 1, "{sentences:?}");
        assert!(
            sentences[0].starts_with("In faults, 127.0.0.1:4413 stands out: its p99 is "),
            "{sentences:?}"
        );
        assert_eq!(outliers(&digest::loads(&samples::grid())), Vec::<String>::new());
    }

    #[test]
    fn a_handful_of_slow_answers_makes_no_outlier() {
        let mut grid = samples::grid();
        grid.phases.truncate(1);
        let slow = |count: u64| {
            let mut latency = Latency::new();
            latency.0.record_n(1_000_000, 1_000).unwrap();
            latency.0.record_n(300_000_000, count).unwrap();
            Packed::from(&latency)
        };
        let shares = &mut grid.phases[0].by_server;
        shares.iter_mut().for_each(|share| share.latency = slow(0));
        shares[1].latency = slow(12);
        assert_eq!(outliers(&digest::loads(&grid)), Vec::<String>::new());
        grid.phases[0].by_server[1].latency = slow(40);
        assert_eq!(outliers(&digest::loads(&grid)).len(), 1);
    }

    #[test]
    fn failures_and_uneven_shares_stand_out_too() {
        let mut grid = samples::grid();
        grid.phases.truncate(1);
        let counts = &mut grid.phases[0].by_server[2].counts;
        counts.answered -= counts.sent / 10;
        counts.good -= counts.sent / 10;
        counts.timed_out += counts.sent / 10;
        let said = outliers(&digest::loads(&grid));
        assert!(said[0].contains("4412 stands out: 9.99 % of its requests failed"), "{said:?}");
        let mut grid = samples::grid();
        grid.phases.truncate(1);
        grid.phases[0].by_server[0].counts.offered *= 4;
        let said = outliers(&digest::loads(&grid));
        assert!(
            said[0].contains("4410 stands out: it received 4.0 times the median request count"),
            "{said:?}"
        );
        grid.phases[0].by_server.truncate(2);
        assert!(outliers(&digest::loads(&grid)).is_empty());
    }
}
