//! The grading plans fail what the official graders failed, and report stricter findings as advice.

use std::net::UdpSocket;

use violet_client::Format;
use violet_client::wire::{Accept, decode_request};

use crate::program::{read_result, result_path};
use crate::reference::{Defect, Reference};
use crate::student::server::{Bug, Student};
use crate::{said, testclient};

/// The plan without its faults, and with timeouts that a busy host meets.
const PLAN: &str = "run grade-2023 --skip faults --set waits-ms=[200,9000]";

fn run(arguments: &str, code: i32, expected: &str) -> String {
    let output = testclient(arguments);
    let said = said(&output);
    assert!(output.status.code() == Some(code) && said.contains(expected), "{arguments}: {said}");
    said
}

/// Runs one stage as graded, and then as advice.
fn grade_stage(bug: Bug, stage: &str, code: i32, verdict: &str) {
    let student = Student::start(Format::Protobuf, bug);
    let only = format!("--skip grid --skip capacity --set stages=['{stage}']");
    run(
        &format!("{PLAN} {only} --servers {}", student.address),
        code,
        &format!("{verdict:<9} protobuf {stage}"),
    );
}

#[test]
fn what_the_graders_tested_fails() {
    for (bug, stage) in [
        (Bug::TruncatesValues, "basics-first"),
        (Bug::RemoveKeepsKey, "basics-random"),
        (Bug::KeepsFirstValue, "versions"),
        (Bug::RemoveAlwaysSucceeds, "remove"),
        (Bug::AcceptsUnknownCommands, "invalid-command"),
        (Bug::NoKeyLimit, "key-limits"),
        (Bug::NoValueLimit, "value-limits"),
        (Bug::NoCache, "at-most-once"),
        (Bug::NoCache, "at-most-once-busy"),
    ] {
        grade_stage(bug, stage, 1, "FAIL");
    }
}

#[test]
fn what_the_graders_did_not_test_is_advice() {
    for (bug, stage) in [
        (Bug::UsesCommand9, "invalid-command"),
        (Bug::LimitsKeysOfPutOnly, "key-limits"),
        (Bug::KeepsHighestVersion, "versions"),
        (Bug::CachesByIdAndPort, "at-most-once-busy"),
    ] {
        grade_stage(bug, stage, 0, "ADVICE");
    }
}

#[test]
fn a_server_that_dies_of_garbage_passes() {
    let (student, path) =
        (Student::start(Format::Protobuf, Bug::CrashesOnShortDatagram), result_path("advice"));
    let only = "--skip grid,capacity --set advice.stages=['alive']";
    let line = format!("{PLAN} {only} --servers {} --json {}", student.address, path.display());
    let said = run(&line, 0, "ADVICE    protobuf malformed");
    assert!(
        said.contains("Read with care.") && said.contains(&format!("server {} died", student.address)),
        "{said}"
    );
    assert_eq!(read_result(&path, &said)["advice"][1]["passed"], false, "{said}");
}

#[test]
fn capacity_is_filled_by_one_client_up_to_a_limit() {
    let only = format!("{PLAN} --skip grid --skip conformance --set mib-max=1");
    for (defect, space_bytes, more, code, expected) in [
        (Defect::None, 50_000, "", 0, "100 values of 500 bytes; stopped by the reply \"out of space\""),
        (Defect::None, usize::MAX, "", 0, "2097 values of 500 bytes; stopped by the limit of 1 MiB"),
        (Defect::Delays, usize::MAX, "--set capacity.seconds=0.1", 0, "stopped by the limit of 0.1 s"),
        (Defect::HearsRetriesOnly, usize::MAX, "--set waits-ms=[1]", 1, "stopped by 10 timeouts"),
        (Defect::WrongValue, usize::MAX, "", 1, "GET did not return the value"),
    ] {
        let cluster = Reference::with_space(1, defect, space_bytes);
        run(&format!("{only} --skip full {more} --servers {}", cluster.list()), code, expected);
    }
}

#[test]
fn capacity_does_not_wipe_keys_of_others() {
    let cluster = Reference::start(1, Defect::TellsItsKeys);
    violet_client::Client::new(cluster.servers.clone()).unwrap().put(b"greeting", b"hello", 0).unwrap();
    run(&format!("{PLAN} --skip grid --skip conformance --servers {}", cluster.list()), 0, "not wiped");
    assert_eq!(cluster.keys(), 1);
}

#[test]
fn a_cell_may_miss_keys_but_not_return_wrong_values() {
    let only = format!("{PLAN} --skip capacity --skip conformance --set cells=['R1'] --set seconds=1");
    for (defect, code, expected) in
        [(Defect::MissesKeys, 0, "may-miss = true"), (Defect::WrongValue, 1, "FAIL R1")]
    {
        let cluster = Reference::start(2, defect);
        run(&format!("{only} --servers {}", cluster.list()), code, expected);
    }
}

#[test]
fn preconditions_are_checked_before_the_first_step() {
    for (plan, servers, expected) in [
        ("grade-2023", 3, "at least 6 servers, but has 3; start more, or use --set faults.nodes"),
        ("grade-2016", 2, "at least 11 servers"),
        ("final-2023", 1, "at least 3 servers, but has 1; start more, or use --skip faults"),
    ] {
        let cluster = Reference::start(servers, Defect::None);
        let said = run(&format!("run {plan} --servers {}", cluster.list()), 1, expected);
        assert!(!said.contains("PASS"), "{said}");
    }
    run("run grade-2019 --violet /bin/false --nodes 3", 2, "pass --nodes 13");
    run("run grade-2023 --skip fautls", 2, "did you mean \"faults\"?");
    run("run scaling --skip scaling", 2, "no step is left");
}

#[test]
fn a_silent_server_gets_only_the_given_format() {
    let check = |command: &str, format: Format| {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let said = said(&testclient(&format!("{command} --servers {}", socket.local_addr().unwrap())));
        assert!(!said.contains("--wipe"), "{said}");
        socket.set_nonblocking(true).unwrap();
        let mut buffer = [0; 2_000];
        let formats = Vec::from_iter(std::iter::from_fn(|| {
            let bytes = socket.recv(&mut buffer).ok()?;
            Some(decode_request(&buffer[..bytes], Accept::Auto).unwrap().format)
        }));
        assert!(!formats.is_empty() && formats.iter().all(|&sent| sent == format), "{command}: {formats:?}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check("run grade-2023", Format::Protobuf));
        check("run grade-2016", Format::Raw);
    });
}

/// A server may cache the client's address with a reply, and share its cache with other servers.
#[test]
fn a_request_id_has_one_socket_and_one_server() {
    let cluster = Reference::start(3, Defect::None);
    let stages = "alive,basics-first,basics-random,remove,reply-form,malformed,at-most-once";
    run(&format!("check --stages {stages} --servers {}", cluster.list()), 0, "PASS");
    assert_eq!(cluster.ids_with_several_paths(), 0);
}
