//! The `endure` command's own manners; what it finds is tested where it looks.

use std::process::Command;

use crate::{ports, said, testclient};

fn ends_with(arguments: &str, code: i32, expected: &str) {
    let output = testclient(arguments);
    let said = said(&output);
    assert_eq!(output.status.code(), Some(code), "{arguments}: {said}");
    assert!(said.contains(expected), "{arguments}: {said}");
}

#[test]
fn scenarios_are_listed() {
    ends_with("endure --list", 0, "restart-empty");
}

#[test]
fn wrong_usage_is_told_apart_from_broken_claims() {
    ends_with("endure", 2, "specify a scenario, or all");
    ends_with("endure flood --violet /bin/false", 2, "unknown scenario \"flood\"");
    ends_with("endure suspend", 2, "specify the violet binary with --violet");
    ends_with("endure suspend --violet /no/such/violet", 2, "/no/such/violet");
    ends_with("endure suspend --violet /bin/false --port 65530 --nodes 20", 2, "port 65530 + 6");
}

#[test]
fn nodes_that_do_not_start_decide_nothing() {
    let dir = std::env::temp_dir().join(format!("violet-endure-{}", std::process::id()));
    let port = ports::free(3);
    let line = format!("endure suspend --violet /bin/false --nodes 3 --port {port} --dir {}", dir.display());
    ends_with(&line, 1, "exited unexpectedly");
    ends_with(&line, 1, "UNDECIDED");
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn many_keys_names_a_missing_prerequisite() {
    let dir = std::env::temp_dir().join(format!("violet-many-keys-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("violet"), "").unwrap();
    let port = ports::free(20);
    let line = format!("endure many-keys --violet {0}/violet --port {port} --dir {0}", dir.display());
    ends_with(&format!("{line} --keys 9"), 1, "needs at least 10 keys");
    ends_with(&format!("{line} --keys 1000000000000"), 1, "lower --keys");
    ends_with(&format!("{line} --keys 10"), 1, "violet-client; 'make build' builds it");
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn without_a_c_compiler_clocks_are_left_alone_and_it_says_so() {
    let dir = std::env::temp_dir().join(format!("violet-machines-{}", std::process::id()));
    let port = ports::free(3);
    let line = format!("endure machine-stops --violet /bin/false --nodes 3 --port {port} --allow-skip --dir");
    let mut command = Command::new(env!("CARGO_BIN_EXE_violet-testclient"));
    let output = command.args(line.split(' ')).arg(&dir).env("PATH", "/no/programs").output().unwrap();
    let said = said(&output);
    assert!(output.status.success() && said.contains("SKIPPED machine-stops"), "{said}");
    assert!(said.contains("needs a C compiler (cc)"), "{said}");
    std::fs::remove_dir_all(dir).unwrap();
}
