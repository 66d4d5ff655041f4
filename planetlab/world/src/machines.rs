//! Node faults. `pause`, `resume` and `crash` signal the processes in a node's namespace, so packets queue in the
//! sockets of a paused node, and a crashed one refuses connections.
//!
//! `sshd` and the testbed's node supervisor are spared, so the host stays reachable: a user can watch the fault from
//! elsewhere, `status` and `logs` keep working, and `start` works over SSH after a crash. Other processes started over
//! SSH are signalled, including shells.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use violet_link::{Control, Endpoint};

use crate::process::{self, Process};
use crate::resources::Namespace;

/// Name prefixes of the processes that are never signalled. `sshd` also covers `sshd-session` and the like.
const HOST: [&str; 2] = ["sshd", "violet-testbed"];
/// The maximum number of process scans. Rescans catch processes that were forked while others were being signalled.
const ROUNDS_MAX: usize = 50;

/// The network namespace of each node.
#[derive(Debug, Clone)]
pub struct Machines(pub Vec<(Endpoint, Namespace)>);

impl Machines {
    /// Whether `control` acts on processes rather than on links.
    pub fn is_process_fault(control: &Control) -> bool {
        match control {
            Control::Pause(_) | Control::Resume(_) | Control::Crash(_) | Control::Start(_) => true,
            Control::Partition(..)
            | Control::Oneway(..)
            | Control::Isolate(_)
            | Control::Heal
            | Control::Set(..)
            | Control::Bad(..)
            | Control::Limit(..)
            | Control::ScaleRtt(_)
            | Control::Reset => false,
        }
    }

    /// Executes `pause`, `resume` or `crash`, and reports how many processes were signalled. This scans all of `/proc`,
    /// which is too slow for the router thread.
    pub fn execute(&self, control: &Control) -> Result<Value> {
        let (ends, signal) = match control {
            Control::Pause(ends) => (ends, Signal::SIGSTOP),
            Control::Resume(ends) => (ends, Signal::SIGCONT),
            Control::Crash(ends) => (ends, Signal::SIGKILL),
            _ => {
                let name = self.0.first().map_or("…", |(_, namespace)| &namespace.name);
                bail!(
                    "{control}: the emulator cannot restart processes; start them with `ip netns exec \
                     {name} COMMAND` or over SSH (use `resume` after a pause)"
                );
            }
        };
        let nodes = self.0.iter().filter(|(end, _)| ends.contains(end)).map(|(_, namespace)| namespace);
        let inodes: BTreeSet<u64> = nodes.filter_map(Namespace::inode_now).collect();
        ensure!(!inodes.is_empty(), "{control}: must name nodes; clients cannot be paused or crashed");
        Ok(json!({"done": control.to_string(), "processes": signal_all(&inodes, signal)}))
    }
}

fn signal_all(inodes: &BTreeSet<u64>, signal: Signal) -> usize {
    let is_host = |process: &Process| {
        let name = process.name();
        HOST.iter().any(|host| name.starts_with(host))
    };
    let mut reached = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        let found = process::living_in(inodes).into_iter().filter(|process| !is_host(process));
        let fresh: Vec<Process> = found.filter(|process| !reached.contains(process)).collect();
        if fresh.is_empty() {
            break;
        }
        fresh.iter().for_each(|process| process.signal(signal));
        reached.extend(fresh);
    }
    reached.len()
}
