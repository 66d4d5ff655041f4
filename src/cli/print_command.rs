//! `violet print`: deployment files, embedded in the binary so that they always match its version.

use crate::{Failure, monitoring};
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches as _, Subcommand as _};
use std::process::ExitCode;
use violet_cli_support::manual::{self, Page};

/// Name, description and generator of a file.
type EmbeddedFile = (&'static str, &'static str, fn() -> String);

const CONFIG: &str = include_str!("../packaging/violet.toml");
/// The commented lines of [`CONFIG`] that `--locked` enables.
const LOCKED: [&str; 2] = ["admin-commands = \"key\"", "verify-source = \"on\""];

/// The first and the last line of the part of [`CONFIG`] that a purpose replaces.
const STORAGE: (&str, &str) = ("# Choose the mode", "memory-mib = 160\n");
/// The values of `--for`, and their settings.
const PURPOSES: [(&str, &str); 3] = [
    ("cache", include_str!("../packaging/configs/cache.toml")),
    ("sessions", include_str!("../packaging/configs/sessions.toml")),
    ("records", include_str!("../packaging/configs/records.toml")),
];

const FILES: [EmbeddedFile; 6] = [
    ("systemd", "systemd unit, /etc/systemd/system/violet.service", || {
        include_str!("../packaging/violet.service").to_owned()
    }),
    ("config", "Settings for that unit, /etc/violet/violet.toml", || CONFIG.to_owned()),
    ("sysctl", "Socket buffer and TCP settings, /etc/sysctl.d/10-violet.conf", || {
        include_str!("../packaging/sysctl.conf").to_owned()
    }),
    ("dockerfile", "Dockerfile for an image of the static binaries", || {
        include_str!("../packaging/Dockerfile").to_owned()
    }),
    ("grafana", "Grafana dashboard", monitoring::grafana),
    ("alerts", "Prometheus alert rules", monitoring::alerts),
];

/// The subcommand's definition.
pub fn command() -> Command {
    let files = FILES.iter().map(|(name, about, _)| Command::new(*name).about(*about));
    let locked = Arg::new("locked")
        .long("locked")
        .help("Require the cluster key for admin commands, and verify client addresses.")
        .action(ArgAction::SetTrue);
    let purpose = Arg::new("for")
        .long("for")
        .value_name("purpose")
        .help("Choose the mode for a cache, a session store or a system of record.")
        .value_parser(PURPOSES.map(|(name, _)| name));
    Page::augment_subcommands(Command::new("print").subcommands(files))
        .mut_subcommands(
            |file| if file.get_name() == "config" { file.args([&purpose, &locked]) } else { file },
        )
        .about("Print a configuration file, shell completions or the man page; without arguments, list them")
        .after_help(
            "Options of config:\n      \
             --for <purpose>  cache, sessions (a session store) or records (a system of record)\n      \
             --locked         Enable access control",
        )
        .disable_help_subcommand(true)
}

/// Runs the command.
pub fn run(matches: &ArgMatches, command_line: Command) -> Result<ExitCode, Failure> {
    let name = matches.subcommand_name();
    let file = FILES.iter().find(|(file, ..)| Some(*file) == name);
    let text = match (name, file) {
        _ if let Some(options) = matches.subcommand_matches("config") => config(options).into_bytes(),
        (None, _) => manual::list(command_line),
        (Some(_), Some((_, _, text))) => text().into_bytes(),
        (Some(_), None) => Page::from_arg_matches(matches)?.about(command_line),
    };
    manual::write_out(&text).map_err(|reason| Failure::Stdout { reason })?;
    Ok(ExitCode::SUCCESS)
}

fn config(options: &ArgMatches) -> String {
    let mut config = CONFIG.to_owned();
    let purpose = options.get_one::<String>("for");
    if let Some((_, settings)) = PURPOSES.iter().find(|(name, _)| purpose.is_some_and(|it| it == name)) {
        let [start, end] =
            [STORAGE.0, STORAGE.1].map(|line| config.find(line).expect("CONFIG has this line"));
        config.replace_range(start..end + STORAGE.1.len(), settings);
    }
    let locked = LOCKED.iter().filter(|_| options.get_flag("locked"));
    locked.fold(config, |config, line| config.replace(&format!("# {line}"), line))
}
