//! The report's method: the network, versions, settings, hosts and sample sizes behind its figures.

use std::collections::{BTreeMap, BTreeSet};

use violet_results::reports::digest;
use violet_results::words;

use super::Sources;
use super::results::Measured;
use crate::latency::record::{Measurement, Series};
use crate::setup::{HostSetup, Setup};

/// The maximum number of hosts or measurements named beside a value. The rest are only counted.
const NAMES_MAX: usize = 4;
const UNKNOWN: &str = "not recorded";

/// An item of the method section: its heading and its lines.
pub type Entry = (String, Vec<String>);

/// The title's suffix that says whether the network was emulated or real; empty if unknown.
pub fn network_kind(sources: Sources) -> &'static str {
    let emulated = sources.setups.iter().map(|(_, setup)| Some(setup.as_ref()?.emulation.is_some()));
    let kinds: BTreeSet<Option<bool>> = emulated.collect();
    // A journal implies an emulated network, because only a trial writes one.
    match (kinds.contains(&Some(true)) || sources.journal.is_some(), kinds.contains(&Some(false))) {
        (true, true) => ": emulated and real networks",
        (true, false) => ": emulated network",
        (false, true) if !kinds.contains(&None) => ": real network",
        (false, _) => "",
    }
}

/// The items of the method section.
pub fn entries(sources: Sources) -> Vec<Entry> {
    let of_setups = |describe: &dyn Fn(&Setup) -> Vec<String>| {
        let each = sources.setups.iter().map(|(name, setup)| {
            (name.as_str(), setup.as_ref().map_or(UNKNOWN.to_owned(), |setup| describe(setup).join("; ")))
        });
        grouped("in", NAMES_MAX, each)
    };
    let of_hosts = |describe: fn(&HostSetup) -> Option<String>| {
        of_setups(&|setup| {
            grouped(
                "on",
                NAMES_MAX,
                setup.hosts.iter().filter_map(|(name, it)| Some((name.as_str(), describe(it)?))),
            )
        })
    };
    let conditions = [
        ("Network", of_setups(&|setup| vec![network(setup)])),
        ("Hosts", of_setups(&|setup| machines(setup).into_iter().collect())),
        ("Version", of_hosts(|host| Some(host.node.as_ref()?.version.clone()))),
        ("Node settings", of_hosts(|host| Some(settings(&host.node.as_ref()?.settings)))),
        ("Hardware", of_hosts(|host| Some(host.hardware.clone()))),
        ("Kernel", of_hosts(|host| Some(host.kernel.clone()))),
        ("TCP and UDP", of_hosts(|host| Some(host.sysctls.join(", ")))),
    ];
    let conditions = conditions.map(|(term, lines)| {
        (term.to_owned(), if lines.is_empty() { vec![UNKNOWN.to_owned()] } else { lines })
    });
    conditions.into_iter().chain(sources.latencies.iter().map(calls)).chain(plans(sources.results)).collect()
}

/// Turns (name, value) pairs into one line per distinct value. If there are several, each lists the names that have it.
pub fn grouped<'a>(
    preposition: &str,
    names_max: usize,
    values: impl Iterator<Item = (&'a str, String)>,
) -> Vec<String> {
    let mut names: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    values
        .filter(|(_, value)| !value.is_empty())
        .for_each(|(name, value)| names.entry(value).or_default().push(name));
    if names.len() == 1 {
        return names.into_keys().collect();
    }
    let line = |(value, names): (String, Vec<&str>)| {
        let (shown, rest) = names.split_at(names.len().min(names_max));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        format!("{value} ({preposition} {}{more})", shown.join(", "))
    };
    names.into_iter().map(line).collect()
}

fn network(setup: &Setup) -> String {
    let network = match &setup.emulation {
        Some(description) => format!("Emulated on one machine; {description}"),
        None => "Real: the testbed added no delay or loss".to_owned(),
    };
    let commands: Vec<&str> = setup.faults.iter().map(|fault| fault.command.as_str()).collect();
    if commands.is_empty() { network } else { format!("{network}; later {}", commands.join("; ")) }
}

fn machines(setup: &Setup) -> Option<String> {
    let machines: BTreeSet<&String> = setup.hosts.values().map(|host| &host.boot_id).collect();
    let shared = if machines.len() < setup.hosts.len() { ", so they share cores and memory" } else { "" };
    let count = words::several(machines.len() as u64, "machine", "machines");
    (!machines.is_empty()).then(|| format!("{} on {count}{shared}", setup.hosts.len()))
}

