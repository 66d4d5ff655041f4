//! Latency, errors and cache activity, from the change in each member's counters between two polls.
//!
//! Latency is what a client waits for: writes count until their commit, and reads until their reply.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use violet_stats::Stats;

use super::{rate, rounded};

/// One bucket for each bit of a duration in nanoseconds.
const BUCKETS_MAX: usize = 64;
/// Loss reasons that are errors, besides all `shed_*`. Duplicates and stray datagrams are no failed requests, and
/// the other access refusals include normal cookie handshakes.
const ERRORS: [&str; 6] = [
    "dropped_old",
    "dropped_fenced",
    "dropped_unavailable",
    "dropped_hops",
    "dropped_panic",
    "refused_wrong_key",
];

/// Each member's counters at its last reply.
#[derive(Debug, Default)]
pub(super) struct Meter(BTreeMap<SocketAddr, Counters>);

#[derive(Clone, Debug)]
struct Counters {
    at: Duration,
    errors: Option<u64>,
    evictions: Option<u64>,
    counts: Counts,
}

/// Element `i` counts the samples that took 2^i to 2^(i+1) ns.
type Buckets = [u64; BUCKETS_MAX];

/// The counts that are subtracted between polls and summed over members.
#[derive(Clone, Debug, PartialEq)]
struct Counts {
    /// Read latency in the node that received the request.
    received: Buckets,
    remote_reads: Buckets,
    commits: Buckets,
    fsyncs: Buckets,
    hits_and_misses: [u64; 2],
}

/// What one or more members served between two polls. A figure is `None` if it is unknown or had no samples.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Traffic {
    errors_per_second: Option<f64>,
    evictions_per_second: Option<f64>,
    counts: Option<Box<Counts>>,
}

impl Meter {
    /// Records a member's stats and returns its traffic since the previous ones.
    pub(super) fn measure(&mut self, now: Duration, member: SocketAddr, stats: &Stats) -> Traffic {
        let evictions = stats.counter("records_evicted");
        let counters = Counters { at: now, errors: errors(stats), evictions, counts: Counts::parse(stats) };
        let before = self.0.insert(member, counters.clone());
        before.and_then(|before| counters.since(&before)).unwrap_or_default()
    }

    pub(super) fn retain(&mut self, is_listed: impl Fn(&SocketAddr) -> bool) {
        self.0.retain(|address, _| is_listed(address));
    }
}

impl Counters {
    /// `None` if the earlier counters are too old, or the member has restarted since.
    fn since(&self, before: &Self) -> Option<Traffic> {
        let per_second =
            |count: fn(&Self) -> Option<u64>| rate((before.at, count(before)?), (self.at, count(self)?));
        Some(Traffic {
            errors_per_second: Some(per_second(|it| it.errors)?),
            evictions_per_second: per_second(|it| it.evictions),
            counts: Some(Box::new(self.counts.combine(&before.counts, u64::checked_sub)?)),
        })
    }
}

impl Counts {
    fn parse(stats: &Stats) -> Self {
        let buckets = |list: &[u64]| std::array::from_fn(|bit| list.get(bit).copied().unwrap_or(0));
        let all = stats.latencies_log2_ns.clone().unwrap_or_default();
        Self {
            received: buckets(&all.get),
            remote_reads: buckets(&all.remote_read),
            commits: buckets(&all.commit),
            fsyncs: buckets(&all.fsync),
            hits_and_misses: ["read_hits", "read_misses"].map(|name| stats.counter(name).unwrap_or(0)),
        }
    }

    /// Applies an operation to each pair of counts.
    fn combine(&self, other: &Self, operation: fn(u64, u64) -> Option<u64>) -> Option<Self> {
        fn each<const N: usize>(
            mut own: [u64; N],
            other: &[u64],
            operation: fn(u64, u64) -> Option<u64>,
        ) -> Option<[u64; N]> {
            for (own, other) in own.iter_mut().zip(other) {
                *own = operation(*own, *other)?;
            }
            Some(own)
        }
        Some(Self {
            received: each(self.received, &other.received, operation)?,
            remote_reads: each(self.remote_reads, &other.remote_reads, operation)?,
            commits: each(self.commits, &other.commits, operation)?,
            fsyncs: each(self.fsyncs, &other.fsyncs, operation)?,
            hits_and_misses: each(self.hits_and_misses, &other.hits_and_misses, operation)?,
        })
    }

