//! `--timeline`: faults that are timed from the start of a run's first measured load. This file reads and checks them, and
//! [`director`] has them applied.

mod director;
pub mod messages;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches};
use violet_link::{Control, Roster};

pub use self::director::halt_player;
use self::messages::Action;
use super::record::Server;
use crate::emulation::Emulation;
use crate::inventory::Inventory;

/// The most entries of a timeline.
const ENTRIES_MAX: usize = 1_000;
const NODE_COMMANDS: [(&str, Action); 4] = [
    ("crash", Action::Crash),
    ("start", Action::Start),
    ("pause", Action::Pause),
    ("resume", Action::Resume),
];
const LINK_COMMANDS: [&str; 9] =
    ["partition", "oneway", "isolate", "heal", "set", "bad", "limit", "scale", "reset"];

/// Defines `--timeline`.
pub fn arg() -> Arg {
    Arg::new("timeline").long("timeline").value_name("TIME COMMAND").action(ArgAction::Append).help(
        "Apply a fault at this time after the start of the first measured load, such as '10s crash n2'. Repeat it for \
         more. crash, start, pause and resume act on the nodes of inventory hosts; link commands need the emulator.",
    )
}

/// The faults of a run.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// In order of time.
    entries: Vec<Entry>,
    /// The emulator's control socket; empty on real hosts.
    control: PathBuf,
    /// The run's time limit.
    limit: Duration,
}

#[derive(Clone, Debug)]
struct Entry {
    at: Duration,
    /// The command as reports show it.
    text: String,
    fault: Fault,
}

#[derive(Clone, Debug)]
enum Fault {
    /// An action on the nodes of these hosts.
    Nodes(Action, BTreeSet<String>),
    Link(Control),
}

/// The state of a node between two entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    Paused,
    Down,
}

impl Timeline {
    /// Reads the flag; `None` if it is not given.
    ///
    /// # Errors
    /// An entry is invalid, or cannot work on these hosts.
    pub fn from_matches(
        matches: &ArgMatches,
        inventory: &Inventory,
        limit: Duration,
    ) -> Result<Option<Self>> {
        let Some(lines) = matches.get_many::<String>("timeline") else { return Ok(None) };
        Self::of_lines(lines, inventory, limit).context("--timeline").map(Some)
    }

    /// Reads entries as the flag or [`Self::lines`] gives them.
    ///
    /// # Errors
    /// As [`Self::from_matches`].
    pub fn of_lines<'a>(
        lines: impl Iterator<Item = &'a String>,
        inventory: &Inventory,
        limit: Duration,
    ) -> Result<Self> {
        let hosts: Vec<&str> = inventory.hosts.iter().map(|host| host.name.as_str()).collect();
        let lines: Vec<&str> = lines.map(String::as_str).collect();
        Self::parse(&lines, &hosts, Emulation::read(inventory).as_ref(), limit)
    }

    /// The entries in order, as text.
    pub fn lines(&self) -> Vec<String> {
        self.entries.iter().map(|entry| format!("{}s {}", entry.at.as_secs_f64(), entry.text)).collect()
    }

    fn parse(lines: &[&str], hosts: &[&str], emulator: Option<&Emulation>, limit: Duration) -> Result<Self> {
        ensure!(lines.len() <= ENTRIES_MAX, "{} entries; allowed: up to {ENTRIES_MAX}", lines.len());
        let read = |line: &&str| {
            Entry::parse(line, hosts, emulator.map(|it| &it.roster), limit)
                .with_context(|| format!("'{line}'"))
        };
        let mut entries: Vec<Entry> = lines.iter().map(read).collect::<Result<_>>()?;
        // The sort is stable, so simultaneous entries keep their order.
        entries.sort_by_key(|entry| entry.at);
        let timeline =
            Self { entries, control: emulator.map(|it| it.control.clone()).unwrap_or_default(), limit };
        for host in timeline.hosts() {
            timeline.last_state(host, timeline.first_state(host))?;
        }
        Ok(timeline)
    }

    /// Checks that the timeline leaves the nodes as it needs them, so that it can be played for each load host.
    ///
    /// # Errors
    /// It leaves a node down, or starts one that was.
    pub fn check_repeatable(&self) -> Result<()> {
        for host in self.hosts() {
            let first = self.first_state(host);
            ensure!(
                (first == State::Down) == (self.last_state(host, first)? == State::Down),
                "--timeline repeats for each load host, so it needs both a crash and a start of {host}"
            );
        }
        Ok(())
    }

    /// The flags with which the test client expects the nodes' absence. A link command can
    /// silence any node; the testbed still finds those that have died.
    pub fn test_client_flags(&self, servers: &[Server]) -> Vec<String> {
        let hosts = self.hosts();
        let changes_links = self.entries.iter().any(|entry| matches!(entry.fault, Fault::Link(_)));
        let victims = servers.iter().filter(|server| changes_links || hosts.contains(server.name.as_str()));
        victims.map(|server| format!("--may-stop={}", server.address)).collect()
    }

    /// The hosts whose nodes it acts on.
    fn hosts(&self) -> BTreeSet<&str> {
        let of_entry = self.entries.iter().filter_map(|entry| match &entry.fault {
            Fault::Nodes(_, hosts) => Some(hosts),
            Fault::Link(_) => None,
        });
        of_entry.flatten().map(String::as_str).collect()
    }

    /// The actions on a host's node, each with the index of its entry.
    fn actions_on<'a>(&'a self, host: &'a str) -> impl Iterator<Item = (usize, Action)> + 'a {
        self.entries.iter().enumerate().filter_map(move |(index, entry)| match &entry.fault {
            Fault::Nodes(action, hosts) if hosts.contains(host) => Some((index, *action)),
            Fault::Nodes(..) | Fault::Link(_) => None,
        })
    }

    /// The state that a node must have before the timeline.
    fn first_state(&self, host: &str) -> State {
        match self.actions_on(host).next() {
            Some((_, Action::Start)) => State::Down,
            _ => State::Running,
        }
    }

    /// The state of a node after the timeline. It is an error if an entry would find the node in the wrong one.
    fn last_state(&self, host: &str, first: State) -> Result<State> {
        self.actions_on(host).try_fold(first, |state, (index, action)| match (state, action) {
            (State::Running | State::Paused, Action::Crash) => Ok(State::Down),
            (State::Running, Action::Pause) => Ok(State::Paused),
            (State::Down, Action::Start) | (State::Paused, Action::Resume) => Ok(State::Running),
            _ => {
                let (Entry { at, text, .. }, state) =
                    (&self.entries[index], format!("{state:?}").to_lowercase());
                bail!("'{text}' at {at:?} cannot apply, because the node on {host} would be {state}")
            }
        })
    }
}

