//! Names the members that the item guard lacks, for clients, statistics and the log. See docs/internals/guard.md.

use crate::cluster::ClusterView;
use crate::replica::state::guard::Refusal;
use violet_base::ids::MemberId;
use violet_base::sorted::CompactSort;

/// The most members that one text names. The text then fits a packet.
const NAMED_MAX: usize = 5;

/// Why a node refuses all items.
pub(crate) fn refusal_cause(view: &ClusterView, refusal: &Refusal) -> String {
    let (cause, members) = match refusal {
        Refusal::NoQuorum(members) | Refusal::Outnumbered(members) => ("no majority without", members),
        Refusal::NoFounders(members) => (violet_stats::NO_SEEDS, members),
    };
    format!("{cause} {}", names_of(view, members).as_deref().unwrap_or("further members"))
}

/// Why a node refuses the items of some partitions, given the [names](names_of) of the absent members.
pub(crate) fn absence_cause(names: Option<&str>) -> String {
    format!("the newest items may be only on {}", names.unwrap_or("absent members"))
}

/// The addresses of these members, or the IDs of those that are not listed; `None` without members.
pub(crate) fn names_of(view: &ClusterView, members: &[MemberId]) -> Option<String> {
    let name = |id: &MemberId| {
        view.index_of(*id).map_or_else(|| id.to_string(), |it| view.member(it).address.to_string())
    };
    let mut names: Vec<String> = members.iter().map(name).collect();
    names.compact_sort();
    let more = names.drain(NAMED_MAX.min(names.len())..).count();
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    (!names.is_empty()).then(|| names.join(", ") + &more)
}
