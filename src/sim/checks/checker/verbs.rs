//! The checker of the [verb load](crate::load::verbs): decides which rounds a fault exempts, and counts them.

mod items;
mod siblings;
#[cfg(test)]
mod tests;

use super::exemptions::Exemptions;
use super::story::faults_during;
use super::{EFFECT_WITHIN, Exemption, Findings, Model, Violation};
use crate::checks::history::{Action, History};
use crate::faults::fault_log::Window;
use crate::load::verbs::history::{Answer, Command, Copies, Form, KeyHistory, Kind, Round};

/// Checks every key, and adds the results to those of the plain keys.
pub fn check(keys: &[KeyHistory], history: &History, model: &Model, findings: &mut Findings) {
    let wipes = history.ops.iter().filter(|op| matches!(op.action, Action::Wipe { .. }));
    let wipes: Vec<_> = wipes
        .map(|op| op.window().extended(if op.is_acknowledged() { model.round_trip } else { EFFECT_WITHIN }))
        .collect();
    for key in keys {
        let exemptions = Exemptions { faults: &history.faults, model };
        let checker = KeyChecker { key, history, model, exemptions, wipes: &wipes };
        findings.ops += key.calls.len();
        findings.unanswered += key.calls.iter().filter(|call| call.answer == Answer::Unknown).count();
        let checked = match key.kind {
            Kind::Siblings => checker.check_siblings(findings),
            Kind::Lasting | Kind::Expiring | Kind::Counter | Kind::Appended => checker.check_item(findings),
        };
        if let Err((claim, round)) = checked {
            let since = key.rounds[round.saturating_sub(1)].window.since;
            let faults = faults_during(history, Window { since, ..key.rounds[round].window });
            findings
                .violations
                .push(Violation { claim, story: format!("{}, round {round}\n{key}{faults}", key.name) });
        }
    }
}

/// A broken guarantee, and the round that shows it.
type Anomaly = (&'static str, usize);

struct KeyChecker<'a> {
    key: &'a KeyHistory,
    history: &'a History,
    model: &'a Model,
    exemptions: Exemptions<'a>,
    /// When WIPEOUTs may have executed.
    wipes: &'a [Window],
}

