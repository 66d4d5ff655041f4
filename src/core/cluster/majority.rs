//! Counts whether a node reaches a majority of the members, for the [item guard](crate::replica::state::guard).
//!
//! Only a reply counts, because a member that is heard may itself receive nothing.
//!
//! Invariant: of the sides of a network partition that count the same three or more members, at most one has a majority.

use super::{ClusterView, Peer};
use violet_base::ids::MemberId;
use violet_base::sorted::CompactSort;
use violet_base::time::Instant;

/// Until when this node and the `others` that it reaches are a majority, given until when each counts as reached.
/// Exactly half suffice if they include the lowest ID. Fewer than three members are always a majority.
#[must_use]
pub fn lasts_until(
    view: &ClusterView,
    others: &[MemberId],
    reached_until: impl Fn(&Peer) -> Instant,
) -> Instant {
    if others.len() < 2 {
        return Instant::FAR;
    }
    let until =
        |id: &MemberId| view.index_of(*id).map_or(Instant::ZERO, |it| reached_until(&view.member(it).peer));
    let mut times: Vec<Instant> = others.iter().map(until).collect();
    times.compact_sort();
    let (with, needed) = (|count: usize| times[times.len() - count], others.len().div_ceil(2));
    if others.len().is_multiple_of(2) {
        return with(needed);
    }
    let lowest = others.iter().min().filter(|id| **id < view.member(view.me()).id);
    with(needed).max(with(needed - 1).min(lowest.map_or(Instant::FAR, until)))
}

/// The live members among `others`, in ID order from this node on.
///
/// The replies of the first half make a majority. If each node pings that half, every pair needs only one ping.
pub fn successors<'a>(view: &'a ClusterView, others: &'a [MemberId]) -> impl Iterator<Item = u16> + 'a {
    let (lower, higher) = others.split_at(others.partition_point(|id| *id < view.member(view.me()).id));
    higher.iter().chain(lower).filter_map(|id| view.index_of(*id)).filter(|index| view.is_up(*index))
}
