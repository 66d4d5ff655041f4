//! Names the absent members that keep this node from answering, with the remedy.
//!
//! Invariant: a remedy states the condition under which it is safe. This node cannot tell a stopped member from one that is
//! cut off, and forgetting a running quorum would give two clusters.

use super::StatusReporter;
use crate::replica::state::guard::Refusal;
use crate::requests::shared::missing::{absence_cause, names_of, refusal_cause};
use violet_base::ids::MemberId;

/// The remedy for missing members.
const START_OR_FORGET: &str = "start or reconnect them, or run `violet-client forget` for each that has stopped for \
     good (never for one that is only cut off), which loses the data that only they have";
const START_SEEDS: &str = "start or reconnect them. Only if this is the cluster's first start and they run nowhere else, you \
     can instead restart without them in the seed list";

impl StatusReporter {
    fn refusal(&self) -> Option<Refusal> {
        self.states.guard.standing(|it| it.refusal.clone())
    }

    /// Why this node refuses all items, if it does.
    pub(super) fn refusal_cause(&self) -> Option<String> {
        Some(refusal_cause(&self.view.load(), &self.refusal()?))
    }

    /// [`Self::refusal_cause`] with the remedy.
    pub(crate) fn refusal_warning(&self) -> Option<String> {
        let refusal = self.refusal()?;
        let remedy = match refusal {
            Refusal::NoQuorum(_) | Refusal::Outnumbered(_) => START_OR_FORGET,
            Refusal::NoFounders(_) => START_SEEDS,
        };
        Some(format!("items are refused: {}; {remedy}", refusal_cause(&self.view.load(), &refusal)))
    }

    /// The absent members that alone may have the newest items of some partitions.
    pub(super) fn absent_members(&self) -> Option<String> {
        names_of(&self.view.load(), &self.states.guard.standing(|it| it.absent.clone()))
    }

    /// [`Self::absent_members`] with the remedy.
    pub(crate) fn absence_warning(&self) -> Option<String> {
        let cause = absence_cause(Some(&self.absent_members()?));
        Some(format!("some partitions refuse items: {cause}; {START_OR_FORGET}"))
    }

    /// The absent members that keep a sync from ending.
    pub(super) fn awaited_members(&self) -> Option<String> {
        names_of(&self.view.load(), &self.states.awaited(self.view.last_tick()))
    }

    /// [`Self::awaited_members`] with the remedy. A fenced node accepts no `forget` until the wait has ended.
    pub(crate) fn awaited_warning(&self) -> Option<String> {
        Some(format!(
            "reads wait up to await-members-s, because newer data may be on {}; start or reconnect them, or let that time pass",
            self.awaited_members()?
        ))
    }

    /// The members that had this node's orphaned partitions.
    pub(crate) fn absent_replicas(&self) -> Option<String> {
        let missing = self.replica.completeness.orphans().missing;
        names_of(&self.view.load(), &Vec::from_iter(missing.into_iter().map(MemberId)))
    }

    /// What the orphaned partitions lack, with the remedy.
    pub(crate) fn orphan_warning(&self) -> String {
        format!(
            "lost all their replicas ({}), so items that they lack get no answer; {START_OR_FORGET}",
            self.absent_replicas().as_deref().unwrap_or("the members that are down")
        )
    }
}
