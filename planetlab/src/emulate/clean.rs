//! `violet-testbed clean`: removes what a run left that was killed, by that run's own record and nothing else.
//!
//! It works even if `--dir` was deleted, from a copy of that record in `/run/violet-testbed`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use violet_world::made::Made;
use violet_world::needs_root;

/// Where a run keeps its things unless told otherwise.
pub const DIRECTORY: &str = ".violet/testbed";

/// Describes `clean`.
pub fn command() -> Command {
    Command::new("clean")
        .about("Remove the namespaces, devices and processes left by a killed `emulate` run")
        .arg(directory_argument())
}

/// The directory of a run, as all sub-commands of the emulator take it.
pub fn directory_argument() -> Arg {
    Arg::new("dir")
        .long("dir")
        .value_name("DIR")
        .value_parser(value_parser!(PathBuf))
        .default_value(DIRECTORY)
        .help("Directory for the run's state, network description and control socket")
}

/// Does `clean`.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let directory: &PathBuf = matches.get_one("dir").expect("has a default");
    // A directory that is gone has no other name.
    let absolute = directory.canonicalize().or_else(|_| std::path::absolute(directory))?;
    let here = Made::read(directory)?;
    if let Some(made) = here.as_ref().filter(|made| made.emulator.is_alive()) {
        let (run, pid) = (&made.run, made.emulator.pid);
        bail!("run {run} is still active, process {pid}; stop it and it will clean up on exit");
    }
    let dead =
        Made::copies().into_iter().filter(|made| !made.emulator.is_alive() && here.as_ref() != Some(made));
    // The record that counts is the one in a run's directory; a copy does when that is gone.
    let (elsewhere, lost): (Vec<Made>, Vec<Made>) = dead.partition(|made| {
        made.directory != absolute
            && Made::read(&made.directory).is_ok_and(|record| record.as_ref() == Some(made))
    });
    let left: Vec<Made> = here.into_iter().chain(lost).collect();
    if left.is_empty() {
        println!("nothing to remove: {} holds no record of a run", directory.display());
    } else {
        needs_root().map_err(anyhow::Error::msg)?;
    }
    let mut code = ExitCode::SUCCESS;
    for made in left {
        let removal = made.remove();
        removal.removed.iter().for_each(|thing| println!("removed {thing}"));
        removal.failed.iter().for_each(|thing| eprintln!("violet-testbed clean: {thing}"));
        if !removal.failed.is_empty() {
            code = ExitCode::from(1);
        }
    }
    for made in elsewhere {
        let place = made.directory.display();
        println!("run {} was also killed; clean up with `violet-testbed clean --dir {place}`", made.run);
    }
    Ok(code)
}
