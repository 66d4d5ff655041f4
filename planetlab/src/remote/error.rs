//! Classifies the failures of ssh and of remote scripts, with messages that tell the operator what to fix.

use super::{LOCKED_STATUS, Output};
use std::fmt;
use std::time::Duration;

/// Longest part of a script's last line that is shown.
const LINE_CHARS_MAX: usize = 300;
/// The exit status with which ssh reports its own errors.
pub(super) const SSH_FAILED_STATUS: i32 = 255;

/// Why something could not be done on a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostError {
    /// The host is down, refuses connections or does not resolve. Holds ssh's message.
    Dead(String),
    /// The connection was closed before the login, for no stated reason. Holds ssh's message.
    Dropped(String),
    /// The login at a jump host failed, for this reason.
    JumpHost(String),
    /// The connection was lost during the command, which may still be running.
    Broken,
    /// SSH authentication failed.
    WrongKey,
    /// The host key is not in `known_hosts`.
    UnknownHostKey,
    /// The host key differs from the one in `known_hosts`.
    ChangedHostKey,
    /// The login shell exited without starting the script. Holds its last line of output.
    Login(String),
    /// The command did not finish within this timeout.
    TimedOut(Duration),
    /// The host's disk is full, or the quota is exceeded.
    DiskFull,
    /// Another command holds the host's lock. Holds its user, start time and purpose.
    Locked(String),
    /// A command did not succeed.
    Failed {
        /// Its status; none when a signal ended it.
        status: Option<i32>,
        /// The last line that it wrote to stderr, or else to stdout.
        last_line: String,
    },
    /// An error detected on this machine, such as a failure to run `ssh` or an invalid value.
    Here(String),
}

impl HostError {
    /// A local failure, with its causes.
    pub fn local(error: &anyhow::Error) -> Self {
        Self::Here(format!("{error:#}"))
    }

    /// Reads an error from how `ssh` ended and what it and the script printed.
    pub(super) fn of(status: Option<i32>, output: &Output) -> Self {
        let said = String::from_utf8_lossy(&output.stderr);
        if status == Some(SSH_FAILED_STATUS) && is_broken(&said) {
            return Self::Broken;
        }
        let last_line = last_output_line(output);
        if said.contains("No space left on device") || said.contains("Disk quota exceeded") {
            return Self::DiskFull;
        }
        match status {
            Some(SSH_FAILED_STATUS) => Self::of_ssh(&said, last_line),
            Some(LOCKED_STATUS) => Self::Locked(last_line),
            status => Self::Failed { status, last_line },
        }
    }

    /// The error of a connection that ended before its login, if that is what ssh reports. Any other line then comes from a
    /// jump host's ssh or from a `ProxyCommand`.
    pub(super) fn before_login(output: &Output) -> Option<Self> {
        let said = String::from_utf8_lossy(&output.stderr);
        if said.contains("Connection to UNKNOWN port 65535 timed out") {
            return Some(Self::Dead("no answer from it or from its jump host".into()));
        }
        let (closed, proxy): (Vec<&str>, Vec<&str>) = said.lines().partition(|line| is_closed_early(line));
        let (closed, proxy) = (last_line(closed.first()?)?, proxy.join("\n"));
        let line_with =
            |words: &[&str]| last_line(proxy.lines().find(|line| words.iter().any(|it| line.contains(it)))?);
        if let Some(line) = line_with(&["open failed"]) {
            return Some(Self::Dead(format!("its jump host cannot reach it: {line}")));
        }
        Some(match (Self::of_ssh(&proxy, String::new()), line_with(&["ssh: ", "Permission denied ("])) {
            (Self::WrongKey, line) => Self::JumpHost(format!(
                "wrong key: {}; check its User and IdentityFile in your ssh configuration",
                line.as_deref().unwrap_or("too many authentication failures")
            )),
            (Self::UnknownHostKey, _) => {
                Self::JumpHost("unknown host key: log in to it once manually".into())
            }
            (error @ Self::ChangedHostKey, _) => Self::JumpHost(error.to_string()),
            (_, Some(line)) => Self::JumpHost(Self::Dead(line).to_string()),
            (_, None) => Self::Dropped(last_line(&proxy).unwrap_or(closed)),
        })
    }

    fn of_ssh(said: &str, last_line: String) -> Self {
        if let Some(line) = said.lines().find(|line| is_about_options(line)) {
            return Self::Here(format!(
                "ssh failed to start: {}; see ssh_options in the inventory",
                line.trim()
            ));
        }
        if said.contains("REMOTE HOST IDENTIFICATION HAS CHANGED") {
            return Self::ChangedHostKey;
        }
        if said.contains("Host key verification failed") {
            return Self::UnknownHostKey;
        }
        if said.contains("Permission denied (") || said.contains("Too many authentication failures") {
            return Self::WrongKey;
        }
        Self::Dead(last_line)
    }
}

