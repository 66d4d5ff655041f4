//! The history checker: a regular register, at-most-once, a total order of mutations, and durability.
//!
//! Invariant: every run gets the same checks, those of docs/internals/failure-model.md. A request escapes one only
//! through a named [`Exemption`], and is then counted. [`crate::checks::convergence`] checks the final state of the
//! nodes.
//!
//! A run of the default mode must meet these requirements:
//!
//! - Regular register: a GET returns the last acknowledged write or a concurrent one.
//! - At-most-once: a retry does not take effect again, and gets the same reply.
//! - Finality: a write that was refused for lack of space has no effect.
//! - Total order: one order of the mutations explains the status of every REMOVE, and every GET that overlaps no
//!   mutation.
//! - Durability: final reads return the last write that still has a copy.
//! - Convergence: when all nodes report `settled`, every key has all its copies.
//! - Item commands: one order of a key's commands explains their replies. A read that overlaps a write may see either
//!   state.
//! - Expiry: an item lives for its last TTL, and is neither served nor renewed 150 ms later. Both bounds widen by the
//!   RTT and the run's clock error.
//! - Siblings: a value stays until a writer who has read it replaces it, and then stays away.
//! - Flush and eviction: no GET returns a write that was acknowledged before an acknowledged `flush_all`. Only records
//!   below the cluster's own floor may be missing, and no older value takes their place.
//! - Snapshots: one that completes holds each key's newest write acknowledged before it began, or a later one, unless
//!   that write was lost or only nodes that took no part held it.
//!
//! No node may panic, and no read may return a value that was never written. No node may address a frame to itself,
//! except on an address that another member had before.

mod exemptions;
mod order;
mod register;
mod story;
pub mod strict;
#[cfg(test)]
mod tests;
pub mod verbs;

pub use exemptions::Exemption;
pub use story::{name_of, tell};

use crate::checks::history::{Action, History, Op, OpId, Seen};
use crate::checks::oracle::UsageTotals;
use crate::faults::fault_log::Window;
use crate::world::host::Host;
use exemptions::Exemptions;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use violet_base::config::{Config, MinorityItems, WhenFull, WriteRule};
use violet_base::time::{Duration, Instant};

/// A request executes at most this long after its last datagram: the nodes' timeouts plus network delay.
pub const EFFECT_WITHIN: Duration = Duration::from_millis(6_500);
/// The claim that an "out of space" reply is final.
pub const REFUSAL_IS_FINAL: &str = "a refused write has no effect";
/// A report shows this many requests before and after each one that matters.
const SHOWN_AROUND: usize = 8;

/// The parameters of the consistency model.
#[derive(Clone, Copy, Debug)]
pub struct Model {
    /// The number of machines.
    pub nodes: usize,
    /// Both `write-rule` and `read-rule` are `quorum`.
    pub is_quorum: bool,
    /// The settings and releases of all nodes give items their guard.
    pub has_guard: bool,
    /// The longest RTT.
    pub round_trip: Duration,
    /// A minority fences itself after a partition that is longer than this.
    pub isolation_noticed_after: Duration,
    /// The deadline for recovery from partitions and pauses. Separate clusters need only merge before the final reads.
    pub recovered_by: Instant,
    /// The first of the reads after convergence.
    pub final_reads_from: OpId,
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee.
    pub claim: &'static str,
    /// What happened, with the key's history.
    pub story: String,
}

/// How many requests a check covered.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    checked: usize,
    exempt: BTreeMap<Exemption, usize>,
}

impl Coverage {
    fn count(&mut self, exemption: Option<Exemption>) {
        match exemption {
            Some(exemption) => *self.exempt.entry(exemption).or_default() += 1,
            None => self.checked += 1,
        }
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.checked += other.checked;
        for (exemption, count) in &other.exempt {
            *self.exempt.entry(*exemption).or_default() += count;
        }
    }
}

