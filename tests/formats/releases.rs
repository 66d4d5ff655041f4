//! Opens the data directories, dumps and snapshots that `make record-formats` has recorded from each release.
//!
//! The nodes start on free ports, so they count as moved. See README.md in this folder for what a recording holds.

use crate::fixture::{Process, TIMEOUT, free_address, pass, serve, wait_until};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Instant;
use violet_client::{Client, Error, ItemError};

/// A test mostly waits for its nodes, so it opens the recordings of this many releases at once.
const CONCURRENT_RELEASES: usize = 3;

#[test]
fn plain_values_open_whole() {
    check("plain");
}

#[test]
fn items_open_whole() {
    check("items");
}

#[test]
fn values_on_disk_open_whole() {
    check("disk");
}

#[test]
fn caches_open_whole() {
    check("cache");
}

#[test]
fn strict_clusters_open_whole() {
    check("strict");
}

#[test]
fn ramcloud_clusters_open_whole() {
    check("ramcloud");
}

#[test]
fn clusters_that_lost_members_open_whole() {
    check("members");
}

/// Checks the mode's recording of each release. A thread has the name of its archive, which a panic prints.
fn check(mode: &str) {
    let folders =
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats")).expect("a folder");
    let archives = folders.map(|folder| folder.expect("an entry").path().join(format!("{mode}.tar.xz")));
    let archives: Vec<PathBuf> = archives.filter(|archive| archive.is_file()).collect();
    assert!(!archives.is_empty(), "no release has a recording of {mode}");
    for archives in archives.chunks(CONCURRENT_RELEASES) {
        thread::scope(|scope| {
            for archive in archives {
                let thread = thread::Builder::new().name(archive.display().to_string());
                thread.spawn_scoped(scope, || Recording::unpack(archive).check()).expect("a thread");
            }
        });
    }
}

/// An unpacked archive.
struct Recording {
    directory: tempfile::TempDir,
    /// Its `expected.json`.
    expected: Value,
}

impl Recording {
    fn unpack(archive: &Path) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        // Python is a prerequisite of the tests, and xz is not.
        let mut python = Command::new("python3");
        pass(python.args(["-I", "-m", "tarfile", "--extract"]).arg(archive).arg(directory.path()));
        let expected = fs::read(directory.path().join("expected.json")).expect("the expected keys");
        Self { directory, expected: serde_json::from_slice(&expected).expect("JSON") }
    }

    fn check(&self) {
        self.check_directories();
        for (command, backup) in [("load", "dump.jsonl"), ("restore", "snapshot")] {
            let backup = self.directory.path().join(backup);
            if backup.exists() {
                let address = free_address();
                let _node = Process::start(serve(address).args(["--memory-mib=64", "--workers=1"]));
                pass(violet_client(address).arg(command).arg(backup));
                self.check_keys(&[address], command);
            }
        }
    }

    fn check_directories(&self) {
        let nodes = self.expected["nodes"].as_object().expect("settings by node");
        let addresses: Vec<SocketAddr> = nodes.keys().map(|_| free_address()).collect();
        let seeds = addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let start = |((name, settings), &address): ((&String, &Value), &SocketAddr)| {
            let mut command = serve(address);
            command
                .args(["--workers=1", "--servers", &seeds, "--data"])
                .arg(self.directory.path().join(name));
            // Without the removed setting `format`, the stored cluster ID alone must keep key names private.
            for (name, value) in settings.as_object().expect("settings").iter().filter(|it| it.0 != "format")
            {
                command.arg(format!("--{name}={}", text(value)));
            }
            // Otherwise a backup node allocates a reserve of 256 MiB.
            command.args(settings.get("backups").map(|_| "--disk-mib=128"));
            thread::spawn(move || Process::start(&mut command))
        };
        // A node is not ready before the others run.
        let starts: Vec<_> = nodes.iter().zip(&addresses).map(start).collect();
        let starts: Vec<_> = starts.into_iter().map(JoinHandle::join).collect();
        assert!(starts.iter().all(Result::is_ok), "a node has not started");
        self.check_keys(&addresses, "directories");

        let mut client = Client::new(addresses).expect("a client");
        answer(|| client.set(&[b'n'; 250], b"a new item", 0, None)).expect("every cluster takes items");
        let scan = answer(|| client.scan(b"").collect::<Result<Vec<_>, _>>());
        assert_eq!(scan.is_ok(), self.expected["lists_keys"], "whether key names are public: {scan:?}");
    }

    /// Reads each key through each node. A dump then shows the exact expiry times, and that there is no other key.
    fn check_keys(&self, addresses: &[SocketAddr], source: &str) {
        let keys = self.expected["keys"].as_array().expect("keys");
        for &address in addresses {
            let mut client = Client::new(vec![address]).expect("a client");
            keys.iter().for_each(|expected| check_key(&mut client, expected, source));
        }
        let present = keys.iter().filter(|it| it["value_hex"].is_string() || it["siblings"].is_array());
        let expected: BTreeMap<_, _> = present.map(key_and_expiry).collect();
        assert_eq!(dumped_expiries(addresses[0]), expected, "{source}: the keys of a dump, and their expiry");
    }
}

