//! After Ctrl-C, `grid` and `check` save what they have, remove their keys and fail.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::program::{read_result, result_path};
use crate::reference::{Defect, Reference};

/// Interrupts a command under load, once it has printed a line with `progress`. Returns its result.
fn interrupted(arguments: &str, progress: &str) -> Value {
    let cluster = Reference::start(2, Defect::None);
    let path = result_path(&format!("interrupted-{}", &arguments[..4]));
    // The tests may run behind `&`, which ignores the signal.
    let mut child = Command::new("env")
        .args(["--default-signal=INT", env!("CARGO_BIN_EXE_violet-testclient")])
        .args(arguments.split(' '))
        .args(["--servers", &cluster.list(), "--json"])
        .arg(&path)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut lines, mut said) = (BufReader::new(child.stdout.take().unwrap()), String::new());
    while !said.contains(progress) {
        assert_ne!(lines.read_line(&mut said).unwrap(), 0, "{said}");
    }
    cluster.await_load();
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    lines.read_to_string(&mut said).unwrap();
    assert_eq!((child.wait().unwrap().code(), cluster.keys()), (Some(1), 0), "{said}");
    let result = read_result(&path, &said);
    assert_eq!(result["incomplete"], "interrupted by a signal", "{said}");
    result
}

#[test]
fn a_grid_keeps_its_finished_cells() {
    let result = interrupted("grid --cells S2,R4 --seconds 1 --repeats 20", "good/s");
    assert!((1..40).contains(&result["phases"].as_array().unwrap().len()));
}

#[test]
fn a_check_keeps_its_finished_stages() {
    let result = interrupted("check", "basics-first");
    let checks = result["checks"].as_array().unwrap();
    assert!(!checks.is_empty() && checks.iter().all(|check| check["passed"] != false), "{checks:?}");
}
