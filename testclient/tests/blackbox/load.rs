//! The `load` command against servers that are slow, lossy or wrong in known ways: what it says must be what they do.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use violet_cli_support::signals::uninterrupted;

use serde_json::Value;

use crate::program::{Loaded, is_near, read_result, result_path};
use crate::reference::{Defect, Reference};
use crate::{ports, said, testclient};

#[test]
fn session_ids_work_with_a_server_that_has_no_sessions() {
    let cluster = Reference::start(1, Defect::None);
    for format in ["raw", "protobuf"] {
        let loaded = Loaded::new(
            &cluster,
            "sessions",
            &format!("--ids session --format {format} --fill-only --keys 200"),
        );
        assert_eq!(loaded.code, Some(0), "{}", loaded.text);
        assert_eq!(loaded.result["settings"]["ids"], "session");
        assert!(loaded.text.contains("200 of 200 keys are confirmed stored"), "{}", loaded.text);
    }
}

#[test]
fn a_fill_that_stores_half_of_its_keys_fails() {
    let cluster = Reference::with_space(1, Defect::None, 10_000);
    let loaded = Loaded::new(&cluster, "half", "--fill-only --keys 200 --value-bytes 100");
    assert!(loaded.text.contains("100 of 200 keys are confirmed stored"), "{}", loaded.text);
    assert_eq!(loaded.code, Some(1), "{}", loaded.text);
}

#[test]
fn a_load_without_a_preload_says_that_it_measures_misses() {
    let cluster = Reference::start(1, Defect::None);
    Loaded::new(&cluster, "misses", "--fill-only --keys 20 --seed 1");
    let arguments = "--no-fill --keys 20 --seed 1 --clients 1 --mix get:1 --seconds 0.5 --warm-up 0";
    let Loaded { text, code, .. } = Loaded::new(&cluster, "misses", arguments);
    assert_eq!(code, Some(0), "{text}");
    assert!(
        text.contains("Read with care.") && text.contains("100.0 % of the GETs in load were misses"),
        "{text}"
    );
}

#[test]
fn known_loss_is_measured() {
    let cluster = Reference::start(1, Defect::LosesDatagrams);
    let loaded =
        Loaded::new(&cluster, "loss", "--rate 500 --arrivals constant --seconds 3 --warm-up 0 --keys 40");
    assert_eq!(loaded.code, Some(0), "{}", loaded.text);
    let (sent, datagrams) = (loaded.count("sent") as f64, loaded.count("datagrams") as f64);
    assert!(is_near(1.0 - sent / datagrams, 0.1), "{sent} requests, {datagrams} datagrams: {}", loaded.text);
    assert!(loaded.text.contains("datagrams were retransmitted"), "{}", loaded.text);
    // The wait for the retry is in the latency, and not in that of the last try.
    assert!(99.0 < loaded.percentile("get", "p99"), "{}", loaded.text);
}

#[test]
fn every_planted_fault_is_found_and_named() {
    let mix = "--mix get:60,put:40";
    let check = |(defect, arguments, expected, is_wrong): (Defect, &str, &str, bool), name: &str| {
        let cluster = Reference::start(2, defect);
        let arguments = format!("--rate 400 --seconds 1 --warm-up 0 --keys 40 {arguments}");
        let loaded = Loaded::new(&cluster, name, &arguments);
        assert!(loaded.text.contains(expected), "{defect:?}: {}", loaded.text);
        assert_eq!(loaded.code, Some(i32::from(is_wrong)), "{defect:?}: {}", loaded.text);
        assert_eq!(0 < loaded.count("wrong"), is_wrong, "{defect:?}: {}", loaded.text);
        let checks = loaded.result["checks"].as_array().unwrap();
        assert_eq!(checks.iter().any(|check| check["passed"] == false), is_wrong, "{defect:?}: {checks:?}");
    };
    let cases = [
        (Defect::None, mix, "40 of 40 keys are confirmed stored", false),
        (Defect::WrongValue, mix, "wrong value", true),
        (Defect::MissesKeys, mix, "missing although stored", true),
        (Defect::StaleValue, mix, "stale: older than acknowledged", true),
        (Defect::StaleValue, "--format raw", "stale: older than acknowledged", true),
        (Defect::KeepsRemoved, "--mix get:60,put:20,remove:20", "back after removal", true),
        (Defect::RepliesTwice, mix, "surplus replies to requests sent once: duplicated", false),
        (Defect::RepliesFromElsewhere, mix, "an unlisted address (one from 127.0.0.1:", false),
        (Defect::AnswersOverload, mix, "answers: overloaded, requested backoff up to 1 ms", false),
        (Defect::OmitsZeroCode, mix, "replies omitted errCode 0", false),
        (Defect::OmitsVersion, mix, "had the correct value but a missing or wrong version", false),
    ];
    // At one time, since each is mostly waiting.
    thread::scope(|scope| {
        for (number, case) in cases.into_iter().enumerate() {
            scope.spawn(move || check(case, &format!("fault-{number}")));
        }
    });
}

