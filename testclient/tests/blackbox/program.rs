//! Runs the test client and reads its results.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use serde_json::Value;

use crate::reference::Reference;

/// Runs the program with these arguments, split at spaces.
pub fn testclient(arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_violet-testclient"))
        .args(arguments.split_whitespace())
        .env_remove("VIOLET_SERVERS")
        .output()
        .expect("the program was built with this test")
}

/// Its standard output, with the rest of what it said for a failure message.
pub fn said(output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    format!("{stdout}{stderr}[exit code {:?}]", output.status.code())
}

/// A load, its text, its exit code and its result file.
pub struct Loaded {
    pub text: String,
    pub code: Option<i32>,
    pub result: Value,
}

impl Loaded {
    pub fn new(cluster: &Reference, name: &str, arguments: &str) -> Self {
        let path = result_path(name);
        let line = format!("load --servers {} --json {} {arguments}", cluster.list(), path.display());
        let output = testclient(&line);
        let result = read_result(&path, &said(&output));
        Self { text: said(&output), code: output.status.code(), result }
    }

    /// A percentile of an operation as its line tells it, in milliseconds.
    pub fn percentile(&self, operation: &str, name: &str) -> f64 {
        let line = self.text.lines().rfind(|line| line.starts_with(&format!("  {operation}: ")));
        let mut words = line.expect(&self.text).split_whitespace().skip_while(|word| *word != name);
        words.nth(1).unwrap().parse().unwrap()
    }

    /// The phases but for that in which the keys are stored.
    pub fn phases(&self) -> Vec<&Value> {
        let phases = self.result["phases"].as_array().unwrap().iter();
        phases.filter(|phase| phase["name"] != "fill").collect()
    }

    pub fn count(&self, name: &str) -> u64 {
        self.phases().iter().map(|phase| phase["counts"][name].as_u64().unwrap()).sum()
    }
}

pub fn result_path(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("violet-load-{name}-{}.json", std::process::id()))
}

/// Reads a result file, and sees whether all counts in it add up.
pub fn read_result(path: &PathBuf, said: &str) -> Value {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{error}: {said}"));
    fs::remove_file(path).unwrap();
    let result: Value = serde_json::from_str(&text).unwrap();
    for phase in result["phases"].as_array().unwrap() {
        let operations = phase["operations"].as_object().unwrap().values();
        let servers = phase["by_server"].as_array().unwrap().iter();
        for holder in operations.chain(servers).chain([phase]) {
            let count = |name: &str| holder["counts"][name].as_u64().unwrap();
            assert_eq!(count("offered"), count("sent") + count("skipped"), "{said}");
            assert_eq!(count("sent"), count("answered") + count("timed_out"), "{said}");
            assert_eq!(count("answered"), count("good") + count("refused") + count("wrong"), "{said}");
        }
        let answered: u64 = phase["seconds"]
            .as_array()
            .unwrap()
            .iter()
            .map(|second| second["answered"].as_u64().unwrap())
            .sum();
        assert_eq!(answered, phase["counts"]["answered"].as_u64().unwrap(), "the seconds add up: {said}");
    }
    result
}

pub fn is_near(seen: f64, expected: f64) -> bool {
    (seen / expected - 1.0).abs() <= 0.1
}
