//! Nodes that restart, die or are wiped while they hold records of a running load.

use super::snapshots::scratch;
use super::{Nodes, Process, feed, finish, lines, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use std::process::Child;

/// More than the loader's threads keep in their unsent batches.
const KEYS: usize = 9_000;

impl Nodes {
    fn restart(&mut self, index: usize) {
        self.kill(index);
        self.processes[index] = Process::spawn(&mut self.serve(self.addresses[index]));
        self.spawn();
    }

    /// Starts a load that stays open on its pipe, and waits until a whole batch is stored.
    fn begin_load(&mut self) -> Child {
        let mut load = self.command("load --wait-seconds 120");
        feed(&mut load, &lines(0..KEYS, "v"));
        wait_until(|| (0..self.addresses.len()).all(|node| 2_000 <= self.memory(node, "keys")));
        load
    }
}

#[test]
fn a_load_is_sent_again_after_the_only_replica_restarts() {
    for mut nodes in [Nodes::start(1, 1), Nodes::with_data(1, 1, "--consistency strict --durability sync")] {
        let load = nodes.begin_load();
        nodes.restart(0);
        finish(load, "", 0, "may have lost records; sending all records again");
        assert_eq!(nodes.keys().len(), KEYS);
    }
}

#[test]
fn a_load_reports_the_restart_of_one_of_two_replicas() {
    let mut nodes = Nodes::start(2, 2);
    let load = nodes.begin_load();
    nodes.restart(1);
    finish(load, "", 0, "restarted or went down");
    assert_eq!(nodes.keys().len(), KEYS);
}

#[test]
fn a_restore_is_sent_at_most_three_times() {
    let (source, (_parent, path)) = (Nodes::with_data(1, 1, ""), scratch());
    source.check("load", &lines(0..4, "v"), 0, "");
    source.check(&format!("snapshot {path}"), "", 0, "");
    // Each pass writes at once, and then sleeps to keep the rate. If this thread oversleeps that, it starts over.
    wait_until(|| {
        let mut nodes = Nodes::start(1, 1);
        let mut restore = nodes.command(&format!("restore {path} --rate 2 --wait-seconds 120"));
        for _ in 0..3 {
            wait_until(|| nodes.memory(0, "keys") == 4 || restore.try_wait().unwrap().is_some());
            if restore.try_wait().unwrap().is_none() {
                kill_process(Pid::from_child(&restore), Signal::STOP).unwrap();
                nodes.restart(0);
                kill_process(Pid::from_child(&restore), Signal::CONT).unwrap();
            }
        }
        let output = restore.wait_with_output().unwrap();
        output.status.code() == Some(3) && String::from_utf8_lossy(&output.stderr).contains("sent 3 times")
    });
}

#[test]
fn a_wipeout_during_a_load_does_not_pass_for_eviction() {
    let mut nodes = Nodes::with_settings(1, 1, "--when-full evict");
    let load = nodes.begin_load();
    nodes.check("wipeout", "", 0, "");
    finish(load, "", 3, "has erased records during the load");
}
