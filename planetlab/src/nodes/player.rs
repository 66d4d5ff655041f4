//! The player: a detached process that applies a timeline's entries to its host's node, by the host's clock.
//!
//! It needs no SSH connection, so neither a long RTT nor a link fault delays an entry. Its standard output is a log of JSON
//! lines, which stays locked until it exits. It leaves no node paused. It ends with its run, and when a
//! command starts or stops its node.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::keeper::{Paths, PidFile};
use super::on_host::{KILL_TIME_MAX, await_end, start_again};
use crate::campaign::timeline::messages::{Account, Action, Part, Played};
use crate::when::now_precisely;

/// The interval between checks of the clock and of the request to end.
const POLL: Duration = Duration::from_millis(10);

fn log_file(dir: &Path) -> PathBuf {
    Paths::of(dir).node.join("timeline.log")
}

/// Where the log of a player that was told to end stays, until the next one begins.
fn ended_log_file(dir: &Path) -> PathBuf {
    Paths::of(dir).node.join("timeline.ended")
}

/// The file with the name of the latest player's run.
fn run_file(dir: &Path) -> PathBuf {
    Paths::of(dir).node.join("timeline.run")
}

/// Starts the player with the [`Part`] on standard input.
pub(super) fn begin(dir: &Path) -> Result<()> {
    let part: Part =
        serde_json::from_reader(io::stdin()).context("incomplete request, so nothing was done")?;
    let log =
        File::create_new(log_file(dir)).context("another timeline is in progress, or the disk is full")?;
    log.lock()?;
    fs::write(run_file(dir), &part.run)?;
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["on-host", "timeline-play"])
        .arg(dir)
        .stdin(Stdio::piped())
        .stdout(log)
        .stderr(Stdio::null());
    let input = command.spawn()?.stdin.take().expect("it is piped");
    Ok(serde_json::to_writer(input, &part)?)
}

/// Plays the [`Part`] on standard input, until its log is renamed.
pub(super) fn play(dir: &Path) -> Result<()> {
    nix::unistd::setsid().context("setsid")?;
    let part: Part = serde_json::from_reader(io::stdin())?;
    let await_time = |unix_seconds: f64| {
        while now_precisely() < unix_seconds && log_file(dir).exists() {
            thread::sleep(POLL);
        }
        log_file(dir).exists()
    };
    let perform = |entry, action| {
        let outcome = apply(dir, action).map_err(|error| format!("{error:#}"));
        let line = serde_json::to_string(&Played { entry, outcome }).expect("it has only text and numbers");
        // A full disk must not keep the node paused.
        drop(writeln!(io::stdout(), "{line}"));
    };
    let mut is_paused = false;
    for (index, _, action) in part.entries.into_iter().take_while(|(_, at, _)| await_time(*at)) {
        perform(Some(index), action);
        is_paused = action == Action::Pause;
    }
    if is_paused {
        await_time(part.deadline);
        perform(None, Action::Resume);
    }
    Ok(())
}

/// Ends the player, if there is one, and waits for it.
pub(super) fn halt(dir: &Path) -> Result<()> {
    match fs::rename(log_file(dir), ended_log_file(dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        // Another command may have told it to end.
        _ => Ok(File::open(ended_log_file(dir)).map_or(Ok(()), |log| log.lock())?),
    }
}

/// Ends the player of the run that standard input names, or any player if that is empty, and returns its log.
pub(super) fn end(dir: &Path) -> Result<Account> {
    let (paths, run, mut played) = (Paths::of(dir), io::read_to_string(io::stdin())?, Vec::new());
    if run.is_empty() || fs::read_to_string(run_file(dir)).is_ok_and(|own| own == run) {
        halt(dir)?;
        let log = fs::read_to_string(ended_log_file(dir)).unwrap_or_default();
        played.extend(log.lines().filter_map(|line| serde_json::from_str(line).ok()));
    }
    Ok(Account { played, is_running: running(&paths)?.is_some(), can_start: paths.launch().exists() })
}

fn running(paths: &Paths) -> Result<Option<PidFile>> {
    Ok(PidFile::read(paths)?.filter(|file| file.alive().contains(&file.node)))
}

/// Returns when the action took effect. A start counts from its process's start.
fn apply(dir: &Path, action: Action) -> Result<f64> {
    let paths = Paths::of(dir);
    let signal = match action {
        Action::Crash => Signal::SIGKILL,
        Action::Pause => Signal::SIGSTOP,
        Action::Resume => Signal::SIGCONT,
        Action::Start => {
            ensure!(running(&paths)?.is_none(), "the node is running");
            start_again(dir)?;
            return Ok(running(&paths)?.context("the node has exited")?.since);
        }
    };
    let file = running(&paths)?.context("the node is not running")?;
    kill(Pid::from_raw(file.node.pid), signal)?;
    let at = now_precisely();
    if action == Action::Crash {
        // The next entry may need its port.
        await_end(&file, KILL_TIME_MAX);
    }
    Ok(at)
}
