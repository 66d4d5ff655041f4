//! Current copies of one key: once its write is acknowledged, every copy that may answer has it, unless all have lost it.
//!
//! The configuration is a decided sequence that each node learns late, and a member has a lease until the decision that
//! deactivates it, as [`super::leases`] shows. One write suffices: a newer one only helps, and other writes matter only
//! through their fences. A stopped or unreachable node is one that takes no step. Each exchange between two nodes is one
//! step, and nothing else is atomic except the handover.
//!
//! A layout stands for all those of a node, current and former. The model leaves out the founding, `forget`, members of
//! 0.8.0, the time between a proposal and its decision, and a disk that loses records within one life.

mod configuration;
pub mod goals;
mod nodes;
mod survey;
mod write;

use super::members::{Id, MEMBERS_MAX, Members};
use configuration::{Change, Configuration};
pub use nodes::Kept;
use nodes::Node;
use stateright::{Model, Property};
use survey::Survey;
use write::Write;

/// The most changes of the configuration in any search.
const CHANGES_MAX: usize = 6;

/// A bound on fences or restarts that is never reached.
pub const UNLIMITED: u8 = u8::MAX;

/// The limits of one search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub nodes: usize,
    /// The members that are inactive at first.
    pub joining: &'static [Id],
    /// The replicas of each layout. The nodes adopt them in this order, each at its own time.
    pub layouts: &'static [&'static [Id]],
    /// The nodes that may coordinate the write. Of nodes that are alike, one suffices.
    pub coordinators: &'static [Id],
    /// Changes of the configuration.
    pub changes: u8,
    /// The members that are never deactivated.
    pub trusted: &'static [Id],
    /// Agreements to be skipped.
    pub fences: u8,
    pub restarts: u8,
    pub kept: &'static [Kept],
}

/// A rule that the model breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    TimeoutSkipsReplica,
    AcknowledgementNeedsNoLease,
    AcknowledgementNeedsNoCopy,
    WriteOutlivesDeactivation,
    AgreementIsNotFsynced,
    ReactivationIsOverlooked,
    MemberNeedNotKnowEpoch,
    SurveyOutlivesAgreement,
    SurveyOutlivesDeactivation,
    OnlyCurrentCopiesAreCompared,
    EarlySourceOutweighsLeftover,
    NewLifeIsCompared,
    LeftoverCopyIsIgnored,
    NoMemberIsAbsent,
    OnlyReplicasAreAbsent,
    UnheardMemberIsNotAbsent,
    InactiveProposerTrustsReports,
    OldReportStrikes,
    StruckMemberStaysStruck,
    NewLifeOfStruckMemberIsIgnored,
    ClaimsAreIgnored,
    AnyClaimIsConfirmed,
    StartAwaitsNoReports,
    RestartTrustsNewMembers,
}

/// One search.
#[derive(Clone)]
pub struct CopiesModel {
    bounds: Bounds,
    /// States that it must reach.
    goals: &'static [goals::Goal],
    mutation: Option<Mutation>,
    layouts: Vec<Members>,
}

/// From 1, so that 0 can stand for none.
type Epoch = u8;

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct State {
    nodes: [Node; MEMBERS_MAX],
    /// The configuration of each epoch.
    decided: [Configuration; CHANGES_MAX + 2],
    /// The last decided epoch.
    epoch: Epoch,
    /// An active member has reported a current copy in that epoch. Its report may arrive at any time until the next.
    has_source: bool,
    /// The newest layout in which a copy was handed over. All live members have it by then, and so has any proposer.
    settled: u8,
    write: Write,
    fences_left: u8,
    restarts_left: u8,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// A coordinator stores the write.
    Write(Id),
    Deliver(Id),
    /// A replica agrees to be skipped.
    Fence(Id),
    Acknowledge,
    Decide(Change),
    /// A node learns a configuration. It may skip epochs.
    Learn(Id, Epoch),
    /// A report that does not count towards a survey of the partition.
    Hear {
        id: Id,
        from: Id,
    },
    Report {
        id: Id,
        from: Id,
    },
    Compare {
        id: Id,
        with: Id,
    },
    RepeatSurvey(Id),
    EndSurvey(Id),
    AdoptLayout(Id),
    HandOver(Id),
    Restart(Id, Kept),
}

