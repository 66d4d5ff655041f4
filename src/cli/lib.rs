//! The command line of `violet`: subcommands, exit codes and signals. Release builds do not optimise this crate.
//!
//! Invariant: every startup error is a [`Failure`], reported as one line on stderr and exit status 2.

#[macro_use]
pub mod print;

mod address;
mod check;
mod failure;
pub mod home;
mod keygen;
mod local_cluster;
mod misplaced_flag;
pub mod monitoring;
mod notify;
mod print_command;
mod profile_command;
mod readiness;
mod recorded;
mod resolve;
mod serve_flags;
mod settings;

pub use failure::Failure;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use notify::{Phase, Startup};
use settings::TEXT_BYTES_MAX;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::io::IsTerminal;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use violet_base::config::{AfterLeave, Config, Setting};
use violet_cli_support::signals::heeded;
use violet_cli_support::{text, usage};
use violet_core::node::{Admission, Node};
use violet_server::admin::{Admin, Options};
use violet_server::allocator;
use violet_server::credentials::Credentials;
use violet_server::logging::{log_format, request_log, stderr};
use violet_server::startup::huge_pages;
use violet_server::{Clock, DRAIN_TIME_MAX, IS_LOADING, Server};
use violet_sim::runs::sweep::{Case, HEADING, Sweep};
use violet_sim::runs::{generator, many, message_count, script, swarm};
use violet_sim::world::timeline::Timeline;
use violet_sim::{Bugs, command, report};

/// Time limit for the graceful shutdown of an orphaned node.
const ORPHAN_TIME_MAX: Duration = DRAIN_TIME_MAX.saturating_add(Duration::from_secs(12));
/// How often a node with `--exit-with-parent` looks for its parent.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A node whose seeds are silent for this long assumes that it is the first.
const SILENCE_MAX: Duration = Duration::from_millis(300);
/// Replaces [`SILENCE_MAX`] if the advertised address is not local and may be wrong. Peers have validated it by then.
const DOUBTFUL_SILENCE_MAX: Duration = Duration::from_secs(6);
const ADMISSION_CHECK_INTERVAL: Duration = Duration::from_millis(5);
const LEAVE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The parts of the program that the package `violet` supplies.
#[derive(Debug)]
pub struct Program {
    /// The text of `--version`. It names the commit, so every commit recompiles the crate that contains it.
    pub long_version: &'static str,
    /// The definition of `violet log`, which reads whole logs and so needs optimisation.
    pub log_command: fn() -> Command,
    /// Runs `violet log`.
    pub run_log: fn(&ArgMatches) -> Result<ExitCode, Failure>,
}

/// Runs the command of this process's arguments.
#[must_use]
pub fn run(program: &Program) -> ExitCode {
    violet_cli_support::machine::use_builtin_name_services();
    let matches = match command_line(program).try_get_matches() {
        Ok(matches) => matches,
        Err(error) => {
            let subcommand = std::env::args_os().nth(1).unwrap_or_default();
            let line = misplaced_flag::explain(&subcommand.to_string_lossy(), &error);
            return line.map_or_else(|| usage::end("violet", &error), |line| fail(&line));
        }
    };
    let result = match matches.subcommand() {
        Some(("serve", matches)) if matches.get_flag("check") => check::run(matches),
        Some(("serve", matches)) => {
            serve(matches).inspect_err(|failure| notify::status(&failure.to_string()))
        }
        Some(("cluster", matches)) => cluster(matches),
        Some(("profile", matches)) => profile_command::run(matches),
        Some(("log", matches)) => (program.run_log)(matches),
        Some(("print", matches)) => print_command::run(matches, command_line(program)),
        Some(("keygen", matches)) => keygen::run(matches),
        Some(("sim", matches)) => simulate(matches),
        _ => unreachable!("clap demands one of the subcommands above"),
    };
    let status = result.unwrap_or_else(|failure| fail(&failure.to_string()));
    stderr::finish();
    status
}

