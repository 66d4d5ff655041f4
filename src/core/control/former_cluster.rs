//! Keeps a member that restarts empty, and lists no running member as a seed, from serving as a second cluster.
//!
//! Its former cluster still dials its address. After such a *call* the node refuses all requests. It rejoins if that
//! cluster lists it as a seed, and its own has neither a serving seed nor items. Strict mode has
//! [its own rule](crate::requests::strict::register).
//!
//! Invariant: a node that was called serves again only as part of an older cluster, or after a restart. The silence of
//! its callers may be a network partition.

use super::Control;
use crate::cluster::membership::cluster_id::ClusterTag;
use crate::cluster::membership::{Known, ListingReason, Name};
use crate::cluster::{Member, MemberState};
use std::net::SocketAddr;
use violet_base::peer::greeting::Holdings;
use violet_base::sorted::VecMap;
use violet_base::time::{Duration, Instant};

/// The most callers that are remembered. Any one leads to the whole cluster.
const CALLERS_MAX: usize = 8;
/// Seeds that have restarted together are all called within this time.
const SEEDS_CALLED_WITHIN: Duration = Duration::from_millis(1_500);
/// A member that has served for this long belongs to a cluster of its own, because a call would have stopped it.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(5);
/// A rejoin ends within this time of the first call.
const REJOINED_WITHIN: Duration = Duration::from_secs(6);

/// The state of a process that may be part of a second cluster.
#[derive(Debug, Default)]
pub(super) struct FormerCluster {
    /// The callers, and whether each lists this node as a seed.
    callers: VecMap<SocketAddr, bool>,
    called_at: Instant,
    /// Whether this node may have answered items before the first call. A merge would mix them with the callers' items.
    has_served: bool,
}

impl Control {
    /// Watches for calls if the process starts without stored state, or continues one that was not sure yet. Call it
    /// in the first tick, because the node hears no call earlier.
    pub(super) fn await_calls(&mut self, now: Instant) {
        let has_data = self.awaited.has_data;
        if !has_data && self.identity.has_predecessor {
            self.node.replica().completeness.note_restarted_empty();
        }
        if !has_data && !self.is_supervised {
            self.node.configurator.hold(now);
        }
        let is_possible = !self.is_strict && (!has_data || self.node.configurator.is_held());
        self.former_cluster = is_possible.then(FormerCluster::default);
    }

    /// Handles gossip from another cluster that knew an earlier process at this address.
    pub(super) fn on_call(&mut self, now: Instant, caller: Name, theirs: ClusterTag) {
        self.node.protocol().note_former_peer(caller.id);
        let (Some(former), guard) = (&mut self.former_cluster, &self.node.configurator) else { return };
        if former.callers.is_empty() {
            (former.called_at, former.has_served) = (now, guard.is_on() && !guard.is_held());
        }
        if former.callers.len() < CALLERS_MAX {
            former.callers.insert(caller.address, theirs.is_listed);
        }
        self.review_former_cluster(now);
    }

    /// Stops the node after a call, and lets it rejoin or resume.
    pub(super) fn review_former_cluster(&mut self, now: Instant) {
        let Some(former) = &self.former_cluster else { return };
        let view = self.node.view();
        let has_rejoined = |known: &Known| {
            (known.state, known.listing_reason) == (MemberState::Alive, ListingReason::Member)
                && former.callers.contains_key(&known.name.address)
        };
        let is_established = |member: &Member| {
            is_serving(member)
                && member.peer.generation() + ESTABLISHED_AFTER.as_millis() as u64 <= self.generation
        };
        if view.members().iter().any(is_established) || self.membership.known().values().any(has_rejoined) {
            self.former_cluster = None;
            self.node.states().set_superseded(false);
            return self.node.configurator.end_hold();
        }
        if former.callers.is_empty() {
            return;
        }
        self.node.configurator.hold_indefinitely();
        self.node.states().set_superseded(true);
        let is_own_seed = |address: &SocketAddr| {
            self.membership.is_listed(*address) && !former.callers.contains_key(address)
        };
        let mut seeds = view.members().iter().filter(|it| it.id != self.me.id && is_own_seed(&it.address));
        let is_seedless = seeds.clone().next().is_none()
            || (SEEDS_CALLED_WITHIN <= now.since(former.called_at) && !seeds.any(is_serving));
        let is_safe =
            !former.has_served || self.merging.is_requested || self.holdings(now) == Holdings::Empty;
        if is_seedless && is_safe {
            let listing = former.callers.iter().filter(|(_, lists_me)| **lists_me);
            self.membership.update_seeds(&Vec::from_iter(listing.map(|(address, _)| *address)), false);
            self.node.replica().completeness.note_restarted_empty();
        }
    }

    /// Whether the node was called so recently that it may still rejoin by itself.
    pub(super) fn may_yet_rejoin(&self, now: Instant) -> bool {
        self.former_cluster
            .as_ref()
            .is_some_and(|it| !it.callers.is_empty() && now.since(it.called_at) < REJOINED_WITHIN)
    }
}

/// Whether this is another member that runs and is in service.
fn is_serving(member: &Member) -> bool {
    let status = member.peer.member_status();
    member.state == MemberState::Alive && member.peer.generation() != 0 && status.joined && !status.ejected
}