impl Entry {
    fn parse(line: &str, hosts: &[&str], roster: Option<&Roster>, limit: Duration) -> Result<Self> {
        let (at, command) = violet_link::Timeline::split(line)?;
        ensure!(at < limit, "it is after the run's --limit of {} s", limit.as_secs());
        let (verb, targets) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
        if LINK_COMMANDS.contains(&verb) {
            let roster = roster.context(
                "link commands need the emulator; on real hosts, use crash, start, pause and resume",
            )?;
            let control = Control::parse(command, roster)?;
            return Ok(Self { at, text: control.to_string(), fault: Fault::Link(control) });
        }
        let Some((_, action)) = NODE_COMMANDS.iter().find(|(name, _)| *name == verb) else {
            bail!(
                "unknown command '{verb}'; allowed: crash, start, pause, resume, {}",
                LINK_COMMANDS.join(", ")
            );
        };
        let mut names = BTreeSet::new();
        for word in targets.split([',', ' ']).filter(|word| !word.is_empty()) {
            ensure!(
                word == "*" || hosts.contains(&word),
                "unknown host '{word}'; hosts: {}",
                hosts.join(", ")
            );
            names.extend(
                hosts.iter().filter(|host| word == "*" || **host == word).map(|host| (*host).to_owned()),
            );
        }
        ensure!(!names.is_empty(), "name a host; hosts: {}", hosts.join(", "));
        let text = format!("{verb} {}", Vec::from_iter(names.iter().map(String::as_str)).join(","));
        Ok(Self { at, text, fault: Fault::Nodes(*action, names) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub fn parse(lines: &[&str], is_emulated: bool) -> Result<Timeline> {
        let mut emulator = Emulation::default();
        emulator.roster = Roster::of_nodes(3);
        Timeline::parse(
            lines,
            &["fra", "nyc"],
            Some(&emulator).filter(|_| is_emulated),
            Duration::from_secs(60),
        )
    }

    #[test]
    fn entries_are_sorted_and_name_inventory_hosts() {
        let timeline = parse(&["20s start *", "1.5s crash nyc, fra", "3s isolate n2"], true).unwrap();
        let texts: Vec<&str> = timeline.entries.iter().map(|entry| entry.text.as_str()).collect();
        assert_eq!(texts, ["crash fra,nyc", "isolate n2", "start fra,nyc"]);
        timeline.check_repeatable().unwrap();
        parse(&["1s pause fra"], false).unwrap().check_repeatable().unwrap();
        assert!(parse(&["1s crash fra"], false).unwrap().check_repeatable().is_err());
    }

    #[test]
    fn the_test_client_expects_the_silence_that_the_timeline_can_cause() {
        let servers = [("fra", 1), ("nyc", 2)].map(|(name, port)| Server {
            name: name.to_owned(),
            address: ([127, 0, 0, 1], port).into(),
            site: String::new(),
            region: String::new(),
        });
        let may_stop = |line| {
            let flags = parse(&[line], true).unwrap().test_client_flags(&servers);
            flags.iter().filter(|flag| flag.starts_with("--may-stop")).count()
        };
        assert_eq!(["1s crash nyc", "1s isolate n2"].map(may_stop), [1, 2]);
    }

    #[test]
    fn an_entry_that_cannot_work_is_refused() {
        for (lines, is_emulated, reason) in [
            (&["1s bad n2 loss=5%"][..], false, "need the emulator"),
            (&["1s bad n4 loss=5%"], true, "unknown target 'n4'"),
            (&["1s crash n2"], true, "unknown host 'n2'; hosts: fra, nyc"),
            (&["1s crash"], true, "name a host"),
            (&["1s kill fra"], true, "unknown command 'kill'"),
            (&["soon crash fra"], true, "not a valid duration"),
            (&["60s crash fra"], true, "--limit of 60 s"),
            (&["1s resume fra"], true, "fra would be running"),
            (
                &["2s pause fra", "1s crash fra"],
                true,
                "'pause fra' at 2s cannot apply, because the node on fra would be down",
            ),
            (&["1s heal"; ENTRIES_MAX + 1], true, "up to 1000"),
        ] {
            let error = format!("{:#}", parse(lines, is_emulated).unwrap_err());
            assert!(error.contains(reason), "{error}");
        }
    }
}
