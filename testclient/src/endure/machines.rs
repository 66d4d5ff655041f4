//! The `machine-stops` scenario: a host suspend and a VM pause, which freeze a node together with its clocks.

use std::time::{Duration, Instant};

use super::held_back::HeldBack;
use super::trial::{Tolerance, Trial};
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::OperationKind;

/// How soon after a resume all reads must be correct. A paused VM learns of its pause only from another member's
/// message, which comes several times a second. The rest is for reads that wait until the node has caught up.
const OLD_READS_MAX: Duration = Duration::from_secs(5);
/// How long the members may take to agree that all are there.
const COUNTS_MAX: Duration = Duration::from_secs(15);

/// Emulates a host suspend and then a VM pause, while the other nodes overwrite every key. The suspended node must
/// serve no stale value, the paused one only until it hears from another member, and both must be members again.
pub fn stand_still(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    let order = trial.shuffled(&everyone);
    let [machine, guest, _, ..] = order[..] else {
        return Err(Finding::Skip("needs three nodes".to_owned()));
    };
    let directory = trial.nodes.directory().to_owned();
    let clocks_of = |node: usize, are_all| {
        HeldBack::new(&directory.join(format!("clocks-{node}")), are_all).map_err(Finding::skip)
    };
    let (suspended, unaware) = (clocks_of(machine, false)?, clocks_of(guest, true)?);
    trial.nodes.set_environment(machine, suspended.environment());
    trial.nodes.set_environment(guest, unaware.environment());
    trial.start_cluster(&everyone)?;
    if !trial.nodes.pid(machine).is_some_and(|pid| suspended.reach(pid)) {
        return Err(Finding::Skip(
            "cannot freeze the clocks: the binary does not read the time through libc".to_owned(),
        ));
    }
    trial.fill()?;
    for (node, clocks, what, tolerance) in [
        (machine, suspended, "the suspension", Tolerance::None),
        (guest, unaware, "the pause of a guest", Tolerance::Delay),
    ] {
        trial.await_healed(&format!("before {what}"), &everyone);
        let others: Vec<usize> = everyone.iter().copied().filter(|other| *other != node).collect();
        let since = stop_for_a_while(trial, node, &clocks, &others)?;
        let after = format!("after {what}");
        let swept = trial.sweep(&after, &[node], since, tolerance)?;
        let took = swept.converged_after.unwrap_or(Duration::MAX);
        trial
            .claim(took <= OLD_READS_MAX, || format!("{after}: node {node} served stale reads for too long"));
        // The other nodes must accept the writes that the resumed node replicates.
        write_all(trial, &[node])?;
        trial.sweep(&format!("{after}, written by it"), &everyone, Instant::now(), Tolerance::None)?;
        trial.await_counts(&after, &everyone, COUNTS_MAX);
    }
    trial.check_processes();
    Ok(())
}

/// Pauses a node and its clocks while all keys are written through `others`. Returns the time of the resume.
fn stop_for_a_while(
    trial: &mut Trial,
    node: usize,
    clocks: &HeldBack,
    others: &[usize],
) -> Result<Instant, Finding> {
    let pause = trial.seconds_or(8);
    trial.nodes.stop(&[node])?;
    let stopped = Instant::now();
    trial.say(&format!("node {node} paused with frozen clocks for {} s", pause.as_secs()));
    write_all(trial, others)?;
    std::thread::sleep(pause.saturating_sub(stopped.elapsed()));
    clocks.by(stopped.elapsed())?;
    trial.nodes.resume(&[node])?;
    Ok(Instant::now())
}

fn write_all(trial: &mut Trial, via: &[usize]) -> Result<(), Finding> {
    let count = trial.judge.keys.count;
    trial.write_until_acknowledged(via, OperationKind::Put, 0..count)
}
