//! This node's [`Delivery`] watermark, from which members [acknowledge tombstones](crate::node::tombstone_gc::acknowledgements).
//!
//! Invariant: it covers a partition only if this node's copy has every write, and no write, hint, transfer or leftover here can
//! bring an older record to a member that is present.

use super::TombstoneGc;
use crate::cluster::Turn;
use crate::cluster::link::Link;
use violet_base::peer::PartitionSet;
use violet_base::peer::notice::{Delivery, Notice};
use violet_base::time::{Duration, Instant};
use violet_store::log::Log;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A write group has completed or split within this time.
const IN_FLIGHT_FOR: Duration = Duration::from_secs(1);
/// With more hints than this for a member that is present, the delivery watermark covers nothing.
const HINTS_LISTED_MAX: usize = 1_024;

/// How far the log's fsyncs are behind.
#[derive(Debug, Default)]
pub(super) struct FsyncAge {
    /// A sampled end offset of the log, and when it was sampled.
    checkpoint: (u64, Instant),
    synced_until: Instant,
}

impl FsyncAge {
    pub(in crate::node) fn advance(&mut self, now: Instant, log: Option<&Log>) {
        let (end, durable) = log.map_or((0, 0), |log| (log.end(), log.durable_offset()));
        if self.checkpoint.0 <= durable {
            self.synced_until = if end <= durable { now } else { self.checkpoint.1 };
            self.checkpoint = (end, now);
        }
    }
}

/// See [`Delivery::basis`].
pub(super) fn basis_of(turn: &Turn<'_>, link: &Link) -> u64 {
    let present = (0..).zip(turn.view.members()).filter(|(index, _)| turn.is_available(*index));
    present.fold(turn.view.layout(), |hash, (index, member)| {
        let generation = if index == turn.view.me() { link.generation() } else { member.peer.generation() };
        xxh3_64_with_seed(&generation.to_le_bytes(), hash ^ member.id.0)
    })
}

impl TombstoneGc {
    pub(in crate::node) fn on_check_delivery(&self, turn: &mut Turn<'_>, from: u16, serial: u64) {
        let delivery = self.delivery(turn, &self.acknowledgements.lock().fsync_age);
        self.link.send_notice(turn, from, &Notice::Delivery(serial, delivery));
    }

    pub(super) fn delivery(&self, turn: &Turn<'_>, fsync_age: &FsyncAge) -> Delivery {
        let in_flight = [
            self.requests.protocol.oldest_unconfirmed().map(|(began, _)| began),
            self.anti_entropy.pulling_since(),
            // A stalled thread may be about to keep a hint.
            self.metrics
                .busy_since()
                .into_iter()
                .min()
                .filter(|_| !inject!(self.replica, stalled_turns_are_not_detected)),
        ];
        let until = self
            .clock
            .time_at(in_flight.into_iter().flatten().fold(turn.now, Instant::min) - IN_FLIGHT_FOR)
            .as_nanos();
        self.undelivered(turn, until).map_or_else(Delivery::default, |except| Delivery {
            basis: basis_of(turn, &self.link),
            until,
            except,
            unsynced_ms: turn.now.since(fsync_age.synced_until).as_millis() as u64,
        })
    }

    /// The partitions that a delivery watermark cannot cover; `None` for all.
    fn undelivered(&self, turn: &Turn<'_>, until: u64) -> Option<PartitionSet> {
        let view = turn.view;
        (view.is_settled()
            && self.states.condition().is_serving()
            && self.reconciler.has_returned_to(self.me))
        .then_some(())?;
        let mut partitions: PartitionSet =
            (0..view.partitions()).filter(|it| self.states.is_syncing(*it)).collect();
        // A fallback replica gets the deletes only while it stands in for a member.
        let is_leftover = |partition: &u16| {
            !view.replicas_of(*partition).contains(&view.me())
                && view
                    .holders(*partition, turn.now, turn.suspect_after)
                    .as_slice()
                    .iter()
                    .all(|it| it.member != view.me())
        };
        partitions.extend(self.replica.partitions_held().into_iter().filter(is_leftover));
        for (_, member) in (0..).zip(view.members()).filter(|(index, _)| turn.is_usable(*index)) {
            let hints = self.replica.hints.next_versions(member.id, HINTS_LISTED_MAX + 1);
            (hints.len() <= HINTS_LISTED_MAX).then_some(())?;
            partitions.extend(
                hints
                    .iter()
                    .filter(|(_, version)| version.time <= until)
                    .map(|(key, _)| view.partition_of(key.as_bytes())),
            );
            // After a short network partition the member does not sync, and its hints may have been lost.
            if member.peer.unreachable_since(turn.now).is_some() {
                partitions.extend(self.anti_entropy.unconfirmed_by(member.id, member.peer.unreachable_at()));
            }
        }
        Some(partitions)
    }
}
