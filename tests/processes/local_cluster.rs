//! `violet cluster`: real processes that find each other, run a command and leave nothing behind.

use crate::fixture::{self, Process, ports};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use violet_client::wire::{self, Format, MessageId, REQUEST_BYTES_MAX};
use violet_client::{Client, Key, Operation, Request, Status, Value};

const NODES: u16 = 3;

fn violet(directory: &Path) -> Command {
    fixture::cluster(NODES, ports::free(NODES), directory)
}

fn cluster(directory: &Path, command: &[&str]) -> (Option<i32>, String) {
    let output = violet(directory).arg("--").args(command).output().expect("the binary runs");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).expect("text"))
}

fn processes(directory: &Path) -> Vec<Pid> {
    let pids = std::fs::read_to_string(directory.join("pids.txt")).expect("the list");
    pids.lines().map(|pid| Pid::from_raw(pid.parse().expect("a number")).expect("not 0")).collect()
}

fn started_processes(directory: &Path) -> Vec<Pid> {
    let listed = || std::fs::read_to_string(directory.join("pids.txt")).unwrap_or_default();
    fixture::wait_until("the nodes to start", || listed().lines().count() == usize::from(NODES));
    processes(directory)
}

#[test]
fn the_command_gets_the_list_its_status_is_returned_and_nothing_stays() {
    let directory = tempfile::tempdir().expect("a directory");
    let (status, text) = cluster(directory.path(), &["sh", "-c", "cat \"$VIOLET_SERVERS\"; exit 7"]);
    assert_eq!(status, Some(7), "{text}");
    let list = std::fs::read_to_string(directory.path().join("servers.txt")).expect("the list");
    assert_eq!(list.lines().count(), usize::from(NODES));
    assert!(text.contains(&list), "{text}");
    let processes = processes(directory.path());
    assert_eq!(processes.len(), usize::from(NODES));
    assert!(processes.iter().all(|process| test_kill_process(*process).is_err()));
}

#[test]
fn when_a_node_and_the_command_are_killed_the_rest_is_stopped() {
    let directory = tempfile::tempdir().expect("a directory");
    let pids = directory.path().join("pids.txt");
    let kill = format!("kill -9 $(head -n 1 {}) && kill -9 $$", pids.display());
    let (status, text) = cluster(directory.path(), &["sh", "-c", &kill]);
    assert_eq!(status, Some(128 + 9), "{text}");
    assert!(processes(directory.path()).iter().all(|process| test_kill_process(*process).is_err()));
}

/// A cluster without a command; it is stopped even when the test fails.
struct Standing(Process);

impl Standing {
    fn start(violet: &mut Command) -> Self {
        Self(Process::start_cluster(violet.stderr(Stdio::piped())))
    }

    /// Its exit code; it must end.
    fn status(&mut self) -> Option<i32> {
        for _ in 0..600 {
            if let Some(status) = self.0.child.try_wait().expect("a child") {
                return status.code();
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        panic!("it does not end");
    }

    /// Ends it in order, also where Ctrl-C is ignored, as behind `nohup` and `&`.
    fn stop(mut self) {
        self.0.signal(Signal::TERM);
        self.status();
    }
}

#[test]
fn a_node_that_is_killed_before_the_cluster_is_reported_ready_does_not_stop_the_others() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut cluster = Process::spawn(violet(directory.path()).stdout(Stdio::piped()));
    let nodes = started_processes(directory.path());
    kill_process(nodes[0], Signal::KILL).expect("it runs");
    assert!(cluster.stdout_lines().any(|line| line.ends_with("Ctrl-C stops it")));
    assert!(nodes[1..].iter().all(|node| test_kill_process(*node).is_ok()));
    Standing(cluster).stop();
}

#[test]
fn a_stalled_stdout_does_not_block_sigterm() {
    let directory = tempfile::tempdir().expect("a directory");
    let (stdout, _never_read) = UnixStream::pair().expect("a socket");
    stdout.set_nonblocking(true).expect("a socket");
    while (&stdout).write(b"x").is_ok() {}
    stdout.set_nonblocking(false).expect("a socket");
    let mut command = violet(directory.path());
    let mut cluster = Standing(Process::spawn(command.stdout(OwnedFd::from(stdout)).stderr(Stdio::piped())));
    // The report of a death shows that the start is over.
    kill_process(started_processes(directory.path())[0], Signal::KILL).expect("it runs");
    assert!(cluster.0.stderr_lines().any(|line| line.contains("node 0")));
    cluster.0.signal(Signal::TERM);
    assert_eq!(cluster.status(), Some(0));
}

#[test]
fn a_measurement_does_not_wipe_data_that_outlives_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = r#""$0-client" set mine precious && "$0-testclient" grid --cells S1 --seconds 1; "$0-client" get mine"#;
    let mut command = violet(directory.path());
    fixture::pass(command.args(["--data", "--", "sh", "-c", script, env!("CARGO_BIN_EXE_violet")]));
}

