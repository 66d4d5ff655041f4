//! `violet-testbed on-host`: the internal subcommands that the testbed runs on a host over SSH.
//!
//! `keep` is the node's supervisor ([`super::keeper`]); the others read and print JSON. Processes are identified by PID
//! and start time, and never killed by name.

use super::keeper::{Paths, PidFile, Process, keep, write_private};
use super::player;
use crate::memory;
use crate::when::now_precisely;
use anyhow::{Context, Result, bail, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::io::{Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};
use violet_client::members::key;
use violet_client::{Client, Format, Operation};
use violet_stats::Stats;

/// How long a node may take to say that it is ready.
const READY_TIME_MAX: Duration = Duration::from_secs(15);
/// The grace period between SIGTERM and SIGKILL when a node is stopped.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long to wait for an exit after SIGKILL.
pub(super) const KILL_TIME_MAX: Duration = Duration::from_secs(5);
/// The polling interval while waiting for a node to become ready or to exit.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);
/// How much of a log's end is read for the last error.
const LOG_TAIL_BYTES: u64 = 64 * 1024;
/// The beginnings of a node's stderr lines that have no level and are not errors.
const NOTICES: [&str; 4] =
    ["violet: warning: ", "violet: settings reloaded", "violet: data: replaying", "request "];
/// The size limit of a request on stdin.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// What a node is started with.
#[derive(Debug, Serialize, Deserialize)]
pub struct StartRequest {
    /// Where it listens.
    pub listen: SocketAddr,
    /// Where others reach it.
    pub advertise: SocketAddr,
    /// All members, one a line.
    pub servers: String,
    /// The cluster's key, as it goes into the file.
    pub key: String,
    /// Other settings, name and value.
    pub settings: Vec<(String, String)>,
    /// The user who starts it.
    pub owner: String,
}

/// The command line of a node's keeper.
#[derive(Serialize, Deserialize)]
struct Launch {
    owner: String,
    listen: SocketAddr,
    arguments: Vec<String>,
}

/// The result of starting a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Started {
    /// The node's PID.
    pub pid: i32,
    /// The node's "ready on" log line.
    pub line: String,
    /// A warning about the node's port, if there is one.
    #[serde(default)]
    pub notice: Option<String>,
}

/// The status of a host's node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// `running`, `died` (no `stop` ended it) or `stopped`.
    pub state: String,
    /// The node's PID, if it is running.
    pub pid: Option<i32>,
    /// The user who started it.
    pub owner: Option<String>,
    /// The hash of the release from which the node was started.
    pub release: Option<String>,
    /// What `violet --version` says.
    pub version: Option<String>,
    /// Seconds since it was started.
    pub uptime_seconds: Option<f64>,
    /// The resident set size.
    pub memory_mib: Option<f64>,
    /// Members that it counts as alive, itself too; none when it does not answer.
    pub members_alive: Option<usize>,
    /// Members that it knows.
    pub members: Option<usize>,
    /// The sum of the node's GET, PUT and REMOVE counters.
    pub requests: Option<u64>,
    /// Whether it has all that it should hold: not catching up, no hints, nothing to repair.
    pub is_settled: Option<bool>,
    /// The last error that it logged, or how it ended.
    pub last_error: Option<String>,
}

/// The `last_error` of a node that exited cleanly, or was killed with its supervisor, without a `stop`.
const TERMINATED_EXTERNALLY: &str = "terminated, but not by 'stop'; if no plan or client sent SHUTDOWN, check the host's logind.conf for \
 KillUserProcesses=yes, which kills nodes at logout";

/// Defines the hidden `on-host` subcommand.
#[must_use]
pub fn command() -> Command {
    let dir = || Arg::new("dir").required(true).value_parser(value_parser!(PathBuf));
    Command::new("on-host")
        .about("Internal commands that the testbed runs on a host")
        .hide(true)
        .subcommand_required(true)
        .subcommand(Command::new("start").arg(dir()))
        .subcommand(Command::new("restart").arg(dir()))
        .subcommand(Command::new("stop").arg(dir()))
        .subcommand(Command::new("status").arg(dir()))
        .subcommand(Command::new("setup").arg(dir()))
        .subcommand(Command::new("memory").arg(dir()))
        .subcommands(
            ["timeline-begin", "timeline-play", "timeline-end"].map(|name| Command::new(name).arg(dir())),
        )
        .subcommand(
            Command::new("keep")
                .arg(dir())
                .arg(Arg::new("owner").required(true))
                .arg(Arg::new("listen").required(true))
                .arg(Arg::new("arguments").num_args(1..).last(true).required(true)),
        )
}

