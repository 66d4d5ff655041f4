//! The `hundred` scenario: a large cluster on one machine faces a pause of all nodes, then of some, overload, and crashes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::rounds::{self, KILLED_PER_ROUND, READERS_MAX};
use super::trial::{CONVERGED_MAX, Tolerance, Trial};
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::OperationKind;
use crate::session::judge::traffic::{Kind, Traffic};

/// One in this many nodes is suspended.
const SUSPENDED_ONE_IN: usize = 10;
const CLIENTS: usize = 1_024;
const LOAD_BEFORE: Duration = Duration::from_secs(2);

/// After each fault the cluster must return to full service by itself, under load, with every key.
pub fn run(trial: &mut Trial) -> StageResult {
    let everyone = trial.shuffled(&Vec::from_iter(0..trial.nodes.addresses().len()));
    if everyone.len() <= SUSPENDED_ONE_IN {
        return Err(Finding::Skip(format!("needs more than {SUSPENDED_ONE_IN} nodes")));
    }
    trial.start_cluster(&everyone)?;
    trial.await_healed("after the start", &everyone);
    trial.fill()?;
    let (suspended, others) = everyone.split_at(everyone.len() / SUSPENDED_ONE_IN);
    for (when, victims, via, time) in [
        ("after a pause of all", &everyone[..], &everyone[..], Duration::from_secs(1)),
        ("after the suspension", suspended, others, trial.seconds_or(60)),
    ] {
        let traffic = trial.load(via)?;
        sleep(LOAD_BEFORE);
        // A key whose replicas are all suspended reads as missing until they are back.
        trial.judge.allow_reads(victims.len() == everyone.len());
        trial.nodes.stop(victims)?;
        sleep(time);
        trial.nodes.resume(victims)?;
        recover(trial, when, &everyone, traffic)?;
    }
    let (numbers, seed) = (0..trial.busy(), trial.random.next());
    let clients = CLIENTS.min(numbers.end as usize);
    let crowd = Kind {
        clients,
        rest: Duration::ZERO,
        numbers,
        more: 0..0,
        removes: true,
        via: everyone.clone(),
        split: None,
        seed,
    };
    let crowd = trial.load_of(&crowd)?;
    sleep(trial.seconds_or(60));
    trial.end_load(crowd)?;
    let traffic = trial.load(&everyone)?;
    recover(trial, &format!("after {clients} clients"), &everyone, traffic)?;
    let (victims, survivors) = everyone.split_at(KILLED_PER_ROUND);
    rounds::round(trial, "the kills", victims, survivors).map(drop)
}

fn recover(trial: &mut Trial, when: &str, nodes: &[usize], traffic: Traffic) -> StageResult {
    let since = Instant::now();
    trial.await_healed(when, nodes);
    trial.end_load(traffic)?;
    trial.judge_load(when);
    trial.judge.allow_reads(true);
    trial.sweep(when, &nodes[..nodes.len().min(READERS_MAX)], since, Tolerance::None)?;
    let refused = trial.write_once(nodes, OperationKind::Put, 0..trial.busy())?.len();
    trial.claim(refused == 0, || format!("{when}: {refused} writes failed"));
    trial.claim(since.elapsed() <= CONVERGED_MAX, || {
        format!("{when}: full service took {} s", since.elapsed().as_secs())
    });
    Ok(())
}