#[test]
fn nodes_inherit_no_data_directory_and_its_path_is_shown_escaped() {
    let directory = tempfile::tempdir().expect("a directory");
    let stored = directory.path().join("stored");
    let mut command = fixture::cluster(1, ports::free(1), &directory.path().join("a\x1b[2Jb"));
    let output = command.env("VIOLET_DATA", &stored).args(["--", "true"]).output().expect("the binary runs");
    assert!(output.status.success() && !stored.exists() && !output.stdout.contains(&0x1b), "{output:?}");
}

#[test]
fn only_their_owner_can_read_the_keys_and_strict_data_is_durable() {
    let (directory, port) = (tempfile::tempdir().expect("a directory"), ports::free(1));
    for _ in 0..2 {
        let flags = ["--data", "--set=consistency=strict", "--", "true"];
        let output =
            fixture::cluster(1, port, directory.path()).args(flags).output().expect("the binary runs");
        let warns = String::from_utf8_lossy(&output.stderr).contains("durability=buffered");
        assert!(output.status.success() && !warns, "{output:?}");
        for key in ["cluster.key", "data/cluster.key"].map(|name| directory.path().join(name)) {
            assert_eq!(key.metadata().expect("the file").permissions().mode() & 0o777, 0o600);
            std::fs::set_permissions(key, std::fs::Permissions::from_mode(0o640)).expect("the file");
        }
    }
}

#[test]
fn a_cluster_without_nodes_ends_by_itself() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut cluster = Standing::start(&mut violet(directory.path()));
    for process in processes(directory.path()) {
        kill_process(process, Signal::KILL).expect("it runs");
    }
    let status = cluster.status();
    let errors = cluster.0.read_stderr();
    assert_eq!(status, Some(1), "{errors}");
    assert!(errors.ends_with("\nviolet: all nodes have exited; stopping\n"), "{errors}");
}

#[test]
fn data_outlives_nodes_that_are_killed_all_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let port = ports::free(NODES + 1);
    let violet = |nodes: u16, options: &[&str]| {
        let mut violet = Command::new(env!("CARGO_BIN_EXE_violet"));
        violet.args(["cluster", "--nodes", &nodes.to_string(), "--port", &port.to_string(), "--dir"]);
        violet.arg(directory.path()).args(options);
        violet
    };
    let client = || Client::new(vec![(Ipv4Addr::LOCALHOST, port).into()]).expect("a client");
    let found = || {
        let mut client = client();
        let is_present = |number: &u32| client.get(&number.to_le_bytes()).expect("it answers").is_some();
        (0..200_u32).filter(is_present).count()
    };
    let mut cluster = Standing::start(&mut violet(NODES + 1, &["--data"]));
    let mut writer = client();
    (0..200_u32).for_each(|number| writer.put(&number.to_le_bytes(), b"value", 0).expect("stored"));
    for process in processes(directory.path()) {
        kill_process(process, Signal::KILL).expect("it runs");
    }
    assert_eq!(cluster.status(), Some(1), "no node is left");

    // A cluster that keeps nothing finds nothing there, and changes nothing.
    let memory_only = Standing::start(&mut violet(NODES, &[]));
    assert_eq!(found(), 0);
    memory_only.stop();
    let one_fewer = fixture::refusal_of(&mut violet(NODES, &["--data"]));
    assert!(
        one_fewer.contains("has the data of 4 nodes, so 3 would miss keys; pass --nodes 4"),
        "{one_fewer}"
    );
    let _all = Standing::start(&mut violet(NODES + 1, &["--data"]));
    assert_eq!(found(), 200);
}

