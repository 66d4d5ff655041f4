//! `DIR/setups/`: the network, hosts and nodes of each measurement, for the report's method.
//!
//! They are recorded when the measurement starts, because they may all have changed by the time of the report. What
//! went wrong meanwhile is added when it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::emulation::Emulation;
use crate::faults::{self, Applied};
use crate::inventory::{Host, Inventory};
use crate::remote::{Fleet, SHORT_DEADLINE};
use crate::{files, when};

/// The conditions of one measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    /// The emulator's description of its network, if the hosts are emulated.
    pub emulation: Option<String>,
    /// The hosts that answered, by name.
    pub hosts: BTreeMap<String, HostSetup>,
    /// The hosts whose node ran at the start, and had ended or was unreachable at the end, although nothing that the testbed
    /// knows of had ended it.
    #[serde(default)]
    pub lost: Vec<String>,
    /// The hosts whose node a recorded command ended during the measurement, even if another one started it again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stopped: BTreeSet<String>,
    /// Whether the emulator added noticeable delay of its own during the measurement.
    #[serde(default)]
    pub is_emulator_limited: bool,
    /// When the measurement started. Files of earlier releases have 0.
    #[serde(default)]
    pub unix_seconds: f64,
    /// What was applied through the testbed since then, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<Applied>,
    /// The entries of a run's timeline that were not applied or not undone, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeline_failures: Vec<String>,
    /// The run's timeline, until its faults are known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open_timeline: Vec<String>,
    /// By how many seconds each load host's clock was ahead of the one that timed the faults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub clocks_ahead: BTreeMap<String, f64>,
    /// The emulator's state at the start.
    #[serde(skip)]
    pub emulator: Option<Emulation>,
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
    /// The node's links that a third member relays, each as its two ends, in order.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub relayed_links: BTreeSet<String>,
}

/// A running node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSetup {
    /// The version of the running binary, which need not be the one deployed last.
    pub version: String,
    /// The hash of its deployment, which distinguishes builds of one version. Empty in older files.
    #[serde(default)]
    pub release: String,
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

/// What a recorded command does to the process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Ends,
    Starts,
    Restarts,
}

impl Effect {
    /// `None` if the command leaves this host's process alone.
    fn of(fault: &Applied, host: &str, emulator: Option<&Emulation>) -> Option<Self> {
        let (verb, targets) = fault.command.split_once(' ')?;
        let names = |name: &str| targets.split(',').any(|target| target == "*" || target == name);
        match (emulator.filter(|it| it.applied.contains(fault)), verb) {
            // The emulator has its own names, and its `start` starts no process.
            (Some(emulator), _) => {
                (verb == "crash" && names(emulator.names.get(host)?)).then_some(Self::Ends)
            }
            _ if !names(host) => None,
            (None, "crash" | "stop" | "undeploy") => Some(Self::Ends),
            (None, "start") => Some(Self::Starts),
            (None, "restart") => Some(Self::Restarts),
            (None, _) => None,
        }
    }
}

impl Setup {
    /// Asks all hosts. One that is down or has an older testbed is left out, and does not fail the measurement.
    pub fn gather(fleet: &Fleet, inventory: &Inventory, at_once: usize) -> Self {
        let answers = fleet.on_all(&inventory.all(), at_once, |host| fleet.query(host, "setup"));
        let hosts = answers.into_iter().filter_map(|(host, answer)| Some((host.name.clone(), answer.ok()?)));
        let mut hosts: BTreeMap<String, HostSetup> = hosts.collect();
        // The list names the operator's machine, which neither belongs in a report nor makes another experiment.
        for node in hosts.values_mut().filter_map(|host| host.node.as_mut()) {
            node.settings.remove("allow-clients");
        }
        let emulator = Emulation::read(inventory);
        let emulation = emulator.as_ref().map(|it| it.network.clone());
        Self { emulation, hosts, emulator, unix_seconds: when::now_precisely(), ..Self::default() }
    }

    /// Records what has changed between this setup and `end`, which was gathered after the measurement.
    pub fn finish(&mut self, end: &Self, directory: &Path) {
        self.add_faults(end.emulator.as_ref(), directory);
        for (name, host) in &mut self.hosts {
            host.relayed_links
                .extend(end.hosts.get(name).iter().flat_map(|it| it.relayed_links.iter().cloned()));
        }
        // If no host answers, it is this machine that is disconnected.
        if !end.hosts.is_empty() {
            let lost = self.hosts.keys().filter(|name| self.node(name).is_some() && end.node(name).is_none());
            self.lost = lost.filter(|name| !self.was_ended(name, end.emulator.as_ref())).cloned().collect();
        }
        if let Some((before, after)) = self.emulator.as_ref().zip(end.emulator.as_ref()) {
            self.is_emulator_limited = after.was_limited_since(before);
        }
    }