/// Runs the sub-command. What goes wrong is one line on stderr and status 1.
///
/// # Errors
/// Never: failures are printed and give exit status 1.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let (name, matches) = matches.subcommand().expect("clap demands a sub-command");
    let dir = matches.get_one::<PathBuf>("dir").expect("the argument is required");
    let done = std::fs::canonicalize(dir).with_context(|| dir.display().to_string());
    let done = done.and_then(|dir| match name {
        "start" => start(&dir, false).and_then(|started| print(&started)),
        "restart" => start(&dir, true).and_then(|started| print(&started)),
        "stop" => stop(&dir).and_then(|was_there| print(&was_there)),
        "status" => status(&dir).and_then(|status| print(&status)),
        "setup" => super::describe::host(&dir).and_then(|setup| print(&setup)),
        "memory" => print(&memory::summary(&Paths::of(&dir).node)),
        "timeline-begin" => player::begin(&dir),
        "timeline-play" => player::play(&dir),
        "timeline-end" => player::end(&dir).and_then(|account| print(&account)),
        _ => {
            let text =
                |name: &str| matches.get_one::<String>(name).expect("the argument is required").as_str();
            let arguments = matches.get_many::<String>("arguments").into_iter().flatten().cloned();
            keep(&dir, text("owner"), text("listen"), &arguments.collect::<Vec<_>>())
        }
    });
    if let Err(failure) = &done {
        eprintln!("{failure:#}");
    }
    Ok(ExitCode::from(u8::from(done.is_err())))
}

fn print(value: &impl Serialize) -> Result<()> {
    println!("{}", serde_json::to_string(value)?);
    Ok(())
}

/// Starts the node. A restart stops the old node only after the request has been parsed, the new files are written and the
/// settings are accepted.
fn start(dir: &Path, is_restart: bool) -> Result<Started> {
    let mut text = Vec::new();
    std::io::stdin().take(REQUEST_BYTES_MAX).read_to_end(&mut text)?;
    let request: StartRequest =
        serde_json::from_slice(&text).context("incomplete request, so nothing was done")?;
    let paths = Paths::of(dir);
    if !is_restart && let Some(file) = PidFile::read(&paths)?.filter(|file| !file.alive().is_empty()) {
        bail!(
            "already running: process {}, started by {} {:.0} s ago; 'stop' or 'restart' it",
            file.node.pid,
            file.owner,
            now_precisely() - file.since
        );
    }
    let builder = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&paths.node);
    builder.with_context(|| paths.node.display().to_string())?;
    write_private(&paths.servers(), request.servers.as_bytes())?;
    write_private(&paths.key(), request.key.as_bytes())?;
    if is_restart {
        check(dir, &paths, &request)?;
        stop(dir)?;
    } else {
        player::halt(dir)?;
    }
    let launch =
        Launch { arguments: arguments(&paths, &request), owner: request.owner, listen: request.listen };
    write_private(&paths.launch(), &serde_json::to_vec(&launch)?)?;
    start_keeper(dir, &launch)
}

/// Has the deployed node check its settings.
fn check(dir: &Path, paths: &Paths, request: &StartRequest) -> Result<()> {
    let mut node = std::process::Command::new(dir.join("current/violet"));
    let checked = node.args(arguments(paths, request)).arg("--check").current_dir(&paths.node).output()?;
    let said = String::from_utf8_lossy(&checked.stderr);
    let reason = said.lines().find(|line| !NOTICES.iter().any(|notice| line.starts_with(notice)));
    ensure!(
        checked.status.success(),
        "{}; the node was left as it was",
        reason.unwrap_or("invalid settings")
    );
    Ok(())
}

/// Starts the node as the last `start` did.
pub(super) fn start_again(dir: &Path) -> Result<Started> {
    start_keeper(dir, &crate::files::read_json(&Paths::of(dir).launch())?)
}

