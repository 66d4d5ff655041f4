//! What is the matter with a host, from what ssh or a script said, in words for the person who has to mend it.

use super::{LOCKED_STATUS, Output};
use std::fmt;
use std::time::Duration;

/// Longest part of a script's last line that is shown.
const LINE_CHARS_MAX: usize = 300;
/// Status by which ssh says that it failed itself.
pub(super) const SSH_FAILED_STATUS: i32 = 255;

/// Why something could not be done on a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostError {
    /// No connection: it is down, refuses, or has no such name. With what ssh said.
    Dead(String),
    /// The connection was there and ended before the command did, which may go on.
    Broken,
    /// It does not let this user in with this key.
    WrongKey,
    /// Its own key is not known here.
    UnknownHostKey,
    /// Its own key is not the one that is known here.
    ChangedHostKey,
    /// Its login shell ended without starting the script. With its last line.
    Login(String),
    /// It did not finish in time.
    TimedOut(Duration),
    /// There is no room on its disk.
    DiskFull,
    /// Another user is at work there; with the user, the time and the purpose.
    Locked(String),
    /// A command did not succeed.
    Failed {
        /// Its status; none when a signal ended it.
        status: Option<i32>,
        /// The last line that it wrote to stderr, or else to stdout.
        last_line: String,
    },
    /// The host is not to blame: `ssh` could not be run here, or a value is wrong.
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
        let last_line = last_words(output);
        if said.contains("No space left on device") || said.contains("Disk quota exceeded") {
            return Self::DiskFull;
        }
        match status {
            Some(SSH_FAILED_STATUS) => Self::of_ssh(&said, last_line),
            Some(LOCKED_STATUS) => Self::Locked(last_line),
            status => Self::Failed { status, last_line },
        }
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

/// Whether ssh had a connection that ended early. It always says why a connection does not come about. Of one that
/// ended early it says nothing, or one of these.
fn is_broken(said: &str) -> bool {
    let words = ["client_loop: ", " closed by remote host", "Timeout, server ", "mux_client_read_packet"];
    said.trim().is_empty() || words.iter().any(|word| said.contains(word))
}

/// Whether a line of ssh's is about options with which it cannot work, whatever the host is like.
fn is_about_options(line: &str) -> bool {
    ["command-line", "ControlPath ", "unix_listener: "].iter().any(|begin| line.starts_with(begin))
}

/// The last line of stderr, or else of stdout.
pub(super) fn last_words(output: &Output) -> String {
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