/// A reply under the id of the request before leaves one request without an answer, and gives the other a second one.
#[test]
fn replies_under_the_wrong_id_are_named() {
    let cluster = Reference::start(1, Defect::IdsMixedUp);
    let loaded = Loaded::new(&cluster, "ids", "--rate 400 --seconds 1 --warm-up 0 --keys 40 --mix get:100");
    assert!(loaded.text.contains("with another request's ID"), "{}", loaded.text);
    assert!(loaded.text.contains("datagrams were retransmitted"), "{}", loaded.text);
    assert!(0 < loaded.count("duplicates"), "{}", loaded.text);
}

#[test]
fn a_rate_that_is_not_reached_is_said_beside_every_percentile() {
    let cluster = Reference::start(1, Defect::IsSlow);
    let loaded = Loaded::new(
        &cluster,
        "unreached",
        "--rate 3000 --seconds 1 --warm-up 0 --mix get:100 --no-fill --keys 40 --waits-ms 50 --in-flight-max 1000",
    );
    let lines: Vec<&str> =
        loaded.text.lines().filter(|line| line.contains("p99 ") && !line.contains("generator")).collect();
    assert!(!lines.is_empty(), "{}", loaded.text);
    assert!(lines.iter().all(|line| line.contains("RATE NOT REACHED")), "{}", loaded.text);
    assert!(loaded.text.contains("requests timed out"), "{}", loaded.text);
}

#[test]
fn requests_beyond_the_limit_are_skipped_and_the_figures_called_the_generators() {
    let cluster = Reference::start(1, Defect::Delays);
    let loaded = Loaded::new(
        &cluster,
        "skipped",
        "--rate 1000 --seconds 1 --warm-up 0 --mix get:100 --no-fill --keys 40 --in-flight-max 10",
    );
    assert!(500 < loaded.count("skipped"), "{}", loaded.text);
    assert!(loaded.text.contains("GENERATOR-LIMITED"), "{}", loaded.text);
    assert!(loaded.text.contains("slots were skipped"), "{}", loaded.text);
}

/// Half of the requests go to a server that is not there. How long these would take is not known.
#[test]
fn silence_is_in_the_percentiles_and_has_a_name() {
    let cluster = Reference::start(1, Defect::None);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    let path = result_path("silence");
    let output = testclient(&format!(
        "load --servers {silent},{} --json {} --rate 200 --seconds 1 --warm-up 0 --keys 200 --waits-ms 40,60",
        cluster.list(),
        path.display()
    ));
    let said = said(&output);
    let result = read_result(&path, &said);
    assert!(said.contains("p99 ≥ "), "{said}");
    assert!(said.contains(&format!("unanswered requests were sent to {silent}")), "{said}");
    // The keys are stored by way of the other server, without a single time-out.
    assert_eq!(result["phases"][0]["counts"]["timed_out"], 0, "{said}");
    assert!(said.contains("200 of 200 keys are confirmed stored"), "{said}");
}

#[test]
fn a_load_that_fails_over_retries_elsewhere_and_then_avoids_the_silent_server() {
    let cluster = Reference::start(1, Defect::None);
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let path = result_path("failover");
    let said = said(&testclient(&format!(
        "load --servers {},{} --json {} --clients 1 --seconds 1 --warm-up 0 --keys 20 --waits-ms 200,9000,9000,9000 --failover",
        silent.local_addr().unwrap(),
        cluster.list(),
        path.display()
    )));
    let load = &read_result(&path, &said)["phases"][1];
    assert!(
        load["fails_over"] == true && load["counts"]["timed_out"] == 0 && said.contains("Failover was on"),
        "{said}"
    );
    assert!(load["by_server"][0]["counts"]["sent"].as_u64() <= Some(1), "{said}");
}