fn check_key(client: &mut Client, expected: &Value, source: &str) {
    let key = unhex(&expected["key_hex"]);
    let what = format!("{source}: key {}", key.escape_ascii());
    if let Some(siblings) = expected["siblings"].as_array() {
        let found = answer(|| client.get_siblings(&key)).expect(&what).expect(&what);
        let mut found: Vec<&[u8]> = found.values.iter().map(|value| &value.bytes[..]).collect();
        found.sort();
        assert_eq!(found, siblings.iter().map(|it| text(it).as_bytes()).collect::<Vec<_>>(), "{what}");
        return;
    }
    let found = answer(|| client.get(&key)).expect(&what);
    assert_eq!(
        found.as_ref().map(|it| i64::from(it.version)),
        expected["version"].as_i64(),
        "{what}: version"
    );
    if let Some(found) = found {
        let value =
            unhex(&expected["value_hex"]).repeat(expected["repeat"].as_u64().expect("a count") as usize);
        assert!(found.bytes == value, "{what}: wrong value {:.80}", found.bytes.escape_ascii().to_string());
    }
    if let Some(token) = expected["token"].as_u64() {
        let item = answer(|| client.get_item(&key)).expect(&what).expect(&what);
        assert_eq!((item.token, item.ttl.is_some()), (token, expected["expires"].is_u64()), "{what}");
    }
}

/// Repeats a request while the cluster is starting, and returns the first real answer.
fn answer<T, E: Into<ItemError>>(mut request: impl FnMut() -> Result<T, E>) -> Result<T, ItemError> {
    let started = Instant::now();
    loop {
        match request().map_err(Into::into) {
            Err(ItemError::Request(Error::TimedOut { .. } | Error::Overloaded(_)))
                if started.elapsed() < TIMEOUT => {}
            result => return result,
        }
    }
}

/// A dump fails until every partition has a complete copy.
fn dumped_expiries(address: SocketAddr) -> BTreeMap<String, Option<u64>> {
    let mut dump = Vec::new();
    wait_until("a complete dump", || {
        let output = violet_client(address).arg("dump").output().expect("the client runs");
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        dump = output.stdout;
        output.status.success()
    });
    let lines = serde_json::Deserializer::from_slice(&dump).into_iter::<Value>().map(|it| it.expect("JSON"));
    lines.filter(|it| it["written"].is_string()).map(|record| key_and_expiry(&record)).collect()
}

/// Reads a line of a dump, or an entry of `expected.json`. The key is escaped, for messages.
fn key_and_expiry(record: &Value) -> (String, Option<u64>) {
    let key = record["key"].as_str().map_or_else(|| unhex(&record["key_hex"]), Vec::from);
    (key.escape_ascii().to_string(), record["expires"].as_u64())
}

fn violet_client(server: SocketAddr) -> Command {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client"));
    command.env_clear().env("VIOLET_SERVERS", server.to_string());
    command
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn unhex(value: &Value) -> Vec<u8> {
    crate::unhex(text(value))
}
