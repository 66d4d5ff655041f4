//! The traffic between sites, read from the emulator: its idle rate, and whether it returns to that after a load.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;
use violet_world::control;

use super::{Node, World};
use crate::journal::Drain;

/// The idle rate is the mean over this time, which spans several rounds of gossip and anti-entropy.
const BASELINE: Duration = Duration::from_secs(10);
/// The length of the sliding window whose mean traffic decides whether the cluster is idle.
const WINDOW_SECONDS: usize = 5;
/// The cluster counts as idle up to this multiple of its baseline rate, plus [`SLACK_RATE`].
const IDLE_TIMES: f64 = 2.0;
/// The extra bytes per second that count as idle, so that a few packets do not fail a nearly silent cluster.
const SLACK_RATE: f64 = 10_000.0;
/// The timeout for traffic to return to idle. It allows for hinted handoff and repair after a fault.
pub const DRAIN_SECONDS_MAX: usize = 90;

/// The bytes sent between sites up to a moment, including those that the network dropped.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    at: Instant,
    bytes: u64,
}

impl Reading {
    /// Reads the emulator's current byte counters.
    pub fn take(world: &World) -> Result<Self> {
        let bytes = wan_bytes(&world.nodes, &control::ask(&world.control, "show")?);
        Ok(Self { at: Instant::now(), bytes: bytes.context("the emulator reports no bytes per link")? })
    }

    /// The bytes since an earlier reading that the idle rate does not explain.
    pub fn excess_since(self, earlier: Self, idle_rate: f64) -> f64 {
        (self.rate_since(earlier) - idle_rate).max(0.0) * (self.at - earlier.at).as_secs_f64()
    }

    fn rate_since(self, earlier: Self) -> f64 {
        (self.bytes - earlier.bytes) as f64 / (self.at - earlier.at).as_secs_f64()
    }
}

/// Measures the bytes per second of a cluster without load.
pub fn idle_rate(world: &World) -> Result<f64> {
    let first = Reading::take(world)?;
    thread::sleep(BASELINE);
    Ok(Reading::take(world)?.rate_since(first))
}

/// Waits until the cluster is idle, or for [`DRAIN_SECONDS_MAX`].
pub fn drain(world: &World, after: &str, idle_rate: f64) -> Result<Drain> {
    watch(after, idle_rate, Reading::take(world)?, || {
        thread::sleep(Duration::from_secs(1));
        Reading::take(world)
    })
}

fn watch(
    after: &str,
    idle_rate: f64,
    first: Reading,
    mut next_second: impl FnMut() -> Result<Reading>,
) -> Result<Drain> {
    let rate_max = IDLE_TIMES * idle_rate + SLACK_RATE;
    let mut readings = vec![first];
    loop {
        let now = next_second()?;
        if let Some(start) = readings.len().checked_sub(WINDOW_SECONDS) {
            let rate = now.rate_since(readings[start]);
            let idle_after_seconds =
                (rate <= rate_max).then(|| (readings[start].at - first.at).as_secs_f64());
            if idle_after_seconds.is_some() || DRAIN_SECONDS_MAX <= start {
                return Ok(Drain { after: after.to_owned(), idle_after_seconds, rate, rate_max });
            }
        }
        readings.push(now);
    }
}

/// Sums the bytes between nodes of different sites in the emulator's `show` reply. This excludes the operator's SSH
/// sessions, which come from a client endpoint.
fn wan_bytes(nodes: &[Node], shown: &Value) -> Option<u64> {
    let site = |name: &Value| nodes.iter().find(|node| *name == node.name).map(Node::site_or_name);
    let is_wan =
        |link: &&Value| site(&link["from"]).zip(site(&link["to"])).is_some_and(|(from, to)| from != to);
    shown["links"].as_array()?.iter().filter(is_wan).map(|link| link["bytes"].as_u64()).sum()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cluster_is_idle_after_a_whole_quiet_window() {
        let check = |is_busy: fn(u64) -> bool| {
            let first = Reading { at: Instant::now(), bytes: 0 };
            let mut now = first;
            let next = || {
                now.bytes += if is_busy((now.at - first.at).as_secs()) { 3_000_000 } else { 60_000 };
                now.at += Duration::from_secs(1);
                Ok(now)
            };
            watch("load", 50_000.0, first, next).unwrap().idle_after_seconds
        };
        assert_eq!(check(|_| false), Some(0.0));
        assert_eq!(check(|second| second < 20), Some(20.0));
        assert_eq!(check(|_| true), None);
        assert_eq!(check(|second| second % 4 == 3), None, "periodic retransmissions");
    }

    #[test]
    fn idle_traffic_is_not_charged_to_a_load() {
        let before = Reading { at: Instant::now(), bytes: 500 };
        let after = Reading { at: before.at + Duration::from_secs(10), bytes: 8_500 };
        assert_eq!(after.excess_since(before, 100.0), 7_000.0);
    }

    #[test]
    fn only_links_between_sites_count() {
        let nodes = [("n1", "fra"), ("n2", "fra"), ("n3", ""), ("n4", "")].map(|(name, site)| Node {
            name: name.to_owned(),
            site: site.to_owned(),
            ..Node::default()
        });
        let links = [("n1", "n2", 1), ("n1", "n3", 20), ("n3", "n4", 300), ("c1", "n3", 4_000)]
            .map(|(from, to, bytes)| json!({"from": from, "to": to, "bytes": bytes}));
        assert_eq!(wan_bytes(&nodes, &json!({ "links": links })), Some(320));
    }
}