fn start_keeper(dir: &Path, launch: &Launch) -> Result<Started> {
    let paths = Paths::of(dir);
    let log = std::fs::OpenOptions::new().append(true).create(true).open(paths.log());
    let before = log.and_then(|file| file.metadata()).with_context(|| paths.log().display().to_string())?;
    let own = std::env::current_exe()?;
    let mut keeper = std::process::Command::new(own)
        .args(["on-host", "keep"])
        .arg(dir)
        .args([&launch.owner, &launch.listen.to_string()])
        .arg("--")
        .args(&launch.arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("supervisor")?;
    let port = launch.listen.port();
    let notice = violet_cli_support::ports::notice(&(port..=port));
    await_ready(&paths, before.len(), &mut keeper).map(|started| Started { notice, ..started })
}

fn arguments(paths: &Paths, request: &StartRequest) -> Vec<String> {
    let mut arguments = vec!["serve".into(), format!("--listen={}", request.listen)];
    if request.advertise != request.listen {
        arguments.push(format!("--advertise={}", request.advertise));
    }
    arguments.push(format!("--servers={}", paths.servers().display()));
    arguments.push(format!("--cluster-key-file={}", paths.key().display()));
    arguments.extend(request.settings.iter().map(|(name, value)| format!("--{name}={value}")));
    arguments
}

/// Waits until the log tells that the node is ready, or that it has ended.
fn await_ready(paths: &Paths, log_bytes: u64, keeper: &mut std::process::Child) -> Result<Started> {
    let begun = Instant::now();
    loop {
        let has_ended = keeper.try_wait()?.is_some();
        let said = read_from(&paths.log(), log_bytes)?;
        let mut lines = said.lines().filter_map(LogLine::read);
        if let Some(line) = lines.clone().find(|line| line.source == "out" && line.text.contains("ready on "))
        {
            let file = PidFile::read(paths)?;
            // The node may be ready before its keeper has written the record.
            if let Some(file) = file.filter(|file| !file.alive().is_empty()) {
                return Ok(Started { pid: file.node.pid, line: line.text.to_owned(), notice: None });
            }
        }
        if has_ended {
            let why = lines.clone().rfind(LogLine::is_error).or_else(|| lines.next_back());
            bail!("{}", why.map_or("the supervisor exited with no output", |line| line.text));
        }
        if READY_TIME_MAX < begun.elapsed() {
            bail!("the node is not ready after {} s; it was left running", READY_TIME_MAX.as_secs());
        }
        std::thread::sleep(WATCH_INTERVAL);
    }
}

/// Reads a file from the byte offset `from` to its end.
fn read_from(path: &Path, from: u64) -> Result<String> {
    let mut bytes = Vec::new();
    let mut file = std::fs::File::open(path).with_context(|| path.display().to_string())?;
    file.seek(SeekFrom::Start(from))?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A line of a node's log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogLine<'a> {
    /// When, in seconds since 1970 by the host's clock.
    pub time: f64,
    /// `out`, `err` or `end`.
    pub source: &'a str,
    /// The message.
    pub text: &'a str,
}

impl<'a> LogLine<'a> {
    /// Parses a log line. Returns `None` if it is malformed.
    pub fn read(line: &'a str) -> Option<Self> {
        let (time, rest) = line.split_once(' ')?;
        let (source, text) = rest.split_once(' ')?;
        let time = time.parse().ok()?;
        ["out", "err", "end"].contains(&source).then_some(Self { time, source, text })
    }

    /// Whether it is a stderr line at level `error`, or without a level, like a panic, and not one of the [`NOTICES`].
    fn is_error(&self) -> bool {
        let json = serde_json::from_str::<serde_json::Value>(self.text).unwrap_or_default();
        let level = json["level"].as_str().or_else(|| self.text.split(' ').nth(1));
        self.source == "err"
            && !matches!(level, Some("warn" | "info" | "debug"))
            && !NOTICES.iter().any(|notice| self.text.starts_with(notice))
    }
}

/// Stops the node and its supervisor. Returns whether either was running.
fn stop(dir: &Path) -> Result<bool> {
    player::halt(dir)?;
    let paths = Paths::of(dir);
    let Some(file) = PidFile::read(&paths)? else { return Ok(false) };
    let was_there = !file.alive().is_empty();
    for (signal, patience) in [(Signal::SIGTERM, LEAVE_TIME_MAX), (Signal::SIGKILL, KILL_TIME_MAX)] {
        if file.alive().is_empty() {
            break;
        }
        // A process of the group was just seen alive, so the group id has not been reused.
        let _ = killpg(Pid::from_raw(file.keeper.pid), signal);
        await_end(&file, patience);
    }
    if let Some(Process { pid, .. }) = file.alive().first() {
        bail!("process {pid} did not exit");
    }
    std::fs::remove_file(paths.pid_file()).with_context(|| paths.pid_file().display().to_string())?;
    Ok(was_there)
}

pub(super) fn await_end(file: &PidFile, patience: Duration) {
    let begun = Instant::now();
    while !file.alive().is_empty() && begun.elapsed() < patience {
        std::thread::sleep(WATCH_INTERVAL);
    }
}

fn status(dir: &Path) -> Result<Status> {
    let paths = Paths::of(dir);
    let version = std::process::Command::new(dir.join("current/violet")).arg("--version").output().ok();
    let version = version.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    let file = PidFile::read(&paths)?;
    let last_error = last_error(&paths, file.as_ref().map_or(0.0, |file| file.since));
    let Some(file) = file else {
        return Ok(Status { state: "stopped".into(), version, last_error, ..Status::default() });
    };
    let is_running = file.boot == super::keeper::boot() && file.node.is_alive();
    let mut status = Status {
        state: if is_running { "running" } else { "died" }.into(),
        owner: Some(file.owner.clone()),
        release: Some(file.release.clone()),
        version,
        last_error,
        ..Status::default()
    };
    if !is_running && file.boot == super::keeper::boot() {
        status.last_error.get_or_insert_with(|| TERMINATED_EXTERNALLY.into());
    }
    if is_running {
        status.pid = Some(file.node.pid);
        status.uptime_seconds = Some(now_precisely() - file.since);
        status.memory_mib = memory::resident_mib(file.node.pid);
        if let Ok(address) = file.listen.parse() {
            ask(address, &paths, &mut status);
        }
    }
    Ok(status)
}

/// The last error or abnormal exit in the log's tail, at or after the Unix time `since`.
fn last_error(paths: &Paths, since: f64) -> Option<String> {
    let length = std::fs::metadata(paths.log()).ok()?.len();
    let tail = read_from(&paths.log(), length.saturating_sub(LOG_TAIL_BYTES)).ok()?;
    let line = tail.lines().filter_map(LogLine::read).rfind(|line| {
        // A clean exit is not an error.
        since <= line.time && (line.is_error() || line.source == "end" && line.text != "status 0")
    })?;
    Some(if line.source == "end" { format!("ended: {}", line.text) } else { line.text.to_owned() })
}

/// Asks the node for its members and counters. The cluster key passes every access check.
fn ask(address: SocketAddr, paths: &Paths, status: &mut Status) {
    let (mut client, address) = own_client(address, paths);
    let mut poll = |operation| {
        let reply = client.poll(&[address], operation).pop()?.ok()?.reply;
        reply.text().filter(|_| reply.status == violet_client::Status::Success)
    };
    if let Some(members) = poll(Operation::GetMembershipList) {
        status.members = Some(members.lines().count());
        status.members_alive = Some(members.lines().filter(|line| line.ends_with(" alive")).count());
    }
    if let Some(stats) = poll(Operation::GetStats).and_then(|text| Stats::parse(&text)) {
        status.requests = Some(stats.requests());
        status.is_settled = Some(stats.is_settled() && stats.memory.hints == 0);
    }
}

/// A client of the node on this host, which listens on `address`, and the address to ask.
pub(super) fn own_client(mut address: SocketAddr, paths: &Paths) -> (Client, SocketAddr) {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let mut client = Client::new(vec![address]).expect("the list has a server").with_format(Format::Raw);
    if let Ok(key) = key::read(&paths.key()) {
        client = client.with_cluster_key(&key);
    }
    (client, address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_a_log() {
        let line = LogLine::read("12.5 err violet: a b").unwrap();
        assert_eq!(line, LogLine { time: 12.5, source: "err", text: "violet: a b" });
        assert_eq!(LogLine::read("12.5 xyz a"), None);
        assert_eq!(LogLine::read("half"), None);
    }

    #[test]
    fn a_node_that_was_told_to_end_by_somebody_else_says_who_that_may_be() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path());
        std::fs::create_dir_all(&paths.node).unwrap();
        let gone = Process { pid: i32::MAX, start: 0 };
        let file = PidFile {
            keeper: gone,
            node: gone,
            boot: super::super::keeper::boot(),
            since: 0.5,
            owner: "me".into(),
            release: "r".into(),
            listen: "127.0.0.1:1".into(),
        };
        write_private(&paths.pid_file(), &serde_json::to_vec(&file).unwrap()).unwrap();
        let check = |log: &str| {
            std::fs::write(paths.log(), log).unwrap();
            let status = status(dir.path()).unwrap();
            assert_eq!(status.state, "died");
            status.last_error.unwrap()
        };
        assert_eq!(check("1.0 out ready\n2.0 end status 0\n"), TERMINATED_EXTERNALLY);
        assert_eq!(check("1.0 out ready\n"), TERMINATED_EXTERNALLY, "the keeper was ended, too");
        assert_eq!(check("1.0 out ready\n2.0 end signal 9\n"), "ended: signal 9");
    }

    #[test]
    fn the_last_error_is_no_orderly_end_and_not_of_an_earlier_life() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path());
        let check = |text: &str| {
            std::fs::create_dir_all(&paths.node).unwrap();
            std::fs::write(paths.log(), text).unwrap();
            last_error(&paths, 0.5)
        };
        assert_eq!(check("1.0 out ready\n2.0 end status 0\n"), None);
        let levels = "1.0 err 2026-01-01T00:00:00.000Z error disk full\n2.0 err 2026-01-01T00:00:01.000Z info  joined\n\
                      3.0 err {\"level\":\"warn\"}\n4.0 err violet: warning: open\n5.0 err request 1\n";
        assert!(check(levels).unwrap().ends_with("error disk full"));
        assert_eq!(check("0.4 end signal 9\n1.0 out ready\n"), None);
        assert_eq!(check("1.0 err bad\n2.0 end status 0\n").as_deref(), Some("bad"));
        assert_eq!(check("1.0 err bad\n2.0 end signal 9\n").as_deref(), Some("ended: signal 9"));
    }
}
