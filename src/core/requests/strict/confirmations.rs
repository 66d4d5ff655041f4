//! Confirmations from the tail, retransmissions, and the other timers of the write path.
//!
//! Invariant: a write is kept and retransmitted until the tail confirms it; no timeout completes or cancels it.

use super::Strict;
use super::bundles::Output;
use super::chains::{Chains, Epoch, Id};
use super::compare::Position;
use super::completions::{Completions, SWEEPS_PER_WINDOW};
use super::link::{Phase, Sequence};
use super::message::{Body, Write};
use super::slots::Unconfirmed;
use super::writes::WINDOW_MAX;
use crate::cluster::Turn;
use crate::ids::MemberId;
use crate::metrics::Metric;
use crate::metrics::times::Timer;
use crate::sorted::VecMap;
use crate::time::{Duration, Instant};

/// How long the tail collects confirmations.
const CONFIRM_AFTER: Duration = Duration::from_millis(4);
/// The unit in which the tail tells how long it has held a confirmation back. One byte covers four times `CONFIRM_AFTER`.
const HELD_TICK: Duration = Duration::from_micros(64);
/// Confirmations per frame, so that it needs no fragments.
const CONFIRMS_MAX: usize = 48;
/// How often unconfirmed writes are checked, and their timeout beyond the chain's RTTs. It doubles up to three times.
const RESEND_CHECK_EVERY: Duration = Duration::from_millis(10);
pub(super) const RESEND_AFTER: Duration = Duration::from_millis(20);
/// One retransmission of a partition stops after this many bytes.
const RESEND_BYTES_MAX: usize = 64 << 10;
/// The retry budget: each check may retransmit this many KiB, and as many as were confirmed since the last one. Otherwise
/// the retransmissions of a node with many chains would overload a slow successor further.
const RESEND_KIB_MIN: usize = 32;

/// The deadlines of the write path.
#[derive(Debug, Default)]
pub(super) struct Timers {
    confirm_at: Instant,
    resend_at: Instant,
    /// What was confirmed since the last check, and the partition at which that check ran out of budget.
    confirmed_kib: usize,
    resend_from: u16,
    /// The next partition whose completion records are swept, and when the current round began.
    sweep: (u16, Instant),
    /// The rounds that have begun since the sessions were aged.
    rounds: u32,
    /// Writes that were committed when this node became the tail.
    committed: Vec<Unconfirmed>,
}

impl Strict {
    pub(super) fn confirm_soon(&self, now: Instant, partition: u16) {
        self.slots.to_confirm.add(partition);
        self.due.wake_at(now + CONFIRM_AFTER);
    }

    pub(super) fn on_confirm(&self, turn: &Turn<'_>, confirmed: &[(u16, Epoch, Sequence)], held: &[u8]) {
        let (now, mut bytes, mut kib, mut was_window_full) = (turn.now, 0, 0, false);
        confirmed.iter().for_each(|(partition, ..)| self.slots.prefetch(*partition));
        for (place, &(partition, epoch, sequence)) in confirmed.iter().enumerate() {
            let Some(mut slot) = self.slots.get(partition) else { continue };
            was_window_full |= WINDOW_MAX <= slot.link.unconfirmed().len();
            let before = bytes;
            for write in slot.link.confirm(epoch, sequence) {
                (bytes, kib) = (bytes + write.bytes.len(), kib + write.kib());
                if write.received_at != Instant::ZERO {
                    let held = HELD_TICK * held.get(place).copied().unwrap_or(0).into();
                    turn.outbox.record(Timer::Commit, now.since(write.received_at).saturating_sub(held));
                }
            }
            if before < bytes {
                (slot.sent_at, slot.resends) = (now, 0);
            }
        }
        if was_window_full || self.space.is_throttling() {
            self.held.release(now, &self.due);
        }
        self.space.on_released(bytes);
        self.timers.lock().confirmed_kib += kib;
    }

    /// Moves the slots to a new value of the register.
    pub(super) fn install_chains(&self, now: Instant, chains: &Chains) {
        let is_listed =
            chains.lists(self.me, &self.process()) || inject!(self, restarted_members_stay_in_chains);
        let mut committed = Vec::new();
        for (partition, chain) in (0..).zip(&chains.chains) {
            let mut slot = self.slots.lock(partition);
            slot.is_down = !chains.is_up(chain);
            if slot.link.epoch() == chain.epoch {
                continue;
            }
            let released = slot.link.install(chain, is_listed.then_some(self.me));
            if slot.link.place().is_some() {
                let label =
                    slot.label.in_chain(Position { epoch: chain.epoch, sequence: slot.link.applied() });
                self.set_label(partition, &mut slot, label);
            }
            let early = std::mem::take(&mut slot.early);
            self.space.on_released(
                released.iter().map(|write| &write.bytes).chain(early.values()).map(|it| it.len()).sum(),
            );
            (slot.sent_at, slot.resends, slot.stalled_since) = (Instant::ZERO, 0, None);
            if slot.link.is_tail() && slot.link.has_copies() {
                committed.extend(released);
            }
            if inject!(self, unconfirmed_writes_are_dropped) {
                let applied = slot.link.applied();
                self.space.on_released(
                    slot.link.confirm(chain.epoch, applied).map(|write| write.bytes.len()).sum(),
                );
            }
            if !slot.link.is_drained() {
                self.slots.to_resend.add(partition);
            }
        }
        let mut timers = self.timers.lock();
        timers.committed.append(&mut committed);
        timers.resend_at = now;
    }