#[test]
fn a_result_is_written_though_nobody_reads_the_text() {
    let cluster = Reference::start(1, Defect::None);
    let path = result_path("unread");
    let mut child = Command::new(env!("CARGO_BIN_EXE_violet-testclient"))
        .args(["load", "--rate", "100", "--seconds", "0.5", "--warm-up", "0", "--keys", "20", "--servers"])
        .args([&cluster.list(), "--json"])
        .arg(&path)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop((child.stdout.take(), child.stderr.take()));
    assert_eq!(child.wait().unwrap().code(), Some(0));
    read_result(&path, "");
}

#[test]
fn keys_are_removed_though_the_result_cannot_be_written() {
    let cluster = Reference::start(1, Defect::None);
    let servers = cluster.list();
    let output =
        testclient(&format!("load --servers {servers} --keys 20 --seconds 0.1 --warm-up 0 --json /dev/full"));
    assert!(said(&output).contains("cannot write /dev/full"), "{}", said(&output));
    assert_eq!((output.status.code(), cluster.keys()), (Some(2), 0));
}

#[test]
fn keys_that_were_never_stored_are_not_found_and_all_others_are() {
    let cluster = Reference::start(2, Defect::None);
    let loaded = Loaded::new(
        &cluster,
        "absent",
        "--clients 300 --threads 2 --seconds 0.5 --warm-up 0 --keys 500 --key-order absent --mix get:100 --read-all \
         --value-bytes lognormal:300:1.0 --format raw",
    );
    assert_eq!(loaded.code, Some(0), "{}", loaded.text);
    assert!(loaded.text.contains("500 of 500 keys are confirmed stored"), "{}", loaded.text);
    let phases = loaded.phases();
    assert_eq!(phases.len(), 2);
    assert_eq!(phases[1]["counts"]["good"], 500);
    let absent = &phases[0]["operations"]["get"];
    assert_eq!(absent["codes"].as_object().unwrap().keys().collect::<Vec<_>>(), ["1"]);
    assert_eq!(phases[0]["generator"]["threads"], 2);
}

#[test]
fn an_interrupted_load_still_writes_its_result() {
    // The end of a terminal is told twice.
    for signals in [["-INT"].as_slice(), &["-HUP", "-HUP"]] {
        interrupted_load_writes_its_result(signals);
    }
}

fn interrupted_load_writes_its_result(signals: &[&str]) {
    let cluster = Reference::start(1, Defect::None);
    let path = result_path("interrupted");
    // The tests may run under `nohup` or behind `&`; their child must not inherit that.
    let mut child = Command::new("env")
        .args(["--default-signal=HUP,INT", env!("CARGO_BIN_EXE_violet-testclient")])
        .args(["load", "--rate", "200", "--seconds", "60", "--warm-up", "0", "--keys", "20", "--servers"])
        .args([&cluster.list(), "--json"])
        .arg(&path)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    while !line.contains("confirmed stored") {
        line.clear();
        assert_ne!(lines.read_line(&mut line).unwrap(), 0);
    }
    for signal in signals {
        let kill = Command::new("bash")
            .args(["-c", r#"kill "$@""#, "kill"])
            .args([signal, &*child.id().to_string()])
            .status()
            .unwrap();
        assert!(kill.success());
    }
    let mut rest = String::new();
    lines.read_to_string(&mut rest).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1), "{rest}");
    let result = read_result(&path, &rest);
    assert_eq!(result["incomplete"], "interrupted by a signal");
    assert!(rest.contains("incomplete"), "{rest}");
    // The signal may come just before the load begins; then it has no window.
    assert!(result["phases"][1]["window_seconds"].as_f64().unwrap_or(0.0) < 30.0);
}

#[test]
fn what_cannot_be_loaded_is_one_line() {
    for (arguments, expected) in [
        ("--rate 0", "rate 0"),
        ("--clients 0", "clients 0"),
        ("--seconds 0", "seconds 0"),
        ("--keys 0", "keys 0"),
        ("--threads 65", "threads 65"),
        ("--key-order absent", "mix get:100"),
        ("--clients 2 --threads 3", "--clients 2 is less"),
        ("--search --search-from 0", "from-rate 0"),
        ("--value-bytes file:/nowhere/sizes", "/nowhere/sizes"),
        ("--value-bytes 10001", "up to 10000 bytes"),
        ("--value-text /nowhere/text", "/nowhere/text"),
        ("--json /nowhere/result", "cannot write /nowhere/result"),
        (
            "",
            "the only server does not answer in the Protobuf format: 127.0.0.1:9; start them, or correct the list",
        ),
    ] {
        let output = testclient(&format!("load --servers 127.0.0.1:9 {arguments}"));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{arguments}: {}", said(&output));
        assert!(stderr.contains(expected) && stderr.lines().count() == 1, "{arguments}: {stderr}");
    }
}

