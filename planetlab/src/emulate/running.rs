//! `violet-testbed emulate`: creates an emulated network, runs a command in it or waits, and removes the network.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use violet_link::scenario::Wishes;
use violet_world::resources::Removal;
use violet_world::{Links, Place, Report, Session, needs_root};

use crate::emulate::clean::directory_argument;
use crate::emulate::client::{self, Client, Ending, Signals};
use crate::emulate::control_command::control_argument;

/// The command-line options that `emulate` and `proxy` share.
pub struct LinkArguments {
    /// The links with their timeline.
    pub links: Links,
    /// The run's directory.
    pub directory: PathBuf,
    /// The control socket.
    pub control: PathBuf,
    /// When to end if there is no command.
    pub end: Option<Duration>,
    /// The command, if there is one.
    pub words: Vec<String>,
}

impl LinkArguments {
    /// Adds the arguments to a sub-command.
    pub fn add_to(command: Command) -> Command {
        let text = |name: &'static str, value: &'static str| Arg::new(name).long(name).value_name(value);
        let number = |name| text(name, "N").value_parser(value_parser!(u64));
        let nodes = text("nodes", "N").value_parser(value_parser!(u32));
        command
            .arg(
                Arg::new("scenario")
                    .value_name("SCENARIO.toml")
                    .value_parser(value_parser!(PathBuf))
                    .help("A scenario file"),
            )
            .arg(
                text("preset", "NAME")
                    .conflicts_with("scenario")
                    .help("lan, us, global25, planetlab-like, flaky or course [default: lan]"),
            )
            .arg(nodes.help("Number of nodes [default: the scenario's, or 5]"))
            .arg(
                text("sites", "A,B,…").value_delimiter(',').help("Sites to assign to the nodes, round-robin"),
            )
            .arg(number("seed").help("Random seed [default: the scenario's, or 1]"))
            .arg(number("seconds").help("Run duration when no COMMAND is given [default: the scenario's]"))
            .arg(directory_argument())
            .arg(control_argument())
            .arg(Arg::new("command").value_name("COMMAND").last(true).num_args(1..).help(
                "Command to run as client c1; without one, the network stays up until Ctrl-C or the \
                 end of the scenario",
            ))
    }

    /// Reads the options and loads the scenario or preset.
    pub fn read(matches: &ArgMatches) -> Result<Self> {
        let wishes = Wishes {
            nodes: matches.get_one("nodes").copied(),
            sites: matches.get_many("sites").unwrap_or_default().cloned().collect(),
            seed: matches.get_one("seed").copied(),
        };
        let links = match matches.get_one::<PathBuf>("scenario") {
            Some(file) => Links::from_file(file, &wishes)?,
            None => Links::from_preset(
                matches.get_one::<String>("preset").map_or("lan", String::as_str),
                &wishes,
            )?,
        };
        let directory: PathBuf = matches.get_one("dir").cloned().expect("has a default");
        Ok(Self {
            control: matches.get_one("control").cloned().unwrap_or_else(|| directory.join("control")),
            end: matches.get_one("seconds").map(|seconds| Duration::from_secs(*seconds)).or(links.length()),
            words: matches.get_many("command").unwrap_or_default().cloned().collect(),
            links,
            directory,
        })
    }
}

const AFTER_HELP: &str = "\
Node n1 is 198.18.0.1 in namespace violet-RUN-n1
(`ip netns exec violet-RUN-n1 …`); the command runs at 198.19.0.1, the client
c1. DIR/emulator.json lists all endpoints.

Exit status: the command's, 128 + N if signal N came first; 1 if the router
fell behind.";

/// Defines the `emulate` subcommand.
pub fn command() -> Command {
    let command = Command::new("emulate")
        .about("Emulate a wide-area network on this machine and run a command in it; needs root on Linux")
        .after_help(AFTER_HELP)
        .arg(Arg::new("run").long("run").value_name("NAME").help("Run name [default: generated]"));
    LinkArguments::add_to(command)
}

/// Runs `emulate`.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    needs_root().map_err(anyhow::Error::msg)?;
    let LinkArguments { links, directory, end, words, .. } = LinkArguments::read(matches)?;
    let place = Place::new(&directory, matches.get_one("control"), matches.get_one("run"))?;
    let signals = Signals::watch()?;
    let mut session = Session::open(place, links)?;
    announce(&session);
    let ending = live(&mut session, &words, end, &signals);
    let (removal, report) = session.close();
    Ok(conclude(ending?, &removal, &report?))
}

fn announce(session: &Session) {
    let (place, nodes) = (session.place(), session.nodes());
    eprintln!(
        "violet-testbed: run {} with {nodes} nodes is up; described in {}",
        place.run,
        place.directory.display()
    );
    session.about().iter().for_each(|line| eprintln!("violet-testbed: {line}"));
    if let Some(why) = &session.router().real_time {
        eprintln!("violet-testbed: the router has no real-time priority ({why}); delays will be less exact");
    }
}

/// Runs the command, if there is one, until something ends the run.
fn live(session: &mut Session, words: &[String], end: Option<Duration>, signals: &Signals) -> Result<Ending> {
    let place = session.place();
    let environment = [
        ("VIOLET_TESTBED_DIR", place.directory.display().to_string()),
        ("VIOLET_TESTBED_RUN", place.run.clone()),
    ];
    let mut client = Client::start(words, &environment)?;
    if let Some(process) = client.as_ref().and_then(Client::process) {
        session.record_command(process)?;
    }
    client::wait(&mut client, end, signals, || match session.router().has_ended() {
        true => bail!("the router panicked; see the message above"),
        false => Ok(()),
    })
}

/// Prints the router's report and any cleanup failures, and returns the exit status.
fn conclude(ending: Ending, removal: &Removal, report: &Report) -> ExitCode {
    eprint!("{report}");
    removal.failed.iter().for_each(|thing| eprintln!("violet-testbed: {thing}"));
    let is_limited = report.emulator_limited || !removal.failed.is_empty();
    ExitCode::from(ending.code().max(u8::from(is_limited)))
}
