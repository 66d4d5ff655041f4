//! The probe's data formats: an agent's plan, its report, and the saved file with the reports of all hosts.
//!
//! The file identifies hosts by name, and agents by index. A host that failed is saved too, with the reason, so that
//! `select` can take its availability into account. Times have the unit in their name; shares range from 0 to 1.
//!
//! Deliberately not here: measuring and judging.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The format version of a probe file. Other versions are rejected.
pub const LAYOUT: u32 = 1;

/// What one agent is to do; JSON on its input.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AgentPlan {
    /// The probe's random id. Packets with another id are ignored, so an agent cannot be used as a reflector.
    pub run: u64,
    /// Its own index in the mesh.
    pub me: u16,
    /// Where it listens.
    pub listen: SocketAddr,
    /// Seconds to wait for others that start later.
    pub gather_seconds: f64,
    /// Seconds in which it measures.
    pub seconds: f64,
    /// Small packets a second to each of the others.
    pub small_per_second: f64,
    /// Large packets per second to each peer.
    pub large_per_second: f64,
    /// All other agents.
    pub peers: Vec<Peer>,
}

/// Another agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// Its index in the mesh.
    pub index: u16,
    /// Where it listens.
    pub address: SocketAddr,
}

/// What one agent saw; JSON on its output.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AgentReport {
    /// The host's resources.
    pub facts: Facts,
    /// Receive buffer that the kernel granted, in bytes.
    pub receive_buffer_bytes: usize,
    /// Each send error, with its destination, and how often it occurred.
    pub send_errors: BTreeMap<String, u64>,
    /// The measurements for each peer.
    pub links: Vec<Link>,
}

/// A host's resources and kernel. Unavailable values are `None`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Facts {
    /// Processors that the agent may use.
    pub cores: usize,
    /// One-minute load average.
    pub load: Option<f64>,
    /// Memory that can be had without swapping, in bytes.
    pub memory_free_bytes: Option<u64>,
    /// All memory.
    pub memory_bytes: Option<u64>,
    /// Free for this user on the disk of the working directory.
    pub disk_free_bytes: Option<u64>,
    /// Kernel's name and version.
    pub kernel: String,
    /// Largest receive buffer that a program may ask for, in bytes (`net.core.rmem_max`).
    pub rmem_max_bytes: Option<u64>,
}

/// One agent's measurements of the path to and from one peer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Link {
    /// The peer's index.
    pub peer: u16,
    /// Whether any packet from the peer arrived.
    pub is_heard: bool,
    /// The peer's observed source address, if it differs from the plan's, as behind NAT.
    pub seen_as: Option<SocketAddr>,
    /// 64-byte packets.
    pub small: Exchange,
    /// 10,000-byte packets, which are seven fragments at an MTU of 1,500.
    pub large: Exchange,
    /// The peer's clock minus the agent's, from the exchange with the lowest RTT.
    pub clock_ahead_ms: Option<f64>,
}

/// Packets of one size between two agents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Exchange {
    /// Pings sent to the peer.
    pub sent: u64,
    /// Pings that got a reply.
    pub answered: u64,
    /// Duplicate replies.
    pub duplicates: u64,
    /// Pings received from the peer. Its own report says how many it sent.
    pub received: u64,
    /// The RTT statistics, if any ping got a reply.
    pub round_trip: Option<RoundTrip>,
}

/// RTT statistics, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RoundTrip {
    /// Shortest.
    pub min_ms: f64,
    /// Median.
    pub p50_ms: f64,
    /// The 95th percentile.
    pub p95_ms: f64,
    /// Longest.
    pub max_ms: f64,
    /// Mean difference between one round trip and the next.
    pub jitter_ms: f64,
}

/// A whole probe as it is kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    /// The file's format version, [`LAYOUT`].
    pub layout: u32,
    /// Start, in seconds from 1970.
    pub started_unix_seconds: u64,
    /// Seconds in which each pair was measured.
    pub seconds: f64,
    /// All hosts that were asked, in the order of indices.
    pub hosts: Vec<Host>,
}

/// One host of a probe.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// Its name in the inventory.
    pub name: String,
    /// The host's site (failure domain), or its name if it has none.
    pub site: String,
    /// The host's region; empty if it has none.
    pub region: String,
    /// Where its agent listened.
    pub address: Option<SocketAddr>,
    /// Why there is no report, if there is none: a sentence.
    pub failure: Option<String>,
    /// What its agent saw.
    pub report: Option<AgentReport>,
    /// Its clock minus the median clock of all, in milliseconds.
    pub clock_ahead_ms: Option<f64>,
    /// The error bound of `clock_ahead_ms`.
    pub clock_error_ms: Option<f64>,
}

impl Probe {
    /// The measurements that the host at index `from` reported for its peer `to`.
    pub fn link(&self, from: usize, to: usize) -> Option<&Link> {
        let report = self.hosts.get(from)?.report.as_ref()?;
        report.links.iter().find(|link| usize::from(link.peer) == to)
    }

    /// Whether packets get from one host to the other. Only a host that reported can tell what it heard.
    pub fn is_open(&self, from: usize, to: usize) -> bool {
        self.link(to, from).is_some_and(|link| link.is_heard)
    }

    /// The small-packet RTT between two hosts, from the direction with the higher p95.
    pub fn round_trip(&self, one: usize, other: usize) -> Option<RoundTrip> {
        let there = self.link(one, other).and_then(|link| link.small.round_trip);
        let back = self.link(other, one).and_then(|link| link.small.round_trip);
        match (there, back) {
            (Some(there), Some(back)) if there.p95_ms < back.p95_ms => Some(back),
            (there, back) => there.or(back),
        }
    }

    /// The round-trip loss between two hosts as (small packets, large packets), each from the worse direction.
    pub fn loss(&self, one: usize, other: usize) -> Option<(f64, f64)> {
        let accounts = [self.link(one, other), self.link(other, one)];
        let worst = |of: fn(&Link) -> &Exchange| {
            let shares = accounts.iter().flatten().filter_map(|link| of(link).loss());
            shares.reduce(f64::max)
        };
        Some((worst(|link| &link.small)?, worst(|link| &link.large)?))
    }

    /// The one-way loss as (small packets, large packets), from the sender's and the receiver's counts.
    pub fn loss_one_way(&self, from: usize, to: usize) -> Option<(f64, f64)> {
        let sent = self.link(from, to)?;
        let heard = self.link(to, from)?;
        let share =
            |sent: u64, received: u64| (0 < sent).then(|| 1.0 - received.min(sent) as f64 / sent as f64);
        Some((share(sent.small.sent, heard.small.received)?, share(sent.large.sent, heard.large.received)?))
    }
}

impl Exchange {
    /// Share of round trips that failed; nothing if none was tried.
    pub fn loss(&self) -> Option<f64> {
        (0 < self.sent).then(|| 1.0 - self.answered.min(self.sent) as f64 / self.sent as f64)
    }
}
