//! What a scan needs to know about chains and rounds.
//!
//! Invariant: as for a GET, a committed copy is listed only in an epoch that all members have vouched for since the scan began.

use super::Strict;
use super::chains::{Epoch, Ids};
use super::ramcloud::RamCloud;
use crate::peer::scan::Stamp;
use crate::time::{Duration, Instant};
use std::sync::atomic::Ordering;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How often a scan checks whether its round has ended.
const ROUND_POLL_EVERY: Duration = Duration::from_micros(500);

/// The chain of a partition, as this node knows it.
#[derive(Debug)]
pub(crate) struct KnownChain {
    /// From head to tail.
    pub(crate) members: Ids,
    pub(crate) stamp: Stamp,
    /// Whether a failover or a recovery from backups is expected to replace the chain if it does not answer.
    pub(crate) can_recover: bool,
}

impl Strict {
    pub(crate) fn known_chain(&self, partition: u16) -> KnownChain {
        let slot = self.slots.lock(partition);
        KnownChain {
            members: slot.link.members().into(),
            stamp: self.stamp(slot.link.epoch()),
            can_recover: self.has_quorum.load(Ordering::Relaxed)
                && (!slot.is_down || self.ramcloud.is_some()),
        }
    }

    /// The stamp of the epoch that this member vouches for, if any.
    pub(crate) fn vouched_stamp(&self, partition: u16) -> Option<Stamp> {
        let link = &self.slots.get(partition)?.link;
        (link.vouches_for(link.epoch()) && !self.is_closed.load(Ordering::Relaxed))
            .then(|| self.stamp(link.epoch()))
    }

    /// Whether this member's copy has only committed writes.
    pub(crate) fn is_committed(&self, partition: u16) -> bool {
        self.slots.get(partition).is_some_and(|slot| slot.link.is_tail() || slot.link.is_drained())
            || inject!(self, scans_see_unconfirmed_writes)
    }

    /// With `backups`, the mark to pass to [`Self::round_after`].
    pub(crate) fn log_mark(&self) -> Option<u64> {
        self.ramcloud.as_ref().map(RamCloud::log_mark)
    }

    /// Requests the round that commits what was read after a mark.
    pub(crate) fn round_after(&self, mark: u64) -> Option<u64> {
        Some(self.request_round(self.ramcloud.as_ref()?, mark))
    }

    /// Returns when to ask again if a round has not ended, and schedules a tick for then.
    pub(crate) fn poll_round(&self, now: Instant, round: u64) -> Option<Instant> {
        self.ramcloud.as_ref().filter(|cloud| !cloud.has_ended(round))?;
        self.due.wake_at(now + ROUND_POLL_EVERY);
        // An earlier tick cancels this wake-up, so every tick must poll.
        Some(now + Duration::from_nanos(1))
    }

    fn stamp(&self, epoch: Epoch) -> Stamp {
        xxh3_64_with_seed(&epoch.to_le_bytes(), self.register_id.load(Ordering::Acquire)) as Stamp
    }
}
