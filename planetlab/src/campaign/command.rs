//! `run PLAN`: runs a test client plan from one or more hosts, and downloads the results.
//!
//! Hosts take turns: a plan empties the cluster and judges what it reads, and another host's writes would spoil that.
//! With `--together`, the first host runs the plan once, and divides its load among [`agents`] on all of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use violet_base::config::Setting;
use violet_cli_support::text;

use super::on_host::{self, LOAD_START_FILE, Order, RunOutput};
use super::record::{Ending, From, LAYOUT, Run, Server};
use super::timeline::{self, Timeline};
use super::{agents, planned_ends, run_memory, zone};
use crate::inventory::{self, Host, Inventory};
use crate::remote::{Fleet, HostError, SHORT_DEADLINE, interrupt, print_failures, quoted};
use crate::report::overview;
use crate::setup::{Setup, Subject};
use crate::{files, memory, when};

/// The size limit of a plan file.
const PLAN_BYTES_MAX: usize = 1 << 20;
const NODE_SETTINGS_HINT: &str =
    "change a node setting with 'restart --set', or compare its values with 'sweep --vary'";
/// Where `deploy` puts the test client.
const PROGRAM_DEFAULT: &str = "current/violet-testclient";

/// Defines the `run` subcommand.
pub fn command() -> Command {
    Command::new("run")
        .about("Run a test plan from remote hosts against the inventory's nodes, and download the results")
        .args(args())
        .arg(timeline::arg())
}

/// The arguments that `run`, `schedule` and `sweep` share.
pub fn args() -> Vec<Arg> {
    let mut args = vec![
        Arg::new("plan")
            .value_name("PLAN")
            .required(true)
            .help("A built-in test client plan, or a local TOML file (any name with a dot or a slash)."),
    ];
    args.extend(inventory::args());
    args.extend([
        Arg::new("from")
            .long("from")
            .value_name("host,…")
            .help("Hosts that generate load, one at a time unless --together [default: the first].")
            .value_delimiter(','),
        Arg::new("from-regions")
            .long("from-regions")
            .action(ArgAction::SetTrue)
            .conflicts_with("from")
            .help("Generate load from the first host of each region."),
        Arg::new("together").long("together").action(ArgAction::SetTrue)
            .help("Divide the load among the hosts of --from or --from-regions, or else all hosts, at once."),
        Arg::new("agent-port").long("agent-port").value_name("port")
            .help("With --together: TCP port at which the first load host reaches the others; 0 picks free ones.")
            .default_value("7531").requires("together").value_parser(value_parser!(u16)),
        Arg::new("set")
            .long("set")
            .value_name("name=value")
            .action(ArgAction::Append)
            .help("Override a plan setting, like the test client's --set."),
        Arg::new("limit")
            .long("limit")
            .value_name("seconds")
            .help("Stop the run if it takes longer than this.")
            .default_value("3600")
            .value_parser(value_parser!(u64).range(1..=86_400)),
        Arg::new("program")
            .long("program")
            .value_name("file")
            .help("Path of violet-testclient on the hosts, absolute or relative to their dir.")
            .default_value(PROGRAM_DEFAULT),
    ]);
    args
}

/// The configuration shared by all runs of one invocation.
#[derive(Clone)]
pub struct Campaign {
    /// The inventory.
    pub inventory: Inventory,
    /// The hosts that make load, by index in the inventory.
    pub from: Vec<usize>,
    /// Where runs are kept.
    pub directory: PathBuf,
    /// Whether the address of every node is known.
    pub is_whole: bool,
    plan: String,
    plan_text: Option<Vec<u8>>,
    servers: Vec<Server>,
    words: Vec<String>,
    program: String,
    limit: Duration,
    at_once: usize,
    sweep: Option<u64>,
    variant: Option<String>,
    seed: Option<u64>,
    /// Set if the hosts generate load together.
    agent_port: Option<u16>,
    timeline: Option<Timeline>,
}

