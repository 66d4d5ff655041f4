//! The keeper: the supervisor process that runs a node on a host.
//!
//! It starts its own session and process group, raises the open file limit and starts the node. It records both
//! processes in a [`PidFile`], and logs each line that the node prints with the host's Unix time and the stream:
//!
//! ```text
//! 1764561600.123456 out violet: ready on 203.0.113.7:4410, …
//! 1764561700.000001 end signal 9
//! ```
//!
//! A final `end` line records how the node exited, so that a crash shows in the log. The keeper never restarts a node,
//! because one that a test has killed must stay down.

use crate::when::now_precisely;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use violet_cli_support::process::Status;
use violet_client::overview::{self, MemoryOwners};

/// Longer output lines are split into several log lines.
const LINE_BYTES_MAX: u64 = 16 * 1024;

/// The paths of a node's files on its host.
pub struct Paths {
    /// The node's own directory, in which it runs.
    pub node: PathBuf,
}

impl Paths {
    /// The paths below the deployment directory `dir`.
    pub fn of(dir: &Path) -> Self {
        Self { node: dir.join("node") }
    }

    /// The record of the keeper and its node, a [`PidFile`].
    pub fn pid_file(&self) -> PathBuf {
        self.node.join("node.pid")
    }

    /// How the node was last started.
    pub fn launch(&self) -> PathBuf {
        self.node.join("launch.json")
    }

    /// The node's log file.
    pub fn log(&self) -> PathBuf {
        self.node.join("node.log")
    }

    /// The file that lists all members.
    pub fn servers(&self) -> PathBuf {
        self.node.join("servers.txt")
    }

    /// The cluster's key.
    pub fn key(&self) -> PathBuf {
        self.node.join("cluster.key")
    }
}

/// A process, identified by PID and start time because PIDs are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The process id.
    pub pid: i32,
    /// The start time, in clock ticks since boot.
    pub start: u64,
}

impl Process {
    /// Looks up a PID. Returns `None` if the process has exited.
    pub fn find(pid: i32) -> Option<Self> {
        let status = Status::of(pid).filter(|status| !status.has_ended())?;
        Some(Self { pid, start: status.start_ticks })
    }

    /// Whether it still runs.
    pub fn is_alive(self) -> bool {
        Self::find(self.pid) == Some(self)
    }
}

/// The keeper and its node on a host: written by the keeper, removed by a stop.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PidFile {
    /// The supervisor. Its PID is also the process group id.
    pub keeper: Process,
    /// The node.
    pub node: Process,
    /// The kernel's boot id, because process start times are comparable only within one boot.
    pub boot: String,
    /// When the node was started, in seconds since 1970 by the host's clock.
    pub since: f64,
    /// The user who started it.
    pub owner: String,
    /// The hash of the release from which the node was started.
    pub release: String,
    /// Where it listens.
    pub listen: String,
}

impl PidFile {
    /// Reads the PID file, if it exists.
    pub fn read(paths: &Paths) -> Result<Option<Self>> {
        let path = paths.pid_file();
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).context(path.display().to_string()),
        };
        let read = serde_json::from_slice(&text).with_context(|| path.display().to_string())?;
        Ok(Some(read))
    }

    /// The recorded processes that are still running; none after a reboot.
    pub fn alive(&self) -> Vec<Process> {
        if self.boot != boot() {
            return Vec::new();
        }
        [self.node, self.keeper].into_iter().filter(|process| process.is_alive()).collect()
    }
}

/// The kernel's boot id.
pub fn boot() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Writes a file with mode 0600, atomically by renaming a temporary one.
pub fn write_private(path: &Path, contents: &[u8]) -> Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let name = || path.display().to_string();
    let beside = path.with_extension("new");
    // A temporary file left by a crash may have other permissions.
    drop(std::fs::remove_file(&beside));
    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(&beside).with_context(name)?;
    file.write_all(contents).with_context(name)?;
    std::fs::rename(&beside, path).with_context(name)?;
    Ok(())
}

/// Runs a node to its end. `arguments` are those of `violet`.
///
/// # Errors
/// The node could not be started. The error also goes to the log, because the keeper's own output is discarded.
pub fn keep(dir: &Path, owner: &str, listen: &str, arguments: &[String]) -> Result<()> {
    let paths = Paths::of(dir);
    let log = OpenOptions::new().append(true).create(true).open(paths.log());
    let log = Log(Arc::new(Mutex::new(log.with_context(|| paths.log().display().to_string())?)));
    let kept = run_node(dir, &paths, owner, listen, arguments, &log);
    if let Err(failure) = &kept {
        log.write("end", format!("not started: {failure:#}").as_bytes());
    }
    kept
}

