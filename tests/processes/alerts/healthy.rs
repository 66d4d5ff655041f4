//! Real, healthy clusters fire no alert in any mode.

use super::Scenario;
use crate::fixture::{Process, TIMEOUT, cluster, ports, wait_until};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Counters that depend on how busy the test machine is. They and the histograms stay constant, while all others keep rising.
const LOAD_DEPENDENT: [&str; 2] = ["violet_requests_shed_total", "violet_kernel_drops_total"];

/// Nodes with admin servers, stopped at the end.
pub(super) struct Cluster {
    _process: Process,
    nodes: u16,
    port: u16,
    directory: tempfile::TempDir,
}

impl Cluster {
    /// `options` are those of `violet cluster`, separated by spaces.
    pub(super) fn start(nodes: u16, options: &str) -> Self {
        let (port, directory) = (ports::free(2 * nodes), tempfile::tempdir().expect("a directory"));
        let mut command = cluster(nodes, port, directory.path());
        command.args(["--admin-port", &(port + nodes).to_string()]).args(options.split_whitespace());
        Self { _process: Process::start_cluster(command.stderr(Stdio::null())), nodes, port, directory }
    }

    /// Writes `count` values of 8 KB under keys that start with `prefix`.
    fn write(&self, prefix: usize, count: usize) {
        let (input, value) = (self.directory.path().join("input.jsonl"), "v".repeat(8_000));
        let line = |key| format!("{{\"key\":\"{prefix}-{key}\",\"value\":\"{value}\"}}\n");
        std::fs::write(&input, (0..count).map(line).collect::<String>()).expect("a file");
        let mut command =
            Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client"));
        command.env_clear().arg("--servers").arg(self.directory.path().join("servers.txt"));
        command.arg("put-many").arg(input);
        wait_until("the writes succeed", || command.output().expect("the client runs").status.success());
    }

    /// The body of a node's `/metrics`.
    pub(super) fn metrics(&self, node: u16) -> String {
        let mut stream =
            TcpStream::connect((Ipv4Addr::LOCALHOST, self.port + self.nodes + node)).expect("it listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream
            .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("UTF-8");
        let (head, body) = response.split_once("\r\n\r\n").expect("a header");
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        body.to_owned()
    }

    /// Repeats one scrape of every node for 30 minutes. In each minute the counters rise by as much as they have so far.
    fn scenario(&self) -> Scenario {
        let mut scenario = Scenario::default();
        for node in 0..self.nodes {
            let (target, metrics) = (format!(r#"job="violet",instance="{node}""#), self.metrics(node));
            scenario.add(&target, "up", "1+0x30");
            for (metric, value) in samples(&metrics) {
                let name = metric.split_once('{').map_or(metric, |(name, _)| name);
                let rises = name.ends_with("_total") && !LOAD_DEPENDENT.contains(&name);
                // The test machine's disk may really be nearly full.
                let value = match name {
                    "violet_disk_free_bytes" => value_of(&metrics, "violet_disk_size_bytes"),
                    _ => value,
                };
                scenario.add(&target, metric, &format!("{value}+{}x30", if rises { value } else { 0.0 }));
            }
        }
        scenario.expect("30m", &[]);
        scenario
    }

    /// A scrape can catch a state that lasts only a moment, such as a partition being copied, so it is repeated.
    fn assert_no_alert(&self) {
        let started = Instant::now();
        while let Err(output) = self.scenario().run("1m") {
            assert!(started.elapsed() < TIMEOUT, "{output}");
        }
    }
}

fn samples(metrics: &str) -> impl Iterator<Item = (&str, f64)> {
    metrics.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let (metric, value) = line.rsplit_once(' ').expect("a metric and its value");
        (metric, value.parse().expect("a number"))
    })
}

fn value_of(metrics: &str, name: &str) -> f64 {
    samples(metrics).find(|(metric, _)| *metric == name).unwrap_or_else(|| panic!("{name} is missing")).1
}

fn check(nodes: u16, options: &str) {
    let cluster = Cluster::start(nodes, options);
    cluster.write(0, 100);
    cluster.assert_no_alert();
}

#[test]
#[ignore = "needs promtool"]
fn one_node_fires_nothing_needs_promtool() {
    check(1, "");
}

#[test]
#[ignore = "needs promtool"]
fn the_default_mode_fires_nothing_needs_promtool() {
    check(3, "--data");
}

#[test]
#[ignore = "needs promtool"]
fn values_on_disk_fire_nothing_needs_promtool() {
    check(3, "--data --set values=disk");
}

#[test]
#[ignore = "needs promtool"]
fn strict_mode_fires_nothing_needs_promtool() {
    check(3, "--data --set consistency=strict --set durability=sync");
}

#[test]
#[ignore = "needs promtool"]
fn backups_fire_nothing_needs_promtool() {
    check(3, "--data --set replicas=1 --set backups=1");
}

#[test]
#[ignore = "needs promtool"]
fn a_full_cache_fires_nothing_needs_promtool() {
    let cluster = Cluster::start(3, "--data --set when-full=evict --set memory-mib=32 --set replicas=2");
    let is_full = |node| {
        let metrics = cluster.metrics(node);
        let fill = value_of(&metrics, "violet_memory_live_bytes")
            / value_of(&metrics, "violet_memory_capacity_bytes");
        0.85 < fill && 0.0 < value_of(&metrics, "violet_records_evicted_total")
    };
    let mut round = 0;
    wait_until("a node is full and evicts", || {
        round += 1;
        cluster.write(round, 500);
        (0..cluster.nodes).any(is_full)
    });
    cluster.assert_no_alert();
}
