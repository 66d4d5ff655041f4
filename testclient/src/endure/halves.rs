//! The `halves` scenario: a network partition splits the cluster in two, and both halves take writes.
//!
//! A third of the load's keys is written only in the left half, a third only in the right, and a third in both. Nothing
//! is read during the partition, because a half may have no holder of a key. After it heals, the judge's rule applies
//! to all keys: what only one half wrote must be present, and where both wrote, the later acknowledged write wins, or
//! any of several concurrent ones.

use std::time::{Duration, Instant};

use super::trial::{CONVERGED_MAX, Tolerance, Trial};
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::traffic::{Kind, Traffic};

/// Load before the cut, and after the halves are joined.
const LOAD_AROUND: Duration = Duration::from_secs(3);
/// Reads stop this long before the partition, because those in flight at that moment could not be verified.
const READS_END_BEFORE: Duration = Duration::from_secs(1);
/// How long each half may take to count exactly its own members.
const COUNTS_MAX: Duration = Duration::from_secs(20);
/// The clients of each half, and their pause between requests.
const CLIENTS: usize = 4;
const REST: Duration = Duration::from_millis(5);

/// Runs the scenario.
pub fn halves(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    if everyone.len() < 2 {
        return Err(Finding::Skip("needs at least two nodes".to_owned()));
    }
    let (left, right) = everyone.split_at(everyone.len() / 2);
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    let loads = start_loads(trial, left, right)?;
    std::thread::sleep(LOAD_AROUND);
    trial.judge.allow_reads(false);
    std::thread::sleep(READS_END_BEFORE);
    trial.judge_load("before the cut");
    let joined = cut_and_join(trial, left, right)?;
    std::thread::sleep(LOAD_AROUND);
    for load in loads {
        trial.end_load(load)?;
    }
    trial.judge_load("while cut");
    trial.await_counts("joined, load ended", &everyone, CONVERGED_MAX);
    let swept = trial.sweep("joined", &everyone, joined, Tolerance::Delay)?;
    trial.claim(swept.disagreed == 0, || format!("{} keys differ between nodes", swept.disagreed));
    trial.await_healed("joined", &everyone);
    after(trial, &everyone)
}

/// Partitions the network, checks each half's member count, waits, and heals it. Returns the time of healing.
fn cut_and_join(trial: &mut Trial, left: &[usize], right: &[usize]) -> Result<Instant, Finding> {
    trial.change_network("partition n1 with n2")?;
    let cut = Instant::now();
    let pause = trial.seconds_or(40);
    trial.say(&format!("network partition between nodes {left:?} and {right:?} for {} s", pause.as_secs()));
    for (name, half) in [("left", left), ("right", right)] {
        trial.await_counts(&format!("{name} half alone"), half, COUNTS_MAX.min(pause));
    }
    std::thread::sleep(pause.saturating_sub(cut.elapsed()));
    trial.change_network("heal")?;
    trial.say("network partition healed");
    Ok(Instant::now())
}

/// Checks that the converged cluster serves a normal load without any wrong read.
fn after(trial: &mut Trial, everyone: &[usize]) -> StageResult {
    trial.judge.allow_reads(true);
    let traffic = trial.load(everyone)?;
    std::thread::sleep(LOAD_AROUND);
    trial.end_load(traffic)?;
    trial.judge_load("afterwards");
    trial.sweep("afterwards", everyone, Instant::now(), Tolerance::None)?;
    trial.check_processes();
    Ok(())
}

fn start_loads(trial: &mut Trial, left: &[usize], right: &[usize]) -> Result<[Traffic; 2], Finding> {
    let third = trial.busy() / 3;
    let both = 2 * third..trial.busy();
    trial.judge.allow_clock_error(both.clone());
    let mut kind = |numbers: std::ops::Range<u64>, via: &[usize]| Kind {
        clients: CLIENTS,
        rest: REST,
        numbers,
        more: both.clone(),
        removes: true,
        via: via.to_vec(),
        split: None,
        seed: trial.random.next(),
    };
    let kinds = [kind(0..third, left), kind(third..2 * third, right)];
    Ok([trial.load_of(&kinds[0])?, trial.load_of(&kinds[1])?])
}
