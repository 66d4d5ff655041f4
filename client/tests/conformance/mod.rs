//! One table of cases for all native clients, against four real nodes that require a client key. Each client runs it
//! with and without encryption.
//!
//! An adapter turns a request line into one call of its client, and the result into a reply line. It holds no expectations. Keys,
//! values and prefixes are hex, or `-` if empty; a TTL is milliseconds or `none`.
//!
//! ```text
//! get K                                    value V | missing
//! get_item K                               item V TOKEN TTL | missing
//! set|add|replace K V TTL                  stored TOKEN | exists | missing
//! cas K V TTL TOKEN                        stored TOKEN | changed | missing
//! touch K TTL, remove K                    done | missing
//! increment|decrement K DELTA INITIAL TTL  number N | missing
//! scan PREFIX                              keys K...
//! set_many TTL K V...                      done
//! get_many|remove_many K...                the single replies, joined by " ; "
//! batch REQUEST ; REQUEST...               the same
//! parallel N REQUEST                       of N concurrent calls, the first error or else the first reply
//! any failure                              error MESSAGE
//! ```

mod abandonment;
mod busy_reads;
mod command_line;
mod faults;
mod proxy;
mod relay;
mod rust;
mod spread;
mod table;

use crate::ports;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use table::Variant;

/// With three replicas, each key has a node that must forward.
const NODES: u16 = 4;
const LANGUAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/languages");
/// Makes clients behave as they do off loopback.
const SMALL_DATAGRAM_BYTES: usize = 1_232;
/// The clients of a cluster with this flag encrypt.
const ENCRYPTED: &str = "--set=client-encryption=require";
const STRICT: Flags = &["--data", "--set=consistency=strict"];

/// Arguments of `violet cluster`.
type Flags = &'static [&'static str];

trait Adapter {
    fn call(&mut self, request: &str) -> String;

    /// Whether it has calls that take several keys, and check them all first.
    fn has_multi_key_calls(&self) -> bool {
        true
    }

    /// The open sockets, if it has a process of its own.
    fn sockets(&self) -> Option<u64> {
        None
    }
}

/// How an adapter configures its client.
#[derive(Clone)]
struct Setup {
    servers: String,
    key_file: PathBuf,
    datagram_bytes: Option<usize>,
    encrypts: bool,
    deadline_ms: Option<u64>,
    fails_fast: bool,
    /// The client must not contact the node's own address.
    is_proxied: bool,
}

struct Cluster {
    _process: Program,
    name: String,
    flags: Flags,
    first: SocketAddr,
    setup: Setup,
}

/// A child process that is killed on drop.
struct Program {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Program {
    fn spawn(command: &mut Command) -> Self {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the program runs");
        Self { output: BufReader::new(child.stdout.take().unwrap()), child }
    }

    fn adapter(command: &mut Command, flavour: &str, setup: &Setup) -> Self {
        command.args([flavour, &setup.servers]).arg(format!("key_file={}", setup.key_file.display()));
        command.arg(format!("encrypt={}", setup.encrypts));
        command.args(setup.fails_fast.then_some("fail_fast=true"));
        command.args(setup.deadline_ms.map(|millis| format!("deadline_ms={millis}")));
        Self::spawn(command.args(setup.datagram_bytes.map(|bytes| format!("datagram_bytes={bytes}"))))
    }

    fn line(&mut self) -> String {
        (&mut self.output).lines().next().expect("the program is still running").unwrap()
    }
}

impl Adapter for Program {
    fn call(&mut self, request: &str) -> String {
        writeln!(self.child.stdin.as_ref().unwrap(), "{request}").unwrap();
        self.line()
    }

