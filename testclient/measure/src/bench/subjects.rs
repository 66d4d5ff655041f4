//! The servers that are measured: which there are, how each is started, and that none outlives this program.
//!
//! Every server is a process of its own on loopback. Violet and the echo server exit with their parent; a watchdog
//! shell kills the others when its pipe from this process closes. A server counts as started when it has answered a
//! request. Deliberately not here: installing anything; missing programs are reported and skipped.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use violet_cli_support::signals::uninterrupted;

use anyhow::{Context, Result, anyhow, bail};
use serde::Serialize;

use super::children::Children;
use super::codec::{Codec, Dialect, Kind};
use super::contents::Contents;
use super::peers::Peer;
use super::processors::{self, Processors};

/// How long a server may take to its first answer.
const START_TIME_MAX: Duration = Duration::from_secs(20);
/// The polling interval while waiting for a server's first reply.
const START_POLL: Duration = Duration::from_millis(50);
/// memcached evicts above its limit, and its default of 64 MiB is too close to the largest data set.
const MEMCACHED_MIB: u32 = 1_024;

/// A server under test, in one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    /// The echo server, with GRO and GSO.
    Echo,
    /// One Violet node with one worker, without GSO for replies.
    VioletSingle,
    /// One Violet node with one worker, with GSO for replies.
    Violet,
    /// One Violet node with four workers, with GSO for replies.
    VioletFour,
    /// memcached with one thread, over UDP.
    Memcached,
    /// Redis, over TCP.
    Redis,
    /// Violet with one worker, which keeps its data on a disk with `durability=buffered`.
    VioletDisk,
    /// Redis with an append-only file that is fsynced every second.
    RedisDisk,
    /// Valkey, over TCP.
    Valkey,
    /// The echo server without GRO and GSO.
    EchoSingle,
}

impl Subject {
    /// All servers, in the order of their ports.
    pub const ALL: [Self; 10] = [
        Self::Echo,
        Self::VioletSingle,
        Self::Violet,
        Self::VioletFour,
        Self::Memcached,
        Self::Redis,
        Self::VioletDisk,
        Self::RedisDisk,
        Self::Valkey,
        Self::EchoSingle,
    ];

    /// The server's name in tables and file names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Echo => "echo",
            Self::VioletSingle => "violet-single",
            Self::Violet => "violet",
            Self::VioletFour => "violet-4-workers",
            Self::Memcached => "memcached",
            Self::Redis => "redis",
            Self::VioletDisk => "violet-disk",
            Self::RedisDisk => "redis-disk",
            Self::Valkey => "valkey",
            Self::EchoSingle => "echo-single",
        }
    }

    /// The program that must have been installed already; `None` for our own.
    pub fn foreign_program(self) -> Option<&'static str> {
        match self {
            Self::Memcached => Some("memcached"),
            Self::Redis | Self::RedisDisk => Some("redis-server"),
            Self::Valkey => Some("valkey-server"),
            Self::Echo
            | Self::EchoSingle
            | Self::VioletSingle
            | Self::Violet
            | Self::VioletFour
            | Self::VioletDisk => None,
        }
    }

    /// The UDP protocol of the readiness probe; `None` for a TCP server.
    fn probe_dialect(self) -> Option<Dialect> {
        match self {
            Self::Echo | Self::EchoSingle => Some(Dialect::Echo),
            Self::VioletSingle | Self::Violet | Self::VioletFour | Self::VioletDisk => Some(Dialect::Raw),
            Self::Memcached => Some(Dialect::Memcached),
            Self::Redis | Self::RedisDisk | Self::Valkey => None,
        }
    }
}

/// Finds an executable in `path`, which has the format of `PATH`.
pub fn find_program(name: &str, path: &std::ffi::OsStr) -> Option<PathBuf> {
    let candidates = std::env::split_paths(path).map(|directory| directory.join(name));
    candidates.into_iter().find(|candidate| is_executable(candidate))
}

/// Whether a program is on `PATH`.
pub fn is_installed(program: &str) -> bool {
    find_program(program, &std::env::var_os("PATH").unwrap_or_default()).is_some()
}

fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

/// How servers are started.
#[derive(Clone, Debug)]
pub struct Recipe {
    /// The violet binary.
    pub violet: PathBuf,
    /// Further settings of Violet, NAME=VALUE.
    pub settings: Vec<String>,
    /// Where logs go.
    pub directory: PathBuf,
    /// Port of the first server; the others follow.
    pub port: u16,
}

