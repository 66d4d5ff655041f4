//! Times calls of the client library, one at a time, and verifies their results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use violet_client::{Client, Key, Placement};
use violet_stats::Stats;

use super::dataset;
use super::distances::Distances;
use super::record::{BATCH_KEYS, LARGE_BYTES, Operation, SCAN_KEYS, SMALL_BYTES, Series};

/// An operation is abandoned after this many failures, because each may take a whole timeout.
const FAILURES_MAX: usize = 3;

/// Operations to time, one after the other.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Round {
    /// What the keys begin with. A scan expects its keys to exist.
    pub prefix: String,
    /// The operations.
    pub operations: Vec<Operation>,
    /// The number of initial calls per operation, in which the library fetches the placement. The first is reported as cold.
    pub warm_up: usize,
    /// The number of warm calls per operation.
    pub samples: usize,
}

/// The result of a [`Round`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Timings {
    /// Whether the cluster has `consistency=strict`.
    pub is_strict: bool,
    /// The samples and failures of each operation.
    pub operations: BTreeMap<Operation, Series>,
}

impl Round {
    /// Runs and times the round. Course-protocol requests go to the `local` node.
    pub fn time(&self, mut library: Client, local: SocketAddr) -> Result<Timings> {
        let placement = library.fetch_placement(local)?;
        let stats = Stats::parse(&library.stats(local)?).context("the node's statistics are malformed")?;
        let is_strict = stats.mode.is_some_and(|mode| mode.is_strict());
        let distances = Distances::measure(&placement)?;
        let mut caller = Caller {
            round: self,
            library,
            course: Client::new(vec![local])?,
            placement,
            distances,
            is_strict,
        };
        let operations = self.operations.iter().map(|operation| (*operation, caller.series(*operation)));
        Ok(Timings { is_strict, operations: operations.collect() })
    }

    /// All keys that it stores.
    pub fn written(&self) -> Vec<Vec<u8>> {
        let writes = self.operations.iter().filter(|operation| operation.is_write());
        writes
            .flat_map(|write| (0..self.warm_up + self.samples).flat_map(|call| self.keys(*write, call)))
            .collect()
    }

    /// The calls to make, as (index of the key set, whether the call is cold). New keys have other replicas and need
    /// other connections, so a bulky call is warm only if it repeats the previous one.
    fn calls(&self, operation: Operation) -> Vec<(usize, bool)> {
        let both = (0..self.warm_up + self.samples).flat_map(|call| [(call, true), (call, false)]);
        both.filter(
            |&(call, is_cold)| if call < self.warm_up { is_cold } else { !is_cold || operation.is_bulky() },
        )
        .collect()
    }

    fn keys(&self, operation: Operation, call: usize) -> Vec<Vec<u8>> {
        let (kind, first, count) = match operation {
            Operation::CoursePut | Operation::CourseGet => ("c", call, 1),
            Operation::Set | Operation::Hit => ("i", call, 1),
            Operation::Miss => ("m", call, 1),
            Operation::SetLarge | Operation::GetLarge => ("l", call, 1),
            Operation::SetMany => ("b", call * BATCH_KEYS, BATCH_KEYS),
            Operation::Scan => ("", 0, SCAN_KEYS),
        };
        let prefix = format!("{}{kind}", self.prefix);
        (first..first + count).map(|number| dataset::key(&prefix, number)).collect()
    }
}

struct Caller<'a> {
    round: &'a Round,
    library: Client,
    course: Client,
    placement: Placement,
    distances: Distances,
    is_strict: bool,
}

impl Caller<'_> {
    fn series(&mut self, operation: Operation) -> Series {
        let needs_all = self.is_strict || operation.is_write();
        let mut series = Series::default();
        for (call, is_cold) in self.round.calls(operation) {
            let keys = self.round.keys(operation, call);
            match self.call(operation, &keys) {
                Ok(_) if (1..self.round.warm_up).contains(&call) => {}
                Ok(latency) => {
                    let replica_sets: Vec<_> = keys.iter().map(|key| self.placement.replicas(key)).collect();
                    let samples = if is_cold { &mut series.cold } else { &mut series.samples };
                    samples.push(self.distances.sample(latency, &replica_sets, needs_all));
                }
                Err(error) => series.failures.push(format!("{error:#}")),
            }
            if FAILURES_MAX <= series.failures.len() {
                break;
            }
        }
        series
    }

    fn call(&mut self, operation: Operation, keys: &[Vec<u8>]) -> Result<Duration> {
        let is_large = matches!(operation, Operation::SetLarge | Operation::GetLarge);
        let entries = dataset::entries(keys, if is_large { LARGE_BYTES } else { SMALL_BYTES });
        let (key, value) = &entries[0];
        let began = Instant::now();
        match operation {
            Operation::CoursePut => self.course.put(key, value, 0)?,
            Operation::Set | Operation::SetLarge => self.library.set(key, value, 0, None).map(drop)?,
            Operation::SetMany => dataset::ensure_none(&dataset::set_many(&mut self.library, &entries)?)?,
            Operation::CourseGet => {
                let key = Key::parse(key).map_err(|status| anyhow!("{status}"))?;
                let (_, reply) = self.course.ask_any(violet_client::Operation::Get { key })?;
                ensure!(reply.value.as_ref() == Some(value), "wrong or missing value");
            }
            Operation::Hit | Operation::GetLarge => {
                ensure!(
                    self.library.get_item(key)?.is_some_and(|found| found.value == *value),
                    "wrong or missing value"
                );
            }
            Operation::Miss => {
                ensure!(self.library.get_item(key)?.is_none(), "found a key that was never stored")
            }
            Operation::Scan => return self.scan(keys),
        }
        Ok(began.elapsed())
    }

    fn scan(&mut self, keys: &[Vec<u8>]) -> Result<Duration> {
        let began = Instant::now();
        let listed: Vec<_> = self.library.scan(self.round.prefix.as_bytes()).collect::<Result<_, _>>()?;
        let latency = began.elapsed();
        let wrong = BTreeSet::from_iter(&listed).symmetric_difference(&BTreeSet::from_iter(keys)).count();
        ensure!(wrong == 0, "{wrong} keys are missing or unexpected");
        Ok(latency)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bulky_call_is_warm_only_when_it_is_repeated() {
        let round = Round { prefix: String::new(), operations: Vec::new(), warm_up: 1, samples: 2 };
        assert_eq!(round.calls(Operation::Set), [(0, true), (1, false), (2, false)]);
        assert_eq!(
            round.calls(Operation::SetLarge),
            [(0, true), (1, true), (1, false), (2, true), (2, false)]
        );
    }
}
