//! What happens to nodes and not to links: `pause`, `resume` and `crash` are signals to the processes in a node's
//! namespace, so packets wait in the sockets of a paused node, and a crashed one refuses connections.
//!
//! What makes a host reachable stays: `sshd` and the testbed's own keeper of nodes. So a user who is logged in by ssh
//! elsewhere can watch a node being paused or killed, `status` and `logs` go on, and after a crash `start` by ssh
//! works. What was started by ssh, shells too, is hit.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use violet_link::{Control, Endpoint};

use crate::process::{self, Process};
use crate::resources::Namespace;

/// Names of programs that stand for the host; of `sshd` there are several, such as `sshd-session`.
const HOST: [&str; 2] = ["sshd", "violet-testbed"];
/// Looks for processes that came while others were reached.
const ROUNDS_MAX: usize = 50;

/// All nodes.
#[derive(Debug, Clone)]
pub struct Machines(pub Vec<(Endpoint, Namespace)>);

impl Machines {
    /// Whether a command is about processes, and so ours.
    pub fn are_meant_by(control: &Control) -> bool {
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

    /// Does such a command; says how many processes it reached. It takes as long as looking through all processes, so
    /// it is not for the router's thread.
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
