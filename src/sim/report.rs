//! What is printed of many runs, and of one that failed.
//!
//! In the summary, a read counts as exempt if it was allowed to be stale, even if it was not. In a run that passes, all
//! `stale reads` are exempt; their times are the age of the missed write. `unanswered` requests timed out during a
//! fault, and a key has an `undecided order` if the search for one gave up. Datagrams are `blocked` by a network
//! partition and `lost` otherwise. Equal `trace` hashes mean identical runs.
//!
//! Scripts count an `exception` only for a read that would have failed without it.

pub mod record;
pub mod reproduction;
pub mod trace;

use crate::checks::checker::Coverage;
use crate::checks::oracle::UsageTotals;
use crate::command;
use crate::faults::Tally;
use crate::runs::swarm::{Options, Run};
use std::collections::BTreeMap;
use std::fmt::Write;
use violet_base::sorted::CompactSort;
use violet_base::time::Duration;
use violet_link::{Cause, Counts};

/// Stories of one failed run that are printed.
const STORIES_MAX: usize = 3;

/// The sum of many runs.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Runs.
    pub runs: u64,
    /// Runs that broke a claim.
    pub failed: u64,
    scripts: u64,
    ops: usize,
    unanswered: usize,
    reads: Coverage,
    statuses: Coverage,
    retries: Coverage,
    verbs: BTreeMap<&'static str, Coverage>,
    /// The number of runs with each feature.
    features: BTreeMap<&'static str, u64>,
    evictions: usize,
    oversized: u64,
    staleness: Vec<Duration>,
    lost_writes: usize,
    undecided: usize,
    snapshots: usize,
    pruned: usize,
    script_reads: usize,
    exceptions: UsageTotals,
    recoveries: Option<usize>,
    counts: Counts,
    tally: Tally,
    datagrams: u64,
    simulated: Duration,
    rested_after_max: Duration,
    trace_hash: u64,
}

impl Summary {
    /// Takes in the next run.
    pub fn add(&mut self, run: &Run) {
        let findings = &run.findings;
        self.runs += 1;
        self.failed += u64::from(!findings.violations.is_empty());
        self.scripts += u64::from(run.profile.is_scripted());
        self.ops += findings.ops;
        self.unanswered += findings.unanswered;
        self.reads.add(&findings.reads);
        self.statuses.add(&findings.statuses);
        self.retries.add(&findings.retries);
        findings.verbs.iter().for_each(|(name, coverage)| self.verbs.entry(name).or_default().add(coverage));
        run.features.names().into_iter().for_each(|name| *self.features.entry(name).or_default() += 1);
        self.evictions += findings.evictions;
        self.oversized += run.oversized;
        self.staleness.extend_from_slice(&findings.staleness);
        self.lost_writes += findings.lost_writes;
        self.undecided += findings.undecided;
        self.snapshots += findings.snapshots;
        self.pruned += findings.pruned;
        self.script_reads += findings.script_reads;
        self.exceptions.add(&findings.exceptions);
        self.recoveries =
            findings.recoveries.map(|count| count + self.recoveries.unwrap_or(0)).or(self.recoveries);
        self.counts.add(&run.counts);
        self.tally.pauses += run.tally.pauses;
        self.tally.crashes += run.tally.crashes;
        self.tally.power_cuts += run.tally.power_cuts;
        self.tally.disks_lost += run.tally.disks_lost;
        self.tally.starved += run.tally.starved;
        self.tally.burdened += run.tally.burdened;
        self.tally.splits += run.tally.splits;
        self.tally.joins += run.tally.joins;
        self.tally.leaves += run.tally.leaves;
        self.datagrams += run.datagrams;
        self.simulated += run.simulated;
        self.rested_after_max = self.rested_after_max.max(run.rested_after);
        self.trace_hash = self.trace_hash.rotate_left(7) ^ run.trace_hash;
    }

    /// Virtual time.
    #[must_use]
    pub fn simulated(&self) -> Duration {
        self.simulated
    }

