//! Tells the driver which datagrams must not join a GSO burst.

use super::{Lane, Outbox, Send};
use std::net::SocketAddr;

/// The longest datagram that a driver puts into a burst: what fits an Ethernet frame.
pub const SEGMENT_BYTES_MAX: usize = 1_472;

/// Whether a datagram may leave as a segment of a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bursting {
    Allowed,
    /// Allowed, and [`Outbox::take_reply_burst`] has already reported the burst that this datagram ends.
    Taken,
    Forbidden,
}

/// Replies that the driver would send together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyBurst {
    pub(crate) to: SocketAddr,
    /// Whether the whole burst is longer than one packet. Some GSO faults lose only such bursts.
    pub(crate) exceeds_packet: bool,
}

impl Send {
    /// Whether it must be sent without GSO.
    #[must_use]
    #[inline]
    pub fn is_single(&self) -> bool {
        self.bursting == Bursting::Forbidden
    }

    #[inline]
    pub(crate) fn is_unseen_reply(&self) -> bool {
        self.lane == Lane::Client && self.bursting == Bursting::Allowed
    }
}

impl Outbox {
    /// Disables GSO for the datagrams from index `first` on.
    pub fn send_singly(&mut self, first: usize) {
        self.sends[first..].iter_mut().for_each(|send| send.bursting = Bursting::Forbidden);
    }

    /// Disables GSO for the trailing run of datagrams to this address.
    pub(crate) fn send_last_singly(&mut self, to: SocketAddr) {
        let other = self.sends.iter().rposition(|send| send.address() != Some(to) || send.is_single());
        self.send_singly(other.map_or(0, |index| index + 1));
    }

    /// Returns the burst of replies that ends with the last datagram, at most once. To take constant time, it only
    /// estimates the burst's length.
    #[inline]
    pub(crate) fn take_reply_burst(&mut self) -> Option<ReplyBurst> {
        let (last, earlier) = self.sends.split_last_mut().filter(|(last, _)| last.is_unseen_reply())?;
        let (to, segment_bytes) = (last.address()?, earlier.last().filter(|it| it.to == last.to)?.bytes());
        if !(last.bytes().max(1)..=SEGMENT_BYTES_MAX).contains(&segment_bytes) {
            return None;
        }
        last.bursting = Bursting::Taken;
        let beyond_packet = earlier.iter().nth_back((SEGMENT_BYTES_MAX - last.bytes()) / segment_bytes);
        Some(ReplyBurst { to, exceeds_packet: beyond_packet.is_some_and(|it| it.to == last.to) })
    }
}
