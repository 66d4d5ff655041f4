//! `DIR/setups/`: the network, hosts and nodes of each measurement, for the report's method.
//!
//! They are recorded when the measurement starts, because they may all have changed by the time of the report.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::inventory::{Host, Inventory};
use crate::remote::Fleet;
use crate::{files, when};

/// The conditions of one measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    /// The emulator's description of its network, if the hosts are emulated.
    pub emulation: Option<String>,
    /// The hosts that answered, by name.
    pub hosts: BTreeMap<String, HostSetup>,
}

/// What `on-host setup` prints.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostSetup {
    /// The kernel's boot id, which reveals hosts that share a machine.
    pub boot_id: String,
    /// The kernel's name and release.
    pub kernel: String,
    /// Processor, cores and memory.
    pub hardware: String,
    /// TCP's algorithm and other network settings, as `name=value`.
    pub sysctls: Vec<String>,
    /// `None` if no node runs.
    pub node: Option<NodeSetup>,
}

/// A running node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSetup {
    /// The version of the running binary, which need not be the one deployed last.
    pub version: String,
    /// The settings from the node's flags and environment, except those that the testbed derives.
    pub settings: BTreeMap<String, String>,
}

/// The measurement that a setup belongs to, by its start time or ID.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    Probe(u64),
    Latency(u64),
    Run(&'a str),
}

impl Setup {
    /// Asks all hosts. One that is down or has an older testbed is left out, and does not fail the measurement.
    pub fn gather(fleet: &Fleet, inventory: &Inventory, at_once: usize) -> Self {
        let answers = fleet.on_all(&inventory.all(), at_once, |host| fleet.query(host, "setup"));
        let hosts = answers.into_iter().filter_map(|(host, answer)| Some((host.name.clone(), answer.ok()?)));
        // `emulate` passes its directory in this variable. A trial keeps that directory beside the inventory.
        let named = std::env::var_os("VIOLET_TESTBED_DIR").map(PathBuf::from);
        let mut directories = named.into_iter().chain([inventory.path.with_file_name("world")]);
        Self {
            emulation: directories.find_map(|it| emulation(&it, &inventory.hosts)),
            hosts: hosts.collect(),
        }
    }

    /// The hosts that answered.
    pub fn reached<'a>(&self, inventory: &'a Inventory) -> Vec<&'a Host> {
        self.hosts.keys().filter_map(|name| inventory.host(name)).collect()
    }

    /// Saves the setup of the measurement `subject`.
    pub fn save(&self, directory: &Path, subject: Subject) -> Result<()> {
        files::write(&subject.file(directory), &serde_json::to_vec_pretty(self)?)
    }

    /// Reads the setup of `subject`. Returns `None` if none was recorded, as by earlier releases.
    pub fn load(directory: &Path, subject: Subject) -> Result<Option<Self>> {
        let file = subject.file(directory);
        file.exists().then(|| files::read_json(&file)).transpose()
    }
}

impl Subject<'_> {
    /// Its name in files and reports.
    pub fn name(self) -> String {
        match self {
            Self::Probe(started) => format!("probe-{}", when::in_name(started)),
            Self::Latency(started) => format!("latency-{}", when::in_name(started)),
            Self::Run(id) => id.to_owned(),
        }
    }

    fn file(self, directory: &Path) -> PathBuf {
        directory.join("setups").join(self.name() + ".json")
    }
}

/// Describes the emulated network of a directory, if any of these hosts is in it.
fn emulation(directory: &Path, hosts: &[Host]) -> Option<String> {
    let world: Value = files::read_json(&directory.join(violet_world::DESCRIPTION)).ok()?;
    let nodes = world["nodes"].as_array()?;
    let mut addresses = hosts.iter().filter_map(|host| Some(host.node().ok()?.ip().to_string()));
    let is_inside = addresses.any(|address| nodes.iter().any(|node| node["address"] == address));
    is_inside.then(|| world["network"].as_str().unwrap_or("no description").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_of_the_emulator_count_as_emulated() {
        let directory = tempfile::tempdir().unwrap();
        let check = |address| emulation(directory.path(), &[Host::new("a", address)]);
        assert_eq!(check("198.18.0.1"), None);
        let world = br#"{"network": "us", "nodes": [{"address": "198.18.0.1"}]}"#;
        files::write(&directory.path().join(violet_world::DESCRIPTION), world).unwrap();
        assert_eq!([check("198.18.0.1"), check("127.0.0.1")], [Some("us".to_owned()), None]);
    }
}