impl Recipe {
    fn port_of(&self, subject: Subject) -> u16 {
        let place = Subject::ALL.iter().position(|&other| other == subject).expect("all are listed");
        self.port + place as u16
    }

    fn command(&self, subject: Subject) -> Result<Command> {
        let port = self.port_of(subject);
        let command = match subject {
            Subject::Echo | Subject::EchoSingle => {
                let own = std::env::current_exe().context("cannot locate this executable")?;
                let mut command = Command::new(own);
                command.arg("bench-echo").arg(port.to_string());
                command.args((subject == Subject::EchoSingle).then_some("--no-offload"));
                command
            }
            Subject::VioletSingle => self.violet(port, &["workers=1", "send-segments=off"]),
            Subject::Violet => self.violet(port, &["workers=1"]),
            Subject::VioletFour => self.violet(port, &["workers=4"]),
            Subject::Memcached => {
                let mut command = Command::new("memcached");
                let text = format!("-l 127.0.0.1 -p 0 -U {port} -t 1 -m {MEMCACHED_MIB}");
                command.args(text.split(' '));
                if rustix::process::geteuid().is_root() {
                    command.args(["-u", "nobody"]);
                }
                command
            }
            Subject::VioletDisk => {
                let mut command = self.violet(port, &["workers=1", "durability=buffered"]);
                command.arg("--data").arg(self.empty_directory(subject)?);
                command
            }
            Subject::Redis | Subject::RedisDisk => {
                let appends = if subject == Subject::RedisDisk { "yes" } else { "no" };
                let mut command = Peer::Redis.command(port, &self.empty_directory(subject)?)?;
                command.args(["--appendonly", appends]);
                command
            }
            Subject::Valkey => Peer::Valkey.command(port, &self.empty_directory(subject)?)?,
        };
        Ok(command)
    }

    /// Recreates a server's data directory, so that it loads nothing from an earlier run.
    fn empty_directory(&self, subject: Subject) -> Result<PathBuf> {
        let directory = self.directory.join(format!("{}-data", subject.name()));
        // The directory may not exist.
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        Ok(directory)
    }

    fn violet(&self, port: u16, settings: &[&str]) -> Command {
        let mut command = violet_cli_support::child::command(&self.violet);
        command.arg("serve").arg("--listen").arg(format!("127.0.0.1:{port}"));
        command.args(["--exit-with-parent", &std::process::id().to_string()]);
        let variant = settings.iter().map(ToString::to_string);
        // The user's settings come last and override the variant's.
        let mut chosen: Vec<(String, String)> = Vec::new();
        for setting in variant.chain(self.settings.iter().cloned()) {
            let (name, value) = setting.split_once('=').unwrap_or((&setting, ""));
            chosen.retain(|(other, _)| other != name);
            chosen.push((name.to_owned(), value.to_owned()));
        }
        command.args(chosen.iter().map(|(name, value)| format!("--{name}={value}")));
        command
    }
}

/// A running server, which is killed on drop.
#[derive(Debug)]
pub struct Running {
    /// The server and its configuration.
    pub subject: Subject,
    /// The address on which the server listens.
    pub address: SocketAddr,
    /// The server's process ID.
    pub pid: u32,
    /// Its command line, for the record.
    pub command: String,
    children: Children,
}

