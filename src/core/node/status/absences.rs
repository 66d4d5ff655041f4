//! Names the absent members that keep this node from answering, with the remedy.

use super::StatusReporter;
use crate::replica::state::guard::Refusal;
use violet_base::ids::MemberId;
use violet_base::sorted::CompactSort;

/// The most members that one text names.
const NAMED_MAX: usize = 5;
const REMEDY: &str =
    "start or reconnect the missing members, or run `violet-client forget` for each that is gone for good";

impl StatusReporter {
    /// Why this node refuses items, if it does.
    pub(super) fn minority_cause(&self) -> Option<String> {
        let (cause, members) = match self.states.guard.standing(|it| it.refusal.clone())? {
            Refusal::NoQuorum(members) | Refusal::Outnumbered(members) => ("no majority without", members),
            Refusal::NoFounders(members) => ("no answer from the seeds", members),
        };
        Some(format!("{cause} {}", self.names_of(members)?))
    }

    /// [`Self::minority_cause`] with the remedy.
    pub(crate) fn minority_warning(&self) -> Option<String> {
        Some(format!("items are refused: {}; {REMEDY}", self.minority_cause()?))
    }

    /// The absent members that keep a sync from ending.
    pub(super) fn awaited_members(&self) -> Option<String> {
        self.names_of(self.states.awaited(self.view.last_tick()))
    }

    /// [`Self::awaited_members`] with the remedy.
    pub(crate) fn awaited_warning(&self) -> Option<String> {
        Some(format!(
            "reads wait up to await-members-s, because newer data may be on {}; {REMEDY}",
            self.awaited_members()?
        ))
    }

    /// The members that had this node's orphaned partitions.
    pub(crate) fn absent_replicas(&self) -> Option<String> {
        self.names_of(self.replica.completeness.orphans().missing.into_iter().map(MemberId).collect())
    }

    /// The addresses of these members, or the IDs of those that are not listed; `None` without members.
    fn names_of(&self, members: Vec<MemberId>) -> Option<String> {
        let view = self.view.load();
        let name =
            |id| view.index_of(id).map_or_else(|| id.to_string(), |it| view.member(it).address.to_string());
        let mut names: Vec<String> = members.into_iter().map(name).collect();
        names.compact_sort();
        let more = names.drain(NAMED_MAX.min(names.len())..).count();
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        (!names.is_empty()).then(|| names.join(", ") + &more)
    }
}
