//! `violet-testbed start`, `stop`, `status` and `restart`: the nodes of all hosts.
//!
//! Each is one command over ssh that calls this very program on the host ([`on_host`]), where a keeper ([`keeper`])
//! starts the node and writes its log. Start and stop hold the host's lock, so two people do not work on one host at
//! the same time. The cluster's key is made once, kept on this machine (mode 0600), and sent by standard input.

mod admission;
mod describe;
pub mod given;
mod keeper;
pub mod on_host;
mod player;
mod rolling;
pub mod scratch;

use crate::campaign::runs_script;
use crate::deploy::force;
use crate::files::new_secret;
use crate::inventory::{Host, Inventory, OWN_SETTINGS, aligned, args, at_once, local_dir};
use crate::remote::{
    Fleet, HostError, Output, PerHost, SHORT_DEADLINE, locked, locked_if_possible, on_host_script, owner,
    print_failures,
};
use admission::Admission;
use anyhow::{Context, Result, bail};
use clap::{Arg, ArgAction, ArgMatches, Command};
use given::{Given, LOCKED_SETTINGS};
use on_host::{StartRequest, Started, Status};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

pub use on_host::LogLine;

/// Defines the `start` subcommand.
#[must_use]
pub fn start_command() -> Command {
    Command::new("start")
        .about("Start a node on every host and wait until each is ready")
        .after_help(
            "The nodes serve only the inventory's hosts, this machine if it connects to them\n\
             directly, and clients with the cluster key. To choose others, replace that list\n\
             with --set allow-clients=NETWORK,…",
        )
        .args(args())
        .args(node_args())
        .arg(force())
}

/// Defines the `stop` subcommand.
#[must_use]
pub fn stop_command() -> Command {
    Command::new("stop").about("Stop the node on every host").args(args()).arg(force())
}

/// Defines the `status` subcommand.
#[must_use]
pub fn status_command() -> Command {
    let json =
        Arg::new("json").long("json").help("Print JSON, one object per host.").action(ArgAction::SetTrue);
    Command::new("status").about("Show the status of every node").args(args()).arg(json)
}

/// Defines the `restart` subcommand.
#[must_use]
pub fn restart_command() -> Command {
    Command::new("restart")
        .about("Restart the node on every host")
        .args(args())
        .args(node_args())
        .arg(force())
        .arg(
            Arg::new("rolling")
                .long("rolling")
                .help(
                    "Restart one host at a time, waiting until each node sees all members and has \
                 finished syncing.",
                )
                .action(ArgAction::SetTrue),
        )
        .arg(
            Arg::new("settle-seconds")
                .long("settle-seconds")
                .value_name("s")
                .help("With --rolling: how long to wait for a node to rejoin and finish syncing.")
                .default_value("120")
                .value_parser(clap::value_parser!(u64).range(1..)),
        )
}

fn node_args() -> [Arg; 4] {
    [
        Arg::new("locked")
            .long("locked")
            .help(
                "Set admin-commands=key and verify-source=on, overriding the inventory. Persists across restarts.",
            )
            .action(ArgAction::SetTrue),
        Arg::new("set")
            .long("set")
            .value_name("name=value")
            .help(
                "Set a node setting on every host, overriding the inventory; see 'violet serve --help'. \
             Every later start and restart keeps it, until --unset.",
            )
            .action(ArgAction::Append),
        Arg::new("unset")
            .long("unset")
            .value_name("name,…")
            .help("Remove settings of an earlier --set or --gossip.")
            .value_delimiter(',')
            .action(ArgAction::Append),
        Arg::new("gossip")
            .long("gossip")
            .value_name("preset")
            .help("Timeout preset for the failure detector; overrides the inventory.")
            .value_parser(["lan", "wan"]),
    ]
}

