//! A node's use of memory, disk and CPU.

use serde::{Deserialize, Serialize};

/// A node's memory, and what fills it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// `used_bytes`, plus the free pages that the engine keeps.
    pub allocated_bytes: u64,
    /// The limit on `used_bytes`.
    pub budget_bytes: u64,
    /// The amount of `live_bytes` at which new keys are refused.
    pub capacity_bytes: Option<u64>,
    /// Keys whose value is only on disk. They also count in `keys`.
    pub cold_keys: u64,
    /// What the storage engine holds.
    pub engine_bytes: Option<u64>,
    /// Whether the other members could take over this node's data.
    pub failover_fits: Option<bool>,
    /// What the hints hold.
    pub hint_bytes: u64,
    /// The writes that wait for hinted handoff.
    pub hints: u64,
    /// Keys that have a value here. Every Violet node reports it.
    pub keys: Option<u64>,
    /// `budget_bytes`, plus the fixed overhead.
    pub limit_bytes: u64,
    /// What stored records occupy.
    pub live_bytes: Option<u64>,
    /// The size of the keys and values alone.
    pub payload_bytes: u64,
    /// What the completion records hold.
    pub reply_cache_bytes: u64,
    /// Tombstones that are kept beyond GC for absent members. They also count in `tombstones`.
    pub retained_tombstones: u64,
    /// The client sessions that it tracks.
    pub sessions: u64,
    /// Whether the other sites have room for the copies of this node's site; null if that does not apply.
    pub site_loss_fits: Option<bool>,
    /// Deleted keys that await GC.
    pub tombstones: u64,
    /// What records, hints and the reply cache use.
    pub used_bytes: u64,
}

/// A node's log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// The compactions since the node's start.
    pub compactions: u64,
    /// The slots in which damage was found, by any reader or at startup.
    pub damage_found: u64,
    /// The slots with known damage that are not replaced yet.
    pub damaged_slots: u64,
    /// Its data directory or a slot is missing or was replaced.
    pub detached: bool,
    /// The disk has no room for a longer log.
    pub full: bool,
    /// The size of its files.
    pub log_bytes: u64,
    /// All writes are refused.
    pub read_only: bool,
    /// It was salvaged from a damaged log.
    pub salvaged: bool,
    /// The passes that the scrub has completed.
    pub scrub_passes: u64,
    /// What the scrub has verified.
    pub scrubbed_bytes: u64,
    /// What is not fsynced yet.
    pub unsafe_bytes: u64,
    /// What waits in the buffer to be written.
    pub waiting_bytes: u64,
    /// The join waits for members that may have newer data.
    pub waits_for_members: bool,
}

/// A node's process. A test client on another host has no other way to learn what it uses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Process {
    /// Its user and system CPU time.
    pub cpu_ns: u64,
    /// It differs after a restart, which a PID in a container does not.
    pub instance: Option<u64>,
    /// Its resident set size; null without `/proc`.
    pub resident_bytes: Option<u64>,
}
