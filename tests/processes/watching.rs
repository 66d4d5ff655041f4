//! What programs with the cluster's key can watch.
#![cfg(target_os = "linux")]

use crate::fixture::{Process, cluster, ports, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use violet_client::members::key;
use violet_client::members::line::Line;
use violet_client::members::questions::WATCH;
use violet_client::{Client, servers};

#[test]
fn requests_for_a_key_are_told_to_who_has_the_clusters_key() {
    let directory = tempfile::tempdir().expect("a directory");
    let _cluster = Process::start_cluster(&mut cluster(3, ports::free(3), directory.path()));
    let list = directory.path().join("servers.txt");
    let servers = servers::load(list.to_str().expect("text")).expect("a list");
    let cluster_key = key::read(&directory.path().join("cluster.key")).expect("a key");
    let addresses = || servers.iter().map(|server| server.address);
    let mut lines: Vec<Line> =
        addresses().map(|address| Line::open(address, &cluster_key).expect("it answers")).collect();
    let mut ask = |question: &Value| -> Vec<Value> {
        let question = [&[WATCH], question.to_string().as_bytes()].concat();
        let answers = lines.iter_mut().map(|line| line.ask(&question).expect("an answer"));
        answers.map(|answer| serde_json::from_slice(&answer).expect("JSON")).collect()
    };
    let question = json!({ "watcher": 2, "fresh": true, "key": "6b", "over_ms": 0 });
    ask(&question);
    let mut client = Client::new(addresses().collect()).expect("a client");
    client.put(b"k", b"value", 0).expect("stored");
    client.put(b"another", b"value", 0).expect("stored");
    assert!(client.get(b"k").expect("an answer").is_some());
    assert!(client.get_many(&[b"k", b"another", b"k", b"k", b"k"]).iter().all(Result::is_ok));
    ask(&json!({ "watcher": 1, "key": "61" }));
    let answers = ask(&json!({ "watcher": 2, "key": "6b", "over_ms": 0 }));
    let of = |name: &'static str| {
        answers.iter().flat_map(move |answer| answer[name].as_array().into_iter().flatten())
    };
    let steps: Vec<&str> = of("steps").filter_map(|step| step["what"].as_str()).collect();
    let has = |start: &str| steps.iter().any(|step| step.starts_with(start));
    assert!(has("put asked by 127.0.0.1:") && has("stored here") && has("get answered by "), "{steps:?}");
    assert!(steps.iter().all(|step| !step.contains("[100::")), "{steps:?}");
    assert!(of("slow").any(|slow| slow["key"] == "6b" && slow["request"] == "put"), "{answers:?}");
    assert!(Line::open(servers[0].address, &[1; 32]).is_err(), "it is another key");
}

#[test]
fn a_failed_item_command_is_traced_under_one_name() {
    let (directory, port) = (tempfile::tempdir().expect("a directory"), ports::free(1));
    let _cluster = Process::start_cluster(&mut cluster(1, port, directory.path()));
    let address = ([127, 0, 0, 1], port).into();
    let mut client = Client::new(vec![address]).expect("a client");
    crate::fixture::wait_until("item commands", || client.add(b"k", b"1", 0, None).is_ok());
    let cluster_key = key::read(&directory.path().join("cluster.key")).expect("a key");
    let mut line = Line::open(address, &cluster_key).expect("it answers");
    let question = [&[WATCH], &br#"{"watcher": 1, "key": "6b", "over_ms": 0}"#[..]].concat();
    line.ask(&question).expect("an answer");
    assert!(client.add(b"k", b"2", 0, None).is_err() && client.increment(b"absent", 1, None, None).is_err());
    let trace = String::from_utf8(line.ask(&question).expect("an answer")).expect("text");
    assert!(trace.contains("put answered by") && !trace.contains("remove"), "{trace}");
}

#[test]
fn follow_prints_its_pending_steps_before_a_signal_ends_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let _cluster = Process::start_cluster(&mut cluster(3, ports::free(3), directory.path()));
    let list = directory.path().join("servers.txt");
    let servers = servers::load(list.to_str().expect("text")).expect("a list");
    let mut client = Client::new(servers.iter().map(|server| server.address).collect()).expect("a client");
    let mut follow = Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client"));
    follow.env("VIOLET_SERVERS", &list).args(["follow", "k", "--cluster-key-file"]);
    follow.arg(directory.path().join("cluster.key")).stdout(Stdio::piped());
    let mut follow = follow.spawn().expect("violet-client is built");
    let output = BufReader::new(follow.stdout.take().expect("piped"));
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    // The first line shows that it has subscribed.
    while lines.recv_timeout(Duration::from_millis(100)) == Err(mpsc::RecvTimeoutError::Timeout) {
        client.put(b"k", b"value", 0).expect("stored");
    }
    client.remove(b"k").expect("removed");
    // Tests that run in the background inherit an ignored SIGINT.
    kill_process(Pid::from_child(&follow), Signal::TERM).expect("it runs");
    assert_eq!(follow.wait().expect("it ends").signal(), Some(Signal::TERM.as_raw()));
    assert!(lines.iter().any(|line| line.contains("remove asked by 127.0.0.1:")));
}

/// The head cannot tell which member of its chain was late, and no member but the late one sees a slow read.
#[test]
fn slow_names_a_stalled_member_of_a_strict_chain_even_while_it_stalls() {
    let (directory, port) = (tempfile::tempdir().expect("a directory"), ports::free(3));
    let settings =
        ["--data", "--set=consistency=strict", "--set=suspect-after-ms=2000", "--set=fence-after-ms=1500"];
    let _cluster = Process::start_cluster(cluster(3, port, directory.path()).args(settings));
    let list = directory.path().join("servers.txt");
    let pids = std::fs::read_to_string(directory.path().join("pids.txt")).expect("the nodes' IDs");
    let last = Pid::from_raw(pids.lines().last().expect("a node").parse().expect("a number")).expect("an ID");
    let slow = || {
        let mut slow = Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client"));
        slow.env("VIOLET_SERVERS", &list).args(["slow", "--seconds", "0"]).output().expect("it is built")
    };
    let mut client = Client::new(vec![([127, 0, 0, 1], port).into()]).expect("a client");
    wait_until("a write", || client.put(b"k", b"value", 0).is_ok());
    let blamed = format!("node 127.0.0.1:{}: waited in this node's queue", port + 2);
    for kind in ["get", "put"] {
        wait_until("a line of the stalled member", || {
            kill_process(last, Signal::STOP).expect("it runs");
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    std::thread::sleep(Duration::from_millis(100));
                    kill_process(last, Signal::CONT).expect("it runs");
                });
                _ = if kind == "get" { client.get(b"k").map(drop) } else { client.put(b"k", b"value", 0) };
            });
            let lines = String::from_utf8(slow().stdout).expect("text");
            lines.lines().any(|line| line.contains(&format!(" {kind}    k ")) && line.ends_with(&blamed))
        });
    }
    kill_process(last, Signal::STOP).expect("it runs");
    let during = slow();
    kill_process(last, Signal::CONT).expect("it runs");
    let said = String::from_utf8_lossy(&during.stderr);
    assert!(said.contains(&format!(":{} does not answer; continuing without it", port + 2)), "{said}");
    assert_eq!(during.status.code(), Some(3));
}