fn command_line(program: &Program) -> Command {
    Command::new("violet")
        .about("A replicated key-value store over UDP")
        .max_term_width(80)
        .version(violet_cli_support::release::VERSION)
        .long_version(program.long_version)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(serve_flags::command())
        .subcommand(cluster_command())
        .subcommand(profile_command::command())
        .subcommand((program.log_command)())
        .subcommand(print_command::command())
        .subcommand(keygen::command())
        .subcommand(command::command().arg(recorded::budget_flag()))
}

fn fail(line: &str) -> ExitCode {
    notice(&line.replace('\n', " "));
    ExitCode::from(usage::WRONG_USAGE)
}

fn serve(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    allocator::share_one_heap();
    // A terminal that has hung up no longer answers as one, so ask before SIGHUP can arrive.
    let has_terminal = std::io::stdin().is_terminal() || std::io::stderr().is_terminal();
    let is_shutdown = |signal| {
        let is_reload = signal == SIGHUP && !has_terminal;
        if is_reload {
            reload(matches);
        }
        !is_reload
    };
    let (mut config, _) = settings::load(matches)?;
    config.memory_mib -= huge_pages::keep_for_values();
    huge_pages::use_for_heap(&config);
    stderr::install_panic_hook();
    log_format::set(config.log, config.log_level);
    request_log::set(config.log_requests);
    let clock = Clock::start();
    let credentials = Credentials::load(&config)?;
    let mut booted = resolve::try_boot(matches, &mut config, &credentials, clock)?;
    for signal in heeded(&[SIGINT, SIGTERM]) {
        signal_hook::flag::register_conditional_shutdown(signal, 0, &IS_LOADING)?;
    }
    // Signals that come from now on, and do not end it at once, wait for the loop below.
    let mut signals = Signals::new(heeded(&[SIGINT, SIGTERM, SIGHUP]))?;
    let options = Options::new(&config, &credentials);
    let admin = config.admin.map(|address| Admin::bind(address, options)).transpose()?;
    let progress = Startup::begin()?;
    let parent = matches.get_one::<u32>("exit-with-parent");
    parent.copied().map_or(Ok(()), exit_with_parent)?;
    let mut backoff = resolve::Backoff::default();
    let (server, members, unused) = loop {
        let why = match booted {
            Ok((mut boot, unused)) => {
                admin.iter().for_each(|admin| admin.set_resolving(false));
                progress.enter(Phase::Loading);
                boot.is_supervised = parent.is_some();
                let members = boot.members.clone();
                let start = || Server::start_with(&config, clock, boot, Arc::clone(&credentials));
                match backoff.standing_refusal(&members).map_or_else(start, Err) {
                    Err(error) if unused.has_names && backoff.awaits_seeds(&error, &members, &config) => {
                        // The refusal's advice would mislead an operator who has only mistyped a name.
                        unused.unknown.first().map_or_else(|| error.to_string(), ToString::to_string)
                    }
                    started => break (started?, members, unused),
                }
            }
            Err(why) => why,
        };
        admin.iter().for_each(|admin| admin.set_resolving(true));
        backoff.wait(&why, &progress);
        if signals.pending().any(is_shutdown) {
            return Ok(ExitCode::SUCCESS);
        }
        booted = resolve::try_boot(matches, &mut config, &credentials, clock)?;
    };
    if let Some(admin) = &admin {
        admin.serve(server.node());
    }
    check::warn(&config, &credentials, &members);
    unused.skipped.iter().for_each(|why| notice(&format!("warning: {why}")));
    unused.unknown.iter().for_each(|why| notice(&format!("{why}; the lookup will be retried")));
    settings::unknown_variables().for_each(|line| notice(&line));
    let silence =
        if violet_startup::advertises_local_address(&config) { SILENCE_MAX } else { DOUBTFUL_SILENCE_MAX };
    let is_admitted = await_admission(&server, silence, &progress, || signals.pending().any(is_shutdown));
    drop(progress);
    if is_admitted {
        announce(&server, &config, &members)?;
        readiness::report(server.node())?;
        if config.after_leave == AfterLeave::Exit {
            signals.forever().any(is_shutdown);
        } else if await_leave(&server, || signals.pending().any(is_shutdown)) {
            server.stop();
            notice("left the cluster; waiting for a signal, because after-leave is wait");
            signals.forever().any(is_shutdown);
            return Ok(ExitCode::SUCCESS);
        }
    }
    notify::send(notify::STOPPING);
    server.drain();
    server.leave();
    if let Some(admin) = admin {
        admin.stop();
    }
    server.stop();
    Ok(ExitCode::SUCCESS)
}

