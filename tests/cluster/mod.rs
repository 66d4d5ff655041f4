//! A cluster of real processes.

#[path = "../ports/mod.rs"]
pub mod ports;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A cluster that ends with the test.
pub struct Cluster(Child);

impl Cluster {
    /// Three nodes, with their files there.
    pub fn start(directory: &Path) -> Self {
        let port = ports::free(3).to_string();
        let mut command = Command::new(env!("CARGO_BIN_EXE_violet"));
        command.args(["cluster", "--nodes", "3", "--port", &port, "--dir"]).arg(directory);
        let mut cluster = Self(command.stdout(Stdio::piped()).spawn().expect("the binary runs"));
        let lines = BufReader::new(cluster.0.stdout.take().expect("piped")).lines();
        assert!(lines.map_while(Result::ok).any(|line| line.ends_with("Ctrl-C stops it")), "it starts");
        cluster
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Both fail only when it has ended; its nodes notice that it is gone.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