/// Runs `start`.
///
/// # Errors
/// Invalid input or a local failure. Failures on hosts are printed instead, and give exit status 1.
pub fn start(matches: &ArgMatches) -> Result<ExitCode> {
    let (plan, fleet) = (Plan::of(matches, Action::Start)?, Fleet::new()?);
    let plan = plan.admitting_hosts(&fleet, matches)?;
    let results = fleet.on_all(&plan.inventory.all(), at_once(matches), |host| plan.start(&fleet, host));
    let list = local_dir(matches).join("servers.txt");
    std::fs::write(&list, plan.addresses()).with_context(|| list.display().to_string())?;
    let failed = results.iter().filter(|(_, result)| result.is_err()).count();
    // Settings are saved only if a node started with them. Invalid ones would break the next start too.
    if failed < results.len() {
        plan.given.keep(&local_dir(matches))?;
        plan.announce();
    }
    println!("{} nodes started, {failed} failed; servers: {}", results.len() - failed, list.display());
    Ok(ExitCode::from(u8::from(!print_failures(&results))))
}

/// Runs `stop`.
///
/// # Errors
/// As [`start`].
pub fn stop(matches: &ArgMatches) -> Result<ExitCode> {
    let (inventory, fleet) = (Inventory::from_matches(matches)?, Fleet::new()?);
    let is_forced = matches.get_flag("force");
    let results = fleet.on_all(&inventory.all(), at_once(matches), |host| stop_node(&fleet, host, is_forced));
    let count =
        |was_there| results.iter().filter(|(_, result)| result.as_ref().ok() == Some(&was_there)).count();
    println!("{} nodes stopped, {} were not running", count(true), count(false));
    Ok(ExitCode::from(u8::from(!print_failures(&results))))
}

/// Runs `restart`.
///
/// # Errors
/// As [`start`].
pub fn restart(matches: &ArgMatches) -> Result<ExitCode> {
    let (plan, fleet) = (Plan::of(matches, Action::Restart)?, Fleet::new()?);
    let plan = plan.admitting_hosts(&fleet, matches)?;
    if matches.get_flag("rolling") {
        let seconds = matches.get_one::<u64>("settle-seconds").expect("the flag has a default");
        let settle_time_max = std::time::Duration::from_secs(*seconds);
        return rolling::restart(&plan, &fleet, settle_time_max, at_once(matches), &local_dir(matches));
    }
    let results = fleet.on_all(&plan.inventory.all(), at_once(matches), |host| plan.restart(&fleet, host));
    let failed = results.iter().filter(|(_, result)| result.is_err()).count();
    if failed < results.len() {
        plan.given.keep(&local_dir(matches))?;
        plan.announce();
    }
    println!("{} nodes restarted, {failed} failed", results.len() - failed);
    Ok(ExitCode::from(u8::from(!print_failures(&results))))
}

/// Runs `status`: 0 when every node runs, answers and counts the same members, else 1.
///
/// # Errors
/// As [`start`].
pub fn status(matches: &ArgMatches) -> Result<ExitCode> {
    let (inventory, fleet) = (Inventory::from_matches(matches)?, Fleet::new()?);
    let results = statuses(&fleet, &inventory.all(), at_once(matches));
    if matches.get_flag("json") {
        for (host, result) in &results {
            let value = match result {
                Ok(status) => serde_json::json!({ "host": host.name, "status": status }),
                Err(error) => serde_json::json!({ "host": host.name, "error": error.to_string() }),
            };
            println!("{value}");
        }
    } else {
        print!("{}", table(&results));
    }
    Ok(ExitCode::from(u8::from(!are_one_cluster(&results))))
}

/// Whether every node runs, answers, and counts the same members.
fn are_one_cluster(results: &PerHost<'_, Status>) -> bool {
    let counted =
        |result: &Result<Status, HostError>| result.as_ref().ok().and_then(|status| status.members_alive);
    let first = results.first().and_then(|(_, result)| counted(result));
    first.is_some() && results.iter().all(|(_, result)| counted(result) == first)
}

/// Queries the status of each host's node.
pub fn statuses<'a>(fleet: &Fleet, hosts: &[&'a Host], at_once: usize) -> PerHost<'a, Status> {
    fleet.on_all(hosts, at_once, |host| status_of(fleet, host))
}

fn status_of(fleet: &Fleet, host: &Host) -> Result<Status, HostError> {
    let output = fleet.run(host, &on_host_script(host, "status"), &[], SHORT_DEADLINE)?;
    read(&output.stdout)
}

