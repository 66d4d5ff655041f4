//! Scenarios for nodes with data directories: killing all at once, power cuts, and restarting from an old copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::power_loss::PowerLoss;
use super::trial::{Tolerance, Trial};
use crate::servers::nodes::{BUFFERED, Nodes};
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::OperationKind;

/// A write acknowledged this long before a kill must survive: 10 ms, plus a margin for a busy machine.
const WRITTEN_WITHIN: Duration = Duration::from_millis(150);
/// A write acknowledged this long before a power cut must survive: `flush-ms` plus one fsync.
const DURABLE_WITHIN: Duration = Duration::from_millis(400);
/// How long the load runs before each kill, by default.
const LOAD_SECONDS: u64 = 2;
/// The mean time over which the restarts of all nodes are staggered.
const BACK_WITHIN_MILLIS: usize = 3_000;

/// Gives each node an empty data directory with the settings of [`data_settings`], and returns the paths.
pub(super) fn give_directories(trial: &mut Trial, everyone: &[usize]) -> Result<Vec<PathBuf>, Finding> {
    let directories: Vec<PathBuf> = everyone.iter().map(|&node| directory_of(trial, node)).collect();
    for (&node, directory) in everyone.iter().zip(&directories) {
        // Remove the previous run's directory, if any.
        let _ = fs::remove_dir_all(directory);
        let settings = data_settings(&trial.nodes, directory);
        trial.nodes.set(node, &Vec::from_iter(settings.iter().map(String::as_str)));
    }
    Ok(directories)
}

/// The settings of a node that keeps its data in `directory`. Its log is buffered, unless the scenario or the user chose.
pub(super) fn data_settings(nodes: &Nodes, directory: &Path) -> Vec<String> {
    let durability = nodes.setting("durability").is_none().then(|| BUFFERED.to_owned());
    [format!("data={}", directory.display())].into_iter().chain(durability).collect()
}

/// A node's data directory.
pub(super) fn directory_of(trial: &Trial, node: usize) -> PathBuf {
    trial.nodes.directory().join(format!("data-{node}"))
}

/// All nodes are killed at the same moment under load, and come back one after the other.
pub fn restart_full(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    give_directories(trial, &everyone)?;
    kill_and_restart_rounds(trial, &everyone, Some(WRITTEN_WITHIN), |_, _| Ok(()), &[]).map(drop)
}

/// Like [`restart_full`], and each disk may also lose what was not fsynced.
pub fn power_cut(trial: &mut Trial) -> StageResult {
    cut_power(trial, Some(DURABLE_WITHIN), |_, _| Ok(()))
}

/// Like [`power_cut`] with `durability=sync`, so no acknowledged write may be lost.
pub fn power_cut_sync(trial: &mut Trial) -> StageResult {
    cut_power(trial, None, |_, _| Ok(()))
}

/// What is done to the filled cluster before the first fault.
type Prepare = fn(&mut Trial, &[usize]) -> StageResult;

/// Cuts the power of all nodes repeatedly. Writes that were acknowledged within `grace` before a cut may be lost.
pub(super) fn cut_power(trial: &mut Trial, grace: Option<Duration>, prepare: Prepare) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    give_directories(trial, &everyone)?;
    let mut machines = Vec::new();
    for &node in &everyone {
        let directory = trial.nodes.directory().join(format!("power-{node}"));
        let machine = PowerLoss::new(&directory).map_err(Finding::skip)?;
        trial.nodes.set_environment(node, machine.environment());
        machines.push(machine);
    }
    let pages = kill_and_restart_rounds(trial, &everyone, grace, prepare, &machines)?;
    trial.figure("pages that were not safe", pages as f64, "pages");
    trial.claim(0 < pages, || "no power cut hit an unsynced page, so the scenario tested nothing".to_owned());
    Ok(())
}

/// In each round, kills all nodes under load, emulates a power cut on any `machines`, restarts and verifies. Returns
/// the number of unsynced pages that the cuts hit.
fn kill_and_restart_rounds(
    trial: &mut Trial,
    everyone: &[usize],
    grace: Option<Duration>,
    prepare: Prepare,
    machines: &[PowerLoss],
) -> Result<usize, Finding> {
    let mut pages = 0;
    trial.start_cluster(everyone)?;
    trial.fill()?;
    trial.leave_some_unread();
    prepare(trial, everyone)?;
    std::thread::sleep(grace.unwrap_or_default());
    for round in 1..=trial.rounds_or(10) {
        let when = format!("round {round}");
        let traffic = trial.load(everyone)?;
        std::thread::sleep(trial.seconds_or(LOAD_SECONDS));
        if !machines.is_empty() {
            PowerLoss::await_fsync(machines)?;
        }
        let ended = trial.judge.now();
        trial.nodes.kill(everyone);
        if let Some(grace) = grace {
            trial.judge.doubt_since(ended.saturating_sub(grace));
        }
        trial.end_load(traffic)?;
        trial.judge_load(&when);
        for (machine, &node) in machines.iter().zip(everyone) {
            pages += machine.strike(&directory_of(trial, node), &mut trial.random)?;
        }
        let since = Instant::now();
        for node in trial.shuffled(everyone) {
            let pause = trial.random.below(2 * BACK_WITHIN_MILLIS / everyone.len());
            std::thread::sleep(Duration::from_millis(pause as u64));
            trial.nodes.start_again(node)?;
        }
        trial.await_healed(&when, everyone);
        trial.sweep(&when, everyone, since, Tolerance::None)?;
        trial.check_processes();
    }
    trial.final_sweep(everyone)?;
    Ok(pages)
}

/// Restarts one node from an outdated copy of its data directory. No stale value or removed key may return.
pub fn old_copy(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    let directories = give_directories(trial, &everyone)?;
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    trial.leave_some_unread();
    for round in 1..=trial.rounds_or(3) {
        let when = format!("round {round}");
        let node = trial.random.below(everyone.len());
        let copy = trial.nodes.directory().join("copy");
        end(trial, node)?;
        copy_directory(&directories[node], &copy)?;
        trial.nodes.start_again(node)?;
        trial.await_healed(&format!("{when}, copied"), &everyone);
        let busy = trial.busy();
        let removed = (0..busy).filter(|number| number % 2 == 0);
        trial.write_until_acknowledged(&everyone, OperationKind::Put, 0..busy)?;
        trial.write_until_acknowledged(&everyone, OperationKind::Remove, removed)?;
        end(trial, node)?;
        copy_directory(&copy, &directories[node])?;
        let since = Instant::now();
        trial.nodes.start_again(node)?;
        trial.await_healed(&when, &everyone);
        trial.sweep(&when, &everyone, since, Tolerance::None)?;
        trial.check_processes();
    }
    trial.final_sweep(&everyone)?;
    Ok(())
}

fn end(trial: &mut Trial, node: usize) -> StageResult {
    trial.nodes.terminate(node).map(drop).map_err(Finding::from)
}

fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    // The target directory may not exist.
    let _ = fs::remove_dir_all(to);
    let copied = fs::create_dir_all(to).and_then(|()| {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
        Ok(())
    });
    copied.with_context(|| to.display().to_string())
}