#[test]
fn a_directory_is_for_one_cluster_at_a_time() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = Standing::start(&mut violet(directory.path()));
    let files = || {
        ["servers.txt", "cluster.key", "pids.txt"]
            .map(|name| std::fs::read(directory.path().join(name)).expect("the file"))
    };
    let before = files();
    let (status, text) = cluster(directory.path(), &["true"]);
    assert_eq!(status, Some(2), "{text}");
    let dir = std::fs::canonicalize(directory.path()).expect("it is there");
    let expected = "is in use by a running cluster; stop that one or choose another --dir";
    assert_eq!(text, format!("violet: {} {expected}\n", dir.display()));
    assert_eq!(files(), before);
    // However the first one ends.
    drop(first);
    let (status, text) = cluster(directory.path(), &["true"]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn a_cluster_runs_although_nobody_can_take_what_it_says() {
    let directory = tempfile::tempdir().expect("a directory");
    let full = || std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    // Its first node ends, of which there is something to say.
    let script =
        format!("kill -9 $(head -n 1 {}) && sleep 0.2; exit 7", directory.path().join("pids.txt").display());
    let mut command = violet(directory.path());
    let status = command.args(["--", "sh", "-c", &script]).stdout(full()).stderr(full()).status();
    assert_eq!(status.expect("the binary runs").code(), Some(7));
}

#[test]
fn a_port_that_the_system_lends_to_clients_is_named() {
    let directory = tempfile::tempdir().expect("a directory");
    // Such a port cannot be reserved: another process may have it for TCP, or be given it before the node starts.
    let (mut port, mut errors) = (0, String::new());
    fixture::wait_until("a port that stays free", || {
        port = UdpSocket::bind("127.0.0.1:0").and_then(|lent| lent.local_addr()).expect("a socket").port();
        let output = fixture::cluster(1, port, directory.path()).args(["--", "true"]).output();
        errors = String::from_utf8(output.expect("the binary runs").stderr).expect("text");
        !errors.contains("in use")
    });
    assert!(errors.starts_with(&format!("violet: port {port} is in the ephemeral port range")), "{errors}");
}

/// The request in `bytes` bytes: with zeros behind it, or a field that nobody knows.
fn padded(request: &Request<'_>, bytes: usize) -> Vec<u8> {
    let mut datagram = Vec::new();
    wire::encode_request(request, &mut datagram);
    if request.format == Format::Protobuf {
        // Field 9, whose length takes three bytes of seven bits each.
        let filler = bytes - datagram.len() - 4;
        let length = [filler, filler >> 7, filler >> 14].map(|bits| bits as u8 & 0x7f);
        datagram.extend([9 << 3 | 2, length[0] | 0x80, length[1] | 0x80, length[2]]);
    }
    datagram.resize(bytes, 0);
    datagram
}

/// Sends a PUT in `bytes` bytes and returns the status of its reply.
fn put_padded(server: &str, format: Format, bytes: usize) -> Status {
    let (key, value) = (Key::parse(&[1; 32]).expect("a key"), Value { bytes: b"value", version: 0 });
    let request = Request { format, id: MessageId([2; 16]), operation: Operation::Put { key, value } };
    let datagram = padded(&request, bytes);
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a time-out");
    let mut buffer = vec![0; wire::DATAGRAM_BYTES_MAX];
    // A loaded machine may lose some; a request that is lost each time is what this is about.
    for _ in 0..5 {
        socket.send_to(&datagram, server).expect("it is sent");
        let Ok(bytes) = socket.recv(&mut buffer) else { continue };
        return wire::decode_response(format, 1, &buffer[..bytes]).expect("a response").status;
    }
    panic!("{server} does not answer {bytes} bytes, {format:?}");
}

#[test]
fn a_padded_request_gets_the_same_answer_at_every_node() {
    let directory = tempfile::tempdir().expect("a directory");
    // With one copy, two nodes of three pass the request on.
    let _cluster = Standing::start(violet(directory.path()).args(["--set", "replicas=1"]));
    let list = std::fs::read_to_string(directory.path().join("servers.txt")).expect("the list");
    for format in [Format::Raw, Format::Protobuf] {
        for (bytes, expected) in [
            (REQUEST_BYTES_MAX, Status::Success),
            (REQUEST_BYTES_MAX + 1, Status::Malformed),
            (wire::DATAGRAM_BYTES_MAX, Status::Malformed),
        ] {
            for server in list.lines() {
                let status = put_padded(server, format, bytes);
                assert_eq!(status, expected, "{bytes} bytes, {format:?}, {server}");
            }
        }
    }
}

#[test]
fn many_keys_travel_together_and_the_last_value_of_each_stays() {
    let directory = tempfile::tempdir().expect("a directory");
    let _cluster = Standing::start(violet(directory.path()).args(["--set", "replicas=1"]));
    let list = std::fs::read_to_string(directory.path().join("servers.txt")).expect("the list");
    let servers: Vec<SocketAddr> = list.lines().map(|line| line.parse().expect("an address")).collect();
    let client = || Client::new(servers.clone()).expect("servers");
    let raw = client().with_format(Format::Raw);
    for (name, mut client) in [("any", client()), ("right", client().with_zero_hop()), ("raw", raw)] {
        let keys: Vec<String> = (0..300).map(|number| format!("{name} {number}")).collect();
        // Several batches fill one reply.
        let value = |key: &str, round: u8| [key.as_bytes(), &vec![round; 3_000]].concat();
        let values: Vec<(&String, Vec<u8>)> =
            (1..=2).flat_map(|round| keys.iter().map(move |key| (key, value(key, round)))).collect();
        let values: Vec<(&[u8], &[u8], i32)> =
            values.iter().map(|(key, value)| (key.as_bytes(), &value[..], 0)).collect();
        assert!(client.put_many(&values).iter().all(Result::is_ok), "{name}");
        let keys: Vec<&[u8]> = keys.iter().map(String::as_bytes).collect();
        for (found, (key, value, _)) in client.get_many(&keys).into_iter().zip(&values[keys.len()..]) {
            let found = found.expect("an answer").map(|found| found.bytes);
            assert_eq!(found.as_deref(), Some(*value), "{name}: {}", String::from_utf8_lossy(key));
        }
        let removed = client.remove_many(&keys[..200]);
        assert!(removed.into_iter().all(|removed| removed.expect("an answer")), "{name}");
        let left = client.get_many(&keys);
        assert_eq!(left.iter().filter(|found| matches!(found, Ok(Some(_)))).count(), 100, "{name}");
    }
    let batched = |server: &SocketAddr| {
        let stats = client().stats(*server).expect("an answer");
        let stats: serde_json::Value = serde_json::from_str(&stats).expect("JSON");
        stats["ledger"]["entered"]["batched_requests"].as_u64().expect("a number")
    };
    let batched: u64 = servers.iter().map(batched).sum();
    assert!(3 * 1_000 < batched, "most travelled together, not {batched}");
}

#[test]
fn a_port_in_use_is_not_drawn() {
    let port = ports::free(1);
    let _udp = UdpSocket::bind(("127.0.0.2", port)).expect("it is free");
    assert!(ports::in_use().contains(&port));
    let port = ports::free(1);
    let _tcp = std::net::TcpListener::bind(("127.0.0.2", port)).expect("it is free");
    assert!(ports::in_use().contains(&port));
}

#[test]
fn conflicts_with_strict_mode_are_refused_before_any_node_starts() {
    let directory = tempfile::tempdir().expect("a directory");
    let cases: [(&[&str], &str); 2] = [
        (&[], "strict needs a data directory"),
        (&["--data", "--set", "fan-out=1"], "fan-out: consistency=strict"),
    ];
    for (flags, message) in cases {
        let output = violet(directory.path()).args(["--set", "consistency=strict"]).args(flags).output();
        let output = output.expect("the binary runs");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && text.contains(message), "{text}");
        assert!(!directory.path().join("pids.txt").exists());
    }
}

