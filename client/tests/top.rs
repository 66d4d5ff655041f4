//! `violet-client top` from outside: beside scripted servers, real nodes, and on a terminal.
//!
//! The nodes need the `violet` program beside this package's, which is there when all packages are tested; the terminal needs
//! `script`. What is missing is named in a line.

use crate::ports;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::scripted::{Script, Server};
use violet_client::Client;
use violet_client::wire::{Operation, Status};

const PROGRAM: &str = env!("CARGO_BIN_EXE_violet-client");

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// A server that says who the members are and how it does, until it is asked whether it is alive.
struct Playing {
    address: SocketAddr,
    script: Script,
}

impl Playing {
    /// The list may name other members beside it.
    fn start(others: &str) -> Self {
        let stats = r#"{"memory": {"used_bytes": 1, "budget_bytes": 2, "keys": 3, "hints": 4}}"#;
        Self::with_stats(others, stats)
    }

    fn with_stats(others: &str, stats: &'static str) -> Self {
        let server = Server::open();
        let address = server.address();
        let list: &str = format!("{address} alive\n{others}").leak();
        let script = Script::play(move || {
            loop {
                let request = server.receive();
                match request.operation() {
                    Operation::GetMembershipList => server.answer_value(&request, list.as_bytes(), 0),
                    Operation::GetStats => server.answer_value(&request, stats.as_bytes(), 0),
                    _ => return server.answer(&request, Status::Success),
                }
            }
        });
        Self { address, script }
    }

    fn end(self) {
        Client::new(vec![self.address]).unwrap().alive(self.address).unwrap();
        self.script.end();
    }
}

#[test]
fn one_address_is_enough_and_a_silent_member_holds_nothing_up() {
    let silent = Server::open();
    let silent_address = silent.address().to_string();
    let server = Playing::start(&format!("{silent_address} alive\n10.0.0.1:1 down\n"));
    let address = server.address.to_string();
    let begun = std::time::Instant::now();
    let output = Command::new(PROGRAM).args(["--servers", &address, "top", "--once"]).output().unwrap();
    let text = text(&output);
    server.end();
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(begun.elapsed() < Duration::from_secs(20), "each look waits for one second");
    assert!(text.starts_with("2 of 3 members alive · not settled · "), "{text}");
    assert_eq!(text.lines().count(), 7, "{text}");
    assert!(text.contains("\nerror: members down: 10.0.0.1:1\n"), "{text}");
    let line = |start: &str| text.lines().find(|line| line.starts_with(start)).expect("a line for each");
    assert!(line(&address).ends_with(" alive"), "{text}");
    assert!(line(&silent_address).ends_with(" silent"), "{text}");
    assert!(line("10.0.0.1:1").ends_with(" down"), "{text}");
    assert!(!text.contains(|character: char| character.is_control() && character != '\n'), "{text:?}");
}

#[test]
fn health_problems_appear_in_the_table_and_in_json() {
    let stats = r#"{
        "memory": {"used_bytes": 99, "budget_bytes": 100, "keys": 3, "hints": 0,
                   "live_bytes": 20, "capacity_bytes": 80, "failover_fits": false},
        "repair": {"unsettled": 7, "under_replicated_partitions": 7, "incomplete_partitions": 2,
                   "orphaned_partitions": 1},
        "clock": {"offset_ms": -9000, "within_limit": false}
    }"#;
    let server = Playing::with_stats("", stats);
    let address = server.address.to_string();
    let top = |flags: &[&str]| {
        text(
            &Command::new(PROGRAM)
                .args(["--servers", &address, "top", "--once"])
                .args(flags)
                .output()
                .unwrap(),
        )
    };
    let (table, json) = (top(&[]).replace(&address, "NODE"), top(&["--json"]));
    server.end();
    let lines: Vec<&str> = table.lines().collect();
    assert!(lines[0].contains("not settled") && lines[2].contains(" 25 % "), "{table}");
    assert!(lines[0].ends_with("25 % of memory · max clock offset 9,000 ms"), "{table}");
    let warnings = [
        "error: incomplete partitions (out of memory or disk): NODE (2)",
        "error: clock offset over the limit: NODE (-9000 ms)",
        "warn: orphaned partitions (all replicas lost): 1",
        "warn: under-replicated partitions: 7",
        "warn: the remaining nodes could not absorb the failure of: NODE",
    ];
    assert_eq!(lines[3..], warnings);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(["settled", "failover_fits", "clock_within_limit"].map(|name| &json[name]), [false; 3]);
    assert_eq!(json["under_replicated_partitions"], 7);
    assert_eq!(json["members"][0]["clock_offset_ms"], -9_000);
}

#[test]
fn real_nodes_are_all_there() {
    const NODES: u16 = 3;
    let violet = Path::new(PROGRAM).with_file_name("violet");
    assert!(violet.is_file(), "the server is not built; use 'cargo test --workspace'");
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("top");
    let port = ports::free(NODES).to_string();
    let mut cluster = Command::new(violet);
    cluster.args([
        "cluster",
        "--nodes",
        &NODES.to_string(),
        "--port",
        &port,
        "--set",
        "site=<b>north</b>",
        "--dir",
    ]);
    cluster.arg(&folder).args(["--", PROGRAM, "--servers"]).arg(format!("127.0.0.1:{port}"));
    let output = cluster.args(["top", "--once"]).output().expect("the program runs");
    let text = text(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("3 of 3 members alive · "), "{text}");
    assert!(text.contains(" · 0 keys · "), "{text}");
    let members = text.lines().filter(|line| line.contains("  <b>north</b>  ") && line.ends_with("  alive"));
    assert_eq!(members.count(), usize::from(NODES), "{text}");
    std::fs::remove_dir_all(folder).expect("it is there");
}

#[test]
#[ignore = "needs script"]
fn a_terminal_is_left_as_it_was_needs_script() {
    let server = Playing::start("");
    // In words: `stty -g` also tells an input speed that was not set from the same one that was.
    let settings = "stty -a | tr '\\n' ' '; echo";
    let top = format!("{PROGRAM} --servers {} top; echo code $?", server.address);
    let inside = format!("{settings}; {top}; {settings}");
    let mut terminal = Command::new("script")
        .args(["--quiet", "--return", "--command", &inside, "/dev/null"])
        .env("TERM", "xterm")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut seen, mut part) = (Vec::new(), [0; 1024]);
    let mut output = terminal.stdout.take().unwrap();
    while !String::from_utf8_lossy(&seen).contains("q quits") {
        let length = output.read(&mut part).unwrap();
        assert_ne!(length, 0, "{}", String::from_utf8_lossy(&seen));
        seen.extend_from_slice(&part[..length]);
    }
    terminal.stdin.as_mut().unwrap().write_all(b"q").unwrap();
    output.read_to_end(&mut seen).unwrap();
    terminal.wait().unwrap();
    server.end();
    let text = String::from_utf8_lossy(&seen);
    let lines: Vec<&str> = text.lines().collect();
    assert!(text.contains("\x1b[?1049h") && text.contains("1 of 1 members alive"), "{text:?}");
    assert!(text.contains("\x1b[?25h\x1b[?1049lcode 0"), "{text:?}");
    assert_eq!(lines.first(), lines.last(), "the terminal's settings");
}
