//! The bulk request `WATCH`, by which `violet-client hot`, `slow` and `follow` poll a node. Keys are in hexadecimal.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// A poll, which renews the watcher's lease. With neither filter, the node counts hot keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Question {
    /// Resets the counts of hot keys, and asks for the slow requests of the past.
    #[serde(default)]
    pub fresh: bool,
    /// The key to trace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The threshold of the slow log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub over_ms: Option<u64>,
    /// A finer threshold, which replaces `over_ms`. Nodes of 0.8.0 ignore it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub over_us: Option<u64>,
    /// Ends the lease.
    #[serde(default)]
    pub stop: bool,
    /// An ID that the client has chosen.
    pub watcher: u64,
}

impl Question {
    /// `None` if it is malformed or has no ID.
    #[must_use]
    pub fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    /// The threshold of the slow log, if the watcher wants that.
    #[must_use]
    pub fn threshold(&self) -> Option<Duration> {
        self.over_us.map(Duration::from_micros).or(self.over_ms.map(Duration::from_millis))
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A node's reply to a [`Question`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Reply {
    /// The node takes no further watcher.
    Refused {
        /// The reason and the remedy.
        error: String,
    },
    /// The watcher's data.
    Collected(Collected),
}

impl Reply {
    /// `None` if it is malformed.
    #[must_use]
    pub fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}

/// What a node has collected for one watcher. Each slow request and each step is reported once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Collected {
    /// The busiest hosts and sockets since the last reset.
    #[serde(skip_serializing_if = "is_default")]
    pub clients: Vec<BusyClient>,
    /// The slow requests and steps that were dropped since the last poll.
    pub dropped: u64,
    /// The most requested keys since the last reset.
    pub hot: Vec<HotKey>,
    /// The node did not know this watcher. After the first poll, that means that its lease was lost.
    pub new: bool,
    /// The estimated number of all requests for keys since the last reset.
    pub requests: u64,
    /// The requests that reached the threshold.
    pub slow: Vec<SlowRequest>,
    /// The trace of the key.
    pub steps: Vec<Step>,
}

/// The estimated requests for one key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotKey {
    /// The key.
    pub key: String,
    /// The name of its item, if that is too long to be the key and the node knows it.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Its reads.
    pub reads: u64,
    /// Its writes.
    pub writes: u64,
}

/// The estimated requests of one client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BusyClient {
    /// Its address.
    pub host: IpAddr,
    /// Its port; `None` for the sum of all ports.
    pub port: Option<u16>,
    /// Its reads.
    pub reads: u64,
    /// Its writes.
    pub writes: u64,
}

/// An entry of the slow log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequest {
    /// When it was noted, by the node's clock.
    pub at_ms: u64,
    /// The client's address, or "via" and that of its front end.
    #[serde(skip_serializing_if = "is_default")]
    pub client: String,
    /// How much of its time `how` certainly explains.
    #[serde(skip_serializing_if = "is_default")]
    pub explained_ms: f64,
    /// What it waited for.
    pub how: String,
    /// The same in all entries of one request; 0 if it has no others.
    #[serde(skip_serializing_if = "is_default")]
    pub id: u64,
    /// Its key.
    pub key: String,
    /// The name of its item, if that is too long to be the key and the node knows it.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Its kind, such as `get`.
    pub request: String,
    /// How long it took.
    pub took_ms: f64,
}

/// A step of a request for the traced key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// When it happened, by the node's clock.
    pub at_us: u64,
    /// What happened.
    pub what: String,
}
