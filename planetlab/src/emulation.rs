//! A reading of the emulator that the hosts run in: its network, and how many packets it has handled late.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use violet_link::roster::Entry;
use violet_link::{Endpoint, Roster};

use crate::faults::Applied;
use crate::files;
use crate::inventory::{Host, Inventory};

/// The emulator's state at one time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Emulation {
    /// The network's definition, and the changes in force.
    pub network: String,
    /// The commands that it has applied so far.
    pub applied: Vec<Applied>,
    /// Its name for each of the inventory's hosts.
    pub names: BTreeMap<String, String>,
    /// Its nodes and clients.
    pub roster: Roster,
    /// Its control socket.
    pub control: PathBuf,
    /// `None` if the emulator did not answer.
    counters: Option<Counters>,
}

/// A part of the answer to `stats`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
struct Counters {
    packets: u64,
    delivered: u64,
    late_reads: u64,
    late_releases: u64,
    device_drops: u64,
}

/// The directory of a trial's emulator, beside the trial's inventory.
pub const TRIAL_DIRECTORY: &str = "world";

/// The directory of the emulator that has started this process, which passes it in a variable.
pub fn enclosing_directory() -> Option<PathBuf> {
    std::env::var_os("VIOLET_TESTBED_DIR").map(PathBuf::from)
}

/// The control socket of the emulator that has this directory, if one runs there.
pub fn control_socket(directory: &Path) -> Option<PathBuf> {
    let world: Value = files::read_json(&directory.join(violet_world::DESCRIPTION)).ok()?;
    Some(PathBuf::from(world["control"].as_str()?)).filter(|socket| socket.exists())
}

impl Emulation {
    /// Asks the emulator. Returns `None` if the hosts are real.
    pub fn read(inventory: &Inventory) -> Option<Self> {
        let mut directories =
            enclosing_directory().into_iter().chain([inventory.path.with_file_name(TRIAL_DIRECTORY)]);
        directories.find_map(|directory| Self::read_in(&directory, &inventory.hosts))
    }

    fn read_in(directory: &Path, hosts: &[Host]) -> Option<Self> {
        let world: Value = files::read_json(&directory.join(violet_world::DESCRIPTION)).ok()?;
        let nodes = world["nodes"].as_array()?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let named = |host: &Host| {
            let address = host.node().ok()?.ip().to_string();
            Some((host.name.clone(), text(&nodes.iter().find(|node| node["address"] == address)?["name"])))
        };
        let names =
            Some(hosts.iter().filter_map(named).collect::<BTreeMap<_, _>>()).filter(|it| !it.is_empty())?;
        let entry = |it: &Value| {
            Some(Entry {
                end: Endpoint::parse(it["name"].as_str()?)?,
                site: text(&it["site"]),
                area: text(&it["area"]),
            })
        };
        let ends = nodes.iter().chain(world["clients"].as_array().into_iter().flatten());
        let (roster, control) =
            (Roster { entries: ends.filter_map(entry).collect() }, PathBuf::from(text(&world["control"])));
        let ask = |command| violet_world::control::ask(&control, command).ok();
        let shown = ask("show").unwrap_or_default();
        let mut network = vec![world["network"].as_str().unwrap_or("no description")];
        network.extend(shown["in force"].as_array().into_iter().flatten().filter_map(Value::as_str));
        let counters = ask("stats").and_then(|stats| serde_json::from_value(stats).ok());
        let applied = Vec::deserialize(&shown["applied"]).unwrap_or_default();
        Some(Self { network: network.join("; "), applied, names, roster, control, counters })
    }

    /// Whether the emulator's p99 lag exceeded its limit between two readings. A packet that it missed counts as late.
    pub fn was_limited_since(&self, before: &Self) -> bool {
        let Some((now, before)) = self.counters.zip(before.counters) else { return false };
        let since = |count: fn(Counters) -> u64| count(now).saturating_sub(count(before));
        since(|it| it.packets) < 100 * since(|it| it.late_reads + it.device_drops)
            || since(|it| it.delivered) < 100 * since(|it| it.late_releases)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_of_the_emulator_count_as_emulated() {
        let directory = tempfile::tempdir().unwrap();
        let check =
            |address| Emulation::read_in(directory.path(), &[Host::new("a", address)]).map(|it| it.network);
        assert_eq!(check("198.18.0.1"), None);
        let world = br#"{"network": "us", "nodes": [{"address": "198.18.0.1"}]}"#;
        files::write(&directory.path().join(violet_world::DESCRIPTION), world).unwrap();
        assert_eq!([check("198.18.0.1"), check("127.0.0.1")], [Some("us".to_owned()), None]);
    }

    #[test]
    fn only_the_packets_between_two_readings_count() {
        let reading = |delivered, late| {
            let mut account = violet_world::Account { delivered, ..Default::default() };
            let second = std::time::Duration::from_secs(1);
            account.release_late.add(second, late);
            let stats = serde_json::to_value(account.report(0, second, second)).unwrap();
            Emulation { counters: serde_json::from_value(stats).unwrap(), ..Emulation::default() }
        };
        assert!(reading(1_001_000, 11).was_limited_since(&reading(1_000_000, 0)));
        assert!(!reading(2_000, 510).was_limited_since(&reading(1_000, 500)));
    }
}
