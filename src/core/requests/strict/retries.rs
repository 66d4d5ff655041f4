//! At-most-once execution: keeps the completion records of applied writes, and lets sessions free them.
//!
//! The log has every request that this node has applied, freed or not. It lacks those that were freed before this node copied
//! their partition, so a newcomer logs each watermark as the result of a stand-in request. After a replay that is an ordinary
//! completion record, which is copied and expires like any other.
//!
//! Invariant: for a reply window after a write, each member has its record or a watermark above it, in memory and in its log.

use super::Strict;
use super::completions::{Completions, unpack};
use super::link::Phase;
use super::message::{Command, Request, Write};
use super::pacing::Cost;
use super::sessions::{Standing, Summary};
use super::slots::Slot;
use super::stored::request_key;
use crate::cluster::Turn;
use crate::ids::Form;
use crate::peer::STRICT_SESSIONS_SINCE;
use crate::time::Instant;
use std::sync::atomic::Ordering::Relaxed;
use violet_client::Status;
use violet_client::members::item::Item;
use violet_client::wire::session::SessionId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

impl Strict {
    /// The most completion records that a process restores from its log.
    #[must_use]
    pub fn records_max(&self) -> usize {
        self.pacing.records_max()
    }

    /// The number of client sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// Adapts pacing to the memory, and sessions to the members' releases. The caller holds the register's lock.
    pub(super) fn review_records(&self, turn: &Turn<'_>) {
        self.pacing.review(&self.shared.replica.numbers, self.sessions.bytes());
        let living = (0..).zip(turn.view.members()).filter(|(index, _)| turn.view.is_up(*index));
        let mut versions =
            living.map(|(_, it)| it.peer.newest_frames()).chain([self.shared.link.key().newest()]);
        self.sessions.is_enabled.store(!versions.any(|it| (1..STRICT_SESSIONS_SINCE).contains(&it)), Relaxed);
    }

    /// Classifies a request that has no completion record by the state of its client session.
    #[inline]
    pub(super) fn standing(&self, partition: u16, slot: &Slot, request: &Request<'_>) -> Standing {
        let Some(id) = SessionId::of(request.client.id) else { return Standing::Untracked };
        let is_retired =
            u64::from(id.sequence) < self.restored_watermark(partition, &slot.completions, id.session);
        // A GET is always executed again, also if it deletes an expired item.
        let may_repeat =
            matches!(request.command, Command::Expire(_)) || inject!(self, retired_requests_run_again);
        match if is_retired { Standing::Retired } else { self.sessions.standing(id) } {
            Standing::Retired if may_repeat => Standing::Untracked,
            standing => standing,
        }
    }

    fn restored_watermark(&self, partition: u16, completions: &Completions, session: u64) -> u64 {
        let hash = stand_in(partition, session);
        completions.get(hash).and_then(|_| self.shared.replica.numbers.get(hash)).unwrap_or(0)
    }

    /// Records the outcome of a write that was applied here, and frees the records that its ID acknowledges.
    #[inline]
    pub(super) fn complete(&self, now: Instant, partition: u16, slot: &mut Slot, write: &Write<'_>) {
        let Some((hash, client)) = &write.request else { return };
        self.pacing.change(&mut slot.completions, |completions| completions.insert(*hash, write.status));
        if write.status != Status::Success && !self.shared.replica.is_read_only() {
            self.log_completion(now, partition, *hash, write.status);
        }
        let free = |other, hash| {
            if other == partition {
                self.free(slot, hash);
                return true;
            }
            self.slots.try_lock(other).map(|mut slot| self.free(&mut slot, hash)).is_some()
        };
        let is_tracked =
            SessionId::of(client.id).is_some_and(|id| self.sessions.on_applied(id, (partition, *hash), free));
        if is_tracked && inject!(self, logged_requests_are_not_paced) {
            return;
        }
        let item = write
            .effect
            .as_ref()
            .filter(|it| it.form == Form::Item)
            .and_then(|it| Item::decode(it.value?.bytes));
        let cost = Cost { is_tracked, has_result: item.is_some_and(|item| item.is_counted) };
        if slot.link.is_head() {
            self.pacing.on_ordered(now, cost, slot.link.members().len());
        }
        if self.pacing.on_applied(now, cost) {
            self.wake_register(now);
        }
    }

    /// Frees a record and its result. In a frozen partition they are left to expire, because a newcomer pages through it.
    fn free(&self, slot: &mut Slot, hash: u64) {
        if !matches!(slot.link.phase(), Phase::Frozen(_)) || inject!(self, frozen_records_are_freed) {
            slot.completions.remove(hash);
            self.shared.replica.numbers.remove(hash);
        }
    }

    /// Takes over a session with a partition that this node copies.
    pub(super) fn adopt_session(&self, now: Instant, partition: u16, slot: &mut Slot, summary: &Summary) {
        self.sessions.adopt(summary.session, summary.watermark, partition);
        slot.completions.mark_incomplete();
        self.log_watermark(now, partition, slot, summary);
    }

    /// Runs [`Self::log_records_again`] for all partitions if that takes at most `entries_max` entries. Returns whether
    /// it did.
    pub(crate) fn log_all_records_again(&self, now: Instant, entries_max: usize) -> bool {
        let mut partitions = 0..self.slots.count();
        let fits =
            partitions.try_fold(entries_max, |left, it| left.checked_sub(self.entries_to_log(it))).is_some();
        if fits && !inject!(self, early_compaction_drops_completions) {
            (0..self.slots.count()).for_each(|partition| self.log_records_again(now, partition));
        }
        fits
    }

    /// An upper bound on the entries that [`Self::log_records_again`] appends. It assumes that each record has a result.
    fn entries_to_log(&self, partition: u16) -> usize {
        let completions = &self.slots.lock(partition).completions;
        let watermarks =
            if completions.is_complete() { 0 } else { self.sessions.page(&[partition], 0, usize::MAX).len() };
        2 * completions.records().count() + watermarks
    }

    /// Logs a partition's records, results and watermarks again, because their entries are about to be freed.
    pub(super) fn log_records_again(&self, now: Instant, partition: u16) {
        let slot = self.slots.lock(partition);
        for (hash, status) in slot.completions.records().filter_map(unpack) {
            self.log_completion(now, partition, hash, status);
            if let Some(number) = self.shared.replica.numbers.get(hash).filter(|_| status == Status::Success)
            {
                self.log_result(now, partition, hash, number);
            }
        }
        if !slot.completions.is_complete() {
            let sessions = self.sessions.page(&[partition], 0, usize::MAX);
            sessions.iter().for_each(|summary| self.log_watermark(now, partition, &slot, summary));
        }
    }

    fn log_watermark(&self, now: Instant, partition: u16, slot: &Slot, summary: &Summary) {
        // The entry supersedes that of a restored watermark, which may be higher.
        let restored = self.restored_watermark(partition, &slot.completions, summary.session);
        if !inject!(self, sessions_are_not_logged) {
            let watermark = restored.max(summary.watermark.into());
            self.log_result(now, partition, stand_in(partition, summary.session), watermark);
        }
    }

    pub(super) fn log_result(&self, now: Instant, partition: u16, hash: u64, number: u64) {
        self.shared.replica.log_number(
            partition,
            request_key(partition, hash),
            self.log_time(now).as_nanos(),
            number,
        );
    }
}

/// The hash of the request whose result is a session's watermark in a partition.
fn stand_in(partition: u16, session: u64) -> u64 {
    xxh3_64_with_seed(&session.to_le_bytes(), partition.into())
}