/// Waits until a seed admits this node or all have been silent for `silence`. The node is not ready while it is
/// refused (both sides log why) or awaits members that may have newer data. Returns `false` on a shutdown signal.
fn await_admission(
    server: &Server,
    silence: Duration,
    progress: &Startup,
    mut is_stopped: impl FnMut() -> bool,
) -> bool {
    let (begun, node) = (std::time::Instant::now(), server.node());
    while !is_stopped() {
        progress.report(|| match node.status.admission() {
            _ if node.status.awaits_names() => Phase::Resolving("no other seed's name resolves".to_owned()),
            _ if node.status.waits() => Phase::AwaitingMembers,
            Admission::Refused => Phase::Refused(last_refusal(node)),
            Admission::Bootstrapping => Phase::Bootstrapping,
            Admission::Admitted | Admission::Unheard => Phase::Joining,
        });
        match node.status.admission() {
            _ if node.status.waits() => {}
            Admission::Admitted => return true,
            Admission::Unheard if silence <= begun.elapsed() => return true,
            Admission::Unheard | Admission::Refused | Admission::Bootstrapping => {}
        }
        std::thread::sleep(ADMISSION_CHECK_INTERVAL);
    }
    false
}

/// Waits until a planned leave is complete. Returns `false` on a shutdown signal.
fn await_leave(server: &Server, mut is_stopped: impl FnMut() -> bool) -> bool {
    while !server.has_left() {
        if is_stopped() {
            return false;
        }
        std::thread::sleep(LEAVE_CHECK_INTERVAL);
    }
    true
}

/// The logged reason why a member last refused this node.
fn last_refusal(node: &Node) -> Option<String> {
    node.events().latest().into_iter().find_map(|(_, event)| (event.name == "refused").then_some(event.text))
}

/// Applies the settings that can change at run time.
fn reload(matches: &ArgMatches) {
    match settings::load(matches) {
        Ok((config, _)) => {
            log_format::set(config.log, config.log_level);
            request_log::set(config.log_requests);
            let line = "violet: settings reloaded: applied log, log-level and log-requests\n";
            stderr::write(line.to_owned());
        }
        Err(why) => {
            let why = why.to_string().replace('\n', " ");
            stderr::write(format!("violet: reload failed, settings unchanged: {}\n", text::shown(&why)));
        }
    }
}

/// Prints one line on stderr.
fn notice(line: &str) {
    eprintln!("violet: {}", text::shown(line));
}

/// Prints the ready line after the warnings. Another thread does that, because stdout may be the same stalled pipe as stderr.
fn announce(server: &Server, config: &Config, members: &[SocketAddr]) -> Result<(), Failure> {
    let (listed, ending) = (members.len(), if members.len() == 1 { "" } else { "s" });
    let (workers, plural) = (server.workers(), if server.workers() == 1 { "" } else { "s" });
    let sorting = if server.is_steered() { "" } else { ", one shared lane" };
    // With backups, the keys come back from other members later.
    let restored = server.restored().filter(|_| config.backups == 0).map(|restored| {
        format!(
            "violet: data: {} keys restored, the log takes {} MiB\n",
            restored.keys,
            restored.log_bytes >> 20
        )
    });
    let ready = format!(
        "violet: ready on {}, pid {}, {listed} member{ending} listed, receive buffers {} bytes granted, \
         {workers} worker{plural}{sorting}",
        server.address(),
        std::process::id(),
        server.granted(),
    );
    std::thread::Builder::new().name("v-announce".into()).spawn(move || {
        stderr::finish();
        println!("{}{ready}", restored.unwrap_or_default());
    })?;
    Ok(())
}

