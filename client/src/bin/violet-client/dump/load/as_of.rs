//! `load --as-of`: dates all records to one moment, so that every later write or delete of a key wins over its line.
//!
//! That holds only while each later delete has left a tombstone, so the load asks the nodes before and after each batch.
//!
//! The tombstone of an expired item lasts only seconds, and most applications have such items. Its loss matters only to a
//! line that was exported before the item was written, and a line's own `written` tells that it is more recent.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use crate::dump::cluster::Cluster;
use crate::dump::connection::Connection;
use crate::dump::versions::Versions;
use crate::report::Failure;
use violet_client::members::Version;
use violet_client::members::import::{NodeStatus, TombstoneGaps};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// `violet-export` gives a line a time that precedes its read by this much.
const EXPORT_SKEW_NANOS: u64 = NANOS_PER_SECOND;
/// The time that a node reports is that of its last tick, so a moment that has just passed can seem to be in the future.
const TICK_WAIT: Duration = Duration::from_millis(100);
const RETRY: &str = "export again, with a moment just before that export";

/// A cluster time in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct AsOf(u64);

/// One live node's answer.
type Report = (SocketAddr, NodeStatus, TombstoneGaps);

impl AsOf {
    /// Parses Unix seconds, or an RFC 3339 time in UTC.
    pub fn parse(text: &str) -> Result<Self, String> {
        let since_epoch = match text.parse() {
            Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
            Err(_) => {
                humantime::parse_rfc3339(text).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok())
            }
        };
        let nanos = since_epoch.and_then(|time| u64::try_from(time.as_nanos()).ok());
        nanos.map(Self).ok_or_else(|| {
            "expected Unix seconds, as 'date +%s' prints them, or a time in UTC such as 2027-01-31T18:00:00Z".into()
        })
    }

    /// The version for a line. The later line or load of a key wins.
    pub fn version(self, versions: &Versions, line: u64) -> Version {
        Version::dated(self.0, versions.time.saturating_add(line))
    }

    /// Refuses a line that was exported before the moment, because a delete in between would lose against it.
    pub fn check_line(self, written: Option<Version>) -> Result<(), String> {
        match written {
            Some(written) if written.is_exported() && written.time.saturating_add(EXPORT_SKEW_NANOS) < self.0 => {
                Err("it was exported before --as-of, so deleted keys could come back; use a moment before the export began".into())
            }
            _ => Ok(()),
        }
    }

    /// Refuses a cluster on which the dating cannot work.
    pub fn admit(self, cluster: &Cluster<'_>) -> Result<(), Failure> {
        let refuse = |why: &str| Failure::Refused(format!("nothing was loaded: {why}"));
        if cluster.is_strict {
            return Err(refuse(
                "--as-of needs tombstones, and strict mode keeps none; stop the writers, export again, and load without it",
            ));
        }
        std::thread::sleep(TICK_WAIT);
        let reports =
            ask(cluster).map_err(|error| Failure::NotReached(format!("nothing was loaded: {error}")))?;
        self.find_gap(&reports, u64::MAX).map_or(Ok(()), |why| Err(refuse(&why)))
    }

    /// Why a delete or an expiry may have left no tombstone, if one may have. The lines in question were current at `exported_at`.
    pub fn gap(self, cluster: &Cluster<'_>, exported_at: u64) -> io::Result<Option<String>> {
        Ok(self.find_gap(&ask(cluster)?, exported_at))
    }

    fn find_gap(self, reports: &[Report], exported_at: u64) -> Option<String> {
        let Self(moment) = self;
        if reports.iter().all(|(_, status, _)| status.time < moment) {
            return Some("--as-of is later than the cluster's time; check this host's clock".into());
        }
        let of_node = |(node, status, gaps): &Report| {
            if gaps.keep_s <= status.time.saturating_sub(moment) / NANOS_PER_SECOND {
                let keep_s = gaps.keep_s;
                Some(format!(
                    "--as-of is older than the {keep_s} s for which {node} keeps tombstones (hint-keep-s); {RETRY}"
                ))
            } else if moment <= status.wiped_at {
                Some(format!(
                    "a wipeout, flush or eviction has erased tombstones since --as-of; raise memory-mib if a cache is full, and {RETRY}"
                ))
            } else if moment < gaps.skipped_until && reports.len() == 1 {
                Some(format!(
                    "a key that was not loaded yet has been deleted, and {node} cannot record that, because it is the only node; add a node, and {RETRY}"
                ))
            } else if moment < gaps.skipped_until {
                Some(format!(
                    "{node} had no room for the tombstone of a delete since --as-of; raise memory-mib or free its disk, and {RETRY}"
                ))
            } else if moment < gaps.reclaimed_until {
                Some(format!(
                    "a node has dropped tombstones since --as-of, to make room; raise memory-mib or free its disk, and {RETRY}"
                ))
            } else if moment.max(exported_at) < gaps.purged_until {
                Some(format!(
                    "items that were written after the export have expired, and their tombstones are collected; {RETRY}, and pipe it straight into load"
                ))
            } else {
                None
            }
        };
        let has_witness = reports.iter().any(|(.., gaps)| gaps.known_from <= moment);
        reports.iter().find_map(of_node).or_else(|| {
            (!has_witness)
                .then(|| format!("all nodes have started since --as-of, so deletes may be unknown; {RETRY}"))
        })
    }
}

fn ask(cluster: &Cluster<'_>) -> io::Result<Vec<Report>> {
    let answers = cluster.retry(|placement, _| cluster.ask_each(placement, Connection::tombstone_gaps))?;
    Ok(answers.into_iter().map(|(node, (status, gaps))| (node, status, gaps)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_unix_seconds_or_utc() {
        for text in ["1800000000", "1800000000.0", "2027-01-15T08:00:00Z", "2027-01-15T08:00:00+00:00"] {
            assert_eq!(AsOf::parse(text).unwrap().0, 1_800_000_000 * NANOS_PER_SECOND, "{text}");
        }
        for text in
            ["", "-1", "nan", "1800000000000", "2027-01-15 08:00:00", "2027-01-15T08:00:00+02:00", "1h"]
        {
            assert!(AsOf::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn each_kind_of_gap_after_the_moment_is_named() {
        let status = NodeStatus { time: 200, ..NodeStatus::default() };
        let none = TombstoneGaps {
            keep_s: 10,
            known_from: 100,
            skipped_until: 100,
            reclaimed_until: 100,
            purged_until: 100,
        };
        let find = |status, gaps, exported_at| {
            let node = "127.0.0.1:4410".parse().unwrap();
            AsOf(100).find_gap(&[(node, status, gaps); 2], exported_at).unwrap_or_default()
        };
        assert_eq!(find(status, none, 0), "");
        assert_eq!(find(status, TombstoneGaps { purged_until: 150, ..none }, 150), "");
        for (status, gaps, cause) in [
            (NodeStatus { time: 99, ..status }, none, "later than the cluster's time"),
            (NodeStatus { time: 100 + 10 * NANOS_PER_SECOND, ..status }, none, "hint-keep-s"),
            (NodeStatus { wiped_at: 100, ..status }, none, "wipeout"),
            (status, TombstoneGaps { skipped_until: 101, ..none }, "had no room"),
            (status, TombstoneGaps { reclaimed_until: 101, ..none }, "has dropped"),
            (status, TombstoneGaps { purged_until: 151, ..none }, "have expired"),
            (status, TombstoneGaps { known_from: 101, ..none }, "have started"),
        ] {
            assert!(find(status, gaps, 150).contains(cause), "{cause}");
        }
    }
}
