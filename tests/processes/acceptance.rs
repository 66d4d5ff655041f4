//! The test client's own checks, against real clusters.

use crate::fixture::{self, ports};

const NODES: u16 = 5;
/// For the nodes that a scenario or a plan starts, spares included.
const PORTS: u16 = 20;

#[test]
fn a_cluster_passes_the_conformance_check_with_faults() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut cluster = fixture::cluster(NODES, ports::free(NODES), directory.path());
    let check = "check --suspend --destructive --kill-mode kill9 --capacity-mib 600";
    fixture::pass(cluster.arg("--").arg(fixture::testclient_path()).args(check.split(' ')));
}

#[test]
fn a_cluster_survives_mass_restarts() {
    fixture::pass_testclient(&format!("endure mass-restart --nodes {NODES} --rounds 4"), PORTS);
}

#[test]
fn a_cluster_passes_the_smoke_plan() {
    fixture::pass_testclient("run smoke", PORTS);
}