impl Campaign {
    /// Reads the options.
    ///
    /// # Errors
    /// An option is invalid, or a local operation fails.
    pub fn from_matches(matches: &ArgMatches) -> Result<Self> {
        let inventory = Inventory::from_matches(matches)?;
        let plan = matches.get_one::<String>("plan").expect("it is required");
        let words = matches.get_many::<String>("set").into_iter().flatten();
        let (servers, plan_text) = (servers(&inventory)?, plan_text(plan)?);
        words.clone().try_for_each(|change| check_change(change))?;
        if plan_text.as_deref().is_some_and(has_cluster_settings) {
            eprintln!("warning: {plan}: the testbed does not apply [cluster]; {NODE_SETTINGS_HINT}");
        }
        Ok(Self {
            from: from(&inventory, matches)?,
            is_whole: servers.len() == inventory.hosts.len(),
            servers,
            directory: inventory::local_dir(matches),
            plan: plan_name(plan)?,
            plan_text,
            words: words.flat_map(|change| ["--set".to_owned(), change.clone()]).collect(),
            program: matches.get_one::<String>("program").expect("it has a default").clone(),
            limit: Duration::from_secs(*matches.get_one::<u64>("limit").expect("it has a default")),
            at_once: inventory::at_once(matches),
            sweep: None,
            variant: None,
            seed: None,
            agent_port: matches.get_one("agent-port").copied().filter(|_| matches.get_flag("together")),
            inventory,
            timeline: None,
        })
    }

    /// Adds the faults of `--timeline`. If there are any, a signal lets the run undo them before the process ends.
    ///
    /// # Errors
    /// An entry is invalid, or cannot work on these hosts.
    pub fn with_timeline(self, matches: &ArgMatches) -> Result<Self> {
        let timeline = Timeline::from_matches(matches, &self.targets(), self.limit)?;
        if let Some(timeline) = &timeline {
            if self.agent_port.is_none() && 1 < self.from.len() {
                timeline.check_repeatable()?;
            }
            interrupt::defer();
        }
        Ok(Self { timeline, ..self })
    }

    /// The inventory of the nodes under test. In a sweep, those are the first hosts.
    pub fn targets(&self) -> Inventory {
        let count = if self.sweep.is_some() { self.servers.len() } else { self.inventory.hosts.len() };
        Inventory { hosts: self.inventory.hosts[..count].to_vec(), ..self.inventory.clone() }
    }

    /// A copy whose runs record that their nodes have this `name=value`, if any, and whose load has this seed unless the plan
    /// sets one.
    pub fn with_variant(&self, variant: Option<String>, seed: u64) -> Self {
        let plan = text::decode_lossy(self.plan_text.as_deref().unwrap_or_default()).parse::<toml::Table>();
        let has_seed = plan.is_ok_and(|plan| plan.contains_key("seed"))
            || self.words.iter().any(|it| it.starts_with("seed="));
        Self { variant, seed: (!has_seed).then_some(seed), ..self.clone() }
    }

    /// Has the first load host's test client check the plan and `--set`, without sending load.
    ///
    /// # Errors
    /// The test client's message.
    pub fn check_plan(&self, fleet: &Fleet) -> Result<()> {
        let host = &self.inventory.hosts[self.from[0]];
        let plan = if self.plan_text.is_some() { "/dev/stdin" } else { &self.plan };
        let program = Path::new(".").join(&self.program).display().to_string();
        let words =
            [&program, "run", plan, "--dry-run"].into_iter().chain(self.words.iter().map(String::as_str));
        let script =
            format!("cd {} && cat | {}", quoted(&host.dir), words.map(quoted).collect::<Vec<_>>().join(" "));
        match fleet.run(host, &script, self.plan_text.as_deref().unwrap_or_default(), SHORT_DEADLINE) {
            Err(HostError::Failed { status: Some(2), last_line }) => {
                bail!("{}", last_line.replace("/dev/stdin", &format!("plan {}", self.plan)))
            }
            checked => checked.map(drop).with_context(|| host.name.clone()),
        }
    }