    /// How many reads were stale, and by how much.
    fn staleness_text(&self) -> String {
        let mut ages = self.staleness.clone();
        ages.compact_sort();
        let at = |percent: usize| {
            let place = (ages.len() * percent).div_ceil(100).saturating_sub(1);
            ages.get(place).copied().unwrap_or_default().as_secs_f64()
        };
        format!("{} stale reads (p50 {:.3} s, p90 {:.3} s, max {:.3} s)", ages.len(), at(50), at(90), at(100))
    }

    /// The summary as text.
    #[must_use]
    pub fn text(&self) -> String {
        let Self { reads, statuses, retries, oversized, snapshots, pruned, script_reads, exceptions, .. } =
            self;
        let Counts { sent, duplicated, reordered, corrupted, .. } = self.counts;
        let (lost, cut) = (self.counts.lost(Cause::Chance), self.counts.lost(Cause::Cut));
        let Tally { pauses, crashes, power_cuts, disks_lost, starved, burdened, splits, joins, leaves } =
            self.tally;
        let available = self.features.contains_key("available").then(|| {
            let Self { lost_writes, evictions, .. } = self;
            if self.scripts == self.runs {
                return format!("{evictions} evictions");
            }
            format!(
                "{}, {lost_writes} writes lost with all their copies, {evictions} evictions",
                self.staleness_text()
            )
        });
        let strict = self.recoveries.map(|recoveries| format!("{recoveries} recoveries by the operator"));
        let outcome = available.into_iter().chain(strict).collect::<Vec<_>>().join(", ");
        let features =
            self.features.iter().map(|(name, runs)| format!("{runs} {name}")).collect::<Vec<_>>().join(", ");
        let verbs: String =
            self.verbs.iter().map(|(name, coverage)| format!("{name}: {coverage}\n")).collect();
        // Scripts have their own checker, and would show only zeros here.
        let coverage = if self.scripts == self.runs {
            String::new()
        } else {
            format!("reads: {reads}\nREMOVE statuses: {statuses}\nretried writes: {retries}\n")
        };
        format!(
            "{} runs, {} failed\n\
             {} requests, {} unanswered\n\
             features: {features}\n\
             faults: {pauses} pauses, {crashes} crashes, {power_cuts} power cuts, {disks_lost} lost or damaged disks, {splits} network partitions, {starved} starved and {burdened} overloaded nodes, {joins} \
             joins, {leaves} leaves\n\
             network: {sent} datagrams sent, {lost} lost, {cut} blocked, {duplicated} duplicated, {reordered} \
             reordered, {corrupted} corrupted, {oversized} too large\n\
             {coverage}{verbs}snapshots: {snapshots} checked\n\
             reads in scripts: {script_reads} checked\n\
             {exceptions}pruned values: {pruned} checked\n\
             {outcome}, {} keys with undecided order\n\
             {} datagrams, {:.0} s of virtual time, converged within {:.2} s, trace {:016x}\n",
            self.runs,
            self.failed,
            self.ops,
            self.unanswered,
            self.undecided,
            self.datagrams,
            self.simulated.as_secs_f64(),
            self.rested_after_max.as_secs_f64(),
            self.trace_hash,
        )
    }
}

/// What is printed of a run that broke a claim.
#[must_use]
pub fn story_of(run: &Run, options: &Options) -> String {
    let violations = &run.findings.violations;
    let mut text = format!(
        "seed {} failed ({}, {} nodes): {} invariant violations\nfeatures: {}\nreproduce with: {}\n",
        run.seed,
        run.profile.name(),
        run.nodes,
        violations.len(),
        run.features.names().join(", "),
        command::repeating(run, options)
    );
    for violation in violations.iter().take(STORIES_MAX) {
        writeln!(text, "* {}: {}", violation.claim, violation.story)
            .expect("writing to a string cannot fail");
    }
    if !run.script.is_empty() {
        let title = if run.profile.is_scripted() {
            "script for `violet sim --script`"
        } else {
            "draft scenario, limited to the failing key"
        };
        write!(text, "{title}:\n{}", run.script).expect("writing to a string cannot fail");
    }
    text
}