fn run_node(
    dir: &Path,
    paths: &Paths,
    owner: &str,
    listen: &str,
    arguments: &[String],
    log: &Log,
) -> Result<()> {
    nix::unistd::setsid().context("setsid")?;
    raise_limits();
    // Termination signals go to the whole process group, and the keeper must survive them to log the node's exit.
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT, signal_hook::consts::SIGHUP] {
        signal_hook::flag::register(signal, Arc::new(AtomicBool::new(false)))?;
    }
    let release = std::fs::canonicalize(dir.join("current")).context("current")?;
    let since = now_precisely();
    let mut node = Command::new(release.join("violet"))
        .args(arguments)
        .current_dir(&paths.node)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| release.join("violet").display().to_string())?;
    let readers = [
        log.follow("out", node.stdout.take().expect("it is piped")),
        log.follow("err", node.stderr.take().expect("it is piped")),
    ];
    let own = i32::try_from(std::process::id()).expect("a process's number is positive and small");
    let child = i32::try_from(node.id()).expect("a process's number is positive and small");
    // A node that has already exited is a zombie, which `find` ignores. It is recorded with start time 0.
    let process = |pid| Process::find(pid).unwrap_or(Process { pid, start: 0 });
    let file = PidFile {
        keeper: process(own),
        node: process(child),
        boot: boot(),
        since,
        owner: owner.to_owned(),
        release: release.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        listen: listen.to_owned(),
    };
    let written = serde_json::to_vec(&file).map_err(anyhow::Error::from);
    if let Err(failure) = written.and_then(|text| write_private(&paths.pid_file(), &text)) {
        // Without its record the node could not be found again, so it must not run.
        drop(node.kill());
        drop(node.wait());
        return Err(failure);
    }
    let node_dir = paths.node.clone();
    let mut own = listen.parse().ok().map(|address| super::on_host::own_client(address, paths));
    let owners = move || {
        let (client, address) = own.as_mut()?;
        MemoryOwners::of(&overview::ask(client, &[*address]).pop()??.parse()?)
    };
    // The sampler thread is not joined; it ends with the node or with this process.
    std::thread::spawn(move || crate::memory::record(&node_dir, child, owners));
    let status = node.wait()?;
    for reader in readers {
        drop(reader.join());
    }
    log.write("end", ending(status).as_bytes());
    Ok(())
}

/// Raises the soft limit of open files to the hard limit.
fn raise_limits() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    // On failure, the node runs with the current limit.
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

fn ending(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown cause".into(),
    }
}

/// The node's log, written by several threads.
#[derive(Clone)]
struct Log(Arc<Mutex<File>>);

impl Log {
    /// Writes one line. When the disk is full it is lost; the node goes on.
    fn write(&self, source: &str, line: &[u8]) {
        let mut text = format!("{:.6} {source} ", now_precisely()).into_bytes();
        text.extend(line);
        text.push(b'\n');
        let mut file = self.0.lock().expect("no thread panics while it holds the lock");
        drop(file.write_all(&text));
    }

    fn follow(
        &self,
        source: &'static str,
        stream: impl Read + Send + 'static,
    ) -> std::thread::JoinHandle<()> {
        let log = self.clone();
        std::thread::spawn(move || {
            let mut reader = BufReader::new(stream);
            loop {
                let mut line = Vec::new();
                match (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                    Ok(0) | Err(_) => return,
                    Ok(_) => log.write(source, line.trim_ascii_end()),
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_itself_and_not_another_of_the_same_number() {
        let own = Process::find(std::process::id().try_into().unwrap()).unwrap();
        assert!(own.is_alive());
        assert!(!Process { start: own.start + 1, ..own }.is_alive());
        let mut child = Command::new("true").spawn().unwrap();
        let pid = child.id().try_into().unwrap();
        child.wait().unwrap();
        assert_eq!(Process::find(pid), None);
    }

    #[test]
    fn a_private_file_replaces_what_was_there() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.key");
        std::fs::write(&path, "old").unwrap();
        write_private(&path, b"new").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