impl fmt::Display for HostError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dead(said) => write!(f, "dead host: {said}"),
            Self::Dropped(said) => {
                write!(f, "the connection was closed before the login, on every attempt: {said}")
            }
            Self::JumpHost(why) => write!(f, "at its jump host: {why}"),
            Self::Broken => f.write_str("connection lost; the remote command may still be running"),
            Self::WrongKey => {
                f.write_str("wrong key: SSH authentication failed; check user and identity in the inventory")
            }
            Self::UnknownHostKey => f.write_str(
                "unknown host key: log in once manually, or set ssh_options = \
                 [\"StrictHostKeyChecking=accept-new\"]",
            ),
            Self::ChangedHostKey => f.write_str(
                "changed host key: it does not match known_hosts; if this is expected, remove the old \
                 key with 'ssh-keygen -R'",
            ),
            Self::Login(said) => write!(f, "the login shell did not run the command: {said}"),
            Self::TimedOut(after) => write!(f, "timed out: not done after {:.1} s", after.as_secs_f64()),
            Self::DiskFull => f.write_str("disk full: free up space in the host's dir"),
            Self::Locked(holder) => write!(f, "locked by {holder}; override with --force"),
            Self::Failed { status: Some(127), last_line } => {
                write!(f, "command not found: {last_line}")
            }
            Self::Failed { status: Some(status), last_line } => {
                write!(f, "command failed ({status}): {last_line}")
            }
            Self::Failed { status: None, last_line } => write!(f, "command killed by a signal: {last_line}"),
            Self::Here(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for HostError {}

/// Whether ssh's stderr indicates a lost connection. It always explains a failure to connect, whereas a lost connection
/// leaves no message or one of a few known ones.
fn is_broken(said: &str) -> bool {
    let words = ["client_loop: ", " closed by remote host", "Timeout, server ", "mux_client_read_packet"];
    said.trim().is_empty() || words.iter().any(|word| said.contains(word))
}

/// Whether a line of ssh's stderr reports a connection that ended during its key exchange.
fn is_closed_early(line: &str) -> bool {
    let begins = [
        "kex_exchange_identification",
        "ssh_exchange_identification",
        "Connection closed by ",
        "Connection reset by ",
    ];
    begins.iter().any(|begin| line.starts_with(begin))
}

/// Whether a line of ssh's stderr reports unusable local options, rather than a problem with the host.
fn is_about_options(line: &str) -> bool {
    ["command-line", "ControlPath ", "unix_listener: "].iter().any(|begin| line.starts_with(begin))
}

/// The last line of stderr, or else of stdout.
pub(super) fn last_output_line(output: &Output) -> String {
    let line =
        [&output.stderr, &output.stdout].into_iter().find_map(|it| last_line(&String::from_utf8_lossy(it)));
    line.unwrap_or_else(|| "no output".into())
}

/// The last line with something in it, cut to a length that fits into a message.
fn last_line(text: &str) -> Option<String> {
    let line = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
    let plain = line.chars().filter(|c| !c.is_control());
    Some(plain.take(LINE_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(status: Option<i32>, stderr: &str) -> String {
        HostError::of(status, &Output { stdout: b"out\n".to_vec(), stderr: stderr.into() }).to_string()
    }

    #[test]
    fn what_ssh_says_becomes_what_a_person_can_mend() {
        let is = |stderr, begin: &str| {
            let said = check(Some(255), stderr);
            assert!(said.starts_with(begin), "{said}");
        };
        is(
            "ssh: connect to host h port 22: Connection refused\r\n",
            "dead host: ssh: connect to host h port 22: Connection refused",
        );
        is(
            "ssh: Could not resolve hostname h: Name or service not known",
            "dead host: ssh: Could not resolve",
        );
        is("me@h: Permission denied (publickey).\r\n", "wrong key");
        is("No ED25519 host key is known for h\r\nHost key verification failed.\r\n", "unknown host key");
        is(
            "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.\n",
            "changed host key",
        );
        is(
            "command-line: line 0: Bad configuration option: x\r\n",
            "ssh failed to start: command-line: line 0: Bad configuration option: x; see ssh_options",
        );
        is("ControlPath too long ('/long' >= 108 bytes)\n", "ssh failed to start: ControlPath too long");
        is("", "connection lost");
        is("client_loop: send disconnect: Broken pipe\r\n", "connection lost");
        is("Connection to h closed by remote host.\r\n", "connection lost");
        is("Connection closed by 10.0.0.1 port 22\r\n", "dead host: Connection closed");
        is("tar: x: Cannot write: No space left on device\n", "disk full");
    }

    #[test]
    fn a_failure_at_a_jump_host_gets_its_cause() {
        for (proxy, begin) in [
            ("", "the connection was closed before the login"),
            (
                "sh: 1: exec: nc: not found",
                "the connection was closed before the login, on every attempt: sh: 1",
            ),
            ("me@gate: Permission denied (publickey).", "at its jump host: wrong key: me@gate"),
            (
                "REMOTE HOST IDENTIFICATION HAS CHANGED\nHost key verification failed.",
                "at its jump host: changed host key",
            ),
            ("Host key verification failed.", "at its jump host: unknown host key"),
            (
                "ssh: connect to host gate port 22: Connection refused",
                "at its jump host: dead host: ssh: connect",
            ),
            (
                "channel 0: open failed: connect failed\nstdio forwarding failed",
                "dead host: its jump host cannot reach it",
            ),
        ] {
            let stderr =
                format!("{proxy}\r\nkex_exchange_identification: Connection closed by remote host\r\n");
            let said = HostError::before_login(&Output { stdout: Vec::new(), stderr: stderr.into() })
                .unwrap()
                .to_string();
            assert!(said.starts_with(begin), "{said}");
        }
        let stderr = b"Connection to h closed by remote host.".to_vec();
        assert_eq!(HostError::before_login(&Output { stdout: Vec::new(), stderr }), None);
    }

    #[test]
    fn a_script_is_quoted_with_its_last_line() {
        assert_eq!(check(Some(2), "one\ntwo\u{7}\n\n"), "command failed (2): two");
        assert_eq!(check(Some(1), ""), "command failed (1): out");
        assert_eq!(check(None, "x"), "command killed by a signal: x");
        assert_eq!(
            check(Some(LOCKED_STATUS), "me since 4 (deploy)"),
            "locked by me since 4 (deploy); override with --force"
        );
        assert_eq!(
            check(Some(1), "sh: cannot create x: Disk quota exceeded"),
            "disk full: free up space in the host's dir"
        );
    }
}
