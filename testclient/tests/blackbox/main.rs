//! The test client, as its users run it, against a small reference cluster: it must pass a right one
//! and say what is wrong with each wrong one.

mod access;
mod check;
mod diagnosis;
mod endure;
mod flame;
mod grading;
mod grid;
mod interrupted;
mod load;
mod plan;
#[allow(dead_code, reason = "used by other tests, too")]
#[path = "../../../tests/ports/mod.rs"]
mod ports;
mod process;
#[allow(dead_code, reason = "the timing tests use the rest")]
mod program;
#[allow(dead_code, reason = "the timing tests use the rest")]
mod reference;
mod reports;
mod result_files;
mod rounds;
mod student;
mod terminal;
mod wiping;

use program::{said, testclient};
use std::process::Command;

#[test]
fn a_bad_server_list_is_one_line_and_exit_code_2() {
    for (arguments, expected) in [
        ("check --servers /nowhere/nodes.txt", "neither an existing file nor HOST:PORT"),
        ("grid --servers 127.0.0.1:nine", "127.0.0.1:nine"),
        ("grid", "specify the servers with --servers or VIOLET_SERVERS"),
        ("grid --servers 127.0.0.1:9 --cells Q7", "invalid cell"),
        ("grid --servers 127.0.0.1:9 --repeats 21", "--repeats 21: must be 1 to 20"),
        ("grid --servers 127.0.0.1:9 --threads 0", "--threads 0"),
        ("check --servers 127.0.0.1:9 --stages alive,nonsense", "nonsense"),
        ("bench --goals --only fast", "unknown row \"fast\"; choose from load, "),
        ("bench --goals --port 65417", "too few ports"),
        ("bench --goals --sustained-seconds 3601", "3601"),
    ] {
        let output = testclient(arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{arguments}: {}", said(&output));
        assert!(stderr.contains(expected), "{arguments}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{arguments}: {stderr}");
        assert!(output.stdout.is_empty(), "{arguments}: {}", said(&output));
    }
}

#[test]
fn the_server_list_may_come_from_the_environment() {
    let cluster = reference::Reference::start(1, reference::Defect::None);
    let output = Command::new(env!("CARGO_BIN_EXE_violet-testclient"))
        .args(["check", "--stages", "alive"])
        .env("VIOLET_SERVERS", cluster.list())
        .output()
        .expect("the program was built with this test");
    assert_eq!(output.status.code(), Some(0), "{}", said(&output));
    assert!(said(&output).contains("1 passed"), "{}", said(&output));
}

#[test]
fn it_prints_its_manual_and_completions() {
    let page = testclient("print man");
    assert!(said(&page).contains(".SH \"violet-testclient compare\""), "{}", said(&page));
    for shell in ["bash", "zsh", "fish"] {
        let completions = testclient(&format!("print completions {shell}"));
        assert!(said(&completions).contains("hdr-log"), "{}", said(&completions));
    }
}