/// A Violet node, and in front of it a way on which every fourth reply is lost. Both end with the test.
struct LossyNode {
    node: Child,
    address: SocketAddr,
}

impl LossyNode {
    fn start() -> Self {
        let program = Path::new(env!("CARGO_BIN_EXE_violet-testclient")).with_file_name("violet");
        assert!(program.is_file(), "the server is not built; use 'cargo test --workspace'");
        let listen = SocketAddr::from(([127, 0, 0, 1], ports::free(1)));
        let mut node = Command::new(program)
            .args(["serve", "--listen", &listen.to_string()])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(node.stdout.take().unwrap()).lines();
        assert!(lines.map_while(Result::ok).any(|line| line.starts_with("violet: ready")));
        let way = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = way.local_addr().unwrap();
        thread::spawn(move || carry(&way, listen));
        Self { node, address }
    }
}

impl Drop for LossyNode {
    fn drop(&mut self) {
        // Both fail only when it has ended.
        let _ = self.node.kill();
        let _ = self.node.wait();
    }
}

/// Passes everything on to the node, for each client from a socket of its own, and three of four replies back.
fn carry(way: &UdpSocket, node: SocketAddr) {
    let mut clients: HashMap<SocketAddr, UdpSocket> = HashMap::new();
    let mut buffer = vec![0; 1 << 16];
    while let Ok((bytes, client)) = uninterrupted(|| way.recv_from(&mut buffer)) {
        let socket = clients.entry(client).or_insert_with(|| {
            let (socket, back) = (UdpSocket::bind("127.0.0.1:0").unwrap(), way.try_clone().unwrap());
            // What comes late to whoever had this port before is no reply of the node.
            socket.connect(node).unwrap();
            let replies = socket.try_clone().unwrap();
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                for number in 1.. {
                    let Ok(bytes) = uninterrupted(|| replies.recv(&mut buffer)) else { return };
                    if number % 4 != 0 {
                        drop(back.send_to(&buffer[..bytes], client));
                    }
                }
            });
            socket
        });
        drop(socket.send(&buffer[..bytes]));
    }
}

/// A REMOVE that is executed twice says that there was no such key, and a reply that goes to another request has another
/// key's value: both would be called wrong.
#[test]
fn requests_that_share_datagrams_are_executed_once_though_replies_are_lost() {
    let node = LossyNode::start();
    for (format, how) in [("raw", "--clients 64"), ("protobuf", "--clients 64"), ("protobuf", "--rate 4000")]
    {
        let path = result_path("batches");
        let output = testclient(&format!(
            "load --servers {} --json {} --batch 16 {how} --format {format} --mix get:40,put:30,remove:30 --keys 2000 \
             --seconds 2 --warm-up 0 --waits-ms 50,50,50,50,100,100,100,100",
            node.address,
            path.display()
        ));
        let said = said(&output);
        let result = read_result(&path, &said);
        assert_eq!(output.status.code(), Some(0), "{said}");
        let phase = &result["phases"][1];
        let count = |name: &str| phase["counts"][name].as_u64().unwrap();
        assert_eq!((count("wrong"), count("foreign"), count("undecodable")), (0, 0, 0), "{said}");
        // Whole datagrams were lost, and so sent again.
        assert!(count("sent") + 100 < count("datagrams"), "{said}");
        assert_eq!((&phase["batch"], &result["settings"]["batch"]), (&Value::from(16), &Value::from("16")));
        assert!(phase["datagrams_sent"].as_u64().unwrap() < count("datagrams"), "{said}");
        assert!(said.contains("with up to 16 requests in each"), "{said}");
    }
}

#[test]
fn no_datagram_takes_more_requests_than_the_wire() {
    let output = testclient("load --servers 127.0.0.1:9 --batch 65");
    assert_eq!(output.status.code(), Some(2));
    assert!(said(&output).contains("batch 65 must be 1 to 64"), "{}", said(&output));
}
