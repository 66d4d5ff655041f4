//! The state of a running scenario: its nodes, keys, loads and results so far.
//!
//! A scenario is a sequence of faults and assertions, called claims. A failed claim is recorded and the scenario
//! continues where that makes sense, so that one run shows all failures. A [`Finding`] ends it early.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use violet_client::{Format, Status};

use super::EndureArguments;
use super::network::Network;
use crate::servers::health::{Account, HealthPoller, Holders};
use crate::servers::nodes::Nodes;
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::sweep::{self, Swept, Task};
use crate::session::judge::traffic::{Kind, Traffic};
use crate::session::judge::writes::{self, Via};
use crate::session::judge::{Judge, KeySet, OperationKind};
use violet_measure::load::Plan;
use violet_measure::load::course_policy;
use violet_measure::report::Progress;
use violet_measure::tally::{Tally, TallyRecord};
use violet_measure::values::{Random, Sizes};

/// The time after a fault within which every node must return correct values.
pub const CONVERGED_MAX: Duration = Duration::from_secs(60);
/// The shorter convergence timeout once the scenario has already failed: waiting does not bring lost data back.
const CONVERGED_MAX_BROKEN: Duration = Duration::from_secs(10);
/// How long the cluster may take to heal.
const HEALED_MAX: Duration = Duration::from_secs(180);
const HEALED_MAX_BROKEN: Duration = Duration::from_secs(20);
/// How long the members may take to find each other at the start.
const START_MAX: Duration = Duration::from_secs(30);
/// How often the start-up wait checks whether a node has exited.
const START_POLL: Duration = Duration::from_secs(1);
/// Clients of the ordinary load, and how long each rests between requests.
const LOAD_CLIENTS: usize = 8;
const LOAD_REST: Duration = Duration::from_millis(5);
/// Of the keys that the load does not write, one in this many is removed at the start.
const REMOVED_ONE_IN: u64 = 5;
/// The attempts that [`Trial::write_until_acknowledged`] makes to get each write acknowledged.
const FILL_ROUNDS_MAX: usize = 5;

/// Which wrong reads a sweep tolerates, for faults that exceed the guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tolerance {
    /// Nothing: no answer may be wrong, not even for a while.
    None,
    /// Wrong answers, if they become right in time.
    Delay,
}

/// A measured figure, in the order of the report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figure {
    name: String,
    value: f64,
    unit: String,
}

impl Figure {
    /// The value in seconds, if this figure is a convergence time.
    pub fn converged_after(&self) -> Option<f64> {
        self.name.ends_with("converged after").then_some(self.value)
    }
}

/// A scenario under way.
pub struct Trial {
    /// The node processes.
    pub nodes: Nodes,
    /// The nodes' emulated network; `None` on loopback.
    pub network: Option<Network>,
    /// The keys, what was done to them, and what the load saw.
    pub judge: Arc<Judge>,
    /// The scenario's random generator.
    pub random: Random,
    /// The options of the `endure` command.
    pub options: EndureArguments,
    /// Claims that did not hold.
    pub broken: Vec<String>,
    /// What was measured.
    pub figures: Vec<Figure>,
    /// What the loads counted.
    pub loads: Vec<TallyRecord>,
    /// Notes that do not affect the verdict.
    pub remarks: Vec<String>,
    format: Format,
    servers: Vec<SocketAddr>,
    poller: HealthPoller,
    progress: Progress,
    started: Instant,
    /// The ordinary load writes only the keys `0..busy`.
    busy: u64,
}

impl Trial {
    /// Prepares a scenario, without starting nodes or writing keys.
    ///
    /// # Errors
    /// The health poller's client cannot be created.
    pub fn new(
        nodes: Nodes,
        network: Option<Network>,
        options: &EndureArguments,
        seed: u64,
        key_count: u64,
    ) -> Result<Self> {
        let format = options.run.format.map_or(Format::Protobuf, Format::from);
        let servers = nodes.addresses();
        let mut random = Random::new(seed);
        let keys = KeySet::drawn(&mut random, key_count, Sizes::UpTo(1_000));
        Ok(Self {
            poller: HealthPoller::new(&servers, format)?,
            nodes,
            network,
            judge: Arc::new(Judge::new(keys, format)),
            random,
            options: options.clone(),
            broken: Vec::new(),
            figures: Vec::new(),
            loads: Vec::new(),
            remarks: Vec::new(),
            format,
            servers,
            progress: Progress::begin(),
            started: Instant::now(),
            busy: (key_count / 3).max(LOAD_CLIENTS as u64),
        })
    }

    /// Chooses other value sizes. No key may have been written yet.
    pub fn set_sizes(&mut self, sizes: Sizes) {
        let keys = KeySet::drawn(&mut self.random, self.judge.keys.count, sizes);
        self.judge = Arc::new(Judge::new(keys, self.format));
    }

