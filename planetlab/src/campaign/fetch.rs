//! `fetch`: downloads the results of runs after a connection broke or this machine slept. `--end` stops the runs first.
//!
//! By default, only runs with an unknown outcome are fetched. A recorded failure is replaced only if the host has data
//! for that run.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::command::{keep, tell};
use super::record::{Ending, Run};
use super::timeline::{Timeline, halt_player};
use super::{on_host, planned_ends};
use crate::emulation::Emulation;
use crate::inventory::{self, Host, Inventory};
use crate::remote::{Fleet, owner, print_failures};
use crate::setup::{Setup, Subject};

/// Defines the `fetch` subcommand.
pub fn command() -> Command {
    Command::new("fetch")
        .about("Download the results of interrupted runs from the hosts")
        .arg(
            Arg::new("run")
                .value_name("RUN")
                .num_args(0..)
                .help("Run names [default: all runs with an unknown outcome]."),
        )
        .arg(
            Arg::new("end")
                .long("end")
                .action(ArgAction::SetTrue)
                .requires("run")
                .help("Stop these runs first if they are in progress, even if another user started them."),
        )
        .args(inventory::args())
}

/// Runs `fetch`.
///
/// # Errors
/// A run is unknown, or a local file cannot be read or written.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let inventory = Inventory::from_matches(matches)?;
    let directory = inventory::local_dir(matches);
    let mut names: Vec<&String> = matches.get_many::<String>("run").into_iter().flatten().collect();
    if let Some(name) = names.iter().find(|name| !on_host::is_id(name)) {
        bail!("'{name}' is not a valid run name; use the name printed by 'violet-testbed run'");
    }
    let is_named = !names.is_empty();
    let fleet = Fleet::new()?;
    let mut all_good = true;
    if matches.get_flag("end") {
        all_good = end(&fleet, &inventory, &names);
        // A run without a local record belongs to another user, so it is stopped but not fetched.
        names.retain(|name| directory.join("runs").join(name).join("run.json").exists());
    }
    let runs = match is_named {
        true => names.iter().map(|name| Run::load(&directory, name)).collect::<Result<Vec<Run>>>()?,
        false => Run::load_all(&directory)?.into_iter().filter(Run::is_open).collect(),
    };
    if !is_named && runs.is_empty() {
        println!("Nothing to fetch: every run in {} has a known outcome.", directory.display());
    }
    for mut run in runs {
        let was_open = run.is_open();
        fetch(&fleet, &inventory, &directory, &mut run)?;
        run.save(&directory)?;
        if let Some(mut setup) = Setup::load(&directory, Subject::Run(&run.id))? {
            let has_recovered = !run.is_open() && recover_timeline(&fleet, &inventory, &run, &mut setup);
            if was_open || has_recovered {
                add_faults(&fleet, &inventory, &directory, &run, &mut setup);
            }
            planned_ends::excuse(&mut setup, &run, &directory);
            setup.save(&directory, Subject::Run(&run.id))?;
        }
        all_good &= tell(&directory, &run);
    }
    Ok(ExitCode::from(u8::from(!all_good)))
}

/// Adds the faults that were applied after the command that started the run had lost contact.
fn add_faults(fleet: &Fleet, inventory: &Inventory, directory: &Path, run: &Run, setup: &mut Setup) {
    setup.add_faults(Emulation::read(inventory).as_ref(), directory);
    setup.add_clocks(
        fleet,
        &run.from.iter().filter_map(|from| inventory.host(&from.name)).collect::<Vec<_>>(),
    );
}

/// Ends the timeline of a run whose command was killed, and adds what the hosts have applied. Returns whether it did.
fn recover_timeline(fleet: &Fleet, inventory: &Inventory, run: &Run, setup: &mut Setup) -> bool {
    if setup.open_timeline.is_empty() {
        return false;
    }
    let timeline = Timeline::of_lines(setup.open_timeline.iter(), inventory, Duration::MAX);
    let recovered = timeline.and_then(|it| it.recover(fleet, inventory, &run.id));
    let Ok((faults, failures)) = recovered.inspect_err(|error| eprintln!("timeline: {error:#}")) else {
        return false;
    };
    setup.faults.extend(faults);
    setup.timeline_failures.extend(failures);
    setup.open_timeline.clear();
    true
}

/// Stops the named runs and their timelines on all hosts. Returns whether that succeeded on every host.
fn end(fleet: &Fleet, inventory: &Inventory, names: &[&String]) -> bool {
    let (hosts, why) = (inventory.all(), format!("by {}", owner()));
    let ended = fleet.on_all(&hosts, hosts.len(), |host| {
        for name in names {
            halt_player(fleet, host, Some(name))?;
            if on_host::end(fleet, host, name, &why)? {
                println!("{}: run {name} was stopped", host.name);
            }
        }
        Ok(())
    });
    print_failures(&ended)
}

/// Fetches a run from each host whose exit status is not yet recorded. An unreachable host keeps its recorded outcome.
fn fetch(fleet: &Fleet, inventory: &Inventory, directory: &Path, run: &mut Run) -> Result<()> {
    let mut hosts: Vec<&Host> = Vec::new();
    for from in run.from.iter_mut().filter(|from| !matches!(from.ending, Ending::Ended(_))) {
        match inventory.host(&from.name) {
            Some(host) => hosts.push(host),
            None => learn(&mut from.ending, "is no longer in the inventory"),
        }
    }
    let run_output = fleet.on_all(&hosts, hosts.len(), |host| on_host::fetch(fleet, host, &run.id));
    print_failures(&run_output);
    for (host, run_output) in run_output {
        let from =
            run.from.iter_mut().find(|from| from.name == host.name).expect("hosts come from this list");
        match run_output {
            Ok(Some(run_output)) => from.ending = keep(directory, &run.id, &host.name, &run_output)?,
            Ok(None) => learn(&mut from.ending, "has no data for this run"),
            Err(_) => {}
        }
    }
    Ok(())
}

/// Marks an unknown outcome as failed for `reason`. A known outcome is kept, because it has the original cause.
fn learn(ending: &mut Ending, reason: &str) {
    if *ending == Ending::Open {
        *ending = Ending::Failed(reason.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_that_is_known_stays() {
        let mut ending = Ending::Open;
        learn(&mut ending, "one");
        learn(&mut ending, "two");
        assert_eq!(ending, Ending::Failed("one".to_owned()));
    }
}
