//! The `sd_notify` protocol for systemd's `Type=notify`: state changes, and progress during a slow start.
//!
//! Invariant: the start timeout is extended only in phases that end without an operator, so a refused node cannot block a boot.

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use std::cell::Cell;
use std::ffi::OsString;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};
use violet_cli_support::text;

/// The start is complete.
pub const READY: &str = "READY=1";
/// The node is shutting down.
pub const STOPPING: &str = "STOPPING=1";

/// Time between progress reports. A faster start sends none.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How far each report moves the start timeout. It covers a reporter that heavy I/O has stalled.
const EXTENSION: Duration = Duration::from_secs(60);
/// Longest status. systemd drops a datagram of more than 4,096 bytes, and a character has up to four.
const STATUS_CHARACTERS_MAX: usize = 1_000;

/// Why the node is not ready yet.
pub enum Phase {
    /// Waiting for DNS. The text describes the failed lookup.
    Resolving(String),
    Loading,
    Bootstrapping,
    AwaitingMembers,
    Joining,
    /// The cluster refuses this node. The text is the reason, if known.
    Refused(Option<String>),
}

impl Phase {
    fn message(&self) -> String {
        match self {
            Self::Loading => extended("Loading the data directory"),
            Self::AwaitingMembers => {
                extended("Waiting up to await-members-s for members that may have newer data")
            }
            Self::Resolving(why) => status_line(&format!("Waiting for DNS: {why}")),
            Self::Bootstrapping => status_line("Waiting for a running cluster or bootstrap-expect nodes"),
            Self::Joining => status_line("Joining the cluster"),
            Self::Refused(why) => {
                status_line(&format!("Refused by the cluster: {}", why.as_deref().unwrap_or("see the log")))
            }
        }
    }
}

/// Reports the phase of the start until it is dropped. It has a thread because loading blocks the main one.
pub struct Startup {
    /// Absent without a service manager.
    reporter: Option<(Sender<Phase>, JoinHandle<()>)>,
    next_update: Cell<Instant>,
}

impl Startup {
    /// Starts in [`Phase::Loading`].
    pub fn begin() -> io::Result<Self> {
        let spawn = |_| {
            let (sender, phases) = bounded(1);
            Builder::new()
                .name("v-notify".into())
                .spawn(move || report(&phases))
                .map(|thread| (sender, thread))
        };
        Ok(Self { reporter: socket_name().map(spawn).transpose()?, next_update: Cell::new(Instant::now()) })
    }

    /// Sets the phase, for a caller that will not repeat it.
    pub fn enter(&self, phase: Phase) {
        if let Some((sender, _)) = &self.reporter {
            // It fails only if the reporter has ended.
            let _ = sender.send(phase);
        }
    }

    /// Updates the phase. Calls `phase` only a few times per report.
    pub fn report(&self, phase: impl FnOnce() -> Phase) {
        let now = Instant::now();
        if let Some((sender, _)) = self.reporter.as_ref().filter(|_| self.next_update.get() <= now) {
            self.next_update.set(now + REPORT_INTERVAL / 4);
            // If the reporter is behind, it gets a later update.
            let _ = sender.try_send(phase());
        }
    }
}

impl Drop for Startup {
    /// Waits for the reporter, so that no report follows [`READY`] or an error's status.
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.reporter.take() {
            drop(sender);
            let _ = thread.join();
        }
    }
}

fn report(phases: &Receiver<Phase>) {
    let (mut phase, mut has_reported) = (Phase::Loading, false);
    let mut due = Instant::now() + REPORT_INTERVAL;
    loop {
        match phases.recv_deadline(due) {
            Ok(next) => phase = next,
            Err(RecvTimeoutError::Timeout) => {
                has_reported |= try_send(&phase.message()).is_ok();
                due = Instant::now() + REPORT_INTERVAL;
            }
            Err(RecvTimeoutError::Disconnected) if has_reported => return status(""),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Sets the line that `systemctl status` shows. The log has the same information, so a failure is ignored.
pub fn status(line: &str) {
    let _ = try_send(&status_line(line));
}

/// A status that also extends the start timeout.
pub fn extended(line: &str) -> String {
    format!("{}\nEXTEND_TIMEOUT_USEC={}", status_line(line), EXTENSION.as_micros())
}

/// Whether a service manager listens.
pub fn has_manager() -> bool {
    socket_name().is_some()
}

/// The message that sets the status.
pub fn status_line(line: &str) -> String {
    "STATUS=".chars().chain(text::shown(line).chars().take(STATUS_CHARACTERS_MAX)).collect()
}

/// Notifies the service manager, if there is one. A failure is logged and does not stop the node.
pub fn send(message: &str) {
    if let Err(error) = try_send(message) {
        eprintln!("violet: NOTIFY_SOCKET: {}: {error}", socket_name().unwrap_or_default().display());
    }
}

fn try_send(message: &str) -> io::Result<()> {
    let Some(name) = socket_name() else { return Ok(()) };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address(name.as_encoded_bytes())?).map(drop)
}

fn socket_name() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

/// A socket path or, after an `@`, a name in Linux's abstract namespace.
fn address(name: &[u8]) -> io::Result<SocketAddr> {
    use std::os::unix::ffi::OsStrExt as _;
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name))
}