impl Display for Coverage {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let exempt: usize = self.exempt.values().sum();
        write!(f, "{} checked, {exempt} exempt", self.checked)?;
        let percent = |count: usize| 100.0 * count as f64 / (self.checked + exempt) as f64;
        let reasons: Vec<String> = self
            .exempt
            .iter()
            .map(|(it, count)| format!("{count} {} {:.2}%", it.name(), percent(*count)))
            .collect();
        if reasons.is_empty() { Ok(()) } else { write!(f, " ({})", reasons.join(", ")) }
    }
}

/// The result of checking one run.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Failed checks.
    pub violations: Vec<Violation>,
    /// Requests.
    pub ops: usize,
    /// Requests that timed out.
    pub unanswered: usize,
    /// Answered GETs. One is exempt if it was allowed to miss the latest write, whether or not it did.
    pub reads: Coverage,
    /// Answered REMOVEs.
    pub statuses: Coverage,
    /// Mutations that were sent or delivered more than once.
    pub retries: Coverage,
    /// The same for item commands, sibling reads and reads of flushed keys, by name.
    pub verbs: BTreeMap<&'static str, Coverage>,
    /// How often a cache has evicted.
    pub evictions: usize,
    /// For each stale read, exempt or not, the age of the write that it missed.
    pub staleness: Vec<Duration>,
    /// Acknowledged writes that lost all their copies.
    pub lost_writes: usize,
    /// Keys for which the search for an order gave up.
    pub undecided: usize,
    /// Snapshots that were completed and checked.
    pub snapshots: usize,
    /// Pruned values that were checked.
    pub pruned: usize,
    /// Reads that the oracle of scripts has checked.
    pub script_reads: usize,
    /// The exceptions that those have needed.
    pub exceptions: UsageTotals,
    /// In a strict run, how often the operator accepted a loss.
    pub recoveries: Option<usize>,
}

/// Whether these settings give items their guard in the default mode.
#[must_use]
pub fn guards_items(config: &Config) -> bool {
    config.write_rule == WriteRule::AllLive
        && config.minority_items == MinorityItems::Refuse
        && config.when_full != WhenFull::Evict
}

/// Checks a history. The hosts only add detail to the reports.
#[must_use]
pub fn check(history: &History, hosts: &[Host], model: &Model) -> Findings {
    let exemptions = Exemptions { faults: &history.faults, model };
    let mut findings = Findings { ops: history.ops.len(), ..Findings::default() };
    let mut of_key: Vec<Vec<OpId>> = vec![Vec::new(); history.keys.len()];
    let (mut wipes, mut retries) = (Vec::new(), vec![None; history.ops.len()]);
    for (id, op) in history.ops.iter().enumerate() {
        of_key.get_mut(op.key).unwrap_or(&mut wipes).push(id);
        findings.unanswered += usize::from(op.seen == Seen::Nothing);
        findings.lost_writes += usize::from(op.is_lost());
        if op.key < history.keys.len() && op.is_mutation() && 1 < op.copies + op.abandoned_ids {
            retries[id] = exemptions.of_retry(op);
            findings.retries.count(retries[id]);
        }
    }
    let (wipes, retries, wipe_rounds) = (&wipes, &retries, &wipe_rounds(history, model.nodes));
    for (key, ops) in of_key.iter().enumerate() {
        let mutations = ops.iter().copied().filter(|id| history.ops[*id].is_mutation()).collect();
        let checker =
            KeyChecker { history, hosts, model, exemptions, key, mutations, wipes, wipe_rounds, retries };
        let violations = findings.violations.len();
        ops.iter().for_each(|id| checker.check_reply(*id, &mut findings));
        // The search would only report the same anomaly again.
        if findings.violations.len() == violations {
            checker.check_order(ops, &mut findings);
        }
    }
    findings
}

/// The checks of one key.
struct KeyChecker<'a> {
    history: &'a History,
    hosts: &'a [Host],
    model: &'a Model,
    exemptions: Exemptions<'a>,
    key: usize,
    /// Its PUTs and REMOVEs, in the order of their start.
    mutations: Vec<OpId>,
    wipes: &'a [OpId],
    wipe_rounds: &'a [(Instant, Instant)],
    /// For each request of the history, why it may execute more than once.
    retries: &'a [Option<Exemption>],
}

