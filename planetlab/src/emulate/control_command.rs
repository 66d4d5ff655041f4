//! `violet-testbed control`: sends one command to a running `emulate` and prints the reply.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};
use violet_world::control;

use crate::emulate::clean::directory_argument;
use crate::emulation;

/// Defines the `control` subcommand.
pub fn command() -> Command {
    Command::new("control")
        .about(
            "Change or inspect a running emulated network: partition, isolate, heal, set, pause, stats, \
         show, pcap",
        )
        .arg(directory_argument())
        .arg(control_argument())
        .arg(
            Arg::new("command")
                .value_name("COMMAND")
                .required(true)
                .num_args(1..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true)
                .help(
                    "For example `isolate n3`, `partition n1-n5 with n6-n15`, `set n1 n2 delay=80ms \
                 loss=1%`, `show`, `pcap n3 FILE`",
                ),
        )
}

/// The `--control` argument, which overrides the control socket's path.
pub fn control_argument() -> Arg {
    Arg::new("control")
        .long("control")
        .value_name("PATH")
        .value_parser(value_parser!(PathBuf))
        .help("The control socket [default: DIR/control]")
}

/// The socket of the emulator whose shell this is, unless `--dir` is given. Otherwise it is that of the emulator or the
/// trial in `--dir`.
fn find_socket(matches: &ArgMatches) -> PathBuf {
    let directory: &PathBuf = matches.get_one("dir").expect("has a default");
    let is_given = matches.value_source("dir") != Some(ValueSource::DefaultValue);
    let enclosing =
        emulation::enclosing_directory().filter(|_| !is_given).and_then(|it| emulation::control_socket(&it));
    let own = directory.join("control");
    let of_trial =
        || emulation::control_socket(&directory.join(emulation::TRIAL_DIRECTORY)).filter(|_| !own.exists());
    enclosing.or_else(of_trial).unwrap_or(own)
}

/// Runs `control`.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let socket = matches.get_one("control").cloned().unwrap_or_else(|| find_socket(matches));
    let mut words: Vec<String> = matches.get_many("command").expect("is required").cloned().collect();
    // The emulator may have another working directory.
    if let [first, _, file] = &mut words[..]
        && first == "pcap"
    {
        *file = std::path::absolute(&file)?.display().to_string();
    }
    let answer = control::ask(&socket, &words.join(" "))?;
    println!("{answer:#}");
    Ok(ExitCode::SUCCESS)
}
