//! Plays a timeline during one load host's turn, undoes what it leaves in force, and records when each entry took effect.
//!
//! Each host's player gets its entries as soon as the load's start is known. Link commands go to the
//! emulator from here, and are in its history.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use violet_link::Control;

use super::messages::{Account, Action, Part, Played};
use super::{Entry, Fault, State, Timeline};
use crate::campaign::on_host;
use crate::faults::Applied;
use crate::inventory::{Host, Inventory};
use crate::remote::{Fleet, HostError, SHORT_DEADLINE, interrupt, on_host_script, quoted};
use crate::setup::Setup;
use crate::when::now_precisely;

/// The interval between checks of the clock and of the run's end.
const POLL: Duration = Duration::from_millis(10);
/// The pause after a failed poll for the load's start.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Stands for the name of any run.
const ANY_RUN: &str = "";

/// A timeline whose hosts are ready for it.
pub struct Director<'a> {
    timeline: &'a Timeline,
    fleet: &'a Fleet,
    load_host: &'a Host,
    victims: Vec<&'a Host>,
    /// By how many seconds each host's clock is ahead of this machine's.
    ahead: BTreeMap<&'a str, f64>,
}

/// The players' logs by host, with their times on this machine's clock.
type Logs<'a> = BTreeMap<&'a str, Vec<Played>>;

impl Timeline {
    /// Checks the nodes and measures the clocks, before the run from `load_host` starts.
    ///
    /// # Errors
    /// A host is unreachable, or an entry would find its node in the wrong state.
    pub fn prepare<'a>(
        &'a self,
        fleet: &'a Fleet,
        inventory: &'a Inventory,
        load_host: &'a Host,
    ) -> Result<Director<'a>> {
        let victims: Vec<&Host> = self.hosts().into_iter().filter_map(|name| inventory.host(name)).collect();
        for (host, account) in fleet.on_all(&victims, victims.len(), |host| end_player(fleet, host, ANY_RUN))
        {
            let (name, account) = (&host.name, account.map_err(|error| anyhow!("{}: {error}", host.name))?);
            self.last_state(name, if account.is_running { State::Running } else { State::Down })?;
            ensure!(
                account.can_start || self.actions_on(name).all(|(_, action)| action != Action::Start),
                "{name} has no record of how its node starts; run 'violet-testbed restart' first"
            );
        }
        let mut hosts = victims.clone();
        hosts.extend((!hosts.iter().any(|host| host.name == load_host.name)).then_some(load_host));
        Ok(Director { timeline: self, fleet, load_host, ahead: clocks(fleet, &hosts)?, victims })
    }

    /// Ends the players of a run whose own command was killed. Returns the faults that they have applied, and the failures.
    ///
    /// # Errors
    /// A host is unreachable.
    pub fn recover(
        &self,
        fleet: &Fleet,
        inventory: &Inventory,
        id: &str,
    ) -> Result<(Vec<Applied>, Vec<String>)> {
        let victims: Vec<&Host> = self.hosts().into_iter().filter_map(|name| inventory.host(name)).collect();
        let (faults, mut failures) = self.collect(fleet, &victims, &clocks(fleet, &victims)?, id);
        if self.entries.iter().any(|entry| matches!(entry.fault, Fault::Link(_))) {
            failures.push(
                "the command that played it was killed, so link commands may be missing or still in force; send 'heal' and 'reset' with 'control'"
                    .into(),
            );
        }
        Ok((faults, failures))
    }

    /// Ends the players of a run. Returns the faults that they have applied, and the failures.
    fn collect(
        &self,
        fleet: &Fleet,
        victims: &[&Host],
        ahead: &BTreeMap<&str, f64>,
        id: &str,
    ) -> (Vec<Applied>, Vec<String>) {
        let (mut logs, mut failures) = (Logs::new(), Vec::new());
        for (host, account) in fleet.on_all(victims, victims.len(), |host| end_player(fleet, host, id)) {
            let name = host.name.as_str();
            match account {
                Ok(Account { mut played, .. }) => {
                    played.iter_mut().flat_map(|it| &mut it.outcome).for_each(|at| *at -= ahead[name]);
                    failures.extend(self.failures_on(name, &played));
                    logs.insert(name, played);
                }
                Err(error) => failures.push(format!(
                    "{name}: {error}; its faults are unknown, and a pause may last until --limit"
                )),
            }
        }
        ((0..self.entries.len()).filter_map(|index| self.applied(index, &logs)).collect(), failures)
    }

    /// When an entry took effect on the first of its hosts, and when the last one had recovered from it.
    fn applied(&self, index: usize, logs: &Logs<'_>) -> Option<Applied> {
        let Entry { text, fault: Fault::Nodes(action, _), .. } = &self.entries[index] else { return None };
        let time_of = |entry: usize| {
            let played = logs.values().flatten().filter(|it| it.entry == Some(entry));
            played.filter_map(|it| it.outcome.clone().ok()).reduce(f64::min)
        };
        let unix_seconds = time_of(index)?;
        // A crash or a pause lasts until the next action on the node.
        let ends = logs.values().filter_map(|log| {
            let place = log.iter().position(|it| it.entry == Some(index) && it.outcome.is_ok())?;
            let next = log[place + 1..].iter().find_map(|it| Some((it.entry, it.outcome.clone().ok()?)));
            Some(next.map(|(entry, at)| entry.and_then(time_of).unwrap_or(at)))
        });
        let until_unix_seconds = match action {
            Action::Start | Action::Resume => Some(unix_seconds),
            Action::Crash | Action::Pause => {
                ends.collect::<Option<Vec<f64>>>().and_then(|all| all.into_iter().reduce(f64::max))
            }
        };
        Some(Applied { command: text.clone(), unix_seconds, until_unix_seconds })
    }

    /// The entries on a host's node that failed or were not reached.
    fn failures_on(&self, host: &str, log: &[Played]) -> Vec<String> {
        let failed = log.iter().filter_map(|played| {
            let text =
                played.entry.and_then(|index| self.entries.get(index)).map_or("resume", |entry| &entry.text);
            Some(format!("'{text}' failed on {host}: {}", played.outcome.as_ref().err()?))
        });
        // The player ends a pause anyway.
        let missed = self.actions_on(host).filter(|(index, action)| {
            *action != Action::Resume && log.iter().all(|played| played.entry != Some(*index))
        });
        failed.chain(missed.map(|(index, _)| self.entries[index].too_late())).collect()
    }
}

