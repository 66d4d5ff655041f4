//! `violet keygen`: creates a random key, which suits every key file and token file.
//!
//! Invariant: it never replaces a file, and no other user can read the new one at any time.

use super::home;
use crate::Failure;
use clap::{Arg, ArgMatches, Command};
use rand::TryRng;
use rand::rngs::SysRng;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use violet_cli_support::manual;

/// The subcommand's definition.
pub fn command() -> Command {
    let file = Arg::new("file")
        .help("New file for the key, readable only by you. Without it, the key is printed.")
        .value_parser(home::path());
    Command::new("keygen").about("Create a random key or token: 256 bits in hexadecimal").arg(file)
}

/// Runs the command.
pub fn run(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let mut key = [0; 32];
    SysRng.try_fill_bytes(&mut key).map_err(Failure::Random)?;
    let line = key.map(|byte| format!("{byte:02x}")).concat() + "\n";
    match matches.get_one::<PathBuf>("file").filter(|path| path.as_os_str() != "-") {
        Some(path) => create(path, &line).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => Failure::KeyExists(path.clone()),
            _ => Failure::File(path.clone(), error),
        })?,
        None => manual::write_out(line.as_bytes()).map_err(|reason| Failure::Stdout { reason })?,
    }
    Ok(ExitCode::SUCCESS)
}

fn create(path: &Path, line: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    // A part of a key must not be mistaken for a key.
    file.write_all(line.as_bytes()).and_then(|()| file.sync_all()).inspect_err(|_| _ = fs::remove_file(path))
}