/// Ends the process when it is orphaned, so that nodes of a local cluster never outlive it, not even
/// when it was killed in a way that it could not see.
fn exit_with_parent(parent: u32) -> Result<(), Failure> {
    let watch = move || {
        while std::os::unix::process::parent_id() == parent {
            std::thread::sleep(PARENT_CHECK_INTERVAL);
        }
        stderr::write("violet: the parent process exited; shutting down\n".to_owned());
        // Shut down gracefully, so that the last writes are fsynced.
        let _ = signal_hook::low_level::raise(SIGTERM);
        std::thread::sleep(ORPHAN_TIME_MAX);
        std::process::exit(1);
    };
    std::thread::Builder::new().name("v-parent".into()).spawn(watch)?;
    Ok(())
}

fn cluster_command() -> Command {
    let flag = |name: &'static str, unit: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(unit).help(help)
    };
    Command::new("cluster")
        .about("Run a local cluster, one process per node")
        .arg(
            flag("nodes", "nodes", "Number of nodes, 1 to 256.")
                .default_value("15")
                .value_parser(value_parser!(usize)),
        )
        .arg(
            flag("host", "address", "Local IP address or host name that the nodes listen on. Off loopback, add --set allow-clients=ADDRESS,...")
                .default_value("127.0.0.1")
                .value_parser(address::parse_host),
        )
        .arg(flag(
            "public",
            "name",
            "Public name or address of this machine, if it differs from --host. Writes a server list for \
             remote clients.",
        ))
        .arg(
            flag("port", "port", "UDP port of the first node; the others use consecutive ports.")
                .default_value("4410")
                .value_parser(value_parser!(u16).range(1..)),
        )
        .arg(
            flag(
                "admin-port",
                "port",
                "Admin HTTP port of the first node; the others use consecutive ports. Disabled by \
                 default.",
            )
            .value_parser(value_parser!(u16).range(1..)),
        )
        .arg(
            flag("dir", "directory", "Directory for the server list, cluster key, PIDs and logs.")
                .default_value(".violet")
                .value_parser(home::path()),
        )
        .arg(
            Arg::new("data")
                .long("data")
                .action(ArgAction::SetTrue)
                .help("Persist data in 'data' under --dir; the next run with --data reloads it."),
        )
        .arg(Arg::new("keep-aslr").long("keep-aslr").action(ArgAction::SetTrue).help(
            "Keep the nodes' address space layout randomization. Otherwise more than two nodes per core start \
             without it, if all their ports are on loopback and they have no --public, --data or credential.",
        ))
        .arg(
            flag("set", "name=value", "A setting for every node; see 'violet serve --help'.")
                .action(ArgAction::Append),
        )
        .arg(
            Arg::new("command")
                .help(
                    "Command to run with VIOLET_SERVERS set once the cluster is ready. Its exit status is \
                     returned.",
                )
                .value_name("command")
                .num_args(0..)
                .last(true),
        )
}

fn cluster(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let strings = |name: &str| matches.get_many::<String>(name).into_iter().flatten();
    let settings = strings("set").map(|text| match text.split_once('=') {
        Some((name, value)) if Setting::named(name).is_ok_and(|it| it.needs_lookup(value)) => {
            let unresolved = |reason| Failure::UnresolvedSet { text: text.clone(), reason };
            Ok((name.to_owned(), address::parse(value).map_err(unresolved)?.to_string()))
        }
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(Failure::MalformedSet(text.clone())),
    });
    let plan = local_cluster::Plan {
        program: std::env::current_exe()?,
        nodes: given(matches, "nodes"),
        host: given(matches, "host"),
        public: matches.get_one("public").cloned(),
        port: given(matches, "port"),
        admin_port: matches.get_one("admin-port").copied(),
        directory: given(matches, "dir"),
        settings: settings.collect::<Result<_, _>>()?,
        keeps_data: matches.get_flag("data"),
        keeps_aslr: matches.get_flag("keep-aslr"),
        command: strings("command").cloned().collect(),
    };
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in heeded(&[SIGINT, SIGTERM]) {
        signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
    }
    Ok(ExitCode::from(local_cluster::run(&plan, &interrupted)?))
}