    /// A copy for one step of the sweep that began at `started`. It targets the first `hosts` nodes, and uses
    /// `plan_text` if given.
    pub fn in_sweep(&self, started: u64, hosts: usize, plan_text: Option<String>) -> Self {
        Self {
            servers: self.servers[..hosts].to_vec(),
            plan_text: plan_text.map(String::into_bytes).or_else(|| self.plan_text.clone()),
            sweep: Some(started),
            ..self.clone()
        }
    }

    /// Runs the plan from `hosts`, in turn or together. Returns the run's record with the known outcomes.
    ///
    /// # Errors
    /// A local file cannot be written, or a host's time zone is invalid.
    pub fn perform(&self, fleet: &Fleet, hosts: &[usize]) -> Result<Run> {
        let started = when::now_unix_seconds();
        let hosts: Vec<&Host> = hosts.iter().map(|at| &self.inventory.hosts[*at]).collect();
        let turns = if self.agent_port.is_some() { &hosts[..1] } else { &hosts[..] };
        let mut run = self.record(started, turns)?;
        run.save(&self.directory)?;
        let order = self.order(&run.id);
        eprintln!("run {}; if interrupted, get the results with: violet-testbed fetch {}", run.id, run.id);
        let mut setup = Setup::gather(fleet, &self.inventory, self.at_once);
        setup.save(&self.directory, Subject::Run(&run.id))?;
        let mut in_progress = self.in_progress(fleet);
        if in_progress.is_none() {
            // A run whose command was killed may have left its timeline. A host that fails here is reported as lost.
            fleet.on_all(&setup.reached(&self.inventory), self.at_once, |host| {
                timeline::halt_player(fleet, host, None)
            });
        }
        for (turn, host) in turns.iter().enumerate() {
            run.from[turn].ending = match (&in_progress, self.agent_port) {
                (Some(other), _) => Ending::not_started(other),
                (None, Some(port)) => self.perform_together(fleet, &hosts, port, &mut run, &mut setup)?,
                (None, None) => self.perform_from(fleet, host, &order, &mut setup)?,
            };
            if run.from[turn].ending == Ending::Open {
                in_progress = Some(format!("the run from {} may still be in progress", host.name));
            }
        }
        run.save(&self.directory)?;
        let end = Setup::gather(fleet, &self.inventory, self.at_once);
        setup.finish(&end, &self.directory);
        planned_ends::excuse(&mut setup, &run, &self.directory);
        setup.add_clocks(fleet, turns);
        setup.save(&self.directory, Subject::Run(&run.id))?;
        memory::fetch(fleet, &end.reached(&self.inventory), self.at_once, &self.directory)?;
        run_memory::save(&self.directory, &run)?;
        Ok(run)
    }

    /// Records a run that could not start, so that the report shows the gap.
    pub fn skip(&self, reason: &str) -> Result<()> {
        let mut run = self.record(when::now_unix_seconds(), &[&self.inventory.hosts[self.from[0]]])?;
        run.from[0].ending = Ending::not_started(reason);
        run.save(&self.directory)
    }

    /// Describes a run that is already in progress on any host, since concurrent runs would spoil each other's results.
    /// Unreachable hosts are ignored.
    fn in_progress(&self, fleet: &Fleet) -> Option<String> {
        let hosts = self.inventory.all();
        let all = fleet.on_all(&hosts, hosts.len(), |host| on_host::in_progress(fleet, host));
        all.iter().find_map(|(host, runs)| {
            let run = runs.as_ref().ok()?.first()?;
            let id = run.split(' ').nth(1).unwrap_or_default();
            Some(format!(
                "{run} is in progress on {}; stop it with 'violet-testbed fetch --end {id}'",
                host.name
            ))
        })
    }

