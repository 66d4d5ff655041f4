//! Applies the entries of one partition, in either order. Both orders restore the same records and completion records.
//!
//! Invariant: the entry that is last in the log decides a key or a request. Versions cannot, because a deleted key may be
//! loaded again with an older one. Newest first, the engine tells which keys are decided, so nothing else may drop a
//! record of the partition meanwhile, even an expired one.

use super::superseded::{Reservation, Superseded};
use crate::replica::numbers::number_in;
use crate::requests::strict::bundles::STAGE_KEYS;
use crate::requests::strict::chains::Epoch;
use crate::requests::strict::log_controller::LogController;
use crate::requests::strict::message::Effect;
use crate::requests::strict::retries::RESET;
use crate::requests::strict::slots::Slot;
use violet_base::ids::{RequestKey, Version};
use violet_base::peer::Write;
use violet_base::sync::Mutex;
use violet_base::time::Instant;
use violet_store::log::Entry;
use violet_wire::{Format, Key, Status};

/// Consecutive entries of one partition, in log order.
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) partition: u16,
    pub(super) epoch: Epoch,
    pub(super) entries: &'a [u8],
    /// Whether clients may still retry the entries' requests, so that their completion records must be restored.
    pub(super) is_recent: bool,
    pub(super) may_use_reserve: bool,
    /// Set if the replay goes newest first.
    pub(super) superseded: Option<(&'a Mutex<Superseded>, &'a Reservation)>,
}

impl LogController {
    /// Applies a run of entries. If one is invalid or does not fit, empties the partition and returns `false`.
    pub(super) fn apply_run(&self, now: Instant, run: &Run<'_>) -> bool {
        let slot = &mut *self.slots.lock(run.partition);
        if !slot.chain.is_spare(run.epoch) {
            return true;
        }
        let fits = match run.superseded {
            Some((superseded, memory)) => {
                let superseded = &mut *superseded.lock();
                self.all_newest_first(run, |entry| {
                    self.apply_older(now, run, slot, (superseded, memory), entry)
                })
            }
            None => self.all_oldest_first(run, |entry| self.apply_entry(now, run, slot, entry)),
        };
        if !fits {
            self.shared.replica.forget_partition(run.partition);
        }
        fits
    }

