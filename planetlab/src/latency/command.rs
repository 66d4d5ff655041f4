//! The command `latency`.
//!
//! Hosts measure concurrently, in three rounds, so that no small operation queues behind another host's large values or
//! scan.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};

use super::agent::{Agents, Task};
use super::dataset::{Dataset, ensure_none};
use super::record::{Measurement, Operation, Origin, SCAN_KEYS, SMALL_BYTES};
use super::timing::{Round, Timings};
use crate::inventory::{self, Host, Inventory};
use crate::remote::HostError;
use crate::setup::{Setup, Subject};
use crate::{memory, when};

const SMALL: [Operation; 5] =
    [Operation::CoursePut, Operation::CourseGet, Operation::Set, Operation::Hit, Operation::Miss];
const BULKY: [Operation; 3] = [Operation::SetMany, Operation::SetLarge, Operation::GetLarge];

/// Defines the `latency` subcommand.
pub fn command() -> Command {
    Command::new("latency")
        .about("Measure each operation's latency and physical limit from each site, for the report")
        .args(inventory::args())
        .arg(
            Arg::new("from")
                .long("from")
                .value_name("host,…")
                .help("Hosts that measure [default: the first of each site].")
                .value_delimiter(','),
        )
        .arg(
            Arg::new("samples")
                .long("samples")
                .value_name("count")
                .help("Warm calls per host and operation. Batches and large values get 1/4 of them, scans 1/20.")
                .default_value("20")
                .value_parser(value_parser!(u16).range(1..=500)),
        )
}

/// Runs `latency`. The status is 1 if any call or host failed.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let inventory = Inventory::from_matches(matches)?;
    let hosts = hosts(&inventory, matches)?;
    let origin = |host: &&Host| Origin {
        host: host.name.clone(),
        site: site(host).to_owned(),
        operations: BTreeMap::new(),
    };
    let measurement = Measurement {
        started_unix_seconds: when::now_unix_seconds(),
        is_strict: false,
        origins: hosts.iter().map(origin).collect(),
        errors: Vec::new(),
    };
    let (agents, at_once) = (Agents::new(&inventory)?, inventory::at_once(matches));
    let mut setup = Setup::gather(&agents.fleet, &inventory, at_once);
    let mut survey = Survey { agents, hosts, at_once, measurement, written: Vec::new() };
    survey.all(usize::from(*matches.get_one::<u16>("samples").expect("it has a default")));
    let failures = survey.measurement.failures();
    failures.iter().for_each(|failure| eprintln!("{failure}"));
    // A measurement without results would hide the previous one from the report.
    if survey.working_host().is_some() {
        let directory = inventory::local_dir(matches);
        let file = survey.measurement.save(&directory)?;
        let end = Setup::gather(&survey.agents.fleet, &inventory, at_once);
        setup.finish(&end, &directory);
        setup.save(&directory, Subject::Latency(survey.measurement.started_unix_seconds))?;
        memory::fetch(&survey.agents.fleet, &end.reached(&inventory), at_once, &directory)?;
        println!("Saved to {}; 'violet-testbed report' shows it", file.display());
    }
    Ok(ExitCode::from(u8::from(!failures.is_empty())))
}

fn site(host: &Host) -> &str {
    host.site.as_ref().unwrap_or(&host.name)
}

fn hosts<'a>(inventory: &'a Inventory, matches: &ArgMatches) -> Result<Vec<&'a Host>> {
    ensure!(!inventory.hosts.is_empty(), "the inventory has no hosts");
    let mut seen = BTreeSet::new();
    let Some(names) = matches.get_many::<String>("from") else {
        return Ok(inventory.hosts.iter().filter(|host| seen.insert(site(host))).collect());
    };
    let names = names.filter(|name| seen.insert(name.as_str()));
    names.map(|name| inventory.host(name).with_context(|| format!("--from: unknown host '{name}'"))).collect()
}

