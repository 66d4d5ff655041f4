//! Restart scenarios: single nodes, pairs, rolling restarts, rolling upgrades, and the whole cluster.

use std::time::{Duration, Instant};

use super::kept::give_directories;
use super::trial::{CONVERGED_MAX, Tolerance, Trial};
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::OperationKind;

/// How long the load runs between faults, by default.
const LOAD_BETWEEN_SECONDS: u64 = 2;
/// How soon after a full cluster restart all nodes must report the right member count.
const COUNTS_AFTER_MASS_RESTART: Duration = Duration::from_secs(15);
/// Killing and restarting all nodes should take at most this long. A slower round gets a remark.
const MASS_RESTART: Duration = Duration::from_secs(2);
/// The sum of the pauses when [`all_in_turn`] restarts the nodes.
const IN_TURN: Duration = Duration::from_secs(1);

/// Each node once, then all again in pairs: kill -9, restart at once with the same command, under load.
pub fn restart_empty(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    trial.leave_some_unread();
    let singles = trial.shuffled(&everyone);
    let pairs = trial.shuffled(&everyone);
    let groups: Vec<Vec<usize>> =
        singles.iter().map(|&node| vec![node]).chain(pairs.chunks_exact(2).map(<[usize]>::to_vec)).collect();
    let rounds = trial.rounds_or(groups.len()).min(groups.len());
    let traffic = trial.load(&everyone)?;
    for (round, group) in groups[..rounds].iter().enumerate() {
        std::thread::sleep(trial.seconds_or(LOAD_BETWEEN_SECONDS));
        let when = format!("round {} (nodes {group:?})", round + 1);
        trial.nodes.kill(group);
        let since = Instant::now();
        for &node in group {
            trial.nodes.start_again(node)?;
        }
        trial.await_healed(&when, &everyone);
        trial.sweep(&when, &everyone, since, Tolerance::None)?;
        trial.judge_load(&when);
        trial.check_processes();
    }
    trial.end_load(traffic)?;
    trial.final_sweep(&everyone)?;
    Ok(())
}

/// A rolling restart with SIGTERM and another with SIGKILL, waiting for repair after each node.
pub fn rolling_restart(trial: &mut Trial) -> StageResult {
    one_by_one(trial, [("SIGTERM", end), ("kill -9", |trial, node, _| trial.nodes.kill(&[node]))])
}

/// A rolling upgrade from the `--other` release to this one and a rollback, with data directories.
pub fn upgrade(trial: &mut Trial) -> StageResult {
    if !trial.nodes.has_other() {
        let how = "specify the violet binary of another release with --other, or use 'make upgrade'";
        return Err(Finding::Skip(how.to_owned()));
    }
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    for (node, directory) in give_directories(trial, &everyone)?.iter().enumerate() {
        // Each release runs with its own default durability, as in a user's upgrade.
        trial.nodes.set(node, &[&format!("data={}", directory.display())]);
        trial.nodes.set_release(node, true);
    }
    one_by_one(
        trial,
        [
            ("upgrade", |trial, node, when| {
                end(trial, node, when);
                trial.nodes.set_release(node, false);
            }),
            ("way back", |trial, node, when| {
                end(trial, node, when);
                trial.nodes.set_release(node, true);
            }),
        ],
    )
}

/// Takes a node down. The string labels the step in the report.
type Down = fn(&mut Trial, usize, &str);

/// Starts and fills a cluster, runs one rolling restart under load for each of `ways`, and verifies all keys.
fn one_by_one(trial: &mut Trial, ways: [(&str, Down); 2]) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    trial.leave_some_unread();
    roll(trial, &everyone, &ways)?;
    trial.final_sweep(&everyone)?;
    Ok(())
}

/// One rolling restart under load for each of the ways.
pub(super) fn roll(trial: &mut Trial, everyone: &[usize], ways: &[(&str, Down)]) -> StageResult {
    let traffic = trial.load(everyone)?;
    for (name, take_down) in ways {
        for &node in everyone {
            std::thread::sleep(trial.seconds_or(LOAD_BETWEEN_SECONDS));
            let when = format!("{name} of node {node}");
            let others: Vec<usize> = everyone.iter().copied().filter(|&other| other != node).collect();
            traffic.ask_via(&others);
            let since = Instant::now();
            take_down(trial, node, &when);
            trial.nodes.start_again(node)?;
            trial.await_healed(&when, everyone);
            traffic.ask_via(everyone);
            trial.sweep(&when, everyone, since, Tolerance::None)?;
            trial.judge_load(&when);
            trial.check_processes();
        }
    }
    trial.end_load(traffic)?;
    Ok(())
}

