//! Many keys of a stage at once: written and read through random servers, and judged.

use std::collections::BTreeMap;
use std::sync::Arc;

use violet_client::Status;

use crate::session::cluster::{Cluster, Finding, StageResult, fail};
use crate::session::judge::reads::{self, Pair};
use crate::session::judge::writes::{self, Via};
use crate::session::judge::{Judge, KeySet, Observations, OperationKind};
use violet_measure::values::Sizes;

/// `count` keys that no other stage uses, and no other run.
pub fn fresh(cluster: &mut Cluster, count: u64, sizes: Sizes) -> Judge {
    let tag = cluster.fresh_tag();
    let keys = KeySet::tagged(tag, &mut cluster.random, count, sizes);
    cluster.will_write(keys.all());
    let mut judge = Judge::new(keys, cluster.format);
    judge.watch = Some(Arc::clone(&cluster.watch));
    judge
}

/// Writes all keys anew through servers of `via`; every PUT must succeed.
pub fn put_all(cluster: &mut Cluster, judge: &Judge, via: &[usize]) -> StageResult {
    let count = judge.keys.count;
    let via = Via { servers: &cluster.servers, format: cluster.format, nodes: via };
    let refused = writes::write_once(&via, judge, &mut cluster.random, OperationKind::Put, 0..count);
    let mut refusals: BTreeMap<Option<Status>, u64> = BTreeMap::new();
    for (_, status) in refused? {
        *refusals.entry(status).or_default() += 1;
    }
    match refusals.last_key_value() {
        None => Ok(()),
        Some((Some(status), refused)) => {
            fail(format!("{refused} of {count} PUTs were answered with {status}"))
        }
        Some((None, silent)) => {
            Err(Finding::Undecided(format!("{silent} of {count} PUTs were not answered")))
        }
    }
}

/// Reads all keys through servers of `via`.
pub fn read_all(cluster: &mut Cluster, judge: &Judge, via: &[usize]) -> Result<Observations, Finding> {
    read(cluster, judge, via, 0..judge.keys.count)
}

/// Reads some keys through servers of `via`.
pub fn read(
    cluster: &mut Cluster,
    judge: &Judge,
    via: &[usize],
    numbers: impl Iterator<Item = u64>,
) -> Result<Observations, Finding> {
    let pairs: Vec<Pair> = numbers.map(|number| (via[cluster.random.below(via.len())], number)).collect();
    let via = Via { servers: &cluster.servers, format: cluster.format, nodes: via };
    let waits = cluster.waits();
    reads::read_once(&via, judge, pairs, &waits).map(|pass| pass.seen).map_err(Finding::from)
}