impl KeyChecker<'_> {
    fn count(&self, call: usize, exemption: Option<Exemption>, findings: &mut Findings) {
        let name = match self.key.calls[call].command {
            _ if self.key.calls[call].answer == Answer::Unknown => return,
            _ if self.key.calls[call].answer == Answer::Refused => "refused writes",
            Command::Get if self.key.round_of(call).form == Form::Scan => "scans",
            Command::Append => "appends",
            Command::Get if self.key.kind == Kind::Siblings => "sibling reads",
            Command::Get => "item reads",
            Command::Add(_) | Command::Swap { .. } => "conditional writes",
            Command::Touch(_) => "touches",
            Command::Increment => "increments",
            Command::Set(_) | Command::Delete | Command::Merge { .. } => return,
        };
        findings.verbs.entry(name).or_default().count(exemption);
    }

    /// Whether a flush or an eviction of the cluster may have dropped a write by the end of a round.
    fn may_be_dropped(&self, write: usize, round: &Round) -> bool {
        self.key.round_of(write).version_time_min <= self.history.floors.at(round.window.until)
    }

    /// Whether a write was refused, and no other coordinator can have executed its retry.
    fn is_finally_refused(&self, call: usize) -> bool {
        let round = self.key.round_of(call);
        self.key.calls[call].answer == Answer::Refused
            && (self.history.is_strict || !self.exemptions.may_fail_over(round.nodes(), round.window))
    }

    /// Whether a command may take effect at any later time.
    fn is_unknown(&self, call: usize) -> bool {
        matches!(self.key.calls[call].answer, Answer::Unknown | Answer::Refused)
            && !self.is_finally_refused(call)
    }

    /// Why a round need not continue from the one before.
    fn exemption_of(&self, number: usize) -> Option<Exemption> {
        self.loss_before(number).or_else(|| self.fault_during(&self.key.rounds[number]))
    }

    /// What may have destroyed the key's state between the previous round and the end of this one.
    fn loss_before(&self, number: usize) -> Option<Exemption> {
        let (round, previous) = (&self.key.rounds[number], &self.key.rounds[number.saturating_sub(1)]);
        let between = Window { since: previous.window.since, ..round.window };
        if self.history.is_strict {
            let is_near = |at: &_| Window { since: *at, until: *at + EFFECT_WITHIN }.overlaps(between);
            return self.history.recoveries.iter().any(is_near).then_some(Exemption::CopiesLost);
        }
        let (holders, replicas) =
            (&previous.after.holders, [&previous.after.replicas[..], &round.before.replicas]);
        // If a round's write is lost before the round ends, `holders` are those of an older version.
        let is_running = |node: &usize| !self.exemptions.is_out(*node, Window::at(previous.window.since));
        let written: Vec<usize> = previous.before.replicas.iter().copied().filter(is_running).collect();
        let has_write = self.key.calls[previous.calls.clone()].iter().any(|it| it.command != Command::Get);
        let may_destroy =
            |holders| self.exemptions.may_destroy_all(holders, replicas, previous.window, round.window.until);
        if may_destroy(holders) || (has_write && !written.is_empty() && may_destroy(&written)) {
            return Some(Exemption::CopiesLost);
        }
        let life = Window { since: self.key.rounds[0].window.since, ..round.window };
        self.wipes.iter().any(|wipe| wipe.overlaps(life)).then_some(Exemption::Wipeout)
    }

    /// Whether a cache has answered a read of the round with a miss, while no replica served the key.
    fn is_cache_miss(&self, round: &Round) -> bool {
        let mut calls = self.key.calls[round.calls.clone()].iter();
        let mut serving = round.before.serving.iter().filter(|node| round.after.serving.contains(node));
        self.history.is_cache
            && calls.any(|call| call.command == Command::Get && call.answer == Answer::Missing)
            && serving.all(|node| self.exemptions.is_out_or_suspected(*node, round.window))
    }

    /// The cases of "Conditions and counters" in docs/internals/failure-model.md.
    fn fault_during(&self, round: &Round) -> Option<Exemption> {
        let Round { window, before, after, .. } = round;
        if self.history.is_strict {
            return None;
        }
        if self.is_guarded() {
            return self.limit_of_guard(round);
        }
        let is_out = |node: &usize| self.exemptions.is_out(*node, *window);
        let is_unavailable = |it: &Copies| {
            let mut informed = it.replicas.iter().filter(|node| it.holders.contains(node));
            informed.all(is_out) && it.replicas.iter().chain(&it.holders).any(is_out)
        };
        let is_frozen = |node: &usize| self.exemptions.is_unaware(*node, *window);
        let is_behind = |node: &usize| is_out(node) || !before.holders.contains(node);
        let writes = self.key.calls[..round.calls.end].iter().enumerate().filter(|(number, call)| {
            call.command != Command::Get && (round.calls.contains(number) || self.is_unknown(*number))
        });
        // A write without a reply may surface only now.
        let since =
            writes.clone().next().map_or(window.since, |(first, _)| self.key.round_of(first).window.since);
        let faults = [
            (is_unavailable(before) || is_unavailable(after), Exemption::CopiesUnavailable),
            (self.is_cache_miss(round), Exemption::CopiesUnavailable),
            (before.replicas.iter().any(is_frozen), Exemption::VmPause),
            (self.model.is_quorum && before.replicas.iter().any(is_behind), Exemption::SloppyQuorum),
            (
                1 < round.coordinators
                    && 1 < writes.count()
                    && self.exemptions.may_have_two_coordinators(round.nodes(), Window { since, ..*window }),
                Exemption::TwoCoordinators,
            ),
        ];
        let first = faults.into_iter().find_map(|(applies, exemption)| applies.then_some(exemption));
        self.exemptions.of_division(*window).or(first)
    }

    /// Apart from lost copies, only these faults excuse a guarded item.
    fn limit_of_guard(&self, round: &Round) -> Option<Exemption> {
        let is_separate = self.history.faults.separate_quorums().any(|it| it.overlaps(round.window));
        let is_frozen =
            round.before.replicas.iter().any(|node| self.exemptions.is_unaware(*node, round.window));
        is_separate.then_some(Exemption::SeparateClusters).or(is_frozen.then_some(Exemption::VmPause))
    }

    /// Whether the guard keeps the key right through network partitions, pauses and absent replicas.
    fn is_guarded(&self) -> bool {
        self.model.has_guard && self.key.kind != Kind::Siblings
    }
}