/// Stops a node gracefully with SIGTERM. If it does not exit, records a failure and kills it.
pub(super) fn end(trial: &mut Trial, node: usize, when: &str) {
    match trial.nodes.terminate(node) {
        Ok(took) => trial.figure(format!("{when}: ended after"), took.as_secs_f64(), "s"),
        Err(why) => {
            trial.break_claim(format!("{why:#}"));
            trial.nodes.kill(&[node]);
        }
    }
}

/// All nodes are killed and started again, many times: in odd rounds all at the same moment, in even ones in
/// turn. The data goes with them (it is in memory only), but the cluster must be whole and usable at once,
/// and nothing of an earlier round may come back.
pub fn mass_restart(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    trial.remark("data is in memory only, so losing it in a full cluster restart is expected");
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    let (mut slowest_counts, mut slowest_write) = (Duration::ZERO, Duration::ZERO);
    for round in 1..=trial.rounds_or(20) {
        let when = format!("round {round}");
        let begun = Instant::now();
        if round % 2 == 1 {
            all_at_once(trial, &everyone)?
        } else {
            all_in_turn(trial, &everyone)?
        }
        let took = begun.elapsed();
        if MASS_RESTART < took {
            let seconds = took.as_secs_f64();
            trial.remark(format!("{when}: the restart took {seconds:.1} s; the machine is busy"));
        }
        let since = Instant::now();
        slowest_write = slowest_write.max(first_writes(trial, &when, &everyone)?);
        let left = COUNTS_AFTER_MASS_RESTART.saturating_sub(since.elapsed());
        trial.await_counts(&when, &everyone, left);
        slowest_counts = slowest_counts.max(since.elapsed());
        trial.sweep(&when, &everyone, since, Tolerance::None)?;
        let removed = (0..trial.busy()).filter(|number| number % 3 == 0);
        trial.write_until_acknowledged(&everyone, OperationKind::Remove, removed)?;
        trial.check_processes();
    }
    trial.figure("slowest: counts right after", slowest_counts.as_secs_f64(), "s");
    trial.figure("slowest: first writes after", slowest_write.as_secs_f64(), "s");
    Ok(())
}

/// Kills all nodes before restarting any, so all data must be gone.
fn all_at_once(trial: &mut Trial, everyone: &[usize]) -> StageResult {
    trial.nodes.kill(everyone);
    trial.judge.forget_all();
    everyone.iter().try_for_each(|&node| trial.nodes.start_again(node).map_err(Finding::from))
}

/// Restarts the nodes in quick succession. Keys may be lost, but a key that reaches a restarted node in time must have
/// its newest value.
fn all_in_turn(trial: &mut Trial, everyone: &[usize]) -> StageResult {
    let pause = IN_TURN / everyone.len() as u32;
    trial.judge.excuse_loss(0..trial.judge.keys.count);
    for node in trial.shuffled(everyone) {
        trial.nodes.kill(&[node]);
        trial.nodes.start_again(node)?;
        std::thread::sleep(pause);
    }
    Ok(())
}

/// Writes the load's keys through the restarted nodes, and returns how long that took. The other keys are left alone,
/// so that the sweep can check that no old value returns.
fn first_writes(trial: &mut Trial, when: &str, everyone: &[usize]) -> Result<Duration, Finding> {
    let since = Instant::now();
    let mut left: Vec<u64> = (0..trial.busy()).collect();
    let mut at_first = None;
    while !left.is_empty() && since.elapsed() < CONVERGED_MAX {
        left = trial.write_once(everyone, OperationKind::Put, left)?;
        at_first.get_or_insert(left.len());
    }
    let (took, refused, at_first) = (since.elapsed(), left.len(), at_first.unwrap_or(0));
    trial.claim(refused == 0, || format!("{when}: {refused} first writes were never acknowledged"));
    trial.claim(at_first == 0, || {
        format!("{when}: {at_first} first writes were refused, or timed out after all retries")
    });
    Ok(took)
}
