//! The context of one sans-IO step: a datagram, a deadline or a tick. Invariant: time and view are fixed for the step.

use super::ClusterView;
use crate::outbox::Outbox;
use violet_base::ids::MemberId;
use violet_base::time::{Duration, Instant};

/// The inputs and the output buffer of a handler.
#[derive(Debug)]
pub struct Turn<'a> {
    /// The start of the step.
    pub now: Instant,
    /// The cluster snapshot.
    pub view: &'a ClusterView,
    /// The silence after which a member is bypassed. It includes the local queueing delay, because replies may be waiting
    /// unread (Lifeguard, Dadgar et al. 2017).
    pub suspect_after: Duration,
    /// Outgoing datagrams and counters.
    pub outbox: &'a mut Outbox,
}

impl Turn<'_> {
    /// See [`ClusterView::is_usable`].
    #[must_use]
    pub fn is_usable(&self, index: u16) -> bool {
        self.view.is_usable(index, self.now, self.suspect_after)
    }

    /// See [`ClusterView::is_available`].
    #[must_use]
    #[inline]
    pub fn is_available(&self, index: u16) -> bool {
        self.view.is_available(index, self.now, self.suspect_after)
    }

    /// Whether a member is unreachable that may take writes behind a network partition, now or after a restart.
    #[must_use]
    pub fn misses_member(&self) -> bool {
        let mut members = (0..).zip(self.view.members());
        members.any(|(index, member)| !self.is_usable(index) && !member.has_left() && !member.peer.is_guess())
    }

    /// The RTT to a member; zero if unknown.
    #[must_use]
    pub fn round_trip(&self, member: MemberId) -> Duration {
        self.view.index_of(member).map_or(Duration::ZERO, |index| self.view.member(index).peer.round_trip())
    }

    /// The longest timeout of the links to these members, for small frames.
    #[must_use]
    pub fn timeout(&self, members: impl IntoIterator<Item = MemberId>) -> Duration {
        let known = members.into_iter().filter_map(|member| self.view.index_of(member));
        known.map(|index| self.view.member(index).peer.flow.rtt.timeout()).max().unwrap_or_default()
    }

    /// Whether a member may be streaming the reply to a request of this time.
    #[must_use]
    pub fn may_be_replying(&self, member: MemberId, asked_at: Instant) -> bool {
        self.view
            .index_of(member)
            .is_some_and(|index| self.view.member(index).peer.flow.may_be_replying(self.now, asked_at))
    }
}