/// A measurement in progress.
struct Survey<'a> {
    agents: Agents,
    /// The measuring hosts, in the order of `measurement.origins`.
    hosts: Vec<&'a Host>,
    at_once: usize,
    measurement: Measurement,
    written: Vec<Vec<u8>>,
}

/// The calls of a small operation before its warm ones. A client's first few writes are slow.
const SMALL_WARM_UP: usize = 6;

impl<'a> Survey<'a> {
    fn all(&mut self, samples: usize) {
        let prefix = format!("latency:{:x}:", self.measurement.started_unix_seconds);
        let round = |host: usize, operations: &[Operation], samples| Round {
            prefix: format!("{prefix}{host}"),
            operations: operations.to_vec(),
            warm_up: 1,
            samples,
        };
        self.time("small operations", |host| Round {
            warm_up: SMALL_WARM_UP,
            ..round(host, &SMALL, samples)
        });
        let Some(host) = self.working_host() else { return };
        self.time("batches and large values", |host| round(host, &BULKY, samples.div_ceil(4)));
        let prefix = format!("{prefix}s");
        let scanned = Dataset {
            prefix: prefix.clone(),
            keys: SCAN_KEYS,
            value_bytes: SMALL_BYTES,
            at_once: 1_000,
            is_course: false,
        };
        self.written.extend(scanned.keys());
        if self.perform(host, "storing the keys to scan", Task::Store(scanned)) {
            let scan = Round {
                prefix,
                operations: vec![Operation::Scan],
                warm_up: 0,
                samples: samples.div_ceil(20),
            };
            self.time("scans", |_| scan.clone());
        }
        let written = std::mem::take(&mut self.written);
        self.perform(host, "cleaning up", Task::Remove(written));
    }

    /// The first host that has completed a round.
    fn working_host(&self) -> Option<&'a Host> {
        let place = self.measurement.origins.iter().position(|origin| !origin.operations.is_empty())?;
        Some(self.hosts[place])
    }

    fn time(&mut self, what: &str, round: impl Fn(usize) -> Round) {
        eprintln!("timing {what}");
        let rounds: BTreeMap<_, _> =
            self.hosts.iter().enumerate().map(|(at, host)| (&host.name, round(at))).collect();
        self.written.extend(rounds.values().flat_map(Round::written));
        let results = self.agents.fleet.on_all(&self.hosts, self.at_once, |host| {
            let task = Task::Time(rounds[&host.name].clone());
            self.agents.ask::<Timings>(host, task).map_err(|error| HostError::local(&error))
        });
        for (origin, (host, result)) in self.measurement.origins.iter_mut().zip(results) {
            match result {
                Ok(timings) => {
                    self.measurement.is_strict = timings.is_strict;
                    origin.operations.extend(timings.operations);
                }
                Err(error) => self.measurement.errors.push(format!("{what} from {}: {error}", host.name)),
            }
        }
    }

    fn perform(&mut self, host: &Host, what: &str, task: Task) -> bool {
        eprintln!("{what}");
        let result = self.agents.ask::<Vec<String>>(host, task).and_then(|errors| ensure_none(&errors));
        if let Err(error) = &result {
            self.measurement.errors.push(format!("{what} from {}: {error:#}", host.name));
        }
        result.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_host_of_each_site_measures_unless_hosts_are_named() {
        let host = |name, site: Option<&str>| Host { site: site.map(str::to_owned), ..Host::new(name, "h") };
        let all = vec![host("a", Some("fra")), host("b", Some("fra")), host("c", None)];
        let inventory =
            Inventory { path: "i".into(), gossip: None, settings: Default::default(), hosts: all };
        let check = |line: &str| match hosts(&inventory, &command().get_matches_from(line.split(' '))) {
            Ok(hosts) => hosts.iter().map(|host| host.name.as_str()).collect(),
            Err(error) => error.to_string(),
        };
        assert_eq!(check("latency"), "ac");
        assert_eq!(check("latency --from b,a,b"), "ba");
        assert_eq!(check("latency --from d"), "--from: unknown host 'd'");
    }
}
