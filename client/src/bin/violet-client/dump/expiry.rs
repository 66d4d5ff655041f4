//! Tells which items have expired, by the clock that the nodes use for that: the median of the members' clocks.

use std::io;
use std::time::{Instant, SystemTime};

use super::cluster::{Cluster, live_nodes};
use crate::dump_line::Record;
use violet_client::overview;

/// A clock that lags that of the nodes slightly, so that no live item counts as expired.
pub struct ExpiryClock {
    unix_ms: u64,
    read_at: Instant,
}

impl ExpiryClock {
    /// Asks all live nodes.
    pub fn read(cluster: &Cluster<'_>) -> io::Result<Self> {
        let readings = cluster.retry(|placement, _| cluster.statuses(placement))?;
        let cluster_ms = readings.iter().map(|reading| reading.status.time / 1_000_000).min().unwrap_or(0);
        let nodes = Vec::from_iter(live_nodes(&cluster.placement()));
        let answers = overview::ask(&mut cluster.client(), &nodes);
        // Cluster time can be far ahead of the members' clocks.
        let unix_ms = match answers.iter().flatten().filter_map(|answer| ahead_ms(&answer.stats)).max() {
            Some(ahead_ms) => cluster_ms.saturating_sub(ahead_ms),
            None => cluster_ms.min(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64),
        };
        Ok(Self { unix_ms, read_at: Instant::now() })
    }

    /// Whether an expiry in Unix milliseconds has passed; 0 never does.
    pub fn has_passed(&self, expires_at: u64) -> bool {
        expires_at != 0 && expires_at <= self.unix_ms + self.read_at.elapsed().as_millis() as u64
    }

    pub fn has_expired(&self, record: &Record) -> bool {
        record.item().is_some_and(|item| self.has_passed(item.expires_at))
    }
}

fn ahead_ms(stats: &str) -> Option<u64> {
    violet_stats::Stats::parse(stats)?.clock?.cluster_time_ahead_ms.try_into().ok()
}
