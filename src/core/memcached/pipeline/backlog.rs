//! Formats the replies that wait for an earlier command at once, into one buffer that the driver lends.
//!
//! Invariant: a reply is formatted early only if nothing that is still in progress can change it, except by omitting it.

use super::Pipeline;
use crate::memcached::output::{Buffers, OUTPUT_BYTES_MAX};
use crate::memcached::slot::State;
use crate::memcached::{Outcome, Style};
use violet_wire::Status;

/// The limit on replies that are formatted early. Further replies take a slot each, so that the window limits them.
const BACKLOG_BYTES_MAX: usize = 3 * OUTPUT_BYTES_MAX;
/// The usual length of the reply to a write.
const STATUS_BYTES: usize = 16;

/// The bytes of all [`State::Formatted`] slots, in their order.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    bytes: Vec<u8>,
    /// The bytes before this offset have already moved to the output.
    start: usize,
    is_lent: bool,
}

impl Backlog {
    /// Moves the bytes of the first slot to the output.
    pub(super) fn emit(&mut self, length: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.bytes[self.start..][..length]);
        self.start += length;
        if self.start == self.bytes.len() {
            self.start = 0;
            if self.is_lent { self.bytes.clear() } else { self.bytes = Vec::new() }
        }
    }

    /// Drops the bytes of all slots.
    pub(super) fn clear(&mut self) {
        self.start = 0;
        self.bytes.clear();
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes.capacity()
    }
}

impl Pipeline {
    /// Adds a command that has its result to the backlog. Returns whether it could.
    pub(super) fn try_format(&mut self, style: Style, echo: &[u8], outcome: &Outcome<'_>) -> bool {
        // Replies are encrypted in the order in which they leave.
        let is_final =
            matches!(outcome.status, Status::Success | Status::NoSuchKey) && self.encryption.is_none();
        let start = self.backlog.bytes.len();
        if !is_final || BACKLOG_BYTES_MAX <= start || style == Style::NoReply || self.may_inherit_failure() {
            return false;
        }
        style.format(echo, outcome, &mut self.backlog.bytes);
        let added = self.backlog.bytes.len() - start;
        match self.slots.back_mut().map(|slot| &mut slot.state) {
            Some(State::Formatted(length)) => *length += added,
            _ => self.push_slot(style, &[], |_| State::Formatted(added)),
        }
        true
    }

    /// Whether the next reply belongs to a command of which an earlier part may fail.
    fn may_inherit_failure(&self) -> bool {
        let previous = self.slots.iter().rfind(|slot| slot.style != Style::NoReply);
        previous.map_or(self.failure.is_some(), |slot| {
            slot.style == Style::Part && !matches!(slot.state, State::Formatted(_))
        })
    }

    /// See [`Connection::borrow_buffer`](crate::memcached::Connection::borrow_buffer).
    pub(in crate::memcached) fn borrow_buffers(&mut self, buffers: &mut Buffers) {
        self.output.borrow_buffer(buffers);
        if self.backlog.bytes.capacity() == 0 {
            (self.backlog.bytes, self.backlog.is_lent) = (buffers.backlogs.take(), true);
        }
    }

    /// Gives the borrowed buffers back, except for a backlog that is still in use.
    pub(in crate::memcached) fn return_buffers(&mut self, buffers: &mut Buffers) {
        self.output.return_buffer(
            buffers,
            self.backlog.bytes.len() - self.backlog.start + STATUS_BYTES * self.slots.len(),
        );
        if self.backlog.bytes.is_empty() {
            // A larger buffer would count against the next connection's memory, however little that needs of it.
            let bytes = std::mem::take(&mut self.backlog).bytes;
            if bytes.capacity() <= 2 * OUTPUT_BYTES_MAX {
                buffers.backlogs.give(bytes);
            }
        }
    }
}