impl Entry {
    fn too_late(&self) -> String {
        let subject =
            if matches!(self.fault, Fault::Link(_)) { "the run" } else { "the node was stopped or the run" };
        format!("{subject} ended before '{}' at {:?}", self.text, self.at)
    }
}

impl Director<'_> {
    /// Plays the timeline while `wait` waits for the run `id`. Adds its faults and its failures to `setup`.
    pub fn play_during<T>(&self, id: &str, setup: &mut Setup, wait: impl FnOnce() -> T) -> T {
        let is_over = AtomicBool::new(false);
        let goes_on = || !is_over.load(Ordering::SeqCst) && interrupt::pending().is_none();
        let (waited, (faults, mut failures)) = thread::scope(|scope| {
            let played = scope.spawn(|| self.play(id, &goes_on));
            let waited = wait();
            is_over.store(true, Ordering::SeqCst);
            (waited, played.join().expect("playing a timeline does not panic"))
        });
        failures.dedup();
        failures.iter().for_each(|failure| eprintln!("timeline: {failure}"));
        setup.faults.extend(faults);
        setup.timeline_failures.extend(failures);
        waited
    }

    /// Returns the faults on the nodes, and the failures. After a signal it undoes the faults at once, because a cut link may keep
    /// the run from being stopped.
    fn play(&self, id: &str, goes_on: &(dyn Fn() -> bool + Sync)) -> (Vec<Applied>, Vec<String>) {
        let Some(origin) = self.await_load(id, goes_on) else {
            return (Vec::new(), vec!["no measured load began, so no fault was applied".to_owned()]);
        };
        let begun =
            self.fleet.on_all(&self.victims, self.victims.len(), |host| self.begin_player(host, id, origin));
        let mut failures: Vec<String> = begun
            .iter()
            .filter_map(|(host, it)| Some(format!("{}: {}", host.name, it.as_ref().err()?)))
            .collect();
        failures.extend(self.play_links(origin, goes_on));
        let (faults, more) = self.timeline.collect(self.fleet, &self.victims, &self.ahead, id);
        (faults, [failures, more].concat())
    }

    /// The start of the first measured load, on this machine's clock.
    fn await_load(&self, id: &str, goes_on: &dyn Fn() -> bool) -> Option<f64> {
        while goes_on() {
            match on_host::load_start(self.fleet, self.load_host, id) {
                Ok(Some(start)) => return Some(start - self.ahead[self.load_host.name.as_str()]),
                Ok(None) => {}
                Err(_) => thread::sleep(RETRY_AFTER),
            }
        }
        None
    }

    fn begin_player(&self, host: &Host, id: &str, origin: f64) -> Result<(), HostError> {
        let (timeline, origin) = (self.timeline, origin + self.ahead[host.name.as_str()]);
        let entries = timeline
            .actions_on(&host.name)
            .map(|(index, action)| (index, origin + timeline.entries[index].at.as_secs_f64(), action));
        let part = Part {
            run: id.to_owned(),
            entries: entries.collect(),
            deadline: origin + timeline.limit.as_secs_f64(),
        };
        let input = serde_json::to_vec(&part).expect("it has only names and numbers");
        self.fleet.run(host, &on_host_script(host, "timeline-begin"), &input, SHORT_DEADLINE).map(drop)
    }

    /// Applies the link commands until the run ends, and then undoes those in force. Returns the failures.
    fn play_links(&self, origin: f64, goes_on: &dyn Fn() -> bool) -> Vec<String> {
        let await_time = |unix_seconds: f64| {
            while now_precisely() < unix_seconds && goes_on() {
                thread::sleep(POLL);
            }
            goes_on()
        };
        let ask = |command: &str| violet_world::control::ask(&self.timeline.control, command);
        // The commands in force, by the command that undoes them.
        let (mut in_force, mut failures) = (BTreeMap::<&str, Vec<&str>>::new(), Vec::new());
        for entry in &self.timeline.entries {
            let Fault::Link(control) = &entry.fault else { continue };
            let undone_by = match control {
                Control::Heal | Control::Reset => None,
                Control::Partition(..) | Control::Oneway(..) | Control::Isolate(_) => Some("heal"),
                _ => Some("reset"),
            };
            if !await_time(origin + entry.at.as_secs_f64()) {
                failures.extend(undone_by.map(|_| entry.too_late()));
                continue;
            }
            match (ask(&entry.text), undone_by) {
                (Err(error), _) => failures.push(format!("'{}' failed: {error:#}", entry.text)),
                (Ok(_), Some(undo)) => in_force.entry(undo).or_default().push(&entry.text),
                (Ok(_), None) => drop(in_force.remove(entry.text.as_str())),
            }
        }
        await_time(f64::INFINITY);
        for (undo, commands) in in_force {
            failures.extend(
                ask(undo).err().map(|error| format!("cannot undo '{}': {error:#}", commands.join("', '"))),
            );
        }
        failures
    }
}

