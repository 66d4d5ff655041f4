//! Commands that move data succeed only if it has moved.

use super::*;
use rustix::process::Signal;

fn stats(nodes: &mut Nodes, index: usize) -> serde_json::Value {
    serde_json::from_str(&nodes.client.stats(nodes.addresses[index]).unwrap()).unwrap()
}

#[test]
fn what_would_not_fit_is_refused_until_keys_are_deleted() {
    const KEYS: usize = 2_600;
    let mut nodes = Nodes::with_settings(2, 1, "--memory-mib 32");
    let leaver = nodes.addresses[1].to_string();
    nodes.check("load", &lines(0..KEYS, &"x".repeat(9_000)), 0, "");
    wait_until(|| (0..2).all(|index| stats(&mut nodes, index)["memory"]["failover_fits"] == false));
    finish(Nodes::command_at(&leaver, "leave"), "", 4, "MiB usable");
    nodes.check("replicas 2", "", 4, "MiB usable");
    finish(Nodes::command_at(&leaver, "leave --cancel"), "", 4, "not leaving");
    let before = stats(&mut nodes, 1);
    for number in 100..KEYS {
        nodes.client.remove(format!("k{number}").as_bytes()).unwrap();
    }
    let after = stats(&mut nodes, 1);
    for gauge in ["live_bytes", "used_bytes"] {
        assert!(
            after["memory"][gauge].as_u64().unwrap() < before["memory"][gauge].as_u64().unwrap() / 4,
            "{after}"
        );
    }
    finish(Nodes::command_at(&leaver, "leave"), "", 0, "");
    assert_eq!(stats(&mut nodes, 0)["memory"]["keys"], 100);
}

#[test]
fn a_crash_during_a_leave_is_not_a_success() {
    let mut nodes = Nodes::start(2, 1);
    nodes.check("load", &lines(0..100, "v"), 0, "");
    let leave = Nodes::command_at(&nodes.addresses[1].to_string(), "leave");
    wait_until(|| stats(&mut nodes, 1)["leaving"] == true);
    nodes.kill(1);
    finish(leave, "", 3, "before it had handed off");
}

#[test]
fn a_leave_that_no_member_confirms_is_not_a_success() {
    let mut nodes = Nodes::with_settings(2, 1, "--forget-after-ms 600000 --suspect-after-ms 9000");
    nodes.check("load", &lines(0..100, "v"), 0, "");
    nodes.processes[0].signal(Signal::STOP);
    let leave = Nodes::command_at(&nodes.addresses[1].to_string(), "leave --wait-seconds 8");
    wait_until(|| stats(&mut nodes, 1)["leaving"] == true);
    nodes.kill(1);
    finish(leave, "", 3, "no other member confirms");
}

#[test]
fn a_pause_during_a_leave_is_not_taken_for_a_crash() {
    let mut nodes = Nodes::with_settings(3, 1, "--forget-after-ms 600000 --suspect-after-ms 9000");
    nodes.check("load", &lines(0..100, "v"), 0, "");
    let leave = Nodes::command_at(&nodes.addresses[1].to_string(), "leave --wait-seconds 8");
    wait_until(|| stats(&mut nodes, 1)["leaving"] == true);
    // The leave cannot end without this receiver.
    nodes.processes[2].signal(Signal::STOP);
    nodes.processes[1].signal(Signal::STOP);
    std::thread::sleep(Duration::from_secs(3));
    nodes.processes[1].signal(Signal::CONT);
    finish(leave, "", 3, "its leave continues");
}

#[test]
fn the_replica_count_is_not_lowered_if_keys_would_depend_on_a_dead_member() {
    let mut nodes = Nodes::with_settings(3, 3, "--forget-after-ms 600000");
    nodes.kill(2);
    nodes.check("--timeout-ms 1000 replicas 1", "", 4, "no live replica");
    assert_eq!(nodes.placement().replicas_of(0).len(), 3);
}