#[test]
fn a_strict_cluster_that_needs_recover_runs_its_command() {
    let directory = tempfile::tempdir().expect("a directory");
    let run = |script: &str| {
        let flags = [
            "--data",
            "--set",
            "consistency=strict",
            "--set",
            "durability=buffered",
            "--",
            "sh",
            "-c",
            script,
        ];
        violet(directory.path()).args(flags).output().expect("the binary runs")
    };
    run(&format!("kill -9 $(cat '{}')", directory.path().join("pids.txt").display()));
    let output = run("echo running");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("running"), "{output:?}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_crowd_starts_without_aslr_unless_told_and_the_command_keeps_it() {
    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
    let own = std::fs::read_to_string("/proc/self/personality").expect("procfs");
    let may_share = violet_cli_support::aslr::SharedAddresses::begin().is_some();
    // On one core, three nodes are a crowd.
    let mut core = CpuSet::new();
    core.set(sched_getcpu());
    sched_setaffinity(None, &core).expect("this thread runs there");
    for (flags, is_shared) in [(&[][..], may_share), (&["--keep-aslr"], false)] {
        let directory = tempfile::tempdir().expect("a directory");
        let script =
            "for pid in self $(cat \"$0/pids.txt\"); do echo flags $(cat /proc/$pid/personality); done";
        let output = violet(directory.path())
            .args(flags)
            .args(["--", "sh", "-c", script])
            .arg(directory.path())
            .output();
        let text = String::from_utf8(output.expect("the binary runs").stdout).expect("text");
        assert_eq!(text.contains("without ASLR"), is_shared, "{text}");
        let flags: Vec<_> =
            text.lines().filter_map(|line| line.strip_prefix("flags")).map(str::trim).collect();
        assert_eq!(flags[0], own.trim());
        // Yama may hide the flags of processes that are not the reader's descendants.
        let expected = if is_shared { "00040000" } else { own.trim() };
        assert!(flags.len() == 4 && flags[1..].iter().all(|it| it.is_empty() || *it == expected), "{text}");
    }
}