    /// Prints a line with the time.
    pub fn say(&mut self, text: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        self.progress.line(&format!("{seconds:>7.1} s  {text}"));
    }

    /// Prints and records a failed assertion. The scenario continues.
    pub fn break_claim(&mut self, text: impl Into<String>) {
        let text = text.into();
        self.say(&format!("BROKEN: {text}"));
        self.broken.push(text);
    }

    /// Asserts `holds`. If it is false, records the failure that `otherwise` describes.
    pub fn claim(&mut self, holds: bool, otherwise: impl FnOnce() -> String) {
        if !holds {
            self.break_claim(otherwise());
        }
    }

    /// Notes a figure.
    pub fn figure(&mut self, name: impl Into<String>, value: f64, unit: &str) {
        self.figures.push(Figure { name: name.into(), value, unit: unit.to_owned() });
    }

    /// Notes a remark.
    pub fn remark(&mut self, text: impl Into<String>) {
        let text = text.into();
        self.say(&text);
        self.remarks.push(text);
    }

    /// Changes the links of the network, which the scenario must have.
    ///
    /// # Errors
    /// The scenario has no emulated network, or its router has exited.
    pub fn change_network(&self, command: &str) -> StageResult {
        let network = self.network.as_ref().context("this scenario has no emulated network")?;
        Ok(network.change(command)?)
    }

    /// The value of `--seconds`, or else the scenario's default `own`.
    pub fn seconds_or(&self, own: u64) -> Duration {
        Duration::from_secs(self.options.seconds.unwrap_or(own))
    }

    /// The value of `--rounds`, or else the scenario's default `own`.
    pub fn rounds_or(&self, own: usize) -> usize {
        self.options.rounds.unwrap_or(own)
    }

    /// The addresses of these nodes.
    pub fn addresses(&self, nodes: &[usize]) -> Vec<SocketAddr> {
        nodes.iter().map(|&node| self.servers[node]).collect()
    }

    /// All nodes in a random order.
    pub fn shuffled(&mut self, nodes: &[usize]) -> Vec<usize> {
        let mut shuffled = nodes.to_vec();
        for index in (1..shuffled.len()).rev() {
            shuffled.swap(index, self.random.below(index + 1));
        }
        shuffled
    }

    /// Starts `nodes` with a common member list, and waits until each reports all of them as members.
    pub fn start_cluster(&mut self, nodes: &[usize]) -> Result<(), Finding> {
        for &node in nodes {
            self.nodes.start(node, nodes)?;
        }
        let since = Instant::now();
        while let Err(why) = self.poller.await_counts(&self.addresses(nodes), START_POLL) {
            let dead = self.nodes.unexpected_exits();
            if let Some(dead) = dead.first() {
                return Err(Finding::Undecided(format!("the cluster did not start: {dead}")));
            }
            if START_MAX < since.elapsed() {
                return Err(Finding::Undecided(format!("the cluster did not start: {why:#}")));
            }
        }
        let counted = since.elapsed();
        self.say(&format!("{} nodes formed a cluster in {:.1} s", nodes.len(), counted.as_secs_f64()));
        Ok(())
    }

    /// Writes every key once and removes some of those that the load leaves alone.
    pub fn fill(&mut self) -> Result<(), Finding> {
        let count = self.judge.keys.count;
        let via = self.nodes.running();
        let since = Instant::now();
        self.write_until_acknowledged(&via, OperationKind::Put, 0..count)?;
        let removed = (self.busy..count).filter(|number| number % REMOVED_ONE_IN == 0);
        self.write_until_acknowledged(&via, OperationKind::Remove, removed)?;
        self.say(&format!("{count} keys written, some removed, in {:.1} s", since.elapsed().as_secs_f64()));
        Ok(())
    }

    /// Applies `operation` to each key, repeating unacknowledged writes for up to [`FILL_ROUNDS_MAX`] rounds.
    pub fn write_until_acknowledged(
        &mut self,
        via: &[usize],
        operation: OperationKind,
        numbers: impl IntoIterator<Item = u64>,
    ) -> Result<(), Finding> {
        let mut left = self.write_once(via, operation, numbers)?;
        for _ in 1..FILL_ROUNDS_MAX {
            left = self.write_once(via, operation, left)?;
            if left.is_empty() {
                return Ok(());
            }
        }
        Err(Finding::Undecided(format!(
            "{} keys were not acknowledged in {FILL_ROUNDS_MAX} rounds",
            left.len()
        )))
    }