    fn all_oldest_first(&self, run: &Run<'_>, mut apply: impl FnMut(&Entry<'_>) -> bool) -> bool {
        let (mut rest, mut stage) = (run.entries, Vec::with_capacity(STAGE_KEYS));
        while !rest.is_empty() {
            if !decode_stage(&mut rest, &mut stage) || !self.prefetched(run, &stage).iter().all(&mut apply) {
                return false;
            }
        }
        true
    }

    /// Entries can only be decoded forwards, and are much larger then. So this keeps only where each stage begins.
    fn all_newest_first(&self, run: &Run<'_>, mut apply: impl FnMut(&Entry<'_>) -> bool) -> bool {
        let (mut rest, mut stage, mut earlier) = (run.entries, Vec::with_capacity(STAGE_KEYS), Vec::new());
        while !rest.is_empty() {
            let start = rest;
            if !decode_stage(&mut rest, &mut stage) {
                return false;
            }
            earlier.extend((!rest.is_empty()).then_some(start));
        }
        let mut apply_stage = |stage: &[Entry<'_>]| self.prefetched(run, stage).iter().rev().all(&mut apply);
        apply_stage(&stage)
            && earlier.iter_mut().rev().all(|start| decode_stage(start, &mut stage) && apply_stage(&stage))
    }

    fn prefetched<'a>(&self, run: &Run<'_>, stage: &'a [Entry<'a>]) -> &'a [Entry<'a>] {
        self.local_copy.prefetch(stage.iter().filter_map(|entry| match entry {
            Entry::Record { key, .. } => Some((run.partition, key)),
            _ => None,
        }));
        stage
    }

    /// Applies the part of an entry that no newer one has superseded. Returns `false` if it does not fit.
    fn apply_older(
        &self,
        now: Instant,
        run: &Run<'_>,
        slot: &mut Slot,
        (superseded, memory): (&mut Superseded, &Reservation),
        entry: &Entry<'_>,
    ) -> bool {
        let (partition, is_recent) = (run.partition, run.is_recent && !superseded.all_completions);
        match *entry {
            Entry::Record { key, version, value, form, request } => {
                self.shared.clock.observe(version.time);
                let is_live = value.is_some() && !self.is_decided(partition, superseded, &key);
                let has_outcome = is_recent && request != RequestKey(0);
                if is_live && has_outcome && self.begin_outcome(slot, request) {
                    return self.apply_entry(now, run, slot, entry);
                }
                if has_outcome {
                    let time = version.time;
                    let outcome = match number_in(&Write { key, version, value, form, request }) {
                        Some(number) => Entry::Number { partition, request, time, number },
                        None => Entry::Done { request, time, status: Status::Success.code(Format::Protobuf) },
                    };
                    self.apply_older_outcome(now, run, slot, &outcome);
                }
                if is_live {
                    return self.apply_entry(now, &Run { is_recent: false, ..*run }, slot, entry);
                }
                return value.is_some() || self.note_deleted(partition, (superseded, memory), key);
            }
            Entry::Gone { key } => return self.note_deleted(partition, (superseded, memory), key),
            Entry::Forgotten { .. } => superseded.all_records = true,
            Entry::Done { request, .. } if request.short() == RESET => superseded.all_completions = true,
            _ if is_recent => self.apply_older_outcome(now, run, slot, entry),
            _ => {}
        }
        true
    }

    fn is_decided(&self, partition: u16, superseded: &Superseded, key: &Key) -> bool {
        superseded.is_deleted(key) || self.shared.replica.meta(partition, key).is_some()
    }

    fn note_deleted(
        &self,
        partition: u16,
        (superseded, memory): (&mut Superseded, &Reservation),
        key: Key,
    ) -> bool {
        self.is_decided(partition, superseded, &key) || superseded.note_deleted(key, memory)
    }

    /// Applies a completion record or a result, unless a newer entry had it.
    fn apply_older_outcome(&self, now: Instant, run: &Run<'_>, slot: &mut Slot, entry: &Entry<'_>) {
        let (Entry::Done { request, .. } | Entry::Number { request, .. }) = *entry else { return };
        // The cleaner logs a completion record and its result separately, and the log may end between them.
        let adds_result = || {
            matches!(entry, Entry::Number { .. })
                && slot.completions.get(request.short()) == Some(Status::Success)
                && self.shared.replica.numbers.get(request.short()).is_none()
        };
        if self.begin_outcome(slot, request) || adds_result() {
            self.apply_entry(now, run, slot, entry);
        }
    }

    /// Whether no newer entry had this request. If so, drops any result from before the replay, which may be outdated.
    fn begin_outcome(&self, slot: &Slot, request: RequestKey) -> bool {
        let is_first = slot.completions.get(request.short()).is_none();
        if is_first {
            self.shared.replica.numbers.remove(request.short());
        }
        is_first
    }

    /// Applies an entry over whatever the partition has. Returns `false` if it does not fit.
    fn apply_entry(&self, now: Instant, run: &Run<'_>, slot: &mut Slot, entry: &Entry<'_>) -> bool {
        let (replica, Run { partition, is_recent, may_use_reserve, .. }) = (&self.shared.replica, *run);
        match *entry {
            Entry::Record { key, version, value, form, request } => {
                let request = if is_recent { request } else { RequestKey(0) };
                self.shared.clock.observe(version.time);
                if request != RequestKey(0) {
                    self.pacing
                        .change(&mut slot.completions, |it| it.insert(request.short(), Status::Success));
                }
                let store = |reserve| {
                    self.local_copy.store(partition, &Effect { key, version, value, form }, request, reserve)
                };
                return store(false) || (may_use_reserve && store(true));
            }
            Entry::Gone { key } => replica.forget_record(partition, &key, Version::MAX),
            Entry::Forgotten { .. } => replica.forget_partition(partition),
            Entry::Done { request, .. } if is_recent && request.short() == RESET => {
                self.dedup.reset_completions(now, partition, &mut slot.completions)
            }
            Entry::Done { request, status, .. } if is_recent => {
                let status = Status::from_code(status, Format::Protobuf);
                self.pacing.change(&mut slot.completions, |it| it.insert(request.short(), status));
                self.dedup.log_completion(now, partition, request.short(), status);
            }
            Entry::Number { request, time, number, .. } if is_recent => {
                self.pacing.change(&mut slot.completions, |it| it.insert(request.short(), Status::Success));
                replica.note_number(partition, request, time, number)
            }
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::Unreplicated { .. }
            | Entry::Receipts { .. }
            | Entry::LateValue { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => {}
        }
        true
    }
}

/// Replaces `stage` with the next entries, as many as are prefetched together. Returns `false` if one is invalid.
fn decode_stage<'a>(bytes: &mut &'a [u8], stage: &mut Vec<Entry<'a>>) -> bool {
    stage.clear();
    while stage.len() < STAGE_KEYS && !bytes.is_empty() {
        let Ok(entry) = Entry::decode(bytes) else { return false };
        stage.extend(entry);
    }
    true
}
