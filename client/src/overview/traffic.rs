//! Request latency and error rate, from the change in each member's counters between two polls.
//!
//! Older nodes report no latency histogram. Their latency is unknown, and that of the cluster covers the others.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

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
    latency: Vec<u64>,
}

/// What one or more members served between two polls.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Traffic {
    errors_per_second: Option<f64>,
    /// Element `i` counts the requests that took 2^i to 2^(i+1) ns.
    latency: Vec<u64>,
}

impl Meter {
    /// Records a member's stats and returns its traffic since the previous ones.
    pub(super) fn measure(&mut self, now: Duration, member: SocketAddr, stats: &Value) -> Traffic {
        let buckets = stats["latency_log2_ns"].as_array().into_iter().flatten().take(BUCKETS_MAX);
        let latency = buckets.map(|count| count.as_u64().unwrap_or(0)).collect();
        let counters = Counters { at: now, errors: errors(stats), latency };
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
        let errors_per_second = Some(rate((before.at, before.errors?), (self.at, self.errors?))?);
        let count = |counters: &Self, bit: usize| counters.latency.get(bit).copied().unwrap_or(0);
        let latency = (0..BUCKETS_MAX).map(|bit| count(self, bit).checked_sub(count(before, bit)));
        Some(Traffic { errors_per_second, latency: latency.collect::<Option<_>>()? })
    }
}

impl Traffic {
    pub(super) fn sum<'a>(members: impl Iterator<Item = &'a Self>) -> Self {
        let mut total = Self { errors_per_second: None, latency: vec![0; BUCKETS_MAX] };
        for member in members {
            if let Some(errors) = member.errors_per_second {
                *total.errors_per_second.get_or_insert(0.0) += errors;
            }
            for (sum, count) in total.latency.iter_mut().zip(&member.latency) {
                *sum = sum.saturating_add(*count);
            }
        }
        total
    }

    pub(super) fn write(&self, object: &mut Value) {
        object["errors_per_second"] = self.errors_per_second.map(|rate| rounded(rate, 1)).into();
        object["latency_p50_ms"] = self.quantile_ms(0.5).into();
        object["latency_p99_ms"] = self.quantile_ms(0.99).into();
    }

    /// Interpolates within a bucket, as Prometheus does. `None` without requests.
    fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let counts = self.latency.iter().map(|count| *count as f64);
        let mut rank = quantile * counts.clone().sum::<f64>();
        for (bit, count) in (0..).zip(counts) {
            if 0.0 < count && rank <= count {
                return Some(rounded(2_f64.powi(bit) * (1.0 + rank / count) / 1e6, 3));
            }
            rank -= count;
        }
        None
    }
}

/// The requests that a member failed to serve, or `None` if it reports no ledger.
fn errors(stats: &Value) -> Option<u64> {
    let lost = stats["ledger"]["lost"].as_object()?.iter();
    let failed = lost.filter(|(name, _)| name.starts_with("shed_") || ERRORS.contains(&name.as_str()));
    let counts = failed.map(|(_, count)| count).chain([&stats["counters"]["refused_space"]]);
    Some(counts.filter_map(Value::as_u64).fold(0, u64::saturating_add))
}