    /// Whether a recorded command has ended a host's node, and no later one has started it.
    fn was_ended(&self, host: &str, emulator: Option<&Emulation>) -> bool {
        let last = self.faults.iter().rev().find_map(|fault| Effect::of(fault, host, emulator));
        last == Some(Effect::Ends)
    }

    /// Records the faults since the start. `emulator` is a reading from after the measurement.
    pub fn add_faults(&mut self, emulator: Option<&Emulation>, directory: &Path) {
        let mut all = faults::recorded(directory);
        all.extend(emulator.iter().flat_map(|it| it.applied.iter().cloned()));
        // An emulator that has ended tells nothing, so what is known stays.
        all.append(&mut self.faults);
        all.retain(|fault| 0.0 < self.unix_seconds && self.unix_seconds < fault.unix_seconds);
        all.sort_by(|a, b| a.unix_seconds.total_cmp(&b.unix_seconds));
        // JSON may change the last bit of a time.
        all.dedup_by(|a, b| a.command == b.command && (a.unix_seconds - b.unix_seconds).abs() < 1e-5);
        self.faults = all;
        let is_stopped = |host: &&String| {
            let mut effects = self.faults.iter().filter_map(|fault| Effect::of(fault, host, emulator));
            effects.any(|effect| effect != Effect::Starts)
        };
        let stopped: Vec<String> = self.hosts.keys().filter(is_stopped).cloned().collect();
        self.stopped.extend(stopped);
    }

    /// Measures the clocks of a run's load hosts, if there are faults to place on their timelines.
    pub fn add_clocks(&mut self, fleet: &Fleet, hosts: &[&Host]) {
        if !self.faults.is_empty() {
            let clocks = fleet.on_all(hosts, hosts.len(), |host| fleet.clock_offset(host, SHORT_DEADLINE));
            let known = clocks
                .into_iter()
                .filter_map(|(host, clock)| Some((host.name.clone(), clock.ok()?.ahead_seconds)));
            self.clocks_ahead.extend(known);
        }
    }

    /// The links that were relayed at the start or the end.
    pub fn relayed_links(&self) -> BTreeSet<&str> {
        self.hosts.values().flat_map(|host| &host.relayed_links).map(String::as_str).collect()
    }

    /// The node that ran on a host.
    pub fn node(&self, host: &str) -> Option<&NodeSetup> {
        self.hosts.get(host)?.node.as_ref()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_lost_if_its_node_ended_or_only_others_answer() {
        let setup = |hosts: &[(&str, bool)]| {
            let host = |runs: bool| HostSetup { node: runs.then(NodeSetup::default), ..HostSetup::default() };
            Setup {
                hosts: hosts.iter().map(|(name, runs)| ((*name).to_owned(), host(*runs))).collect(),
                ..Setup::default()
            }
        };
        let mut start = setup(&[("a", true), ("b", true), ("c", true), ("idle", false)]);
        start.finish(&setup(&[]), Path::new("none"));
        assert!(start.lost.is_empty());
        start.finish(&setup(&[("a", true), ("b", false)]), Path::new("none"));
        assert_eq!(start.lost, ["b", "c"]);
        let applied = |(command, unix_seconds): (&str, f64)| Applied {
            command: command.into(),
            unix_seconds,
            until_unix_seconds: None,
        };
        start.unix_seconds = 1.0;
        start.faults = [("stop *", 2.0), ("start a,b", 3.0), ("pause b", 4.0)].map(applied).to_vec();
        let mut end = setup(&[("idle", false)]);
        start.finish(&end, Path::new("none"));
        assert_eq!(start.lost, ["a", "b"], "they died after their start");
        assert!(start.stopped.contains("a"));
        let emulator = end.emulator.insert(Emulation::default());
        emulator.applied = [("crash n2", 5.0), ("start n2", 6.0)].map(applied).to_vec();
        emulator.names.insert("b".into(), "n2".into());
        start.finish(&end, Path::new("none"));
        assert_eq!(start.lost, ["a"]);
    }

    #[test]
    fn a_fault_that_has_healed_is_recorded_once_and_an_earlier_one_is_not() {
        let fault = |command: &str, unix_seconds, until_unix_seconds| Applied {
            command: command.into(),
            unix_seconds,
            until_unix_seconds,
        };
        let reading = |until| {
            let mut emulator = Emulation::default();
            emulator.applied = vec![fault("isolate n1", 9.0, None), fault("pause n2", 11.0, until)];
            emulator
        };
        let mut setup = Setup { unix_seconds: 10.0, ..Setup::default() };
        for emulator in [Some(reading(None)), Some(reading(Some(14.0))), None] {
            setup.add_faults(emulator.as_ref(), Path::new("none"));
        }
        assert_eq!(setup.faults, [fault("pause n2", 11.0, Some(14.0))]);
    }
}
