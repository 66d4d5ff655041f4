//! The `grow-shrink` scenario: a cluster grows from one node to many and shrinks back to one, keeping all its data.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use violet_client::{Client, Operation, Status};

use super::trial::{Tolerance, Trial};
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::traffic::{Kind, Traffic};

/// The private command that tells a node to hand its data over and exit.
const LEAVE: u32 = 0x24;
/// How long a node may take to hand its data over.
const DRAIN_MAX: Duration = Duration::from_secs(120);
/// The number of nodes that join together in the last growth step, and leave together in the last shrink step.
const AT_ONCE: usize = 3;
/// The clients of the light load, and their pause between requests.
const LIGHT_CLIENTS: usize = 4;
const LIGHT_REST: Duration = Duration::from_millis(20);

/// 1 node to N and back, one by one and three at once, under light load.
pub fn grow_shrink(trial: &mut Trial) -> StageResult {
    let count = trial.nodes.addresses().len();
    if count < 2 {
        return Err(Finding::Skip("needs at least two nodes".to_owned()));
    }
    trial.start_cluster(&[0])?;
    trial.fill()?;
    let traffic = light_load(trial, &[0])?;
    let mut living = vec![0];
    for newcomers in groups(&(1..count).collect::<Vec<_>>()) {
        join(trial, &traffic, &mut living, &newcomers)?;
    }
    // A random node remains, to show that the first node is not special.
    let mut leavers = trial.shuffled(&living);
    leavers.pop();
    for group in groups(&leavers) {
        leave(trial, &traffic, &mut living, &group)?;
    }
    trial.end_load(traffic)?;
    trial.final_sweep(&living)?;
    Ok(())
}

/// Splits nodes into groups of one, except that the last [`AT_ONCE`] form one group.
fn groups(nodes: &[usize]) -> Vec<Vec<usize>> {
    let single = nodes.len().saturating_sub(AT_ONCE);
    let mut groups: Vec<Vec<usize>> = nodes[..single].iter().map(|&node| vec![node]).collect();
    groups.push(nodes[single..].to_vec());
    groups
}

fn light_load(trial: &mut Trial, via: &[usize]) -> Result<Traffic, Finding> {
    let kind = Kind {
        clients: LIGHT_CLIENTS,
        rest: LIGHT_REST,
        numbers: 0..trial.busy(),
        more: 0..0,
        removes: true,
        via: via.to_vec(),
        split: None,
        seed: trial.random.next(),
    };
    trial.load_of(&kind)
}

/// Starts these nodes and verifies every key.
pub(super) fn join(
    trial: &mut Trial,
    traffic: &Traffic,
    living: &mut Vec<usize>,
    newcomers: &[usize],
) -> StageResult {
    let since = Instant::now();
    for &newcomer in newcomers {
        let known = living[trial.random.below(living.len())];
        trial.nodes.start(newcomer, &[newcomer, known])?;
    }
    living.extend(newcomers);
    let when = format!("{} nodes after {newcomers:?} joined", living.len());
    step(trial, traffic, living, &when, since)
}

/// Drains these nodes and verifies every key.
pub(super) fn leave(
    trial: &mut Trial,
    traffic: &Traffic,
    living: &mut Vec<usize>,
    leavers: &[usize],
) -> StageResult {
    living.retain(|node| !leavers.contains(node));
    traffic.ask_via(living);
    let since = Instant::now();
    let mut refused = BTreeSet::new();
    for &leaver in leavers {
        if let Err(why) = ask_to_leave(trial, leaver) {
            refused.insert(leaver);
            trial.break_claim(format!("{why:#}"));
        }
    }
    for &leaver in leavers {
        let ended = match refused.contains(&leaver) {
            true => Err(anyhow!("killing it instead")),
            false => trial.nodes.await_end(leaver, DRAIN_MAX),
        };
        match ended {
            Ok((took, status)) => {
                trial.figure(format!("node {leaver}: drained and ended after"), took.as_secs_f64(), "s");
                trial.claim(status.success(), || format!("node {leaver} left, but exited with {status}"));
            }
            Err(why) => {
                trial.break_claim(format!("node {leaver} did not leave: {why:#}"));
                trial.nodes.kill(&[leaver]);
            }
        }
    }
    let when = format!("{} nodes after {leavers:?} left", living.len());
    step(trial, traffic, living, &when, since)
}

/// Waits for repair, then verifies every key and what the load has read.
pub(super) fn step(
    trial: &mut Trial,
    traffic: &Traffic,
    living: &[usize],
    when: &str,
    since: Instant,
) -> StageResult {
    trial.await_healed(when, living);
    traffic.ask_via(living);
    trial.sweep(when, living, since, Tolerance::None)?;
    trial.judge_load(when);
    trial.check_processes();
    Ok(())
}

fn ask_to_leave(trial: &Trial, node: usize) -> Result<()> {
    let address = trial.addresses(&[node])[0];
    let mut client = Client::new(vec![address])?;
    match client.ask(address, Operation::Unknown(LEAVE)) {
        Ok(reply) if reply.status == Status::Success => Ok(()),
        Ok(reply) => Err(anyhow!("node {node} answers `leave` (0x24) with {}", reply.status)),
        Err(error) => Err(anyhow!("node {node} does not answer `leave` (0x24): {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_three_go_together() {
        assert_eq!(groups(&[1, 2, 3, 4, 5]), [vec![1], vec![2], vec![3, 4, 5]]);
        assert_eq!(groups(&[1, 2]), [vec![1, 2]]);
    }
}
