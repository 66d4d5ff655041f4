//! The result of `latency`: one JSON file per measurement in `DIR/latency/`, named by its start time.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use violet_results::words;

use crate::{files, when};

/// The size of all values except the large ones.
pub const SMALL_BYTES: usize = 100;
/// The size of a large value. It does not fit a datagram, so it travels over TCP.
pub const LARGE_BYTES: usize = 100_000;
/// The number of keys in one [`Operation::SetMany`].
pub const BATCH_KEYS: usize = 100;
/// The number of keys that one [`Operation::Scan`] lists.
pub const SCAN_KEYS: usize = 10_000;

/// One run of `latency`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// Start, in seconds from 1970.
    pub started_unix_seconds: u64,
    /// Whether the cluster had `consistency=strict`.
    pub is_strict: bool,
    /// The hosts that measured.
    pub origins: Vec<Origin>,
    /// The errors of whole agent tasks, as opposed to single calls.
    pub errors: Vec<String>,
}

/// What one host measured.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// Its name in the inventory.
    pub host: String,
    /// Its site, or else its name.
    pub site: String,
    /// The samples and failures of each operation.
    pub operations: BTreeMap<Operation, Series>,
}

/// What is timed. Each read follows the write whose keys it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    CoursePut,
    CourseGet,
    Set,
    Hit,
    Miss,
    SetMany,
    SetLarge,
    GetLarge,
    Scan,
}

/// The calls of one operation from one host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// The warm calls with a correct result.
    pub samples: Vec<Sample>,
    /// The successful cold calls, which may have had to fetch the placement or to open connections.
    #[serde(default)]
    pub cold: Vec<Sample>,
    /// The error of each failed call.
    pub failures: Vec<String>,
}

/// One call.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Its latency.
    pub ms: f64,
    /// The RTT to the farthest replica that it had to reach.
    pub limit_ms: f64,
    /// The RTT to the farthest replica of its keys.
    pub farthest_ms: f64,
}

impl Measurement {
    /// Saves the measurement, and returns the file's path.
    pub fn save(&self, directory: &Path) -> Result<PathBuf> {
        let file = directory.join(format!("latency/{}.json", when::in_name(self.started_unix_seconds)));
        files::write(&file, &serde_json::to_vec(self)?)?;
        Ok(file)
    }

    /// The latest measurement of each consistency mode.
    pub fn load_latest(directory: &Path) -> Result<Vec<Self>> {
        let entries = fs::read_dir(directory.join("latency")).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
        paths.sort();
        let mut latest = BTreeMap::new();
        for path in paths {
            let measurement: Self = files::read_json(&path)?;
            latest.insert(measurement.is_strict, measurement);
        }
        Ok(latest.into_values().collect())
    }

    /// Everything that failed, one line each.
    pub fn failures(&self) -> Vec<String> {
        let calls = self.origins.iter().flat_map(|origin| {
            origin.operations.iter().filter_map(|(operation, series)| {
                let (first, count) = (series.failures.first()?, series.failures.len());
                Some(format!("{} from {}: {count} failed: {first}", operation.name(), origin.host))
            })
        });
        self.errors.iter().cloned().chain(calls).collect()
    }
}

impl Operation {
    /// Its name in reports.
    pub fn name(self) -> String {
        match self {
            Self::CoursePut => "course PUT".to_owned(),
            Self::CourseGet => "course GET".to_owned(),
            Self::Set => "set".to_owned(),
            Self::Hit => "hit".to_owned(),
            Self::Miss => "miss".to_owned(),
            Self::SetMany => format!("{BATCH_KEYS} sets"),
            Self::SetLarge => format!("set {} kB", LARGE_BYTES / 1_000),
            Self::GetLarge => format!("get {} kB", LARGE_BYTES / 1_000),
            Self::Scan => format!("scan {} keys", words::count(SCAN_KEYS as u64)),
        }
    }

    /// Whether it moves enough data to depend on open connections and their congestion windows.
    pub fn is_bulky(self) -> bool {
        match self {
            Self::SetMany | Self::SetLarge | Self::GetLarge | Self::Scan => true,
            Self::CoursePut | Self::CourseGet | Self::Set | Self::Hit | Self::Miss => false,
        }
    }

    /// Whether it stores values.
    pub fn is_write(self) -> bool {
        match self {
            Self::CoursePut | Self::Set | Self::SetMany | Self::SetLarge => true,
            Self::CourseGet | Self::Hit | Self::Miss | Self::GetLarge | Self::Scan => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_measurement_of_each_mode_is_loaded() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Measurement::load_latest(directory.path()).unwrap(), []);
        let saved = [(30, false), (10, true), (20, false)].map(|(started_unix_seconds, is_strict)| {
            let operations = [(Operation::SetMany, Series::default())].into();
            let origins = vec![Origin { host: "a".to_owned(), site: "b".to_owned(), operations }];
            let measurement = Measurement { started_unix_seconds, is_strict, origins, errors: Vec::new() };
            measurement.save(directory.path()).unwrap();
            measurement
        });
        assert_eq!(Measurement::load_latest(directory.path()).unwrap(), saved[..2]);
    }
}