    /// Applies `operation` once to each key, and returns the unacknowledged keys.
    pub fn write_once(
        &mut self,
        via: &[usize],
        operation: OperationKind,
        numbers: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<u64>, Finding> {
        Ok(self.refusals(via, operation, numbers)?.into_iter().map(|(number, _)| number).collect())
    }

    /// Like [`Self::write_once`], and also returns each key's reply status, or `None` for a timeout.
    pub fn refusals(
        &mut self,
        via: &[usize],
        operation: OperationKind,
        numbers: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<(u64, Option<Status>)>, Finding> {
        let via = Via { servers: &self.servers, format: self.format, nodes: via };
        writes::write_once(&via, &self.judge, &mut self.random, operation, numbers).map_err(Finding::from)
    }

    fn plan(&self, seed: u64) -> Plan {
        Plan {
            servers: self.servers.clone(),
            format: self.format,
            waits: course_policy(self.format).waits,
            clients: 0,
            rest: Duration::ZERO,
            window: None,
            overload_restarts_max: 10,
            redraw_server: false,
            seed,
        }
    }

    /// Starts the ordinary background load through the nodes `via`.
    pub fn load(&mut self, via: &[usize]) -> Result<Traffic, Finding> {
        let kind = Kind {
            clients: LOAD_CLIENTS,
            rest: LOAD_REST,
            numbers: 0..self.busy,
            more: 0..0,
            removes: true,
            via: via.to_vec(),
            split: None,
            seed: self.random.next(),
        };
        self.load_of(&kind)
    }

    /// Starts a background load with custom parameters.
    pub fn load_of(&mut self, kind: &Kind) -> Result<Traffic, Finding> {
        Traffic::start(self.plan(kind.seed), &self.judge, kind).map_err(Finding::from)
    }

    /// The number of keys, from key 0 on, that the ordinary load writes.
    pub fn busy(&self) -> u64 {
        self.busy
    }

    /// Stops a load and notes its figures.
    pub fn end_load(&mut self, traffic: Traffic) -> Result<Tally, Finding> {
        let tally = traffic.stop()?;
        self.say(&format!(
            "load: {:.0} requests/s, {} total, {} unanswered, errors by code {:?}, p99 {:.1} ms, max {:.0} ms",
            tally.throughput(),
            tally.counts().sent,
            tally.counts().timed_out,
            tally.errors(self.format),
            tally.latency_ms(99.0),
            tally.latency_ms(100.0),
        ));
        self.loads.push(TallyRecord::of(&tally, self.format));
        Ok(tally)
    }

    /// Judges what the load's own reads have found since the last time.
    pub fn judge_load(&mut self, when: &str) {
        let seen = std::mem::take(&mut *self.judge.seen());
        if let Some(faults) = seen.fault_text() {
            self.break_claim(format!("{when}: {faults}"));
        }
        if 0 < seen.doubtful_removals {
            self.remark(format!(
                "{when}: {} REMOVEs did not find an acknowledged key (possible after a retry)",
                seen.doubtful_removals
            ));
        }
        self.figure(format!("{when}: reads right"), seen.right as f64, "reads");
    }

    /// Keeps half of the keys that the load does not write unread until [`Self::final_sweep`], to rule out read repair.
    pub fn leave_some_unread(&mut self) {
        let count = self.judge.keys.count;
        self.judge.leave_unread(count - (count - self.busy) / 2);
    }

    /// Verifies all keys through `via`, including those that were kept unread.
    pub fn final_sweep(&mut self, via: &[usize]) -> Result<Swept, Finding> {
        let count = self.judge.keys.count;
        self.judge.leave_unread(count);
        self.sweep("at the end", via, Instant::now(), Tolerance::None)
    }

    /// Waits until each of `nodes` reports `nodes.len()` members, and returns the time taken. A timeout breaks a claim.
    pub fn await_counts(&mut self, when: &str, nodes: &[usize], limit: Duration) -> Duration {
        match self.poller.await_counts(&self.addresses(nodes), limit) {
            Ok(took) => {
                let (count, seconds) = (nodes.len(), took.as_secs_f64());
                self.figure(format!("{when}: counts right after"), seconds, "s");
                self.say(&format!("{when}: all {count} nodes report {count} members after {seconds:.1} s"));
                took
            }
            Err(why) => {
                self.break_claim(format!("{when}: member counts: {why:#}"));
                limit
            }
        }
    }

    /// Waits until `nodes` report the right member count and have nothing left to repair. A timeout breaks a claim.
    pub fn await_healed(&mut self, when: &str, nodes: &[usize]) {
        let counted = self.await_counts(when, nodes, CONVERGED_MAX);
        let limit = if self.broken.is_empty() { HEALED_MAX } else { HEALED_MAX_BROKEN };
        match self.poller.await_healed(&self.addresses(nodes), limit) {
            Ok(took) => {
                self.figure(format!("{when}: healed after"), (counted + took).as_secs_f64(), "s");
                self.say(&format!("{when}: repair finished {:.1} s later", took.as_secs_f64()));
            }
            Err(why) => self.break_claim(format!("{when}: repair did not finish: {why:#}")),
        }
    }

    /// The keys that a node is a replica of, as it says itself.
    ///
    /// # Errors
    /// The node does not answer the replica lookup, which only Violet supports.
    pub fn keys_of(&mut self, node: usize) -> Result<BTreeSet<u64>, Finding> {
        let holders = self.holders(&[node])?;
        let numbered = (0..).zip(holders);
        let its = numbered.filter(|(_, holders)| holders.replicas.contains(&self.servers[node]));
        Ok(its.map(|(number, _)| number).collect())
    }

    /// The holders of each key. Lookups rotate through `via`, to expose a node with a different view.
    ///
    /// # Errors
    /// A node does not answer the replica lookup, which only Violet supports.
    pub fn holders(&mut self, via: &[usize]) -> Result<Vec<Holders>, Finding> {
        let (keys, addresses) = (self.judge.keys, self.addresses(via));
        let ask = |(number, &address): (u64, &SocketAddr)| {
            let holders = self.poller.holders(address, keys.key(number));
            holders
                .ok_or_else(|| Finding::Undecided(format!("{address} does not report the replicas of a key")))
        };
        (0..keys.count).zip(addresses.iter().cycle()).map(ask).collect()
    }

    /// The statistics of each of `nodes`; `None` for a node without a valid reply.
    pub fn accounts(&mut self, nodes: &[usize]) -> Vec<Option<Account>> {
        let addresses = self.addresses(nodes);
        self.poller.accounts(&addresses)
    }

    /// Reads all readable keys through `via` until they are correct. Missing the deadline breaks a claim, and so does a
    /// transient wrong reply unless `tolerance` allows it.
    pub fn sweep(
        &mut self,
        when: &str,
        via: &[usize],
        since: Instant,
        tolerance: Tolerance,
    ) -> Result<Swept, Finding> {
        let limit = if self.broken.is_empty() { CONVERGED_MAX } else { CONVERGED_MAX_BROKEN };
        let task = Task {
            servers: &self.servers,
            format: self.format,
            via,
            since,
            // Allow some time even if healing overran the limit, to tell late convergence from data loss.
            limit: limit.max(since.elapsed() + CONVERGED_MAX_BROKEN),
        };
        let swept = sweep::until_right(&task, &self.judge)?;
        self.report_sweep(when, &swept, limit, tolerance);
        let lost: BTreeSet<u64> = swept.lasting.faults.keys.values().flatten().copied().collect();
        if !lost.is_empty() {
            self.figure(format!("{when}: keys lost or wrong for good"), lost.len() as f64, "keys");
            self.rewrite_lost_keys(&lost, via)?;
        }
        Ok(swept)
    }

    /// Rewrites lost keys, so that later rounds do not report them again and have as many keys to lose.
    fn rewrite_lost_keys(&mut self, lost: &BTreeSet<u64>, via: &[usize]) -> StageResult {
        self.judge.excuse_loss(lost.iter().copied());
        let refused = self.write_once(via, OperationKind::Put, lost.iter().copied())?;
        self.say(&format!("rewrote {} keys; {} writes were refused", lost.len(), refused.len()));
        Ok(())
    }

    fn report_sweep(&mut self, when: &str, swept: &Swept, limit: Duration, tolerance: Tolerance) {
        match swept.converged_after {
            Some(after) => {
                self.figure(format!("{when}: converged after"), after.as_secs_f64(), "s");
                self.say(&format!(
                    "{when}: converged after {:.1} s ({} reads)",
                    after.as_secs_f64(),
                    swept.reads
                ));
                self.claim(after <= CONVERGED_MAX, || {
                    format!("{when}: convergence was too slow: {:.1} s", after.as_secs_f64())
                });
            }
            None => {
                let faults = swept.lasting.fault_text().unwrap_or_else(|| "no wrong value".to_owned());
                let text = format!(
                    "{when}: did not converge within {} s: {faults}; {} reads returned no value",
                    limit.as_secs(),
                    swept.lasting.without_value()
                );
                self.break_claim(text);
            }
        }
        if let Some(faults) = swept.seen.fault_text().filter(|_| swept.converged_after.is_some()) {
            let text = format!("{when}: wrong replies before convergence: {faults}");
            match tolerance {
                Tolerance::None => self.break_claim(text),
                Tolerance::Delay => self.remark(text),
            }
        }
    }

    /// Breaks a claim for each node that exited unexpectedly.
    pub fn check_processes(&mut self) {
        for dead in self.nodes.unexpected_exits() {
            self.break_claim(dead);
        }
    }
}
