//! Runs the user's command as the client `c1`, and waits for its exit, a deadline or a signal.
//!
//! On a terminal, the command must stay in the foreground process group to read input. It then receives and handles
//! Ctrl-C itself, and the network stays up until it exits.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use violet_cli_support::signals::heeded;
use violet_world::process::{self, Process};

/// The interval between checks for an exit, a signal or the deadline.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The latest termination signal received, or 0 if none is pending.
#[derive(Debug, Clone)]
pub struct Signals(Arc<AtomicUsize>);

impl Signals {
    /// Installs handlers for the termination signals, except those that were ignored when the process started.
    pub fn watch() -> io::Result<Self> {
        let last = Arc::new(AtomicUsize::new(0));
        for signal in heeded(&[SIGINT, SIGQUIT, SIGTERM, SIGHUP]) {
            signal_hook::flag::register_usize(signal, Arc::clone(&last), signal.unsigned_abs() as usize)?;
        }
        Ok(Self(last))
    }

    fn take(&self) -> Option<i32> {
        i32::try_from(self.0.swap(0, Ordering::Relaxed)).ok().filter(|signal| *signal != 0)
    }
}

/// A command that was started.
#[derive(Debug)]
pub struct Client {
    child: Child,
    shares_terminal: bool,
}

impl Client {
    /// Starts the command line `words`. Returns `None` if it is empty.
    pub fn start(words: &[String], environment: &[(&str, String)]) -> Result<Option<Self>> {
        let Some((name, rest)) = words.split_first() else { return Ok(None) };
        let shares_terminal = io::stdin().is_terminal();
        let mut command = Command::new(name);
        command.args(rest).envs(environment.iter().cloned());
        if !shares_terminal {
            command.process_group(0);
        }
        let child = command.spawn().with_context(|| name.to_string())?;
        Ok(Some(Self { child, shares_terminal }))
    }

    /// Its process, unless it has ended.
    pub fn process(&self) -> Option<Process> {
        Process::of(i32::try_from(self.child.id()).ok()?, !self.shares_terminal)
    }

    /// Terminates the command and reaps it.
    pub fn end(&mut self) {
        let process = self.process();
        process::end_all(|| process.into_iter().filter(Process::is_alive).collect::<BTreeSet<_>>());
        let _reaped = self.child.wait();
    }
}

/// The reason why [`wait`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The command ended by itself.
    Command(ExitStatus),
    /// This signal came before the command had ended.
    Interrupted(i32),
    /// There is no command, and the time is over or a signal came.
    Over,
}

impl Ending {
    /// The corresponding exit status. As in a shell, signal N gives 128 + N.
    pub fn code(self) -> u8 {
        let of_signal = |signal: i32| 128 + signal;
        let code = match self {
            Self::Command(status) => status.code().unwrap_or_else(|| of_signal(status.signal().unwrap_or(0))),
            Self::Interrupted(signal) => of_signal(signal),
            Self::Over => 0,
        };
        u8::try_from(code).unwrap_or(1)
    }
}

/// Waits for a signal or the command's exit; without a command, for a signal or until `end` has elapsed. An error from
/// `check`, which is called on every poll, aborts the wait.
pub fn wait(
    client: &mut Option<Client>,
    end: Option<Duration>,
    signals: &Signals,
    check: impl Fn() -> Result<()>,
) -> Result<Ending> {
    let start = Instant::now();
    loop {
        let signal = signals.take();
        match client {
            Some(client) => {
                if let Some(status) = client.child.try_wait()? {
                    return Ok(Ending::Command(status));
                }
                let is_its_own = |signal: &i32| client.shares_terminal && [SIGINT, SIGQUIT].contains(signal);
                if let Some(signal) = signal.filter(|signal| !is_its_own(signal)) {
                    return Ok(Ending::Interrupted(signal));
                }
            }
            None if signal.is_some() || end.is_some_and(|end| end <= start.elapsed()) => {
                return Ok(Ending::Over);
            }
            None => {}
        }
        check()?;
        thread::sleep(LOOK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_status_is_the_commands_or_tells_the_signal() {
        assert_eq!(Ending::Command(ExitStatus::from_raw(7 << 8)).code(), 7);
        assert_eq!(Ending::Command(ExitStatus::from_raw(SIGINT)).code(), 130);
        assert_eq!(Ending::Interrupted(SIGTERM).code(), 143);
        assert_eq!(Ending::Over.code(), 0);
    }

    #[test]
    fn a_signal_ends_the_waiting_unless_it_is_the_commands_own() {
        let words = ["sh", "-c", "read line; exit 5"].map(str::to_owned);
        for (shares_terminal, signal, wanted) in
            [(false, SIGINT, Some(130)), (true, SIGINT, None), (true, SIGTERM, Some(143))]
        {
            let mut command = Command::new(&words[0]);
            let child = command
                .args(&words[1..])
                .stdin(std::process::Stdio::piped())
                .spawn()
                .expect("sh is everywhere");
            let mut client = Some(Client { child, shares_terminal });
            let signals = Signals(Arc::new(AtomicUsize::new(signal as usize)));
            // By the first check the signal has been taken.
            let seen = || if wanted.is_none() { Err(anyhow::anyhow!("goes on")) } else { Ok(()) };
            let ending = wait(&mut client, None, &signals, seen);
            assert_eq!(ending.map(Ending::code).ok(), wanted, "{signal}");
            client.expect("started").end();
        }
    }
}