    /// Runs the plan from the first of `hosts`, with an agent on each. Fewer agents would be another experiment, so all
    /// must start.
    fn perform_together(
        &self,
        fleet: &Fleet,
        hosts: &[&Host],
        port: u16,
        run: &mut Run,
        setup: &mut Setup,
    ) -> Result<Ending> {
        let mut order = Order { token: files::new_secret()?, ..self.order(&run.id) };
        let starts = fleet.on_all(hosts, hosts.len(), |host| agents::start(fleet, host, &order, port));
        let addresses: Result<Vec<_>, _> = starts
            .into_iter()
            .map(|(host, start)| start.map_err(|error| format!("the agent on {}: {error}", host.name)))
            .collect();
        let ending = match addresses {
            Ok(addresses) => {
                let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
                order.words.extend(["--token-file", "-", "--agents", &list.join(",")].map(str::to_owned));
                run.agents = hosts.iter().map(|host| host.name.clone()).zip(addresses).collect();
                run.save(&self.directory).and_then(|()| self.perform_from(fleet, hosts[0], &order, setup))
            }
            Err(reason) => Ok(Ending::not_started(reason)),
        };
        print_failures(&fleet.on_all(hosts, hosts.len(), |host| agents::stop(fleet, host, &order)));
        ending
    }

    /// Runs the plan from one host and returns the outcome. `Ending::Open` means that contact with the host was lost.
    fn perform_from(&self, fleet: &Fleet, host: &Host, order: &Order, setup: &mut Setup) -> Result<Ending> {
        if interrupt::pending().is_some() {
            return Ok(Ending::not_started("interrupted"));
        }
        let director =
            match self.timeline.as_ref().map(|it| it.prepare(fleet, &self.inventory, host)).transpose() {
                Ok(director) => director,
                Err(error) => return Ok(Ending::not_started(format!("--timeline: {error:#}"))),
            };
        if let Some(timeline) = &self.timeline {
            // `fetch` finds this if the process is killed. Otherwise the end of the run replaces it.
            let unfinished = Setup { open_timeline: timeline.lines(), ..setup.clone() };
            unfinished.save(&self.directory, Subject::Run(&order.id))?;
        }
        match on_host::start(fleet, host, order) {
            Ok(()) => {}
            // It is not known whether the run has begun.
            Err(error @ (HostError::Broken | HostError::TimedOut(_))) => return Ok(lost(host, &error)),
            Err(error) => return Ok(Ending::not_started(error)),
        }
        let tell = |line: &str| eprintln!("{}: {line}", host.name);
        let wait = || on_host::wait(fleet, host, &order.id, tell);
        let waited = match director {
            Some(director) => director.play_during(&order.id, setup, wait),
            None => wait(),
        };
        match waited.and_then(|()| on_host::fetch(fleet, host, &order.id)) {
            Ok(Some(run_output)) => Ok(keep(&self.directory, &order.id, &host.name, &run_output)?),
            Ok(None) => Ok(Ending::Failed("the run's directory no longer exists on the host".to_owned())),
            Err(error) => Ok(lost(host, &error)),
        }
    }

    fn record(&self, started_unix_seconds: u64, hosts: &[&Host]) -> Result<Run> {
        let from = hosts.iter().map(|host| {
            let zone = zone::of(host)?;
            Ok(From {
                name: host.name.clone(),
                site: host.site.clone().unwrap_or_else(|| host.name.clone()),
                region: host.region.clone().unwrap_or_default(),
                local_minutes: zone.map(|zone| zone::minutes_ahead(&zone, started_unix_seconds)),
                ending: Ending::Open,
            })
        });
        Ok(Run {
            layout: LAYOUT,
            id: self.free_id(started_unix_seconds),
            plan: self.plan.clone(),
            started_unix_seconds,
            servers: self.servers.clone(),
            from: from.collect::<Result<Vec<From>>>()?,
            agents: BTreeMap::new(),
            fault: None,
            sweep: self.sweep,
            variant: self.variant.clone(),
        })
    }