fn settings(settings: &BTreeMap<String, String>) -> String {
    let given: String = settings.iter().map(|(name, value)| format!("{name}={value}, ")).collect();
    if given.is_empty() { "defaults".to_owned() } else { given + "otherwise defaults" }
}

fn calls(measurement: &Measurement) -> Entry {
    let all = || measurement.origins.iter().flat_map(|origin| origin.operations.values());
    let count = |of: fn(&Series) -> usize| all().map(of).sum::<usize>() as u64;
    let (warm, cold) = (words::count(count(|it| it.samples.len())), count(|it| it.cold.len()));
    let hosts = words::several(measurement.origins.len() as u64, "host", "hosts");
    let text = match cold {
        0 => format!(
            "{warm} samples from {hosts}. Cold calls were not recorded separately, and may count as warm."
        ),
        _ => format!(
            "{warm} warm and {} cold samples from {hosts}. A client's first call of each operation is cold. Each batch, \
             large value and scan is timed twice in a row: cold, when it may have to open connections, and then warm.",
            words::count(cold)
        ),
    };
    (super::titled("Latency", measurement.is_strict), vec![text])
}

fn plans(results: &[Measured]) -> Vec<Entry> {
    let names: BTreeSet<&String> = results.iter().map(|measured| &measured.plan).collect();
    let entry = |plan: &String| {
        let own = || results.iter().filter(|measured| measured.plan == *plan);
        let phases = || own().flat_map(|measured| measured.result.measured_phases());
        let size = format!(
            "{} requests in {} of load, from {}",
            words::count(phases().map(|phase| phase.counts.sent).sum()),
            words::seconds(phases().map(|phase| phase.window_seconds).sum()),
            words::several(own().count() as u64, "result", "results")
        );
        let mut values: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        // `cluster.*` settings do not apply, because the plan runs against the testbed's nodes.
        for (name, value) in
            own().flat_map(|it| &it.result.settings).filter(|(name, _)| !name.starts_with("cluster."))
        {
            let known = values.entry(name).or_default();
            if !known.contains(&value.as_str()) {
                known.push(value);
            }
        }
        let values = values.into_iter().map(|(name, values)| (name.clone(), values.join(" or "))).collect();
        (
            format!("Plan {plan}"),
            [size, settings(&values)]
                .into_iter()
                .chain(digest::failover(phases()).map(|how| format!("Failover was {how}")))
                .collect(),
        )
    };
    names.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::NodeSetup;

    fn setup(emulation: Option<&str>, versions: &[&str]) -> Option<Setup> {
        let host = |(index, version): (usize, &&str)| {
            let node = NodeSetup {
                version: (*version).into(),
                settings: [("gossip".into(), "wan".into())].into(),
                ..NodeSetup::default()
            };
            (
                format!("n{index}"),
                HostSetup { kernel: "Linux 6".into(), node: Some(node), ..HostSetup::default() },
            )
        };
        Some(Setup {
            emulation: emulation.map(str::to_owned),
            hosts: versions.iter().enumerate().map(host).collect(),
            ..Setup::default()
        })
    }

    fn check(setups: &[Option<Setup>], expected: &[&str]) {
        let setups: Vec<_> = ["a", "b"].map(str::to_owned).into_iter().zip(setups.iter().cloned()).collect();
        let sources = Sources { setups: &setups, ..Sources::default() };
        let lines =
            entries(sources).into_iter().map(|(term, lines)| format!("{term}: {}", lines.join(" | ")));
        let lines: Vec<String> = lines.chain([format!("Title{}", network_kind(sources))]).collect();
        expected.iter().for_each(|line| assert!(lines.iter().any(|it| it == line), "{line}: {lines:#?}"));
    }

    #[test]
    fn common_conditions_are_stated_once() {
        let expected = [
            "Title: emulated network",
            "Network: Emulated on one machine; us",
            "Hosts: 2 on 1 machine, so they share cores and memory",
            "Version: 0.3",
            "Node settings: gossip=wan, otherwise defaults",
            "Kernel: Linux 6",
        ];
        check(&[setup(Some("us"), &[]), setup(Some("us"), &["0.3", "0.3"])], &expected);
    }

    #[test]
    fn differences_and_gaps_are_attributed() {
        let mixed = setup(None, &["0.2", "0.3", "0.3", "0.3", "0.3", "0.3"]);
        check(&[mixed], &["Title: real network", "Version: 0.2 (on n0); 0.3 (on n1, n2, n3, n4 and 1 more)"]);
        check(&[None, setup(None, &["0.3"])], &["Title", "Version: 0.3 (in b) | not recorded (in a)"]);
        check(&[setup(Some("us"), &[]), setup(None, &[])], &["Title: emulated and real networks"]);
    }
}
