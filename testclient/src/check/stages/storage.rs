//! Many keys at once. The basic stages hold one key at a time, and the later ones rely on holding hundreds.

use super::keys;
use crate::session::cluster::{Cluster, Finding, StageResult, precondition};
use crate::session::judge::writes::{self, Via};
use crate::session::judge::{Judge, OperationKind};
use violet_measure::values::Sizes;

/// More than the fault and WIPEOUT stages store.
const KEYS: u64 = 500;
const VALUE_BYTES_MAX: usize = 200;

/// Concurrent clients store many keys, and each key keeps its own value.
pub fn storage(cluster: &mut Cluster) -> StageResult {
    let judge = keys::fresh(cluster, KEYS, Sizes::UpTo(VALUE_BYTES_MAX));
    let live = cluster.live();
    let stored = store_and_read(cluster, &judge, &live);
    // A store that is left full would fail the later stages too. One that does not answer is not asked again.
    if matches!(stored, Ok(()) | Err(Finding::Fail(_))) {
        let via = Via { servers: &cluster.servers, format: cluster.format, nodes: &live };
        writes::write_once(&via, &judge, &mut cluster.random, OperationKind::Remove, 0..KEYS)?;
    }
    stored
}

/// Stores the keys that another stage works on.
pub fn prepare(cluster: &mut Cluster, judge: &Judge, via: &[usize]) -> StageResult {
    precondition("storage", store_and_read(cluster, judge, via))
}

fn store_and_read(cluster: &mut Cluster, judge: &Judge, via: &[usize]) -> StageResult {
    keys::put_all(cluster, judge, via)?;
    keys::read_all(cluster, judge, via)?.insist(&format!("after storing {} keys", judge.keys.count))
}