fn stop_node(fleet: &Fleet, host: &Host, is_forced: bool) -> Result<bool, HostError> {
    // Stopping must work even on a full disk, where the lock file cannot be written.
    let script = locked_if_possible(host, "stop", is_forced, &changing_script(host, "stop"));
    answer(host, &fleet.run(host, &script, &[], SHORT_DEADLINE)?)
}

/// Like [`on_host_script`], but first prints the runs in progress, which starting or stopping the node would disturb.
fn changing_script(host: &Host, name: &str) -> String {
    runs_script(host) + &on_host_script(host, name)
}

/// Parses the JSON result of a [`changing_script`], and warns of the runs in progress.
fn answer<T: serde::de::DeserializeOwned>(host: &Host, output: &Output) -> Result<T, HostError> {
    let text = output.text();
    let (runs, answer) = text.rsplit_once('\n').unwrap_or(("", &text));
    runs.lines().for_each(|run| eprintln!("{}: {run} is in progress", host.name));
    read(answer.as_bytes())
}

fn read<T: serde::de::DeserializeOwned>(stdout: &[u8]) -> Result<T, HostError> {
    serde_json::from_slice(stdout).map_err(|error| HostError::Failed {
        status: Some(0),
        last_line: format!(
            "cannot parse the host's response ({error}); run 'violet-testbed deploy' to install this version"
        ),
    })
}

/// The subcommand whose arguments are read. Only `restart` has the flag `--rolling`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Start,
    Restart,
}

/// What the nodes are to be started with.
struct Plan {
    inventory: Inventory,
    /// The server list: one member per line, with its site. It includes the hosts that `--only` excludes.
    servers: String,
    key: String,
    settings: Vec<(String, String)>,
    admission: Admission,
    owner: String,
    is_forced: bool,
    given: Given,
}

impl Plan {
    fn of(matches: &ArgMatches, action: Action) -> Result<Self> {
        let inventory = Inventory::from_matches(matches)?;
        let whole = Inventory::read(&inventory.path)?;
        // A host whose name does not resolve is omitted here, so that the others can start. Its own start reports the
        // error.
        let members: Vec<String> = whole.hosts.iter().filter_map(member).collect();
        let (selected, is_start) = (inventory.hosts.len(), matches!(action, Action::Start));
        let mut plan = Self::new(inventory, &members, Given::of(matches, action)?, matches)?;
        // Half of the seed list or less would refuse items.
        let is_unset = plan.settings.iter().all(|(name, _)| name != "bootstrap-expect");
        if is_start && is_unset && (2..=members.len() / 2).contains(&selected) {
            plan.settings.push(("bootstrap-expect".into(), (selected / 2 + 1).to_string()));
        }
        Ok(plan)
    }

