//! Keeps a node that has missed collected tombstones from reviving their keys. See "Life of a deleted key" in
//! docs/internals/repair.md.
//!
//! After a restart, a restore or a salvage ([`directory`]), and after a pause or a network partition ([`returns`]), the node asks the
//! other members which tombstones they have collected. If it may have missed one, they become its *reference nodes*, and it
//! [prunes](prune) against their listings. If pruning cannot find all deleted keys, it [stays out](outdated).
//!
//! Invariant: while a reachable reference node has yet to answer or to list, the node ends no sync and shares no record.
//! The check with a reference node that fails is deferred until it returns.

mod absences;
mod directory;
mod listing;
mod outdated;
mod prune;
mod reported;
mod returns;
mod salvage;
#[cfg(test)]
mod tests;
mod uncovered;

pub use absences::Absence;
pub use directory::{StoredDirectory, missed_since};
pub use listing::answer;
pub use outdated::{Cause, Outdated};
pub use uncovered::look_up;

use super::Replica;
use super::state::ReplicaStates;
use crate::cluster::link::Link;
use crate::cluster::{Member, Turn};
use std::sync::Arc;
use violet_base::clock::HybridClock;
use violet_base::config::{Config, Switch};
use violet_base::ids::MemberId;
use violet_base::peer::Message;
use violet_base::peer::notice::Notice;
use violet_base::peer::progress::Impairment;
use violet_base::sync::Mutex;
use violet_base::time::Duration;

/// A member may have missed writes from up to this long before its last frame.
pub const DEPARTURE_MARGIN: Duration = Duration::from_secs(5);
/// A node whose GC has come this close to a member's departure is short of memory and cannot wait for it, so the member prunes.
pub const COLLECTING_WITHIN: Duration = Duration::from_secs(3);
/// Tombstones are retained for an absent member for this many times `hint-keep-s`, which is a week by default.
pub const RETAINED_HINT_KEEPS: u32 = 168;
/// Other outdated nodes get this long to begin their own check, before this node copies from them.
pub const OTHERS_BEGIN_WITHIN: Duration = Duration::from_secs(2);

/// The node's components that the reconciler uses.
#[derive(Debug)]
struct Local {
    replica: Arc<Replica>,
    states: Arc<ReplicaStates>,
    link: Link,
    clock: Arc<HybridClock>,
    /// How long the members retain tombstones for an absent one.
    retained_for: Duration,
    /// `merge-clusters=on`.
    admits_outdated: bool,
}

/// The checks of one node.
#[derive(Debug)]
pub struct Reconciler {
    local: Local,
    /// Locked before the receipts, the engine and the replica states.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    directory: directory::DirectoryCheck,
    returns: returns::Returns,
    reported: reported::Reported,
    outdated: Option<Outdated>,
}

impl Reconciler {
    /// The state of a starting node.
    #[must_use]
    pub fn new(
        replica: Arc<Replica>,
        states: Arc<ReplicaStates>,
        link: Link,
        clock: Arc<HybridClock>,
        config: &Config,
    ) -> Self {
        let retained_for = Duration::from_secs(config.hint_keep_s) * RETAINED_HINT_KEEPS;
        let admits_outdated = config.merge_clusters == Switch::On;
        let local = Local { replica, states, link, clock, retained_for, admits_outdated };
        Self { local, state: Mutex::default() }
    }

    /// Handles the response to a bulk request, or its failure, if it is a listing's.
    pub fn on_bulk(&self, turn: &mut Turn<'_>, ticket: u64, response: Option<&[u8]>) {
        let State { directory, returns, reported, .. } = &mut *self.state.lock();
        for prune in [&mut directory.prune, &mut returns.prune, &mut reported.prune].into_iter().flatten() {
            prune.on_bulk(&self.local, turn, ticket, response);
        }
    }

    /// Whether this node may send its records to a member, or to a client if `member` is `None`. A client may copy
    /// during the check of a return, because an outdated node is syncing.
    pub fn may_share(&self, member: Option<MemberId>) -> bool {
        let is_checked =
            |member| self.has_returned_to(member) && !self.state.lock().directory.deferred.contains(&member);
        !self.local.states.condition().is_unverified() && member.is_none_or(is_checked)
    }
}

impl Local {
    fn send(&self, turn: &mut Turn<'_>, to: u16, notice: &Notice) {
        self.link.send(turn.now, turn.view, to, &Message::Notice(&notice.encode()), turn.outbox);
    }
}

/// Looks up a member, unless it is unusable or has withdrawn because TCP does not reach it.
fn able_to_list<'a>(turn: &Turn<'a>, id: MemberId) -> Option<(u16, &'a Member)> {
    let index = turn.view.index_of(id).filter(|index| turn.is_usable(*index))?;
    let member = turn.view.member(index);
    (member.peer.withdrawn_for() != Some(Impairment::ReplicationStalled)).then_some((index, member))
}