impl KeyChecker<'_> {
    fn op(&self, id: OpId) -> &Op {
        &self.history.ops[id]
    }

    /// When a mutation that executes once has no effect any more.
    fn first_end(&self, id: OpId) -> Instant {
        let op = self.op(id);
        if op.is_acknowledged() { op.window().until } else { op.last_sent + EFFECT_WITHIN }
    }

    fn acknowledged_before(&self, read: &Op) -> impl DoubleEndedIterator<Item = OpId> {
        let started = self.mutations.partition_point(|id| self.op(*id).invoked < read.invoked);
        let is_before = move |id: &OpId| self.op(*id).is_acknowledged() && self.first_end(*id) < read.invoked;
        self.mutations[..started].iter().copied().filter(is_before)
    }

    fn is_wiped_between(&self, write: Option<OpId>, read: &Op) -> bool {
        let since = write.map_or(Instant::ZERO, |write| self.op(write).invoked);
        self.wipes
            .iter()
            .any(|id| since <= self.first_end(*id) && self.op(*id).invoked <= read.window().until)
    }

    /// Whether a request found nothing where the cluster had flushed or evicted a write.
    fn finds_dropped(&self, read: &Op, write: OpId) -> bool {
        read.seen == Seen::Missing && self.history.is_dropped(self.op(write), read.window().until)
    }

    /// Why a request need not reflect a write.
    fn exemption_from(&self, read: &Op, write: OpId) -> Option<Exemption> {
        let may_lose = || read.seen != Seen::Missing && self.history.may_lose_conflict(self.op(write));
        let is_wiped =
            || self.op(write).is_lost_by(read.window().until) && self.is_wiped_between(Some(write), read);
        let is_cache_miss = || {
            self.history.is_cache
                && (&read.action, &read.seen) == (&Action::Get, &Seen::Missing)
                && self.exemptions.is_unserved(read)
        };
        self.exemptions
            .of_read(read, self.op(write))
            .or_else(|| is_cache_miss().then_some(Exemption::CopiesUnavailable))
            .or_else(|| is_wiped().then_some(Exemption::Wipeout))
            .or_else(|| may_lose().then_some(Exemption::LostConflict))
    }

    /// Records a violation, once per key and guarantee.
    fn report(&self, findings: &mut Findings, claim: &'static str, focus: &[OpId], what: &str) {
        let prefix = format!("key {}: ", name_of(self.history, self.key));
        if !findings.violations.iter().any(|old| old.claim == claim && old.story.starts_with(&prefix)) {
            let story = format!("{prefix}{what}\n{}", tell(self.history, self.hosts, self.key, focus));
            findings.violations.push(Violation { claim, story });
        }
    }

    fn check_reply(&self, id: OpId, findings: &mut Findings) {
        const WRITTEN: &str = "reads return only written values";
        let op = self.op(id);
        match op.seen {
            Seen::Invented(ref what) => {
                self.report(findings, WRITTEN, &[id], &format!("op {id} read {what}"))
            }
            Seen::Found(put) if op.window().until < self.op(put).invoked => {
                self.report(
                    findings,
                    WRITTEN,
                    &[id, put],
                    &format!("op {id} read what op {put} wrote later"),
                );
            }
            Seen::Found(put) if self.op(put).is_out_of_space() && self.retries[put].is_none() => {
                self.report(
                    findings,
                    REFUSAL_IS_FINAL,
                    &[put, id],
                    &format!("op {id} read what op {put} was refused"),
                );
            }
            Seen::Found(put) => {
                self.check_wiped(id, put, findings);
                self.check_flushed(id, put, findings);
                self.check_read(id, findings);
            }
            Seen::Missing if !op.is_mutation() => {
                let latest = self.acknowledged_before(op).next_back();
                if let Some(put) = latest.filter(|write| self.op(*write).action != Action::Remove) {
                    self.check_flushed(id, put, findings);
                }
                self.check_read(id, findings);
            }
            Seen::Done => self.check_replicated(id, findings),
            Seen::Missing | Seen::Nothing | Seen::Refused(_) => {}
        }
        if let Some(replies) =
            self.history.conflicting_replies.get(&id).filter(|_| self.exemptions.of_replies(op).is_none())
        {
            self.report(findings, "retries get the same reply", &[id], replies);
        }
    }

    fn check_wiped(&self, read: OpId, put: OpId, findings: &mut Findings) {
        let (written, invoked) = (self.first_end(put), self.op(read).invoked);
        // A cache refreshes a record by writing it again, which can carry it past the WIPEOUTs of one node after another.
        let is_refreshed = |during: Window| {
            let is_hit = |op: &Op| op.seen == Seen::Found(put) && op.window().overlaps(during);
            let is_unanswered = |op: &Op| {
                op.key == self.key
                    && op.action == Action::Get
                    && op.seen == Seen::Nothing
                    && op.window().overlaps(during)
            };
            // The reply to a late retry is not recorded.
            let is_late_read = |op: &Op| {
                let sent = Window { since: op.last_sent, until: op.last_sent + self.model.round_trip };
                op.key == self.key
                    && op.action == Action::Get
                    && op.window().until < sent.since
                    && sent.overlaps(during)
            };
            // A read that overlaps a later write does not record the version.
            self.op(read).version.map_or(self.history.is_cache, |it| self.op(put).version < Some(it))
                && self.history.ops.iter().any(|op| is_hit(op) || is_unanswered(op) || is_late_read(op))
        };
        let is_wiped = self.wipe_rounds.iter().any(|&(since, until)| {
            written < since && until < invoked && !is_refreshed(Window { since, until })
        });
        if is_wiped && self.retries[put].is_none() {
            let what = format!("op {read} read what op {put} wrote before all nodes were wiped");
            self.report(findings, "wiped data does not reappear", &[put, read], &what);
        }
    }

    /// Checks a read that would return this PUT if there had been no flush.
    fn check_flushed(&self, id: OpId, put: OpId, findings: &mut Findings) {
        let read = self.op(id);
        let mut flushes =
            self.history.floors.flushes.iter().filter(|it| it.is_acknowledged).map(|it| it.window);
        let Some(flush) = flushes.find(|it| self.first_end(put) < it.since && it.until < read.invoked) else {
            return;
        };
        let exemption = self.retries[put].or_else(|| self.exemptions.of_flush(self.op(put), flush, read));
        findings.verbs.entry("reads of flushed keys").or_default().count(exemption);
        if exemption.is_none() && read.seen != Seen::Missing {
            let what = format!("op {id} read what op {put} wrote before a flush");
            self.report(findings, "flushed data does not reappear", &[put, id], &what);
        }
    }

    fn check_replicated(&self, id: OpId, findings: &mut Findings) {
        let op = self.op(id);
        if self.model.is_quorum
            || self.is_wiped_between(Some(id), op)
            || self.retries[id].is_some()
            || op.versions_seen() == 0
            || self.history.is_dropped(op, op.window().until)
        {
            return;
        }
        let lacks_it = |node: &&usize| {
            !op.holders.contains(node) && op.serving.as_ref().is_some_and(|serving| serving.contains(node))
        };
        if let Some(node) = op.replicas.iter().find(lacks_it)
            && !self.exemptions.may_skip_replicas(op)
        {
            let what = format!("op {id} was acknowledged, and n{node} did not have it");
            self.report(findings, "an acknowledged write is on all replicas", &[id], &what);
        }
    }
}

/// The start and end of each round of WIPEOUTs that reached all nodes.
fn wipe_rounds(history: &History, nodes: usize) -> Vec<(Instant, Instant)> {
    let mut rounds: BTreeMap<u64, (usize, Instant, Instant)> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| op.is_acknowledged()) {
        if let (Action::Wipe { round }, Some(returned)) = (&op.action, op.returned) {
            let (count, begun, ended) = rounds.entry(*round).or_insert((0, op.invoked, returned));
            (*count, *begun, *ended) = (*count + 1, (*begun).min(op.invoked), (*ended).max(returned));
        }
    }
    let complete = rounds.into_values().filter(|(count, ..)| *count == nodes);
    complete.map(|(_, begun, ended)| (begun, ended)).collect()
}