    pub(super) fn tick_writes(&self, turn: &mut Turn<'_>, output: &mut Output) {
        let (now, mut timers) = (turn.now, self.timers.lock());
        let committed = std::mem::take(&mut timers.committed);
        let [confirms, resends] = [timers.confirm_at <= now, timers.resend_at <= now];
        if confirms {
            timers.confirm_at = now + CONFIRM_AFTER / 2;
        } else {
            self.due.wake_at(timers.confirm_at);
        }
        if resends {
            timers.resend_at = now + RESEND_CHECK_EVERY;
        } else {
            self.due.wake_at(timers.resend_at);
        }
        let to_sweep = self.next_sweeps(now, &mut timers.sweep);
        timers.rounds += u32::from(to_sweep.contains(&0));
        let ages_sessions = timers.rounds == SWEEPS_PER_WINDOW;
        timers.rounds %= SWEEPS_PER_WINDOW;
        drop(timers);
        committed
            .iter()
            .filter_map(|write| Write::decode(&write.bytes))
            .for_each(|write| self.acknowledge(turn, output, &write, None));
        if confirms {
            self.send_confirmations(turn, output);
        }
        if resends {
            self.resend_all(turn, output);
        }
        if ages_sessions {
            self.sessions.age();
        }
        for partition in to_sweep {
            let slot = &mut *self.slots.lock(partition);
            // A newcomer pages through the records of a frozen partition.
            if !matches!(slot.link.phase(), Phase::Frozen(_)) {
                self.pacing.change(&mut slot.completions, Completions::sweep);
            }
        }
    }

    /// The partitions to sweep now. A round is spread over its interval, and a late tick does not catch up: that would shorten
    /// the next interval.
    fn next_sweeps(&self, now: Instant, (next, due): &mut (u16, Instant)) -> std::ops::Range<u16> {
        const STEPS: u16 = 8;
        if now < *due {
            return 0..0;
        }
        let partitions = *next..*next + self.slots.count() / STEPS;
        *next = partitions.end % self.slots.count();
        *due = now + self.shared.settings.reply_window / (SWEEPS_PER_WINDOW * u32::from(STEPS));
        partitions
    }

    fn send_confirmations(&self, turn: &mut Turn<'_>, output: &mut Output) {
        let (mut owed, mut logged_until) = (VecMap::<Id, (Vec<_>, Vec<u8>)>::new(), 0);
        for partition in self.slots.to_confirm.take() {
            let slot = self.slots.lock(partition);
            logged_until = logged_until.max(slot.logged_until);
            let ticks = turn.now.since(slot.applied_at).as_micros() / HELD_TICK.as_micros();
            let held = if slot.link.is_tail() { u8::try_from(ticks).unwrap_or(u8::MAX) } else { 0 };
            for member in slot.link.upstream() {
                let (confirmed, all_held) = owed.entry(*member).or_default();
                confirmed.push((partition, slot.link.epoch(), slot.link.confirmed()));
                all_held.push(held);
            }
        }
        for (member, (confirmed, held)) in owed {
            for (some, held) in confirmed.chunks(CONFIRMS_MAX).zip(held.chunks(CONFIRMS_MAX)) {
                self.emit(turn, output, member, &Body::Confirm(some.to_vec(), held), logged_until);
            }
        }
    }

    fn resend_all(&self, turn: &mut Turn<'_>, output: &mut Output) {
        let (mut partitions, mut timers) = (self.slots.to_resend.take(), self.timers.lock());
        let (mut budget, mut from) =
            (RESEND_KIB_MIN + std::mem::take(&mut timers.confirmed_kib), timers.resend_from);
        drop(timers);
        let first = partitions.partition_point(|partition| *partition < from);
        partitions.rotate_left(first);
        for partition in partitions {
            from = if budget == 0 { from } else { partition + 1 };
            self.resend(turn, output, partition, &mut budget);
        }
        self.timers.lock().resend_from = from;
    }

    fn resend(&self, turn: &mut Turn<'_>, output: &mut Output, partition: u16, budget: &mut usize) {
        let mut slot = self.slots.lock(partition);
        if slot.link.is_drained() {
            return;
        }
        self.slots.to_resend.add(partition);
        self.due.wake_at(turn.now + RESEND_CHECK_EVERY);
        let round_trips = || slot.link.members().iter().map(|id| turn.round_trip(MemberId(*id))).sum();
        let waited = turn.now.since(slot.sent_at).checked_sub(RESEND_AFTER * (1 << slot.resends));
        // The first transmission in an epoch is no retry.
        let is_retry = slot.sent_at != Instant::ZERO;
        if is_retry && (*budget == 0 || waited.is_none_or(|waited| waited < round_trips())) {
            return;
        }
        (slot.sent_at, slot.resends) = (turn.now, (slot.resends + 1).min(3));
        let mut bytes = 0;
        for (sequence, write) in (slot.link.confirmed() + 1..).zip(slot.link.unconfirmed()) {
            if is_retry {
                turn.outbox.count(Metric::Retransmissions);
                *budget = budget.saturating_sub(write.kib());
            }
            self.send_write(turn, output, partition, &slot, sequence, &write.bytes);
            bytes += write.bytes.len();
            if RESEND_BYTES_MAX <= bytes {
                break;
            }
        }
    }
}