impl Model for CopiesModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let active = self.members().difference(Members::of(self.bounds.joining));
        let claims = self.replicas(0).intersection(active);
        let mut decided = [Configuration::default(); CHANGES_MAX + 2];
        decided[1].activations = std::array::from_fn(|id| active.contains(id).into());
        let nodes = std::array::from_fn(|id| {
            let is_current = claims.contains(id);
            let heard = if active.contains(id) { active } else { Members::default() };
            Node {
                epoch: 1,
                is_current,
                claims,
                heard,
                holders: claims.intersection(heard),
                ..Node::default()
            }
        });
        let Bounds { fences: fences_left, restarts: restarts_left, .. } = self.bounds;
        let write = Write::Unsent;
        let mut state = State {
            nodes,
            decided,
            epoch: 1,
            has_source: false,
            settled: 0,
            write,
            fences_left,
            restarts_left,
        };
        self.normalise(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.write_actions(state, actions);
        if state.epoch <= self.bounds.changes {
            self.change_actions(state, actions);
        }
        for id in self.members().iter() {
            let node = &state.nodes[id];
            let is_replica = self.replicas(node.layout).contains(id);
            actions.extend((node.epoch + 1..=state.epoch).map(|epoch| Action::Learn(id, epoch)));
            self.survey_actions(state, id, actions);
            let is_affected = node.is_current || node.survey != Survey::default() || state.write.awaits(id);
            actions.extend((0 < state.fences_left && is_affected).then_some(Action::Fence(id)));
            actions.extend(
                (usize::from(node.layout) + 1 < self.layouts.len()).then_some(Action::AdoptLayout(id)),
            );
            actions
                .extend((node.has_write && !is_replica && 0 < node.layout).then_some(Action::HandOver(id)));
            if 0 < state.restarts_left {
                actions.extend(self.bounds.kept.iter().map(|kept| Action::Restart(id, *kept)));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Write(id) => self.begin_write(&mut next, id),
            Action::Deliver(id) => {
                next.nodes[id].has_write = true;
                next.write.stop_awaiting(id);
            }
            Action::Fence(id) => {
                spend(&mut next.fences_left);
                self.fence(&mut next, id);
            }
            Action::Acknowledge => next.write = Write::Acknowledged,
            Action::Decide(change) => self.decide(&mut next, change)?,
            Action::Learn(id, epoch) => self.learn(&mut next, id, epoch),
            Action::Hear { id, from } => self.hear(&mut next, id, from)?,
            Action::Report { id, from } => self.report(&mut next, id, from)?,
            Action::Compare { id, with } => self.compare(&mut next, id, with)?,
            Action::RepeatSurvey(id) => next.nodes[id].survey = Survey::default(),
            Action::EndSurvey(id) => self.end_survey(&mut next, id),
            Action::AdoptLayout(id) => self.adopt_layout(&mut next, id),
            Action::HandOver(id) => self.hand_over(&mut next, id),
            Action::Restart(id, kept) => {
                spend(&mut next.restarts_left);
                self.restart(&mut next, id, kept)?;
            }
        }
        self.normalise(&mut next);
        // The invariant says nothing about a write that is never acknowledged, or that every copy has lost.
        let is_excused = next.write == Write::Abandoned || (next.write != Write::Unsent && !next.is_stored());
        (!is_excused && next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let goals = self.goals.iter().map(|(name, is_reached)| Property::sometimes(name, *is_reached));
        let invariant = Property::always("a copy that answers has the write", |model: &Self, state| {
            let is_stale = |id: Id| !state.nodes[id].has_write && model.answers(state, id);
            !(state.write == Write::Acknowledged && model.members().iter().any(is_stale))
        });
        goals.chain([invariant]).collect()
    }
}

impl CopiesModel {
    pub fn new(bounds: Bounds, goals: &'static [goals::Goal], mutation: Option<Mutation>) -> Self {
        Self { bounds, goals, mutation, layouts: bounds.layouts.iter().map(|ids| Members::of(ids)).collect() }
    }

    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn members(&self) -> Members {
        Members::matching(|id| id < self.bounds.nodes)
    }

    fn replicas(&self, layout: u8) -> Members {
        self.layouts[usize::from(layout)]
    }

    /// Whether a node may answer or coordinate an item command.
    fn answers(&self, state: &State, id: Id) -> bool {
        self.has_copy(state, id) && state.has_lease(id)
    }

    /// Whether a node has a current copy that no claim holds back.
    fn has_copy(&self, state: &State, id: Id) -> bool {
        state.nodes[id].is_current && !self.is_blocked(state, id)
    }

    /// Whether an active member may have a claim that a node's layout does not cover.
    fn is_blocked(&self, state: &State, id: Id) -> bool {
        let node = &state.nodes[id];
        let uncovered =
            node.claims.intersection(state.known(id).active()).difference(self.replicas(node.layout));
        !node.unknown.is_empty() || !(uncovered.is_empty() || self.has(Mutation::ClaimsAreIgnored))
    }

    /// Records the leases and the reports of current copies, and drops what only tells states apart.
    fn normalise(&self, state: &mut State) {
        let may_change = state.epoch <= self.bounds.changes;
        let mut oldest = state.epoch;
        for (id, node) in state.nodes[..self.bounds.nodes].iter_mut().enumerate() {
            let later = &self.layouts[usize::from(node.layout)..];
            let covered = later.iter().fold(self.members(), |all, it| all.intersection(*it));
            let matter = self.members().difference(covered).without(id);
            node.claims = node.claims.intersection(matter);
            node.unknown = if node.is_current { node.unknown } else { node.unknown.intersection(matter) };
            let may_go = if may_change {
                matter.difference(Members::of(self.bounds.trusted))
            } else {
                Members::default()
            };
            (node.heard, node.holders) = (node.heard.intersection(may_go), node.holders.intersection(may_go));
            node.is_behind &= node.epoch != state.epoch;
            state.has_source |= node.is_current && node.epoch == state.epoch;
            oldest = oldest.min(node.epoch);
        }
        let may_go_back = 0 < state.restarts_left && self.bounds.kept.contains(&Kept::EarlierEpoch);
        state.decided[..usize::from(oldest).saturating_sub(may_go_back.into())]
            .fill(Configuration::default());
        (state.has_source, state.settled) =
            if may_change { (state.has_source, state.settled) } else { (false, 0) };
    }
}

impl State {
    fn latest(&self) -> &Configuration {
        &self.decided[usize::from(self.epoch)]
    }

    /// The configuration that a node knows.
    fn known(&self, id: Id) -> &Configuration {
        &self.decided[usize::from(self.nodes[id].epoch)]
    }

    /// The epoch that activated a node, if it is active as far as it knows.
    fn activation(&self, id: Id) -> Option<Epoch> {
        let Configuration { activations, lives, .. } = self.known(id);
        (activations[id] != 0 && lives[id] == self.nodes[id].life).then_some(activations[id])
    }

    fn has_lease(&self, id: Id) -> bool {
        self.activation(id) == Some(self.latest().activations[id]) && !self.nodes[id].is_behind
    }

    fn is_stored(&self) -> bool {
        self.nodes.iter().any(|node| node.has_write)
    }
}

fn spend(left: &mut u8) {
    *left -= u8::from(*left != UNLIMITED);
}