    /// Returns a run id that is unused locally. It may need a suffix, because two runs can start in the same second.
    fn free_id(&self, started: u64) -> String {
        let id = format!("{}-{}", when::in_name(started), self.plan);
        let is_free = |id: &String| !self.directory.join("runs").join(id).exists();
        let more = (2..).map(|number| format!("{id}-{number}"));
        std::iter::once(id.clone()).chain(more).find(is_free).expect("numbers do not end")
    }

    fn order(&self, id: &str) -> Order {
        let servers: Vec<String> = self.servers.iter().map(|server| server.address.to_string()).collect();
        let plan = if self.plan_text.is_some() { format!("runs/{id}/plan.toml") } else { self.plan.clone() };
        let (result, load_start) =
            (format!("runs/{id}/result.json"), format!("--load-start-file=runs/{id}/{LOAD_START_FILE}"));
        let words =
            ["run", &plan, "--servers", &servers.join(","), "--json", &result, "--failover", &load_start];
        let of_timeline = self.timeline.iter().flat_map(|it| it.test_client_flags(&self.servers));
        Order {
            id: id.to_owned(),
            plan_text: self.plan_text.clone().unwrap_or_default(),
            token: String::new(),
            words: words
                .map(str::to_owned)
                .into_iter()
                .chain(self.words.clone())
                .chain(self.seed.map(|seed| format!("--seed={seed}")))
                .chain(of_timeline)
                .collect(),
            program: self.program.clone(),
            limit: self.limit,
        }
    }
}

/// Runs `run`.
///
/// # Errors
/// An option is invalid, or a local operation fails.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let campaign = Campaign::from_matches(matches)?.with_timeline(matches)?;
    let fleet = Fleet::new()?;
    let run = campaign.perform(&fleet, &campaign.from)?;
    let has_passed = tell(&campaign.directory, &run) && campaign.is_whole;
    Ok(ExitCode::from(interrupt::pending().unwrap_or(u8::from(!has_passed))))
}

/// Prints how a run went, failures on stderr. Returns whether it ran everywhere and its verdict is no failure.
#[must_use]
pub fn tell(directory: &Path, run: &Run) -> bool {
    for from in &run.from {
        match &from.ending {
            Ending::Failed(reason) => eprintln!("{}: {reason}", from.name),
            Ending::Open => {
                eprintln!(
                    "{}: may still be in progress; check with 'violet-testbed fetch {}'",
                    from.name, run.id
                );
            }
            Ending::Ended(0) => {}
            Ending::Ended(status) => {
                let out = run.folder(directory).join(&from.name).join("out");
                // Status 2 means that the test client could not start, and its last line says why.
                let said = std::fs::read_to_string(&out).ok().filter(|_| *status == 2);
                let why = said.as_ref().and_then(|said| said.lines().last()).unwrap_or_default();
                let colon = if why.is_empty() { "" } else { ": " };
                eprintln!(
                    "{}: the test client exited with status {status}{colon}{why}; see {}",
                    from.name,
                    out.display()
                );
            }
        }
    }
    let has_passed = overview::print(directory, run);
    println!("Saved to {}", run.folder(directory).display());
    // The verdict has judged a status of 1.
    has_passed && run.from.iter().all(|from| matches!(from.ending, Ending::Ended(0 | 1)))
}

/// Saves a host's downloaded output and result in the run's folder, and returns its outcome.
///
/// # Errors
/// The file that could not be written.
pub fn keep(directory: &Path, id: &str, host: &str, run_output: &RunOutput) -> Result<Ending> {
    let folder = directory.join("runs").join(id).join(host);
    files::write(&folder.join("out"), &run_output.out)?;
    if !run_output.result.is_empty() {
        files::write(&folder.join("result.json"), &run_output.result)?;
    }
    Ok(run_output.ending.clone())
}

/// Prints why contact with a host was lost, and returns the unknown outcome.
fn lost(host: &Host, error: &HostError) -> Ending {
    eprintln!("{}: {error}", host.name);
    Ending::Open
}

