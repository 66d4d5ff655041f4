//! Runs scripts on hosts with the system's `ssh`, so that a user's configuration, jump hosts, agents and hardware keys
//! work.
//!
//! The first command to a host leaves a master connection behind (`ControlMaster=auto`), and later ones cost a round
//! trip or two over it. The masters' sockets live in a private directory with short names, because the path of a Unix
//! socket has at most 107 bytes. Everything has a hard deadline: at its end the `ssh` process that was started is
//! killed, by its own handle. Masters are told to end when the [`Fleet`] is dropped, or when Ctrl-C, SIGTERM or a
//! closed terminal ends this process; after `kill -9` they end themselves after [`MASTER_IDLE`]. Where the inventory
//! gives a `ControlPath`, the master is the user's: it stays for the next command, which is spared some twelve round
//! trips.
//!
//! Failures are classified as [`HostError`]s, whose messages tell the operator what to fix.
//!
//! Deliberately not here: passwords (`BatchMode`), and accepting unknown host keys (the inventory's `ssh_options` or
//! ssh's configuration may).

mod clock;
mod error;
pub mod interrupt;
mod lock;
mod login;
mod process;
mod retry;

use crate::inventory::Host;
use anyhow::{Context, Result, bail};
use login::Progress;
use retry::Master;
use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

pub use crate::inventory::quoted;
pub use clock::ClockOffset;
pub use error::HostError;
pub use interrupt::TemporaryDirectory;
pub use lock::{locked, locked_if_possible, owner};

/// How long a host may take to accept a connection.
pub const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// The idle timeout of an SSH master connection (`ControlPersist`), in case this process cannot close it.
pub const MASTER_IDLE: Duration = Duration::from_secs(60);
/// The timeout for quick scripts, including connection setup.
pub const SHORT_DEADLINE: Duration = Duration::from_secs(30);
/// The timeout for closing an SSH master, which is a local process.
const MASTER_END_MAX: Duration = Duration::from_secs(3);
/// The longest path of the socket directory. Of a socket path's 107 bytes, the name and ssh's temporary suffix need 37.
const SOCKET_DIR_BYTES_MAX: usize = 107 - 37;
/// Status of a script that found the host's lock held; the holder is its last line on stderr.
pub const LOCKED_STATUS: i32 = 75;

/// What a script printed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: Vec<u8>,
}

impl Output {
    /// Standard output as text, without blanks at its ends.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).trim().to_owned()
    }
}

/// What was done on each host, in the order in which the hosts were given.
pub type PerHost<'a, T> = Vec<(&'a Host, Result<T, HostError>)>;

/// The connections to all hosts of one run of this program.
#[derive(Debug)]
pub struct Fleet {
    sockets: TemporaryDirectory,
    /// The hosts that may have an SSH master connection, by name.
    reached: Mutex<BTreeMap<String, Host>>,
}

impl Fleet {
    /// Makes the private directory for the masters' sockets. Nothing is connected yet.
    ///
    /// # Errors
    /// One line, when there is no `ssh` or the directory cannot be made.
    pub fn new() -> Result<Self> {
        if let Err(error) = Command::new("ssh").arg("-V").stderr(std::process::Stdio::null()).status() {
            bail!("ssh: {error}; install the OpenSSH client");
        }
        let base = std::env::temp_dir();
        let is_short = base.as_os_str().len() + "/violet-XXXXXX".len() <= SOCKET_DIR_BYTES_MAX;
        let base = if is_short { base } else { PathBuf::from("/tmp") };
        let sockets = TemporaryDirectory::new(&base).with_context(|| base.display().to_string())?;
        Ok(Self { sockets, reached: Mutex::default() })
    }

    /// Runs a script of the POSIX shell on a host, with `stdin` as its standard input.
    ///
    /// # Errors
    /// SSH or the script failed. After a timeout the local `ssh` is killed, but remote processes may keep running.
    pub fn run(
        &self,
        host: &Host,
        script: &str,
        stdin: &[u8],
        deadline: Duration,
    ) -> Result<Output, HostError> {
        retry::logins(deadline, |master, left| {
            let ended = process::run(self.command(host, master, script), login::input(stdin), left)?;
            outcome(ended.status, Output { stdout: ended.stdout, stderr: ended.stderr })
        })
    }

