//! A run's metadata: which hosts generated load, against which nodes, and with what outcome.
//!
//! `DIR/runs/ID/run.json` holds a [`Run`]; `DIR/runs/ID/HOST/result.json` and `HOST/out` are what the test client wrote
//! on that host.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use violet_results::result::Event;

use crate::files;

/// The format version of `run.json`. Other versions are rejected.
pub const LAYOUT: u32 = 1;
/// The maximum number of runs to load; the latest are kept.
pub const RUNS_READ_MAX: usize = 500;
/// The prefix of the reason why a run was refused.
const NOT_STARTED: &str = "not started: ";

/// One run of a plan from one or several hosts in turn.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The file's format version, [`LAYOUT`].
    pub layout: u32,
    /// The run's id, made of its start time and the plan's name.
    pub id: String,
    /// The plan's name.
    pub plan: String,
    /// Start, in seconds from 1970.
    pub started_unix_seconds: u64,
    /// The nodes under test.
    pub servers: Vec<Server>,
    /// The hosts that generated load.
    pub from: Vec<From>,
    /// The hosts that generated the load together, with their agents' addresses. `from` then has only the one that
    /// directed them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub agents: BTreeMap<String, SocketAddr>,
    /// The fault that a trial of an earlier release injected into it. Other faults are in its [`Setup`](crate::setup::Setup).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Event>,
    /// The start time of the sweep that it is a part of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep: Option<u64>,
    /// The node setting that its sweep varies, as `name=value`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Server {
    /// Its host's name in the inventory.
    pub name: String,
    /// Its address.
    pub address: SocketAddr,
    /// The host's site, or its name if it has none.
    pub site: String,
    /// The host's region; empty if it has none.
    pub region: String,
}

/// A host that made load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct From {
    /// Its name in the inventory.
    pub name: String,
    /// The host's site, or its name if it has none.
    pub site: String,
    /// The host's region; empty if it has none.
    pub region: String,
    /// Minutes that its local time was ahead of UTC at the start, if its time zone is known.
    pub local_minutes: Option<i32>,
    /// The run's outcome on this host.
    pub ending: Ending,
}

/// How a run ended on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// Unknown: the run may still be in progress.
    #[default]
    Open,
    /// The test client exited with this status. Its result, if any, has been downloaded.
    Ended(i32),
    /// The run did not start, was lost or was stopped, for this reason. It may still have a result.
    Failed(String),
}

impl Ending {
    /// The outcome of a run that sent no load.
    pub fn not_started(reason: impl std::fmt::Display) -> Self {
        Self::Failed(format!("{NOT_STARTED}{reason}"))
    }

    /// Whether the testbed or the test client refused to start the run. The latter exits with status 2.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Open => false,
            Self::Ended(status) => *status == 2,
            // Older releases recorded a failed start script without the prefix.
            Self::Failed(reason) => reason.starts_with(NOT_STARTED) || reason.starts_with("command failed"),
        }
    }
}

impl Run {
    /// Whether it may still be in progress on any host.
    pub fn is_open(&self) -> bool {
        self.from.iter().any(|from| from.ending == Ending::Open)
    }

    /// Where this run is kept below a directory.
    pub fn folder(&self, directory: &Path) -> PathBuf {
        folder(directory, &self.id)
    }

    /// Writes the record.
    ///
    /// # Errors
    /// The file that could not be written.
    pub fn save(&self, directory: &Path) -> Result<()> {
        let file = self.folder(directory).join("run.json");
        let text = serde_json::to_string_pretty(self).expect("a record has only text, numbers and lists");
        files::write(&file, text.as_bytes())
    }

    /// Reads the record of one run.
    ///
    /// # Errors
    /// The file, and what is wrong with it.
    pub fn load(directory: &Path, id: &str) -> Result<Self> {
        let file = folder(directory, id).join("run.json");
        ensure!(folder(directory, id).exists(), "{} has no run named '{id}'", directory.display());
        let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        let run: Self = serde_json::from_str(&text)
            .with_context(|| format!("{} is not a valid run record", file.display()))?;
        match run.layout == LAYOUT {
            true => Ok(run),
            false => bail!(
                "{} has format version {}; this program reads version {LAYOUT}",
                file.display(),
                run.layout
            ),
        }
    }

    /// All kept runs, the oldest first.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_all(directory: &Path) -> Result<Vec<Self>> {
        let Ok(entries) = fs::read_dir(directory.join("runs")) else { return Ok(Vec::new()) };
        let folders = entries.flatten().filter(|entry| entry.path().join("run.json").is_file());
        let mut ids: Vec<String> =
            folders.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        ids.sort();
        let skipped = ids.len().saturating_sub(RUNS_READ_MAX);
        ids.iter().skip(skipped).map(|id| Self::load(directory, id)).collect()
    }
}

fn folder(directory: &Path, id: &str) -> PathBuf {
    directory.join("runs").join(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_come_back_in_order_and_foreign_folders_do_not() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Run::load_all(directory.path()).unwrap(), Vec::new());
        let run = |id: &str| Run {
            layout: LAYOUT,
            id: id.to_owned(),
            plan: "smoke".to_owned(),
            started_unix_seconds: 1,
            servers: Vec::new(),
            from: Vec::new(),
            agents: BTreeMap::new(),
            fault: None,
            sweep: None,
            variant: None,
        };
        for id in ["2-smoke", "1-smoke"] {
            run(id).save(directory.path()).unwrap();
        }
        fs::create_dir(directory.path().join("runs/other")).unwrap();
        assert_eq!(Run::load_all(directory.path()).unwrap(), vec![run("1-smoke"), run("2-smoke")]);
        fs::write(directory.path().join("runs/2-smoke/run.json"), "{}").unwrap();
        assert!(
            format!("{:#}", Run::load_all(directory.path()).unwrap_err())
                .contains("run.json is not a valid run record")
        );
    }
}
