//! `violet-testbed clean`: removes the resources that a killed emulator run left. It touches only those in the run's
//! record.
//!
//! It works even if `--dir` was deleted, from a copy of that record in `/run/violet-testbed`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use violet_world::needs_root;
use violet_world::resources::RunResources;

/// The default of `--dir`, a run's state directory.
pub const DIRECTORY: &str = ".violet/testbed";

/// Defines the `clean` subcommand.
pub fn command() -> Command {
    Command::new("clean")
        .about("Remove the namespaces, devices and processes left by a killed `emulate` run")
        .arg(directory_argument())
}

/// The `--dir` argument, shared by all emulator subcommands.
pub fn directory_argument() -> Arg {
    Arg::new("dir")
        .long("dir")
        .value_name("DIR")
        .value_parser(value_parser!(PathBuf))
        .default_value(DIRECTORY)
        .help("Directory for the run's state, network description and control socket")
}

/// Runs `clean`.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let directory: &PathBuf = matches.get_one("dir").expect("has a default");
    // A deleted directory cannot be canonicalized, so its absolute path has to do.
    let absolute = directory.canonicalize().or_else(|_| std::path::absolute(directory))?;
    let here = RunResources::read(directory)?;
    if let Some(resources) = here.as_ref().filter(|resources| resources.emulator.is_alive()) {
        let (run, pid) = (&resources.run, resources.emulator.pid);
        bail!("run {run} is still active, process {pid}; stop it and it will clean up on exit");
    }
    let dead = RunResources::copies()
        .into_iter()
        .filter(|resources| !resources.emulator.is_alive() && here.as_ref() != Some(resources));
    // Dead runs whose record is intact in another directory are only reported. The others are removed using the backup
    // copy.
    let (elsewhere, lost): (Vec<RunResources>, Vec<RunResources>) = dead.partition(|resources| {
        resources.directory != absolute
            && RunResources::read(&resources.directory).is_ok_and(|record| record.as_ref() == Some(resources))
    });
    let left: Vec<RunResources> = here.into_iter().chain(lost).collect();
    if left.is_empty() {
        println!("nothing to remove: {} holds no record of a run", directory.display());
    } else {
        needs_root().map_err(anyhow::Error::msg)?;
    }
    let mut code = ExitCode::SUCCESS;
    for resources in left {
        let removal = resources.remove();
        removal.removed.iter().for_each(|thing| println!("removed {thing}"));
        removal.failed.iter().for_each(|thing| eprintln!("violet-testbed clean: {thing}"));
        if !removal.failed.is_empty() {
            code = ExitCode::from(1);
        }
    }
    for resources in elsewhere {
        let place = resources.directory.display();
        println!("run {} was also killed; clean up with `violet-testbed clean --dir {place}`", resources.run);
    }
    Ok(code)
}
