//! The writer's side of snapshot pins: grants them, expires them, and keeps their slots off the free list.
//!
//! Compaction ignores pins. A pinned slot that it releases is only withheld, and the writer makes another one instead.

use super::{Log, Writer};
use crate::log::PinnedLog;
use crate::log::pins::{PIN_IDLE_MAX, Pin, State};
use std::sync::Arc;
use violet_base::time::Instant;

impl Writer {
    /// Grants and expires pins. No task may be queued, so that every batch before `at` is in its slot. In sync mode
    /// those batches must also be fsynced.
    pub(super) fn update_pins(&mut self, now: Instant, log: &Log) {
        log.pins.lock().retain(|_, pin| {
            if let State::Waiting(offset) = pin.state
                && self.is_ready()
                && (!log.is_sync() || self.unsynced_since.is_none())
                && (offset <= self.written || inject!(self, pins_skip_buffered_entries))
            {
                let slots = self.segments.iter().copied().collect();
                pin.state = State::Held(Arc::new(PinnedLog::new(
                    self.geometry,
                    self.log,
                    self.first,
                    slots,
                    self.at,
                )));
            }
            now.since(*pin.idle_since.get_or_insert(now)) < PIN_IDLE_MAX
        });
        self.withhold_pinned(log);
    }

    /// Moves pinned slots off the free list, and unpinned ones back. On a full disk it ends the pins that would withhold
    /// a slot, and returns whether there were any.
    pub(super) fn withhold_pinned(&mut self, log: &Log) -> bool {
        let is_full = self.refused_at.is_some() || self.is_at_limit();
        // In front, because a resumed writer must take the last free slot first.
        self.free.splice(..0, self.withheld.drain(..));
        let mut pins = log.pins.lock();
        if pins.is_empty() || inject!(self, pinned_slots_are_reused) {
            return false;
        }
        let holds = |pin: &Pin, slot: u32| matches!(&pin.state, State::Held(pinned) if pinned.has_slot(slot));
        let mut has_yielded = false;
        if is_full {
            for pin in pins.values_mut().filter(|pin| self.free.iter().any(|slot| holds(pin, *slot))) {
                (pin.state, has_yielded) = (State::Yielded, true);
            }
        }
        self.withheld.extend(self.free.extract_if(.., |slot| pins.values().any(|pin| holds(pin, *slot))));
        has_yielded
    }

    /// Injects those of a simulated node's bugs that concern pins.
    #[must_use]
    pub fn with_pin_bugs(mut self, bugs: violet_base::inject::Bugs) -> Self {
        self.bugs.pinned_slots_are_reused = bugs.pinned_slots_are_reused;
        self.bugs.pins_skip_buffered_entries = bugs.pins_skip_buffered_entries;
        self
    }
}
