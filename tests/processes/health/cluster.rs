//! A cluster whose disks and TCP the test controls, and the commands that report on it.

use crate::fixture::{Process, TIMEOUT, free_address, serve, wait_until};
use crate::held_back;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use violet_client::{Client, RetryPolicy};

pub struct Cluster {
    pub addresses: Vec<SocketAddr>,
    admins: Vec<SocketAddr>,
    flags: Vec<String>,
    pub nodes: Vec<Option<Process>>,
    shims: String,
    directory: tempfile::TempDir,
}

impl Cluster {
    /// A cluster that is not started. In the flags, `DATA` stands for each node's directory.
    pub fn new(count: usize, flags: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let sources = [
            ("gated_fsync", include_str!("../reports/gated_fsync.c")),
            ("blocked_tcp", include_str!("blocked_tcp.c")),
            ("stepped_clock", include_str!("stepped_clock.c")),
        ];
        let shims = sources
            .map(|(name, source)| held_back::build(directory.path(), name, source).expect("cc exists"));
        Self {
            addresses: (0..count).map(|_| free_address()).collect(),
            admins: (0..count).map(|_| free_address()).collect(),
            flags: flags.split_whitespace().map(str::to_owned).collect(),
            nodes: (0..count).map(|_| None).collect(),
            shims: shims.map(|path| path.display().to_string()).join(":"),
            directory,
        }
    }

    /// A cluster that `health` has found healthy.
    pub fn healthy(count: usize, flags: &str) -> Self {
        let mut cluster = Self::new(count, flags);
        (0..count).for_each(|node| cluster.start(node, &[]));
        cluster.await_healthy();
        cluster
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn command(&self, node: usize) -> Command {
        let mut command = serve(self.addresses[node]);
        let data = self.file(&format!("data{node}"));
        command.args(["--servers", &self.servers(), "--admin", &self.admins[node].to_string()]);
        command.args(["--memory-mib=32", "--partitions-log2=6"]);
        command.args(self.flags.iter().map(|flag| flag.replace("DATA", &data.to_string_lossy())));
        command.env("LD_PRELOAD", &self.shims).env("TCP_BLOCKED", self.file("tcp"));
        command
            .env("FSYNCS_BLOCK", self.file(&format!("fsync{node}")))
            .env("FSYNC_FAILS", self.file("never"));
        command.stdout(Stdio::null());
        command
    }

    pub fn start(&mut self, node: usize, flags: &[&str]) {
        self.nodes[node] = Some(Process::spawn(self.command(node).args(flags)));
    }

    /// Begins or ends the fault `tcp` or `fsyncN`.
    pub fn set_fault(&self, name: &str, is_on: bool) {
        if is_on { fs::write(self.file(name), "") } else { fs::remove_file(self.file(name)) }
            .expect("a file");
    }

    fn servers(&self) -> String {
        self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// A client that repeats a request until the test's timeout.
    pub fn client(&self) -> Client {
        let waits = vec![Duration::from_secs(1); TIMEOUT.as_secs() as usize];
        let policy = RetryPolicy { waits, ..RetryPolicy::course_2019() };
        Client::new(self.addresses.clone()).expect("a client").with_policy(policy)
    }

    /// Runs `violet-client`.
    pub fn run(&self, arguments: &[&str]) -> Output {
        let program = Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client");
        let mut command = Command::new(program);
        command
            .env_clear()
            .args(["--servers", &self.servers()])
            .args(arguments)
            .output()
            .expect("the client is built")
    }

    /// Returns what `health` then prints.
    #[track_caller]
    pub fn await_healthy(&self) -> String {
        let output = self.run(&["health", "--wait", &TIMEOUT.as_secs().to_string()]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Waits until `health` names a problem with these words in its cause and remedy.
    #[track_caller]
    pub fn await_problem(&self, name: &str, cause: &str, remedy: &str) {
        let begun = Instant::now();
        loop {
            let output = self.run(&["--json", "health"]);
            let verdict: Value = serde_json::from_slice(&output.stdout).expect("JSON");
            let has = |field: &Value, words: &str| field.as_str().is_some_and(|text| text.contains(words));
            let is_it =
                |it: &Value| it["name"] == name && has(&it["text"], cause) && has(&it["remedy"], remedy);
            if verdict["problems"].as_array().is_some_and(|problems| problems.iter().any(is_it)) {
                return assert_eq!((output.status.code(), &verdict["healthy"]), (Some(1), &false.into()));
            }
            assert!(begun.elapsed() < TIMEOUT, "no {name} in {verdict:#}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// The body of a response of the admin port, or nothing.
    pub fn admin(&self, node: usize, path: &str) -> String {
        let get = || {
            let (mut stream, mut response) = (TcpStream::connect(self.admins[node]).ok()?, String::new());
            write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").ok()?;
            stream.read_to_string(&mut response).ok()?;
            Some(response.split_once("\r\n\r\n")?.1.to_owned())
        };
        get().unwrap_or_default()
    }

    #[track_caller]
    pub fn await_admin(&self, node: usize, path: &str, words: &str) {
        wait_until(&format!("{words} in {path}"), || self.admin(node, path).contains(words));
    }

    /// The sum of a series over all nodes.
    pub fn total(&self, series: &str) -> f64 {
        let value = |node| {
            let metrics = self.admin(node, "/metrics");
            metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse::<f64>().ok())
        };
        (0..self.nodes.len()).filter_map(value).sum()
    }
}