    /// All reads and writes. A remote read has a sample in `received` too, so those are thinned out accordingly.
    fn requests(&self) -> [f64; BUCKETS_MAX] {
        let total = |buckets: &Buckets| buckets.iter().map(|count| *count as f64).sum::<f64>();
        let local_share = (1.0 - total(&self.remote_reads) / total(&self.received).max(1.0)).max(0.0);
        std::array::from_fn(|bit| {
            self.received[bit] as f64 * local_share + self.remote_reads[bit] as f64 + self.commits[bit] as f64
        })
    }
}

impl Traffic {
    /// A quantile, from 0 to 1, of the latency of all reads and writes.
    #[must_use]
    pub fn latency_ms(&self, quantile: f64) -> Option<f64> {
        quantile_ms(self.counts.as_ref()?.requests(), quantile)
    }

    /// A quantile, from 0 to 1, of the latency of writes.
    #[must_use]
    pub fn commit_ms(&self, quantile: f64) -> Option<f64> {
        quantile_ms(self.counts.as_ref()?.commits.map(|count| count as f64), quantile)
    }

    /// A quantile, from 0 to 1, of the duration of fsyncs.
    #[must_use]
    pub fn fsync_ms(&self, quantile: f64) -> Option<f64> {
        quantile_ms(self.counts.as_ref()?.fsyncs.map(|count| count as f64), quantile)
    }

    /// The share of the reads that found their key.
    #[must_use]
    pub fn hit_ratio(&self) -> Option<f64> {
        let [hits, misses] = self.counts.as_ref()?.hits_and_misses.map(|count| count as f64);
        (0.0 < hits + misses).then(|| hits / (hits + misses))
    }

    /// The rate of evicted records. Each replica counts its copy.
    #[must_use]
    pub fn evictions_per_second(&self) -> Option<f64> {
        self.evictions_per_second
    }

    pub(super) fn sum<'a>(members: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let total =
            |rate: fn(&Self) -> Option<f64>| members.clone().filter_map(rate).reduce(|sum, one| sum + one);
        let add =
            |sum: Box<Counts>, one: Box<Counts>| sum.combine(&one, u64::checked_add).map_or(sum, Box::new);
        Self {
            errors_per_second: total(|it| it.errors_per_second),
            evictions_per_second: total(|it| it.evictions_per_second),
            counts: members.filter_map(|member| member.counts.clone()).reduce(add),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "errors_per_second": self.errors_per_second.map(|rate| rounded(rate, 1)),
            "latency_p50_ms": self.latency_ms(0.5),
            "latency_p99_ms": self.latency_ms(0.99),
            "commit_p99_ms": self.commit_ms(0.99),
            "fsync_p99_ms": self.fsync_ms(0.99),
            "hit_ratio": self.hit_ratio().map(|ratio| rounded(ratio, 4)),
            "evictions_per_second": self.evictions_per_second.map(|rate| rounded(rate, 1)),
        })
    }
}

/// Interpolates within a bucket, as Prometheus does.
fn quantile_ms(counts: [f64; BUCKETS_MAX], quantile: f64) -> Option<f64> {
    let mut rank = quantile * counts.iter().sum::<f64>();
    for (bit, count) in (0..).zip(counts) {
        if 0.0 < count && rank <= count {
            return Some(rounded(2_f64.powi(bit) * (1.0 + rank / count) / 1e6, 3));
        }
        rank -= count;
    }
    None
}

/// The requests that a member failed to serve, or `None` if it reports no ledger.
fn errors(stats: &Stats) -> Option<u64> {
    let lost = stats.ledger.as_ref()?.lost.iter();
    let failed = lost.filter(|(name, _)| name.starts_with("shed_") || ERRORS.contains(&name.as_str()));
    let counts = failed.map(|(_, count)| *count).chain(stats.counter("refused_space"));
    Some(counts.fold(0, u64::saturating_add))
}
