//! Per-peer anti-entropy state. Invariant: comparison results describe one generation of the peer.

use super::pulling::Running;
use super::scanning::Scanning;
use crate::cluster::Turn;
use violet_base::ids::{Generation, MemberId};
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::{Duration, Instant};

/// The comparisons with one member.
#[derive(Debug, Default)]
pub(super) struct Partner {
    pub(super) generation: Generation,
    pub(super) items: VecMap<u16, Item>,
    /// The peer keeps tombstones from this time on.
    pub(super) tombstones_from: u64,
    /// The earliest `due` of the items.
    pub(super) due: Instant,
    /// When the oldest unanswered comparison was sent.
    pub(super) unanswered_since: Option<Instant>,
    /// The peer's last response time, which far exceeds the minimum RTT on a congested link.
    pub(super) answer_took: Duration,
    pub(super) summaries: super::summary::Summaries,
    pub(super) checksum_exchange: super::checksum_exchange::ChecksumExchange,
    pub(super) wanted: VecSet<u16>,
    /// Partitions in which the peer has records that could not be copied, and when the copy is retried.
    pub(super) uncopied: VecSet<u16>,
    pub(super) retry_at: Instant,
    /// The partitions of which the peer is no longer a replica.
    pub(super) former: VecSet<u16>,
    pub(super) running: Vec<Running>,
    /// When any running pull last had a response. The pulls share a connection, and wait for each other.
    pub(super) responded_at: Instant,
    /// When the peer last sent a page of at least `LONG_PAGE_BYTES`.
    pub(super) long_page_at: Instant,
    /// See [`Partner::is_postponed`].
    pub(super) postponed_until: Option<Instant>,
    pub(super) scanning: Option<Scanning>,
    /// The syncing partitions that were offered to the peer for a log scan.
    pub(super) offered: VecSet<u16>,
    /// The last pull has failed.
    pub(super) has_failed: bool,
    /// When the peer was last unreachable or found to have restarted.
    pub(super) absent_at: Instant,
    /// When the peer was last marked down. It may then have accepted writes for which no member has a hint.
    pub(super) down_at: Instant,
    /// Results that a proof may rest on were discarded since the last tick.
    pub(super) has_restarted: bool,
    /// A [proof](super::proving) may rest on comparisons with this peer.
    pub(super) supports_proofs: bool,
}

/// One partition, compared with one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Item {
    pub(super) due: Instant,
    pub(super) asked_at: Instant,
    pub(super) asked_root: u64,
    /// This node has everything that the peer had at this time.
    pub(super) verified_at: Instant,
    /// When the peer last had all local records. It may have had others too.
    pub(super) equal_at: Instant,
    /// The time of the peer's last wipeout.
    pub(super) wiped_at: u64,
    /// The peer has values that this node rejects because they predate its wipeout.
    pub(super) has_wiped_values: bool,
    /// The peer serves the partition, and its copy is not incomplete.
    pub(super) is_served: bool,
    /// The origin of the peer's copy.
    pub(super) origin: Option<u64>,
    /// The local root whose data the peer has confirmed having, and when.
    pub(super) covered: Option<(u64, Instant)>,
    /// The roots (local, remote) for which a pull has nothing more to copy.
    pub(super) nothing_new: Option<(u64, u64)>,
    /// The roots (local, remote) if they differed at the last comparison, and when those were first seen.
    pub(super) differed: Option<((u64, u64), Instant)>,
    pub(super) checksum_state: super::checksum_exchange::ChecksumState,
}

impl Partner {
    /// Whether the peer is a replica of a partition here, or is handing one off to this node.
    pub(super) fn shares_data(&self) -> bool {
        !self.items.is_empty() || !self.wanted.is_empty() || !self.running.is_empty()
    }

    /// Discards the results if the peer has restarted: it may have lost its data, and any pull was interrupted.
    pub(super) fn follow(&mut self, generation: Generation) {
        if self.generation == generation {
            return;
        }
        self.generation = generation;
        self.forget_results();
    }

    pub(super) fn forget_results(&mut self) {
        (self.scanning, self.summaries.asked) = (None, None);
        self.has_restarted = self.supports_proofs;
        self.checksum_exchange = Default::default();
        self.offered.clear();
        self.former.clear();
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

/// The state for a reply's sender, reset if it has restarted.
pub(super) fn partner_of<'a>(
    partners: &'a mut VecMap<MemberId, Partner>,
    turn: &Turn<'_>,
    from: u16,
) -> Option<&'a mut Partner> {
    let member = turn.view.member(from);
    let partner = partners.get_mut(&member.id)?;
    partner.follow(member.peer.generation());
    Some(partner)
}