    /// Runs a subcommand of the deployed `violet-testbed on-host` that takes no input and prints JSON.
    ///
    /// # Errors
    /// As [`Self::run`], also if the deployed version lacks the subcommand.
    pub fn query<T: serde::de::DeserializeOwned>(&self, host: &Host, name: &str) -> Result<T, HostError> {
        let script = format!("cd {} && exec current/violet-testbed on-host {name} .", quoted(&host.dir));
        let output = self.run(host, &script, &[], SHORT_DEADLINE)?;
        serde_json::from_slice(&output.stdout)
            .map_err(|error| HostError::Here(format!("invalid {name}: {error}")))
    }

    /// Calls `f` for every host, with at most `at_once` calls in parallel. A failure on one host does not stop the others.
    pub fn on_all<'a, T: Send>(
        &self,
        hosts: &[&'a Host],
        at_once: usize,
        f: impl Fn(&'a Host) -> Result<T, HostError> + Sync,
    ) -> PerHost<'a, T> {
        let next = AtomicUsize::new(0);
        let done = Mutex::new(hosts.iter().map(|_| None).collect::<Vec<_>>());
        std::thread::scope(|scope| {
            for _ in 0..at_once.clamp(1, hosts.len().max(1)) {
                scope.spawn(|| {
                    while let Some(host) = hosts.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let result = f(host);
                        let mut done = done.lock().expect("no thread panics while it holds the lock");
                        let at = hosts.iter().position(|other| std::ptr::eq(*other, *host));
                        done[at.expect("the host is one of them")] = Some(result);
                    }
                });
            }
        });
        let done = done.into_inner().expect("no thread panics while it holds the lock");
        let results = done.into_iter().map(|result| result.expect("every host had its turn"));
        hosts.iter().copied().zip(results).collect()
    }

    /// The `ssh` command that runs a script on a host. Its streams are framed as [`login`] describes.
    fn command(&self, host: &Host, master: Master, script: &str) -> Command {
        let mut reached = self.reached.lock().expect("no thread panics while it holds the lock");
        reached.entry(host.name.clone()).or_insert_with(|| host.clone());
        drop(reached);
        let mut command = self.ssh(host, master);
        command.arg("--").arg(&host.host).arg(login::command(script));
        if interrupt::is_deferred() {
            // Ctrl-C must not reach ssh: the cleanup has to know what the script has started.
            command.process_group(0);
        }
        command
    }

    /// `ssh` with all options of a host.
    fn ssh(&self, host: &Host, master: Master) -> Command {
        let mut command = Command::new("ssh");
        // Errors are classified by ssh's messages, so those must not be localized.
        command.env("LC_ALL", "C").args(["-T", "-x", "-a"]);
        let mut option = |text: String| {
            command.arg("-o").arg(text);
        };
        // The first value of an ssh option wins. The order is: required options, the host's, our defaults, the user's
        // configuration.
        option("BatchMode=yes".into());
        option("ControlMaster=auto".into());
        // A user's configuration has these for interactive logins, and either can make a command fail.
        option("RemoteCommand=none".into());
        option("ClearAllForwardings=yes".into());
        if master == Master::None {
            option("ControlPath=none".into());
        }
        for text in &host.ssh_options {
            option(text.clone());
        }
        let socket = self.sockets.path().join(socket_name(&host.name));
        option(format!("ControlPath={}", quoted_ssh_path(&socket)));
        option(format!("ControlPersist={}", MASTER_IDLE.as_secs()));
        option(format!("ConnectTimeout={}", CONNECT_TIME_MAX.as_secs()));
        option("ServerAliveInterval=5".into());
        option("ServerAliveCountMax=3".into());
        option("LogLevel=ERROR".into());
        if let Some(identity) = &host.identity {
            option(format!("IdentityFile={}", quoted_ssh_path(identity)));
            option("IdentitiesOnly=yes".into());
        }
        if let Some(port) = host.ssh_port {
            command.arg("-p").arg(port.to_string());
        }
        if let Some(user) = &host.user {
            command.arg("-l").arg(user);
        }
        command
    }

    /// Closes the SSH masters. This works for unresponsive hosts too, because it contacts only local processes.
    fn close(&self) {
        let reached =
            std::mem::take(&mut *self.reached.lock().expect("no thread panics while it holds the lock"));
        let hosts: Vec<&Host> = reached.values().collect();
        self.on_all(&hosts, hosts.len(), |host| {
            if self.sockets.path().join(socket_name(&host.name)).exists() {
                let mut command = self.ssh(host, Master::Shared);
                command.args(["-O", "exit"]).arg("--").arg(&host.host);
                // A master that fails to exit loses its socket with the directory, and exits at its idle timeout.
                process::run(command, Vec::new(), MASTER_END_MAX)?;
            }
            Ok(())
        });
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.close();
    }
}

