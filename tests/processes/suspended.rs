//! A machine that was suspended: its steady clock stood still meanwhile, and its node serves nothing old afterwards.
//!
//! `make endure SCENARIO=machine-stops` shows more of it.
#![cfg(target_os = "linux")]

use crate::fixture::{Process, ports, serve, wait_until};
use crate::held_back::HeldBack;
use rustix::process::Signal;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use violet_client::Client;

const NODES: u16 = 3;
const SLEEPER: usize = 2;
const KEYS: usize = 100;
/// Longer than a node may be away without asking the others, and than a frame may be on its way.
const SLEEP: Duration = Duration::from_secs(4);

fn start(directory: &Path, addresses: &[SocketAddr], clocks: &HeldBack) -> Vec<Process> {
    let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let servers = directory.join("servers.txt");
    fs::write(&servers, list.join("\n")).expect("a file");
    let start = |(index, address): (usize, &SocketAddr)| {
        let mut command = serve(*address);
        command.args(["--memory-mib", "32", "--servers"]).arg(&servers);
        if index == SLEEPER {
            command.envs(clocks.environment());
        }
        Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
    };
    addresses.iter().enumerate().map(start).collect()
}

fn await_healthy(addresses: &[SocketAddr]) {
    let mut client = Client::new(addresses.to_vec()).expect("a client");
    let mut is_healthy = |address: &SocketAddr| {
        let Ok(stats) = client.stats(*address) else { return false };
        stats.contains("\"members_alive\":3")
            && stats.contains("\"catching_up\":false")
            && stats.contains("\"unsettled\":0")
    };
    wait_until("a healthy cluster", || addresses.iter().all(&mut is_healthy));
}

#[test]
fn who_slept_serves_nothing_old_and_is_heard_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = ports::free(NODES);
    let addresses: Vec<SocketAddr> =
        (first..first + NODES).map(|port| ([127, 0, 0, 1], port).into()).collect();
    let clocks = HeldBack::new(directory.path(), false).expect("Rust links with cc, too");
    let nodes = start(directory.path(), &addresses, &clocks);
    await_healthy(&addresses);
    let mut others = Client::new(addresses[..2].to_vec()).expect("a client");
    let key = |number: usize| format!("key {number}").into_bytes();
    (0..KEYS).for_each(|number| others.put(&key(number), b"old", 0).expect("stored"));

    let sleeper = &nodes[SLEEPER];
    assert!(clocks.reach(sleeper.pid()), "or nothing is shown here");
    sleeper.signal(Signal::STOP);
    let begun = Instant::now();
    (0..KEYS).for_each(|number| others.put(&key(number), b"new", 0).expect("stored"));
    std::thread::sleep(SLEEP.saturating_sub(begun.elapsed()));
    clocks.by(begun.elapsed()).expect("written");
    sleeper.signal(Signal::CONT);

    let mut client = Client::new(vec![addresses[SLEEPER]]).expect("a client");
    let read = |number: usize| client.get(&key(number)).expect("answered").expect("a value").bytes;
    let old = (0..KEYS).map(read).filter(|value| value == b"old").count();
    assert_eq!(old, 0, "of {KEYS} values");
    // What it acknowledges is with the others, too: they take its frames.
    await_healthy(&addresses);
    (0..KEYS).for_each(|number| client.put(&key(number), b"newest", 0).expect("stored"));
    let newest = (0..KEYS)
        .filter(|number| others.get(&key(*number)).expect("answered").expect("a value").bytes == b"newest");
    assert_eq!(newest.count(), KEYS);
}
