//! Chooses the version under which `load` writes a record. All replicas get the same one, and none comes from the
//! client's clock.

use std::hash::{BuildHasher, RandomState};
use std::io;

use super::cluster::{Cluster, Reading};
use violet_client::members::Version;
use violet_client::members::import::{AHEAD_NANOS_MAX, after_wipeout};

/// The cluster's state at the start of a load.
pub struct Versions {
    /// Cluster time.
    pub time: u64,
    /// The latest wipeout of any node.
    pub wiped_at: u64,
    /// Identifies the fresh versions of this load.
    pub writer: u64,
    /// No node held any record.
    pub was_empty: bool,
}

impl Versions {
    /// Asks all live nodes.
    pub fn read(cluster: &Cluster<'_>) -> io::Result<Self> {
        let writer = RandomState::new().hash_one(std::process::id());
        cluster.retry(|placement, _| {
            let mut readings = cluster.statuses(placement)?;
            if readings.iter().any(|reading| reading.is_legacy) {
                // A legacy node reports the time of its last write. Removing an unused key brings that up to date.
                cluster
                    .client()
                    .remove(format!("violet-load-{writer:016x}").as_bytes())
                    .map_err(io::Error::other)?;
                readings = cluster.statuses(placement)?;
            }
            let wiped_at = readings.iter().map(|reading| reading.status.wiped_at).max().unwrap_or(0);
            let time =
                cluster_time(&readings).ok_or_else(|| io::Error::other("no node is up"))?.max(wiped_at + 1);
            Ok(Self {
                time,
                wiped_at,
                writer,
                was_empty: readings.iter().all(|reading| reading.status.is_empty),
            })
        })
    }

    /// The version for a line. A line without a usable `written` gets a fresh one: later than all writes before the load,
    /// and one nanosecond later than the previous line.
    pub fn choose(&self, written: Option<Version>, line: u64) -> Version {
        match written {
            Some(written) if written.time <= self.time => after_wipeout(written, self.wiped_at),
            _ => Version { time: self.time.saturating_add(line), writer: self.writer },
        }
    }
}

/// The latest reading that most nodes would accept, so that one wrong clock does not spread.
fn cluster_time(readings: &[Reading]) -> Option<u64> {
    let current = readings.iter().filter(|reading| !reading.is_legacy);
    let mut times: Vec<u64> = current.map(|reading| reading.status.time).collect();
    times.sort_unstable();
    let limit = times.get(times.len() / 2).map_or(u64::MAX, |median| median.saturating_add(AHEAD_NANOS_MAX));
    readings.iter().map(|reading| reading.status.time).filter(|time| *time <= limit).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_client::members::import::NodeStatus;

    #[test]
    fn one_clock_far_ahead_is_ignored() {
        let reading = |time| Reading {
            node: ([127, 0, 0, 1], 1).into(),
            status: NodeStatus { time, ..NodeStatus::default() },
            is_legacy: false,
        };
        assert_eq!(cluster_time(&[5, 7 + AHEAD_NANOS_MAX, 7].map(reading)), Some(7 + AHEAD_NANOS_MAX));
        assert_eq!(cluster_time(&[5, 8 + AHEAD_NANOS_MAX, 7].map(reading)), Some(7));
    }
}