/// A script that runs `violet-testbed on-host NAME`. It avoids `exec`, because the shell may have to release a lock
/// afterwards. Status 2 means that the deployed version does not know the command.
pub fn on_host_script(host: &Host, name: &str) -> String {
    format!(
        "D={}\n[ -x \"$D/current/violet-testbed\" ] || {{ echo \"nothing is deployed; run 'violet-testbed deploy'\" >&2; exit 1; }}\n\
         \"$D/current/violet-testbed\" on-host {name} \"$D\" || {{\n\
         [ $? != 2 ] || echo \"a different version is deployed; run 'violet-testbed deploy'\" >&2\nexit 1\n}}",
        quoted(&host.dir)
    )
}

/// The script's own output or error, from the status and the output of `ssh`.
fn outcome(status: Option<i32>, mut output: Output) -> Result<Output, HostError> {
    match (login::unframe(&mut output), status) {
        (Progress::Exited(0), _) => Ok(output),
        (Progress::Exited(status), _) => Err(failure(Some(status), &output)),
        (Progress::NotStarted, Some(error::SSH_FAILED_STATUS)) => {
            Err(HostError::before_login(&output).unwrap_or_else(|| failure(status, &output)))
        }
        (Progress::Started, _) | (Progress::NotStarted, None) => Err(failure(status, &output)),
        (Progress::NotStarted, Some(_)) => Err(HostError::Login(error::last_output_line(&output))),
    }
}

/// Classifies a failed command. Does not return if a signal is terminating this process.
fn failure(status: Option<i32>, output: &Output) -> HostError {
    let error = HostError::of(status, output);
    // Once connected, ssh catches the signal and exits like after a lost connection.
    interrupt::park_if_terminating(status.is_none() || error == HostError::Broken);
    error
}

/// Name of a master's socket: short whatever the host is called.
fn socket_name(host: &str) -> String {
    blake3::hash(host.as_bytes()).to_hex()[..16].to_owned()
}

/// Quotes a path for an ssh option, because ssh splits values at spaces. A path that is already quoted or escaped is
/// unchanged.
fn quoted_ssh_path(path: &Path) -> String {
    let text = path.display().to_string();
    let is_written = text.starts_with(['"', '\'']) || text.contains('\\');
    if is_written { text } else { format!("\"{}\"", text.replace('"', "\\\"")) }
}

/// Prints one line for each failed host. Returns true if none failed.
pub fn print_failures<T>(results: &PerHost<'_, T>) -> bool {
    for (host, result) in results {
        if let Err(error) = result {
            eprintln!("{}: {error}", host.name);
        }
    }
    results.iter().all(|(_, result)| result.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs openssh"]
    fn results_come_in_the_order_of_the_hosts_and_a_failure_stops_no_other_needs_openssh() {
        let hosts: Vec<Host> = (0..20).map(|n| Host::new(&format!("h{n}"), "127.0.0.1")).collect();
        let fleet = Fleet::new().unwrap();
        let (busy, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let results = fleet.on_all(&hosts.iter().collect::<Vec<_>>(), 3, |host| {
            most.fetch_max(busy.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            std::thread::yield_now();
            busy.fetch_sub(1, Ordering::SeqCst);
            if host.name == "h7" { Err(HostError::WrongKey) } else { Ok(host.name.clone()) }
        });
        assert!(most.into_inner() <= 3);
        for (host, (same, result)) in hosts.iter().zip(&results) {
            assert_eq!(host.name, same.name);
            match result {
                Ok(name) => assert_eq!(*name, host.name),
                Err(error) => assert_eq!((host.name.as_str(), error), ("h7", &HostError::WrongKey)),
            }
        }
    }

    #[test]
    #[ignore = "needs openssh"]
    fn ssh_gets_a_key_whose_path_has_blanks_needs_openssh() {
        for (identity, file) in [
            ("/my keys/tim's/id", "/my keys/tim's/id"),
            ("/my \"keys\"/id", "/my \"keys\"/id"),
            ("\"/my keys/id\"", "/my keys/id"),
            ("/my\\ keys/id", "/my keys/id"),
        ] {
            let host = Host { identity: Some(identity.into()), ..Host::new("a", "a.example.org") };
            // With -G it only prints its settings.
            let output = Fleet::new()
                .unwrap()
                .ssh(&host, Master::Shared)
                .args(["-G", "a.example.org"])
                .output()
                .unwrap();
            let settings = String::from_utf8(output.stdout).unwrap();
            let known = settings.lines().find_map(|line| line.strip_prefix("identityfile "));
            assert_eq!(known, Some(file));
        }
    }
}
