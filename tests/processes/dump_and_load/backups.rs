//! Clusters with `backups`: a recovery, the data tools, and restarts of all nodes.

use super::snapshots::{scratch, sorted};
use super::strict::fill;
use super::{Nodes, Process, finish, lines, wait_until};
use rustix::process::Signal;
use std::process::{Command, Stdio};

#[test]
fn keys_survive_a_crash_and_a_clean_stop_but_a_crash_of_all_nodes_needs_the_operator() {
    // A busy machine must not pass for a failed node.
    let mut nodes = Nodes::with_data(4, 1, "--backups 2 --suspect-after-ms 1000");
    let check = fill(&mut nodes);
    nodes.check("load", &lines(1_000..1_200, "loaded"), 0, "200 applied");
    let large = lines(2_000..2_001, &"v".repeat(59_001)) + &lines(2_001..2_002, &"v".repeat(59_000));
    let refusal = "1 applied; 1 refused as too large. A cluster with backups stores values of up to 59,000 bytes, \
                   but key \"k2000\" has 59,001";
    nodes.check("load", &large, 2, refusal);
    nodes.kill(3);
    wait_until(|| {
        nodes.strict(0, "backups")["active_members"] == 3 && nodes.strict(0, "unavailable_partitions") == 0
    });
    check(&mut nodes);
    nodes.processes.pop();
    nodes.spawn();
    let (_directory, path) = scratch();
    let (_backups, snapshot) = scratch();
    nodes.check(&format!("snapshot {snapshot}"), "", 0, "");
    let stored = nodes.check(&format!("dump --snapshot {snapshot}"), "", 0, "");
    assert_eq!(sorted(&stored), sorted(&nodes.dump()));
    nodes.check("replicas 2", "", 4, "keeps one replica");

    nodes.stop_all(Signal::TERM);
    let data = nodes.data.as_ref().unwrap().path().join(nodes.addresses[0].port().to_string());
    let run = |command: &mut Command| command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    finish(
        run(Command::new(env!("CARGO_BIN_EXE_violet")).args(["log", "--dump"]).arg(&data)),
        "",
        2,
        "this node has backups",
    );
    let mut salvage = Command::new(env!("CARGO_BIN_EXE_violet"));
    let report = salvage.arg("log").arg(data).args(["--accept-loss", &path]).output().unwrap().stdout;
    assert!(String::from_utf8(report).unwrap().contains("lost: the segments in backups/"));
    let settings = nodes.settings;
    for other in ["--consistency strict", ""] {
        nodes.settings = other;
        let node = run(&mut nodes.serve(nodes.addresses[0]));
        finish(node, "", 2, "backups: the data was written with another setting");
    }
    nodes.settings = settings;
    nodes.spawn();
    check(&mut nodes);
    assert_eq!(nodes.dump().matches("loaded").count(), 200);

    nodes.stop_all(Signal::KILL);
    nodes.processes =
        nodes.addresses.iter().map(|address| Process::spawn(&mut nodes.serve(*address))).collect();
    wait_until(|| nodes.strict(0, "lost_partitions") == 64);
    assert!(nodes.strict(0, "backups")["missing"].as_str().unwrap().contains(".segment"));
    nodes.check("recover --accept-loss", "", 0, "");
    nodes.spawn();
    check(&mut nodes);
}

#[test]
fn recover_and_dump_fail_while_too_few_nodes_are_left() {
    let mut nodes = Nodes::with_data(3, 1, "--backups 2 --suspect-after-ms 1000");
    nodes.kill(2);
    wait_until(|| nodes.strict(0, "backups")["active_members"] == 2);
    nodes.check("recover --accept-loss --wait-seconds 1", "", 3, "");
    nodes.check("dump --wait-seconds 1", "", 3, "the dump is incomplete");
}

#[test]
fn a_local_cluster_needs_more_nodes_than_backups() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_violet"));
    command.args("cluster --nodes 2 --data --set replicas=1 --set backups=2 --dir".split(' '));
    let cluster = command.arg(directory.path()).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn();
    finish(cluster.unwrap(), "", 2, "backups=2 needs more than 2 nodes");
}