    fn new(inventory: Inventory, members: &[String], given: Given, matches: &ArgMatches) -> Result<Self> {
        let mut settings = inventory.settings.clone();
        if given.locked {
            settings.extend(LOCKED_SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        settings.extend(given.settings.clone());
        if let Some(gossip) = inventory.gossip.as_ref() {
            settings.entry("gossip".into()).or_insert_with(|| gossip.clone());
        }
        Ok(Self {
            servers: members.join("\n"),
            key: cluster_key(&local_dir(matches))?,
            settings: settings.into_iter().collect(),
            admission: Admission::default(),
            owner: owner(),
            is_forced: matches.get_flag("force"),
            given,
            inventory,
        })
    }

    /// Lets the nodes serve the inventory's hosts, unless the user has chosen their clients.
    fn admitting_hosts(self, fleet: &Fleet, matches: &ArgMatches) -> Result<Self> {
        Ok(Self { admission: Admission::gather(fleet, matches, &self.settings)?, ..self })
    }

    /// Prints the settings with which nodes have started.
    fn announce(&self) {
        let given = self.settings.iter().filter(|(_, value)| !value.is_empty());
        let given: String = given.map(|(name, value)| format!("{name}={value}, ")).collect();
        println!("settings: {given}{}defaults", if given.is_empty() { "" } else { "otherwise " });
    }

    /// The server list without sites, which any client can read.
    fn addresses(&self) -> String {
        let addresses = self.servers.lines().filter_map(|line| line.split(' ').next());
        addresses.map(|address| format!("{address}\n")).collect()
    }

    fn start(&self, fleet: &Fleet, host: &Host) -> Result<Started, HostError> {
        self.run(fleet, host, "start")
    }

    fn restart(&self, fleet: &Fleet, host: &Host) -> Result<Started, HostError> {
        self.run(fleet, host, "restart")
    }

    fn run(&self, fleet: &Fleet, host: &Host, name: &str) -> Result<Started, HostError> {
        let mut settings = BTreeMap::from_iter(self.settings.clone());
        settings.extend(self.admission.setting(host)?);
        let request = StartRequest {
            listen: host.listen().map_err(|error| HostError::local(&error))?,
            advertise: host.node().map_err(|error| HostError::local(&error))?,
            servers: self.servers.clone(),
            key: self.key.clone(),
            settings: settings.into_iter().collect(),
            owner: self.owner.clone(),
        };
        let request = serde_json::to_vec(&request).expect("texts and addresses are JSON");
        let script = locked(host, name, self.is_forced, &changing_script(host, name));
        let started: Started = answer(host, &fleet.run(host, &script, &request, 2 * SHORT_DEADLINE)?)?;
        started.notice.iter().for_each(|notice| eprintln!("{}: {notice}", host.name));
        Ok(started)
    }
}

/// A host's node as a line of the list of servers; none when its address cannot be found.
fn member(host: &Host) -> Option<String> {
    let address = host.node().ok()?;
    Some(match &host.site {
        Some(site) => format!("{address} {site}"),
        None => address.to_string(),
    })
}

/// The cluster's key: made on the first start and kept.
fn cluster_key(dir: &Path) -> Result<String> {
    std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
    let path = dir.join("cluster.key");
    match std::fs::read_to_string(&path) {
        Ok(key) if 16 <= key.len() && key.len() <= 4_096 => return Ok(key),
        Ok(key) => bail!("{}: {} bytes; allowed: 16 to 4096", path.display(), key.len()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error).context(path.display().to_string()),
    }
    let key = new_secret()?;
    keeper::write_private(&path, key.as_bytes())?;
    Ok(key)
}

fn table(results: &PerHost<'_, Status>) -> String {
    let head = [
        "host",
        "state",
        "version",
        "release",
        "uptime",
        "members",
        "settled",
        "requests",
        "MiB",
        "last error",
    ];
    let mut rows = vec![head.map(str::to_owned)];
    for (host, result) in results {
        rows.push(match result {
            Ok(status) => row(host, status),
            Err(error) => {
                let mut row = [(); 10].map(|()| "-".to_owned());
                row[0].clone_from(&host.name);
                row[1] = "?".into();
                row[9] = error.to_string();
                row
            }
        });
    }
    aligned(&rows)
}

fn row(host: &Host, status: &Status) -> [String; 10] {
    let text = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let members = status.members_alive.zip(status.members).map(|(alive, all)| format!("{alive}/{all}"));
    [
        host.name.clone(),
        status.state.clone(),
        text(status.version.as_ref().and_then(|version| version.split(' ').nth(1)).map(str::to_owned)),
        text(status.release.as_ref().map(|release| release.chars().take(8).collect())),
        text(status.uptime_seconds.map(duration)),
        text(members),
        text(status.is_settled.map(|is_settled| if is_settled { "yes" } else { "no" }.into())),
        text(status.requests.map(|requests| requests.to_string())),
        text(status.memory_mib.map(|memory| format!("{memory:.1}"))),
        text(status.last_error.clone()),
    ]
}

/// Formats a duration in a suitable unit.
fn duration(seconds: f64) -> String {
    match seconds {
        s if s < 100.0 => format!("{s:.0} s"),
        s if s < 6_000.0 => format!("{:.0} min", s / 60.0),
        s if s < 172_800.0 => format!("{:.1} h", s / 3_600.0),
        s => format!("{:.1} days", s / 86_400.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_count_differently_are_not_one_cluster() {
        let host = Host::new("one", "h");
        let node = |members_alive| (&host, Ok(Status { members_alive, ..Status::default() }));
        assert!(are_one_cluster(&vec![node(Some(2)), node(Some(2))]));
        assert!(!are_one_cluster(&vec![node(Some(2)), node(Some(3))]));
        assert!(!are_one_cluster(&vec![node(None), node(None)]));
        assert!(!are_one_cluster(&vec![node(Some(2)), (&host, Err(HostError::WrongKey))]));
    }

    #[test]
    fn runs_are_told_apart_from_the_answer() {
        let host = Host::new("one", "h");
        let said = |text: &str| Output { stdout: text.into(), stderr: Vec::new() };
        assert_eq!(answer::<bool>(&host, &said("true\n")), Ok(true));
        assert_eq!(answer::<bool>(&host, &said("run 1-x of me@box\nfalse\n")), Ok(false));
    }

    #[test]
    fn members_stand_with_their_sites() {
        let mut host = Host::new("one", "10.0.0.1");
        assert_eq!(member(&host).as_deref(), Some("10.0.0.1:4410"));
        host.site = Some("fra".into());
        assert_eq!(member(&host).as_deref(), Some("10.0.0.1:4410 fra"));
    }

    #[test]
    fn settings_persist_until_they_are_unset_and_locked_until_a_full_start_without_it() {
        let dir = tempfile::tempdir().unwrap();
        let inventory = dir.path().join("inventory.toml");
        let text = "[node.settings]\nadmin-commands = 'open'\nallow-clients = ['127.0.0.1', '::1']\n\
                    [[host]]\nname = 'a'\nhost = '127.0.0.1'";
        std::fs::write(&inventory, text).unwrap();
        let check = |command: Command, flags: &[&str]| {
            let common = ["x", "-i", inventory.to_str().unwrap(), "--dir", dir.path().to_str().unwrap()];
            let action = if command.get_name() == "start" { Action::Start } else { Action::Restart };
            let plan = Plan::of(&command.get_matches_from([&common, flags].concat()), action).unwrap();
            plan.given.keep(dir.path()).unwrap();
            plan.settings.iter().map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(check(start_command(), &["--set", "verify-source=off"]), "open 127.0.0.1,::1 off");
        assert_eq!(check(restart_command(), &["--locked"]), "key 127.0.0.1,::1 on");
        assert_eq!(check(restart_command(), &["--set", "replicas=2"]), "key 127.0.0.1,::1 2 on");
        assert_eq!(check(start_command(), &["--only", "a"]), "key 127.0.0.1,::1 2 on");
        assert_eq!(check(restart_command(), &["--set", "workers=7"]), "key 127.0.0.1,::1 2 on 7");
        assert_eq!(check(start_command(), &["--unset", "replicas,admin"]), "open 127.0.0.1,::1 7");
    }

    #[test]
    fn the_key_is_made_once() {
        let dir = tempfile::tempdir().unwrap();
        let key = cluster_key(dir.path()).unwrap();
        assert_eq!((key.len(), cluster_key(dir.path()).unwrap()), (64, key.clone()));
        std::fs::write(dir.path().join("cluster.key"), "short").unwrap();
        assert!(cluster_key(dir.path()).unwrap_err().to_string().ends_with("5 bytes; allowed: 16 to 4096"));
    }

    #[test]
    fn a_host_that_is_not_reached_is_a_line_of_the_table() {
        let (one, two) = (Host::new("one", "h"), Host::new("two", "h"));
        let status = Status { state: "running".into(), uptime_seconds: Some(7_200.0), ..Status::default() };
        let built = Status { version: Some("violet 0.3.0 (3fe5909d)".into()), ..Status::default() };
        assert_eq!(row(&one, &built)[2], "0.3.0");
        let text = table(&vec![(&one, Ok(status)), (&two, Err(HostError::DiskFull))]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].starts_with("one   running  -        -        2.0 h"), "{text}");
        assert!(
            lines[2].starts_with("two   ?")
                && lines[2].ends_with("disk full: free up space in the host's dir"),
            "{text}"
        );
    }
}