/// The inventory indices of the hosts that generate load.
fn from(inventory: &Inventory, matches: &ArgMatches) -> Result<Vec<usize>> {
    ensure!(!inventory.hosts.is_empty(), "the inventory has no hosts");
    if matches.get_flag("from-regions") {
        let is_first = |at: &usize| {
            let region = &inventory.hosts[*at].region;
            inventory.hosts[..*at].iter().all(|before| before.region != *region)
        };
        return Ok((0..inventory.hosts.len()).filter(is_first).collect());
    }
    let Some(names) = matches.get_many::<String>("from") else {
        return Ok(if matches.get_flag("together") { (0..inventory.hosts.len()).collect() } else { vec![0] });
    };
    let place = |name: &String| {
        let known: Vec<&str> = inventory.hosts.iter().map(|host| host.name.as_str()).collect();
        let place = known.iter().position(|host| host == name);
        place.with_context(|| format!("--from: unknown host '{name}'; hosts: {}", known.join(", ")))
    };
    let mut places: Vec<usize> = names.map(place).collect::<Result<_>>()?;
    places.sort_unstable();
    places.dedup();
    Ok(places)
}

/// The nodes whose addresses resolve. The others are reported on stderr.
fn servers(inventory: &Inventory) -> Result<Vec<Server>> {
    let mut servers = Vec::new();
    for host in &inventory.hosts {
        match host.node() {
            Ok(address) => servers.push(Server {
                name: host.name.clone(),
                address,
                site: host.site.clone().unwrap_or_else(|| host.name.clone()),
                region: host.region.clone().unwrap_or_default(),
            }),
            Err(failure) => eprintln!("{failure:#}"),
        }
    }
    ensure!(
        !servers.is_empty(),
        "no node in the inventory has a known address; run 'violet-testbed inventory check'"
    );
    Ok(servers)
}

/// Refuses a `--set` that is meant for the nodes.
fn check_change(change: &str) -> Result<()> {
    let name = change.split('=').next().unwrap_or_default().trim();
    let is_for_nodes = name == "settings" || Setting::named(name).is_ok();
    ensure!(!is_for_nodes, "--set {change}: here --set changes the plan; {NODE_SETTINGS_HINT}");
    Ok(())
}

/// Whether a plan has settings for nodes that it starts itself.
fn has_cluster_settings(plan: &[u8]) -> bool {
    let plan: toml::Table = text::decode_lossy(plan).parse().unwrap_or_default();
    plan.get("cluster").is_some_and(|cluster| cluster.get("settings").or(cluster.get("data")).is_some())
}

fn is_file(plan: &str) -> bool {
    plan.contains(['/', '.'])
}

/// The plan's name or file stem, validated for use in a run id.
fn plan_name(plan: &str) -> Result<String> {
    let stem =
        if is_file(plan) { Path::new(plan).file_stem().and_then(|stem| stem.to_str()) } else { Some(plan) };
    match stem.filter(|stem| on_host::is_id(stem) && stem.len() <= 50) {
        Some(stem) => Ok(stem.to_owned()),
        None => bail!("plan {plan}: invalid name; use up to 50 letters, digits, '-' and '_'"),
    }
}

fn plan_text(plan: &str) -> Result<Option<Vec<u8>>> {
    if !is_file(plan) {
        return Ok(None);
    }
    let read = text::read_bytes(Path::new(plan), PLAN_BYTES_MAX);
    Ok(Some(read.with_context(|| format!("cannot read the plan {plan}"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_cannot_be_looked_up_keeps_no_other_node_from_being_asked() {
        let hosts = vec![Host::new("a", "name.invalid"), Host::new("b", "127.0.0.1")];
        let inventory =
            |hosts| Inventory { path: "i".into(), gossip: None, settings: Default::default(), hosts };
        let known = servers(&inventory(hosts.clone())).unwrap();
        assert_eq!(known.iter().map(|server| server.name.as_str()).collect::<Vec<_>>(), ["b"]);
        assert!(servers(&inventory(hosts[..1].to_vec())).is_err());
    }
}
