//! What this node knows of another member's copies. Invariant: it all describes one process of that member.

use super::pulling::Running;
use crate::cluster::Turn;
use crate::ids::{Generation, MemberId};
use crate::time::{Duration, Instant};
use std::collections::{BTreeMap, BTreeSet};

/// What was compared with one member.
#[derive(Debug, Default)]
pub(super) struct Partner {
    /// Which start of it all this is about.
    pub(super) generation: Generation,
    pub(super) items: BTreeMap<u16, Item>,
    /// It keeps tombstones from this time on.
    pub(super) tombstones_from: u64,
    /// The earliest `due` of the items.
    pub(super) due: Instant,
    /// When the first of the comparisons was asked that it has not answered.
    pub(super) unanswered_since: Option<Instant>,
    /// How long its last answer took. That may be much more than the way: its link may have become slow.
    pub(super) answer_took: Duration,
    pub(super) wanted: BTreeSet<u16>,
    /// Partitions of which it has records that could not be copied, and when that is retried.
    pub(super) uncopied: BTreeSet<u16>,
    pub(super) retry_at: Instant,
    pub(super) running: Option<Running>,
    pub(super) not_before: Instant,
}

/// One partition, compared with one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Item {
    pub(super) due: Instant,
    pub(super) asked_at: Instant,
    pub(super) asked_root: u64,
    /// Everything that it held then is here.
    pub(super) verified_at: Instant,
    /// Both held the same then.
    pub(super) equal_at: Instant,
    /// Its last wipe-out.
    pub(super) wiped_at: u64,
    /// It serves the partition and lacks nothing.
    pub(super) is_served: bool,
    /// The origin of its copy.
    pub(super) origin: Option<u64>,
    /// It holds everything that was here when the root was this, and when it said so.
    pub(super) covered: Option<(u64, Instant)>,
    /// With these roots (here, there) there was nothing to copy.
    pub(super) nothing_new: Option<(u64, u64)>,
    /// The roots (here, there) when they last differed.
    pub(super) differed: (u64, u64),
}

impl Partner {
    /// Whether it is a replica of a partition here, or is handing one off to this node.
    pub(super) fn shares_data(&self) -> bool {
        !self.items.is_empty() || !self.wanted.is_empty() || self.running.is_some()
    }

    /// Another start of it: it holds nothing of what the last one held, and what was being copied from
    /// that one broke off.
    pub(super) fn follow(&mut self, generation: Generation) {
        if self.generation == generation {
            return;
        }
        self.generation = generation;
        self.tombstones_from = 0;
        self.unanswered_since = None;
        self.answer_took = Duration::ZERO;
        for item in self.items.values_mut() {
            *item = Item { due: Instant::ZERO, ..Item::default() };
        }
        self.due = Instant::ZERO;
        self.retry_at = Instant::ZERO;
    }
}

/// What was compared with a member that answers, if anything; what is about an earlier start of it counts
/// no more.
pub(super) fn partner_of<'a>(
    partners: &'a mut BTreeMap<MemberId, Partner>,
    turn: &Turn<'_>,
    from: u16,
) -> Option<&'a mut Partner> {
    let member = turn.view.member(from);
    let partner = partners.get_mut(&member.id)?;
    partner.follow(member.peer.generation());
    Some(partner)
}