/// The value of a flag that has a default or is required.
fn given<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> T {
    matches.get_one::<T>(name).expect("the flag has a default or is required").clone()
}

/// Call it once the input is accepted, so that an error stays a single line.
fn note_slow_simulator() {
    if !violet_sim::IS_OPTIMISED {
        notice(
            "this build's simulator is not optimised; 'make sim-build' builds a faster one, target/debug/violet",
        );
    }
}

/// Prints the rows of the fault sweep that `words` select.
fn sweep_faults(words: &str, seed: u64) -> Result<ExitCode, Failure> {
    let cases = Case::matching(words);
    if cases.is_empty() {
        let reason =
            format!("--sweep: no case has all of '{words}'; the words are {}", Case::words().join(" "));
        return Err(Failure::SimInput { reason });
    }
    note_slow_simulator();
    println!("{HEADING}");
    let mut sweep = Sweep::new(seed, Bugs::default());
    let rows = cases.iter().map(|case| sweep.check(*case)).inspect(|row| println!("{row}"));
    let failed = rows.filter(|row| !row.violations.is_empty()).count();
    println!("{} cases, {failed} failed", cases.len());
    Ok(ExitCode::from(u8::from(0 < failed)))
}

/// Runs the simulator. The exit status is 0 if every check passed, and 1 otherwise.
fn simulate(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let print = |text: &str| print!("{text}");
    if command::wants_count(matches) {
        note_slow_simulator();
        print(&message_count::table());
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(words) = command::sweep(matches) {
        return sweep_faults(&words, given(matches, "seed"));
    }
    let text_of = |file: &str| text::read(Path::new(file), TEXT_BYTES_MAX);
    if let Some(file) = command::script(matches) {
        let text = text_of(file).map_err(|reason| Failure::SimInput { reason })?;
        let played = script::run(&text, Bugs::default(), command::wants_trace(matches))
            .map_err(|reason| Failure::SimFile { path: file.into(), reason })?;
        if played.world.is_none() {
            let reason = "the script has no commands; it must begin with 'nodes COUNT'".into();
            return Err(Failure::SimFile { path: file.into(), reason });
        }
        note_slow_simulator();
        print(&played.transcript);
        return Ok(ExitCode::from(u8::from(played.has_failed())));
    }
    let read = |file: &str| Timeline::read(file, &text_of(file)?);
    let played =
        command::timeline(matches).map(read).transpose().map_err(|reason| Failure::SimInput { reason })?;
    let request = command::request(matches, played);
    if request.options.seed.checked_add(request.seeds).is_none() {
        return Err(Failure::SimInput {
            reason: format!("--seed: the last seed must be below {}", u64::MAX),
        });
    }
    if command::wants_printing(matches) {
        request.runs().for_each(|run| print(&generator::script_of(&run, swarm::profile_of(&run))));
        return Ok(ExitCode::SUCCESS);
    }
    request.check_build().map_err(|reason| Failure::SimInput { reason })?;
    note_slow_simulator();
    let cores = || std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let threads = request.threads.unwrap_or_else(cores);
    if let Some(file) = command::record(matches) {
        let file = home::expand(file).map_err(|error| Failure::Home(file.to_owned(), error))?;
        let budget = matches.get_one("budget").copied().map(Duration::from_secs);
        return Ok(ExitCode::from(u8::from(0 < recorded::run(&file, &request, threads, budget)?)));
    }
    let command::Request { options, seeds, .. } = request;
    let clock = Clock::start();
    let begun = clock.now();
    let summary = many::run_many(&options, seeds, threads, |run| {
        if !run.findings.violations.is_empty() {
            print(&format!("{}\n", report::story_of(run, &options)));
        }
    });
    print(&summary.text());
    let took = clock.now().since(begun);
    print(&format!(
        "{:.1} s elapsed on up to {threads} threads, {:.0} times real time\n",
        took.as_secs_f64(),
        summary.simulated().div_duration_f64(took)
    ));
    Ok(ExitCode::from(u8::from(0 < summary.failed)))
}