/// By how many seconds each host's clock is ahead of this machine's.
fn clocks<'a>(fleet: &Fleet, hosts: &[&'a Host]) -> Result<BTreeMap<&'a str, f64>> {
    let all = fleet.on_all(hosts, hosts.len(), |host| fleet.clock_offset(host, SHORT_DEADLINE)).into_iter();
    all.map(|(host, clock)| {
        Ok((host.name.as_str(), clock.map_err(|error| anyhow!("{}: {error}", host.name))?.ahead_seconds))
    })
    .collect()
}

/// Ends a host's player, if it has one of the run `id`, or of any run.
///
/// # Errors
/// SSH or the script failed.
pub fn halt_player(fleet: &Fleet, host: &Host, id: Option<&str>) -> Result<(), HostError> {
    let script = format!(
        "[ -e {}/node/timeline.log ] || exit 0\n{}",
        quoted(&host.dir),
        on_host_script(host, "timeline-end")
    );
    fleet.run(host, &script, id.unwrap_or(ANY_RUN).as_bytes(), SHORT_DEADLINE).map(drop)
}

fn end_player(fleet: &Fleet, host: &Host, id: &str) -> Result<Account, HostError> {
    let output = fleet.run(host, &on_host_script(host, "timeline-end"), id.as_bytes(), SHORT_DEADLINE)?;
    serde_json::from_slice(&output.stdout)
        .map_err(|error| HostError::Here(format!("invalid answer: {error}")))
}

#[cfg(test)]
mod tests {
    use super::super::tests::parse;
    use super::*;

    #[test]
    fn a_fault_lasts_from_when_it_took_effect_until_all_its_nodes_are_back() {
        let lines = [
            "1s crash *",
            "2s start fra",
            "3s start nyc",
            "4s pause fra",
            "5s crash nyc",
            "6s start nyc",
            "7s resume fra",
        ];
        let timeline = parse(&lines, false).unwrap();
        let log = |lines: &[(Option<usize>, f64)]| {
            Vec::from_iter(lines.iter().map(|&(entry, at)| Played { entry, outcome: Ok(at) }))
        };
        let logs = Logs::from([
            ("fra", log(&[(Some(0), 1.2), (Some(1), 2.1), (Some(3), 4.1), (None, 5.9)])),
            ("nyc", log(&[(Some(0), 1.1), (Some(2), 3.1), (Some(4), 5.1)])),
        ]);
        let spans = (0..lines.len()).filter_map(|index| timeline.applied(index, &logs));
        let spans: Vec<_> = spans.map(|it| (it.unix_seconds, it.until_unix_seconds)).collect();
        assert_eq!(
            spans,
            [(1.1, Some(3.1)), (2.1, Some(2.1)), (3.1, Some(3.1)), (4.1, Some(5.9)), (5.1, None)]
        );
        assert!(timeline.failures_on("fra", &logs["fra"]).is_empty());
        assert_eq!(
            timeline.failures_on("nyc", &logs["nyc"]),
            ["the node was stopped or the run ended before 'start nyc' at 6s"]
        );
        let failed = [Played { entry: None, outcome: Err("gone".into()) }];
        assert_eq!(timeline.failures_on("fra", &failed)[0], "'resume' failed on fra: gone");
    }
}
