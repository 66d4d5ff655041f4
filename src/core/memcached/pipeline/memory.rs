//! Bounds the memory of a pipeline: which commands start, which large reads are sent, and which replies are kept.
//!
//! A read is expected to be as long as the last reply. If that is large, the read is sent only when its reply has room, so
//! that replicas do not send values that are then dropped. A read whose reply has no room is repeated later.
//!
//! Invariant: only the first command's large reply may take a pipeline beyond [`KEPT_BYTES_MAX`], and no large read is sent
//! while the client does not take its output.

use super::{KEPT_SLOTS, Pipeline};
use crate::memcached::BufferAllowance;
use crate::memcached::output::OUTPUT_BYTES_MAX;
use crate::memcached::slot::{Slot, Waiting};
use crate::memcached::window::{PARALLEL_BYTES_MAX, Window};
use violet_base::time::{Duration, Instant};

/// The memory up to which large replies wait for earlier ones. It exceeds the window, because they may be longer than
/// expected.
const KEPT_BYTES_MAX: usize = 2 * PARALLEL_BYTES_MAX;
/// How often a large read that waits for room tries again.
const ROOM_POLL: Duration = Duration::from_millis(10);

impl Pipeline {
    /// Whether there is room for another command.
    #[inline]
    pub(in crate::memcached) fn has_room(&self, allowance: BufferAllowance) -> bool {
        if allowance == BufferAllowance::Tight {
            return self.is_empty();
        }
        let commands = self.slots.len();
        let reply_fits = self.large_bytes == 0
            || commands == 0
            || (commands + 1) * self.large_bytes <= self.window.parallel_bytes(allowance);
        reply_fits && commands < self.window.size(allowance) && self.output.has_room()
    }

    /// Whether the reply with a value of this length may be kept in the slot with this index, or in a new one.
    #[inline]
    pub(in crate::memcached) fn may_hold(
        &self,
        index: Option<usize>,
        bytes: usize,
        allowance: BufferAllowance,
    ) -> bool {
        let index = index.unwrap_or(self.slots.len());
        if bytes <= OUTPUT_BYTES_MAX {
            return Window::may_hold(index, bytes, allowance);
        }
        let reserved_bytes = self.slots.get(index).and_then(Slot::waiting).map_or(0, Waiting::reserved_bytes);
        (index == 0 && allowance.allows(bytes) && self.output.has_room())
            || (allowance == BufferAllowance::Surplus
                && self.used_bytes() - reserved_bytes + bytes <= KEPT_BYTES_MAX)
    }

    /// Makes the large reads due whose replies have room, and postpones the others.
    #[inline(never)]
    pub(super) fn schedule_large_reads(&mut self, now: Instant, allowance: BufferAllowance) {
        let mut bytes = self.used_bytes();
        self.has_unsent_reads = false;
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let Some(waiting) = slot.waiting_mut().filter(|it| it.awaits_room()) else { continue };
            bytes += waiting.large_bytes;
            let fits = if index == 0 {
                allowance.allows(waiting.large_bytes)
            } else {
                bytes <= self.window.parallel_bytes(allowance)
            };
            if fits && self.output.has_room() {
                waiting.retry_at = now;
            } else {
                (waiting.retry_at, self.has_unsent_reads) = (now + ROOM_POLL, true);
            }
        }
    }

    /// Asks the driver for a turn, because a reply may have made room for a large read.
    #[inline(never)]
    pub(super) fn wake_large_reads(&mut self) {
        if let Some(waiting) = self.slots.iter_mut().filter_map(Slot::waiting_mut).find(|it| it.awaits_room())
        {
            waiting.retry_at = Instant::ZERO;
        }
    }

    /// Stops the pipeline from reserving memory for commands that it only expects.
    pub(in crate::memcached) fn forget_expected_length(&mut self) {
        self.expected_slots = 0;
        self.arena.forget_expected_length();
    }

    /// The memory of its buffers. The slots that an idle connection keeps count only while they are in use.
    #[inline]
    pub(in crate::memcached) fn held_bytes(&self) -> usize {
        let slots = if KEPT_SLOTS < self.slots.capacity() { self.slots.capacity() } else { self.slots.len() };
        self.output.held_bytes()
            + self.backlog.held_bytes()
            + self.arena.held_bytes()
            + self.slot_bytes(slots)
    }

    /// The bytes of its output and commands. Unlike a capacity, they do not depend on the buffers that the driver lends.
    fn used_bytes(&self) -> usize {
        self.output.filled_bytes() + self.arena.used_bytes() + self.slot_bytes(self.slots.len())
    }

    /// The memory of a queue with this many slots, and of the blocks that they own.
    #[inline]
    fn slot_bytes(&self, slots: usize) -> usize {
        slots * size_of::<Slot>() + self.slots.iter().map(Slot::held_bytes).sum::<usize>()
    }
}

/// The length of a reply if that is large, and otherwise 0.
#[inline]
pub(super) fn large_or_zero(bytes: usize) -> usize {
    if OUTPUT_BYTES_MAX < bytes { bytes } else { 0 }
}
