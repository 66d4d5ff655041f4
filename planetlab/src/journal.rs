//! `DIR/trial.json`: what the latest trial observed beside its probes and runs, mostly from the emulator's counters.

use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::files;

const FILE: &str = "trial.json";

/// The observations of one trial. Rates are IP bytes per second between all sites.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Journal {
    /// Whether the cluster had `consistency=strict`.
    pub is_strict: bool,
    /// The rate before the first load.
    pub idle_rate: f64,
    /// The traffic of each kind of write.
    pub writes: Vec<WriteCost>,
    /// The traffic after each load.
    pub drains: Vec<Drain>,
    /// The steps that failed.
    pub failed: Vec<String>,
    /// Whether the emulator added noticeable delay of its own.
    pub is_emulator_limited: bool,
}

/// The traffic of storing a data set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteCost {
    /// The kind of write.
    pub name: String,
    /// The size of its keys and values.
    pub stored_bytes: f64,
    /// Bytes between sites until the cluster was idle again, less the idle traffic of that time.
    pub wan_bytes: f64,
    /// The mean number of sites, other than the client's, that have a replica of a key.
    pub remote_sites: f64,
}

/// The wait for idle traffic after a load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Drain {
    /// The name of the preceding load.
    pub after: String,
    /// The time from the end of the load to the start of the first idle window; `None` if the wait timed out.
    pub idle_after_seconds: Option<f64>,
    /// The rate in the last window.
    pub rate: f64,
    /// The highest rate that counts as idle.
    pub rate_max: f64,
}

impl Journal {
    /// Replaces the directory's journal.
    pub fn save(&self, directory: &Path) -> Result<()> {
        files::write(&directory.join(FILE), &serde_json::to_vec_pretty(self)?)
    }

    /// Reads the directory's journal. Returns `None` if no trial has written one.
    pub fn load(directory: &Path) -> Result<Option<Self>> {
        let file = directory.join(FILE);
        file.exists().then(|| files::read_json(&file)).transpose()
    }
}