impl Running {
    /// Starts a server on its processors and waits for its first answer.
    ///
    /// # Errors
    /// One sentence: the port is taken, the program cannot be started, or it ended or stayed silent.
    pub fn start(subject: Subject, recipe: &Recipe, processors: &Processors) -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, recipe.port_of(subject)));
        check_port(subject, address)?;
        let log = recipe.directory.join(format!("{}.log", subject.name()));
        let (mut command, mut children) = (recipe.command(subject)?, Children::default());
        // The terminal's Ctrl-C is for this program, which ends its servers itself.
        command.process_group(0);
        let program = command.get_program().to_string_lossy().into_owned();
        processors::pin_this_thread(&processors.server)?;
        let pid = children.spawn(&program, &mut command, log);
        processors::pin_this_thread(&processors.all)?;
        let pid = pid?;
        if subject.foreign_program().is_some() {
            children.start_watchdog()?;
        }
        let mut running = Self { subject, address, pid, command: describe(&command), children };
        running.await_answer()?;
        Ok(running)
    }

    fn await_answer(&mut self) -> Result<()> {
        let since = Instant::now();
        while since.elapsed() < START_TIME_MAX {
            if self.answers() {
                return Ok(());
            }
            if let Some((status, log)) = self.children.exited() {
                let text = fs::read_to_string(log).unwrap_or_default();
                let line = text.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no output");
                bail!("{} exited during startup ({status}): {line}", self.subject.name());
            }
            std::thread::sleep(START_POLL);
        }
        Err(anyhow!("{} does not answer on {}", self.subject.name(), self.address))
    }

    fn answers(&self) -> bool {
        let asked = match self.subject.probe_dialect() {
            Some(dialect) => self.answers_datagram(dialect),
            None => self.answers_connection(),
        };
        asked.unwrap_or(false)
    }

    fn answers_datagram(&self, dialect: Dialect) -> std::io::Result<bool> {
        let codec = Codec::new(dialect, Contents::new(0, 8), u32::MAX);
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.connect(self.address)?;
        socket.set_read_timeout(Some(START_POLL))?;
        let mut request = Vec::new();
        codec.write(Kind::Get, 0, 1, 0, &mut request);
        socket.send(&request)?;
        let mut reply = [0; 1_500];
        let bytes = uninterrupted(|| socket.recv(&mut reply))?;
        Ok(codec.number(&reply[..bytes]).is_some())
    }

    fn answers_connection(&self) -> std::io::Result<bool> {
        let mut stream = TcpStream::connect_timeout(&self.address, START_POLL)?;
        stream.set_read_timeout(Some(START_POLL))?;
        stream.write_all(b"PING\r\n")?;
        let mut reply = [0; 7];
        stream.read_exact(&mut reply)?;
        Ok(&reply == b"+PONG\r\n")
    }
}

fn check_port(subject: Subject, address: SocketAddr) -> Result<()> {
    let taken = match subject.probe_dialect() {
        Some(_) => UdpSocket::bind(address).map(|_| ()),
        None => TcpListener::bind(address).map(|_| ()),
    };
    taken.map_err(|error| anyhow!("{} for {}: {error}; see --port", address, subject.name()))
}

/// Formats a command line for the result, with paths below the working directory made relative.
fn describe(command: &Command) -> String {
    let here = std::env::current_dir().unwrap_or_default();
    let program = Path::new(command.get_program()).file_name().unwrap_or_default();
    let words = std::iter::once(program).chain(command.get_args());
    let words = words.map(|word| {
        match Path::new(word).strip_prefix(&here).map_or(word, Path::as_os_str).to_string_lossy() {
            word if word.is_empty() => "''".to_owned(),
            word => word.into_owned(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_names_no_folder_above() {
        let mut command = Command::new("/usr/bin/store");
        command.arg("--dir").arg(std::env::current_dir().unwrap().join("data")).arg("").arg("/elsewhere");
        assert_eq!(describe(&command), "store --dir data '' /elsewhere");
    }

    fn recipe() -> Recipe {
        Recipe {
            violet: "violet".into(),
            settings: vec!["workers=2".into(), "batch-datagrams=64".into()],
            directory: "/nowhere".into(),
            port: 100,
        }
    }

    #[test]
    fn what_the_user_sets_wins_and_stands_once() {
        let text = describe(&recipe().command(Subject::VioletSingle).unwrap());
        assert!(text.starts_with("violet serve --listen 127.0.0.1:101 --exit-with-parent"), "{text}");
        assert!(text.contains("--send-segments=off") && text.contains("--batch-datagrams=64"), "{text}");
        assert!(text.contains("--workers=2") && !text.contains("--workers=1"), "{text}");
    }

    #[test]
    fn every_subject_has_a_port_of_its_own() {
        let ports: Vec<u16> = Subject::ALL.iter().map(|&subject| recipe().port_of(subject)).collect();
        assert_eq!(ports, [100, 101, 102, 103, 104, 105, 106, 107, 108, 109]);
    }

    #[test]
    fn an_absent_program_is_not_found_and_a_present_one_is() {
        let path = std::env::var_os("PATH").unwrap();
        assert!(find_program("sh", &path).is_some());
        assert_eq!(find_program("no-such-program", &path), None);
        assert_eq!(find_program("sh", std::ffi::OsStr::new("/nowhere")), None);
    }

    #[test]
    fn a_taken_port_and_a_missing_program_are_one_line() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let error = format!("{:#}", check_port(Subject::Echo, socket.local_addr().unwrap()).unwrap_err());
        assert!(error.contains("for echo") && error.lines().count() == 1, "{error}");
    }
}