    fn sockets(&self) -> Option<u64> {
        let targets = fs::read_dir(format!("/proc/{}/fd", self.child.id()))
            .ok()?
            .filter_map(|it| fs::read_link(it.ok()?.path()).ok());
        Some(targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count() as u64)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Both fail only if it has already exited. The nodes of a killed cluster exit by themselves.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn folder(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("conformance").join(name);
    // It is there after an earlier run.
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).unwrap();
    folder
}

fn start(name: &str, nodes: u16, flags: Flags) -> Cluster {
    start_at(ports::free(nodes), name, nodes, flags)
}

fn start_at(port: u16, name: &str, nodes: u16, flags: Flags) -> Cluster {
    let encrypts = flags.contains(&ENCRYPTED);
    let folder = folder(&format!("{name}-{nodes}{}", if encrypts { "-encrypted" } else { "" }));
    let key_file = folder.join("client.key");
    fs::write(&key_file, "a key for the conformance cases").unwrap();
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_violet-client")).with_file_name("violet"));
    command
        .args(["cluster", "--nodes", &nodes.to_string(), "--port", &port.to_string(), "--dir"])
        .arg(&folder);
    // A case kills one of two nodes. By default the survivor refuses items unless it has the lower ID.
    command.args((nodes == 2).then_some("--set=minority-items=serve"));
    let mut cluster =
        Program::spawn(command.arg(format!("--set=client-key-file={}", key_file.display())).args(flags));
    while !cluster.line().ends_with("Ctrl-C stops it") {}
    let servers = folder.join("servers.txt").display().to_string();
    let setup = Setup {
        servers,
        key_file,
        datagram_bytes: Some(SMALL_DATAGRAM_BYTES),
        encrypts,
        deadline_ms: None,
        fails_fast: false,
        is_proxied: false,
    };
    Cluster { _process: cluster, name: name.to_owned(), flags, first: ([127, 0, 0, 1], port).into(), setup }
}

/// Runs the table on new nodes with these flags.
fn check<A: Adapter>(name: &str, flags: Flags, open: impl Fn(&Setup) -> A + Sync) {
    let failures = std::thread::scope(|scope| {
        // These cases mostly wait, so they run beside the others.
        let proxied = (!["command-line", "strict"].contains(&name))
            .then(|| scope.spawn(|| faults::run_proxied(name, flags, &open)));
        let mut failures = run_direct(name, flags, &open);
        failures.extend(proxied.into_iter().flat_map(|thread| thread.join().unwrap()));
        failures
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Runs the cases that need no proxy, and returns the lines that failed.
fn run_direct<A: Adapter>(name: &str, flags: Flags, open: impl Fn(&Setup) -> A) -> Vec<String> {
    let (cluster, mut failures) = (start(name, NODES, flags), Vec::new());
    for (datagram_bytes, first_run) in [(None, 0), (Some(SMALL_DATAGRAM_BYTES), 10)] {
        let mut adapter = open(&Setup { datagram_bytes, ..cluster.setup.clone() });
        for (run, (key_bytes, is_batched)) in (first_run..).zip([(12, false), (36, false), (12, true)]) {
            // To save time, encryption takes each variant with only one of the datagram sizes.
            if cluster.setup.encrypts && datagram_bytes.is_some() == (run == first_run) {
                continue;
            }
            let failed = table::run(&mut adapter, run, Variant { key_bytes, is_batched });
            failures.extend(failed.iter().map(|line| format!("datagrams of {datagram_bytes:?}, {line}")));
        }
    }
    // The command line keeps nothing between its requests, and the mode makes no difference to a connection.
    if !["command-line", "strict"].contains(&name) {
        failures.extend(faults::run(&cluster, open));
    }
    failures
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    if bytes.is_empty() {
        "-".to_owned()
    } else {
        digits.map(|it| char::from(b"0123456789abcdef"[usize::from(it)])).collect()
    }
}

fn unhex(word: &str) -> Vec<u8> {
    (0..word.len() / 2).map(|at| u8::from_str_radix(&word[2 * at..][..2], 16).unwrap()).collect()
}

fn error_line(error: impl ToString) -> String {
    format!("error {}", error.to_string().replace(';', ","))
}

#[test]
fn rust_blocking() {
    check("blocking", &[], rust::blocking);
}

#[test]
fn rust_blocking_encrypted() {
    check("blocking", &[ENCRYPTED], rust::blocking);
}

#[test]
fn rust_blocking_in_strict_mode() {
    check("strict", STRICT, rust::blocking);
}

#[test]
fn rust_streams_reads_from_replicas() {
    let cluster = start("replicas", 6, &[]);
    let mut observer = cluster.observer();
    let mut forwarded = || -> u64 {
        let nodes = (0..6).map(|node| SocketAddr::new(cluster.first.ip(), cluster.first.port() + node));
        let stats = nodes.map(|node| observer.stats(node).unwrap().parse::<serde_json::Value>().unwrap());
        stats.map(|stats| stats["ledger"]["settled"]["forwarded"].as_u64().unwrap()).sum()
    };
    let (mut client, keys) =
        (rust::blocking(&cluster.setup), Vec::from_iter(b"abcdefghijklmnopqrst".chunks(1)));
    for bytes in [20_000, 70_000] {
        for key in &keys {
            client.set(key, &vec![1; bytes], 0, None).unwrap();
        }
        // The first rounds are forwarded, until the client has learned the placement.
        assert!((0..20).any(|_| {
            let before = forwarded();
            assert!(
                keys.iter().all(|key| client.get(key).is_ok())
                    && client.get_many(&keys).iter().all(Result::is_ok)
            );
            0 < before && forwarded() == before
        }));
    }
}

#[test]
fn rust_reads_from_few_nodes() {
    spread::check("rust", rust::blocking);
}

#[test]
fn rust_pipeline() {
    check("pipeline", &[], rust::pipeline);
}

#[test]
fn rust_pipeline_encrypted() {
    check("pipeline", &[ENCRYPTED], rust::pipeline);
}

#[test]
#[cfg(feature = "async")]
fn rust_async() {
    check("async", &[], rust::asynchronous);
}

#[test]
#[cfg(feature = "async")]
fn rust_async_encrypted() {
    check("async", &[ENCRYPTED], rust::asynchronous);
}

#[test]
fn command_line() {
    check("command-line", &[], |setup| command_line::CommandLine(setup.clone()));
}

#[test]
fn command_line_encrypted() {
    check("command-line", &[ENCRYPTED], |setup| command_line::CommandLine(setup.clone()));
}

fn python_adapter(flavour: &str, setup: &Setup) -> Program {
    Program::adapter(
        Command::new("python3").args(["-B", "adapter.py"]).current_dir(LANGUAGES),
        flavour,
        setup,
    )
}

fn check_python(flags: Flags) {
    for flavour in ["blocking", "async"] {
        check(&format!("python-{flavour}"), flags, |setup| python_adapter(flavour, setup));
    }
}

#[test]
fn python_reads_from_few_nodes() {
    spread::check("python", |setup| python_adapter("blocking", setup));
}

#[test]
fn python() {
    check_python(&[]);
}

#[test]
#[ignore = "needs cryptography"]
fn python_encrypted_needs_cryptography() {
    check_python(&[ENCRYPTED]);
}

/// Compiles the adapter into a folder, and returns the function that starts it.
fn java_adapter(classes: PathBuf) -> impl Fn(&str, &Setup) -> Program {
    let mut compiler = Command::new("javac");
    compiler.args([
        "-J-XX:TieredStopAtLevel=1",
        "-Xlint:all",
        "-Werror",
        "../../java/Violet.java",
        "Adapter.java",
    ]);
    assert!(compiler.arg("-d").arg(&classes).current_dir(LANGUAGES).status().unwrap().success());
    move |flavour, setup| {
        // The optimising compiler and a parallel collector would take most of the test's CPU time.
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        Program::adapter(java.arg("-cp").arg(&classes).arg("Adapter"), flavour, setup)
    }
}

#[test]
#[ignore = "needs java"]
fn java_needs_java() {
    let open = java_adapter(folder("classes"));
    for flavour in ["blocking", "async"] {
        for flags in [&[][..], &[ENCRYPTED]] {
            check(&format!("java-{flavour}"), flags, |setup| open(flavour, setup));
        }
    }
}

#[test]
#[ignore = "needs java"]
fn java_reads_from_few_nodes_needs_java() {
    let open = java_adapter(folder("spread-classes"));
    spread::check("java", |setup| open("blocking", setup));
}
