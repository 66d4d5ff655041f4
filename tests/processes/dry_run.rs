//! `violet serve --check` on the directory of a stopped node: it agrees with a start, and changes nothing.

use crate::fixture::{Process, free_address, refusal_of, serve};
use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;
use violet_client::Client;

struct Stopped {
    directory: TempDir,
    address: SocketAddr,
}

impl Stopped {
    fn with_keys(count: u32, flags: &[&str]) -> Self {
        let node = Self { directory: TempDir::new().unwrap(), address: free_address() };
        let (mut process, mut client) =
            (Process::start(&mut node.serve(flags)), Client::new(vec![node.address]).unwrap());
        (0..count).for_each(|key| client.put(&key.to_le_bytes(), &[7; 10_000], 0).unwrap());
        process.stop();
        node
    }

    fn serve(&self, flags: &[&str]) -> Command {
        let mut command = serve(self.address);
        command.args(flags).arg("--data").arg(self.directory.path());
        command
    }

    fn files(&self) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        let paths = fs::read_dir(self.directory.path()).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).ok())).collect()
    }

    /// A refusal must be that of a start.
    #[track_caller]
    fn check(&self, flags: &[&str], code: i32, words: &str) {
        let before = self.files();
        let output = self.serve(flags).arg("--check").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && said.contains(words), "{output:?}");
        assert!(before == self.files(), "the directory has changed");
        if code != 0 {
            let started = self.serve(flags).output().unwrap();
            assert_eq!(said.lines().last(), String::from_utf8_lossy(&started.stderr).lines().last());
        }
    }
}

#[test]
fn the_check_replays_the_log() {
    let node = Stopped::with_keys(3_000, &[]);
    let (slot, seeds) =
        (node.directory.path().join("0001.slot"), format!("--servers={},{}", node.address, free_address()));
    node.check(&[], 0, "");
    node.check(&["--memory-mib=32"], 2, "needs more memory");
    fs::File::options().write(true).open(&slot).unwrap().write_all_at(&[1; 100_000], 1 << 20).unwrap();
    node.check(&[], 2, "is damaged");
    node.check(&[&seeds], 0, "a start will repair");
    fs::remove_file(&slot).unwrap();
    node.check(&[], 2, "is missing");
    node.check(&[&seeds], 0, "a start will repair");
}

#[test]
fn the_check_tries_the_partitions_the_port_and_the_lock() {
    let strict = "--consistency=strict";
    let node = Stopped::with_keys(1, &[strict]);
    node.check(&[strict], 0, "");
    node.check(&[strict, "--partitions-log2=7"], 2, "partitions-log2");
    let lock = node.directory.path().join("lock");
    fs::remove_file(&lock).and_then(|()| fs::create_dir(&lock)).unwrap();
    node.check(&[strict], 2, "lock cannot be opened");
    let _taken = UdpSocket::bind(node.address).unwrap();
    assert!(refusal_of(&mut node.serve(&[strict, "--check"])).contains("in use"));
}

#[test]
fn a_loopback_node_with_a_seed_on_another_machine_is_refused() {
    let node = Stopped::with_keys(1, &[]);
    // 203.0.113.0/24 is reserved for documentation. The node exits before it sends anything.
    let servers = format!("--servers={},203.0.113.2:4410", node.address);
    node.check(
        &[&servers],
        2,
        "is loopback, so the seed 203.0.113.2:4410 on another machine cannot reach it",
    );
}
