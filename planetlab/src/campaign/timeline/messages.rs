//! What the testbed and a host's timeline player exchange, as JSON.

use serde::{Deserialize, Serialize};

/// What an entry does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Crash,
    Start,
    Pause,
    Resume,
}

/// A host's part of a timeline. Its times are Unix times on that host.
#[derive(Debug, Serialize, Deserialize)]
pub struct Part {
    /// The name of the run that it belongs to.
    pub run: String,
    /// The entries in order, each with its index in the timeline and its time.
    pub entries: Vec<(usize, f64, Action)>,
    /// When a pause ends at the latest, if the testbed never ends the player.
    pub deadline: f64,
}

/// A line of the player's log.
#[derive(Debug, Serialize, Deserialize)]
pub struct Played {
    /// The index in the timeline; `None` for the end of a pause that the timeline has left in force.
    pub entry: Option<usize>,
    /// When it took effect on this host, or why it failed.
    pub outcome: Result<f64, String>,
}

/// What `on-host timeline-end` prints.
#[derive(Debug, Serialize, Deserialize)]
pub struct Account {
    /// The log of the player, if there was one.
    pub played: Vec<Played>,
    /// Whether the node runs.
    pub is_running: bool,
    /// Whether the host knows how to start it.
    pub can_start: bool,
}
