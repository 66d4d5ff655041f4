//! `disk-damage`: with `durability=sync`, one file of one node is corrupted, truncated or deleted in each round.
//!
//! A round ends its writes before the fault, so that the last batch of the log holds an acknowledged one. A load then reads
//! and writes while the cluster heals. Nothing does an operator's work: a node that exits or refuses to start fails the run.
//!
//! The node is running or killed, or the whole cluster is down and then starts in a random order. Nine faults in ten hit bytes
//! in use: a header, any batch, or the last batch. The first round that fails leaves the directories for inspection.

mod fault;
mod files;
mod redundancy;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use self::fault::{Fault, Moment};
use self::redundancy::{Inspector, SegmentCopies};
use super::kept::give_directories;
use super::trial::{Tolerance, Trial};
use crate::session::cluster::{Finding, StageResult, fail};
use crate::session::judge::OperationKind;
use violet_measure::values::Random;

/// Fast enough for a scrub to cover these small logs within a round.
const SCRUB: &str = "scrub-mib-per-s=128";
/// The settings of the default mode.
pub const DEFAULT: &[&str] = &["durability=sync", SCRUB];
/// The settings of strict mode.
pub const STRICT: &[&str] = &["durability=sync", SCRUB, "consistency=strict"];
/// The settings of RAMCloud mode.
pub const BACKUPS: &[&str] = &["durability=sync", SCRUB, "replicas=1", "backups=2"];

const ROUNDS: usize = 50;
/// The keys that are written or removed right before a fault. The load leaves them alone, so it cannot hide their loss.
const LAST_KEYS: u64 = 8;
/// How long after a fault the files may lack a copy.
const RESTORED_MAX: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(300);
/// The longest pause between the starts of a cold start.
const STAGGER_MILLIS_MAX: usize = 300;

struct Run<'a> {
    trial: &'a mut Trial,
    everyone: Vec<usize>,
    directories: Vec<PathBuf>,
    inspector: Inspector,
    /// Separate from the trial's, whose number of draws depends on timing.
    random: Random,
}

/// Runs the scenario in the mode that the settings select.
pub fn run(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    if everyone.len() < 3 || trial.judge.keys.count < trial.busy() + LAST_KEYS {
        return Err(Finding::Skip(format!("needs at least 3 nodes and {} keys", 2 * LAST_KEYS)));
    }
    let directories = give_directories(trial, &everyone)?;
    let (inspector, random) = (Inspector::new(&trial.nodes, &directories), Random::new(trial.random.next()));
    trial.start_cluster(&everyone)?;
    trial.await_healed("at the start", &everyone);
    trial.fill()?;
    let mut run = Run { trial, everyone, directories, inspector, random };
    for round in 1..=run.trial.rounds_or(ROUNDS) {
        run.round(&format!("round {round}"))?;
        // Further damage could hit the last good copy, which proves nothing.
        if !run.trial.broken.is_empty() {
            return Ok(());
        }
    }
    run.restart_intact()
}

impl Run<'_> {
    fn round(&mut self, when: &str) -> StageResult {
        let fault = Fault::draw(&mut self.random, self.everyone.len());
        self.write_last_keys()?;
        let stopped = self.stop_for(&fault)?;
        let place = fault.locate(&self.directories[fault.victim])?;
        let segment = self.inspector.copies_of(&place.path);
        let damage = fault.apply(&place)?;
        self.trial.say(&format!("{when}: node {}, {}: {damage}", fault.victim, fault.moment.text()));
        let since = Instant::now();
        self.start(stopped)?;
        // Later batches would hide whether damage at the very end of a log is found.
        let traffic = fault.is_under_load.then(|| self.trial.load(&self.everyone)).transpose()?;
        self.trial.await_healed(when, &self.everyone);
        if let Some(traffic) = traffic {
            self.trial.end_load(traffic)?;
            self.trial.judge_load(when);
        }
        // Before the sweep, whose reads would repair what the cluster has to find by itself.
        self.await_redundancy(when, since, segment.as_ref())?;
        self.trial.sweep(when, &self.everyone, Instant::now(), Tolerance::None).map(drop)
    }

    fn write_last_keys(&mut self) -> StageResult {
        let choices = self.trial.judge.keys.count - self.trial.busy() - LAST_KEYS + 1;
        let first = self.trial.busy() + self.random.below(choices as usize) as u64;
        self.trial.write_until_acknowledged(&self.everyone, OperationKind::Put, first..first + LAST_KEYS)?;
        for number in first..first + LAST_KEYS {
            let operation = [OperationKind::Put, OperationKind::Remove][self.random.below(2)];
            self.trial.write_until_acknowledged(&self.everyone, operation, [number])?;
        }
        Ok(())
    }

    /// Returns the nodes that it has stopped.
    fn stop_for(&mut self, fault: &Fault) -> Result<Vec<usize>, Finding> {
        let stopped = match fault.moment {
            Moment::Running => Vec::new(),
            Moment::Killed => vec![fault.victim],
            Moment::AllKilled | Moment::AllTerminated => self.everyone.clone(),
        };
        if fault.moment == Moment::AllTerminated {
            self.trial.nodes.terminate_all(&stopped)?;
        } else {
            self.trial.nodes.kill(&stopped);
        }
        Ok(stopped)
    }

    /// Starts nodes in a random order.
    fn start(&mut self, mut stopped: Vec<usize>) -> StageResult {
        while !stopped.is_empty() {
            thread::sleep(Duration::from_millis(self.random.below(STAGGER_MILLIS_MAX) as u64));
            self.trial.nodes.start_again(stopped.swap_remove(self.random.below(stopped.len())))?;
        }
        Ok(())
    }

    fn await_redundancy(
        &mut self,
        when: &str,
        since: Instant,
        segment: Option<&SegmentCopies>,
    ) -> StageResult {
        loop {
            if let Some(dead) = self.trial.nodes.unexpected_exits().first() {
                return fail(format!("{when}: an operator is needed: {dead}"));
            }
            match self.inspector.check(segment) {
                Ok(()) => break,
                Err(why) if RESTORED_MAX < since.elapsed() => {
                    return fail(format!("{when}: redundancy was not restored: {why:#}"));
                }
                Err(_) => thread::sleep(POLL),
            }
        }
        let seconds = since.elapsed().as_secs_f64();
        self.trial.figure(format!("{when}: redundancy restored after"), seconds, "s");
        self.trial.say(&format!("{when}: all copies are on disk after {seconds:.1} s"));
        Ok(())
    }

    /// Shows that the healed files alone hold the data.
    fn restart_intact(&mut self) -> StageResult {
        self.trial.nodes.kill(&self.everyone);
        self.start(self.everyone.clone())?;
        self.trial.await_healed("at the end", &self.everyone);
        self.trial.final_sweep(&self.everyone).map(drop)
    }
}
