//! `violet-client restore`: loads a snapshot into a cluster of any size.
//!
//! Invariant: nothing is written before the whole snapshot is verified and the cluster is known to be empty, unless
//! `--merge` was given.

use std::io;

use super::RestoreArguments;
use super::cluster::{Cluster, live_replicas};
use super::load::{self, Job};
use super::snapshot::stored::Verified;
use crate::report::Failure;
use violet_client::Client;

/// Restores a snapshot.
pub fn restore(client: &mut Client, list: &str, arguments: &RestoreArguments) -> Result<(), Failure> {
    let RestoreArguments { directory, merge, replace, missing, prefix, options } = arguments;
    let snapshot = Verified::open(directory)?;
    let cluster = Cluster::connect(client, list, options)?;
    check_target(&cluster, *merge)?;
    let job = Job {
        command: "restore",
        source: directory.display().to_string(),
        again: if *merge { "the same command again" } else { "the command again with --merge" },
        replace: *replace,
        missing: *missing,
        prefix: prefix.as_deref(),
        rate: options.rate,
        awaits_fsync: true,
    };
    load::run(cluster, &job, snapshot.into_records())
}

fn check_target(cluster: &Cluster<'_>, merges: bool) -> Result<(), Failure> {
    let readings = cluster.retry(|placement, _| {
        let mut partitions = (0..=u16::MAX).take(placement.partitions());
        match partitions.find(|partition| live_replicas(placement, *partition).next().is_none()) {
            Some(partition) => {
                Err(io::Error::other(format!("all replicas of partition {partition} are down")))
            }
            None => cluster.statuses(placement),
        }
    });
    let readings = readings.map_err(|error| Failure::NotReached(format!("nothing was restored: {error}")))?;
    let Some(reading) = readings.iter().find(|reading| !merges && !reading.status.is_empty) else {
        return Ok(());
    };
    let problem = match reading.is_legacy {
        true => format!("{} runs an older release that cannot report whether it is empty", reading.node),
        false => format!("the cluster is not empty: {} holds keys or tombstones", reading.node),
    };
    Err(Failure::Refused(format!(
        "nothing was restored: {problem}. Pass --merge to add the snapshot's keys, which can bring back deleted ones"
    )))
}
