//! The formatted replies that a connection has yet to send.
//!
//! The driver may lend a buffer for one turn. Replies then need no allocation, and more of them share a system call. A large
//! value is not copied there: the buffer that it was read into is attached.
//!
//! Invariant: between turns, a connection without unsent output holds no buffer.

use std::ops::Range;

/// No command starts while this much output is unsent. A longer reply is large.
pub(super) const OUTPUT_BYTES_MAX: usize = 16 * 1024;
/// The same in a lent buffer, which the socket usually takes whole.
const BURST_BYTES_MAX: usize = 256 * 1024;
/// A shorter value is copied, because that costs less than a system call of its own.
const ATTACHED_BYTES_MIN: usize = 64 * 1024;

/// The buffers that one thread lends to the connection that it serves.
#[derive(Debug, Default)]
pub struct Buffers {
    /// For reading a value from the engine.
    pub value: Vec<u8>,
    /// For replies. It is empty between turns.
    pub output: Vec<u8>,
}

/// The output of one connection.
#[derive(Debug, Default)]
pub(super) struct Output {
    buffer: Vec<u8>,
    /// Only a lent buffer has one.
    attachment: Option<Attachment>,
    /// Counts the attached value too.
    sent_bytes: usize,
    is_lent: bool,
}

/// A value that belongs in the middle of the output.
#[derive(Debug)]
struct Attachment {
    /// Its offset in the output.
    at: usize,
    /// The value is this buffer from `start` on.
    buffer: Vec<u8>,
    start: usize,
}

impl Output {
    /// The bytes to send. Any part may be empty.
    #[inline]
    pub(super) fn parts(&self) -> [&[u8]; 3] {
        let Some(Attachment { at, buffer, start }) = &self.attachment else {
            return [&self.buffer[self.sent_bytes..], &[], &[]];
        };
        let mut sent_bytes = self.sent_bytes;
        [&self.buffer[..*at], &buffer[*start..], &self.buffer[*at..]].map(|part| {
            let (sent, unsent) = part.split_at(sent_bytes.min(part.len()));
            sent_bytes -= sent.len();
            unsent
        })
    }

    /// The next bytes to send: all, unless a value is attached.
    #[inline]
    pub(super) fn unsent(&self) -> &[u8] {
        self.parts().into_iter().find(|part| !part.is_empty()).unwrap_or_default()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.unsent().is_empty()
    }

    /// Whether another reply may be appended.
    #[inline]
    pub(super) fn has_room(&self) -> bool {
        let bytes_max = if self.is_lent { BURST_BYTES_MAX } else { OUTPUT_BYTES_MAX };
        self.attachment.is_none() && self.buffer.len() - self.sent_bytes < bytes_max
    }

    /// Whether a value of this length should be [attached](Self::attach).
    #[inline]
    pub(super) fn prefers_attaching(&self, value_bytes: usize) -> bool {
        ATTACHED_BYTES_MIN <= value_bytes && self.is_lent && self.attachment.is_none()
    }

    /// Inserts a value at this offset of the [tail](Self::tail), and takes the buffer that ends with it.
    pub(super) fn attach(&mut self, at: usize, value: Range<*const u8>, buffer: &mut Vec<u8>) {
        assert_eq!(value.end, buffer.as_ptr_range().end, "a read leaves its value at the end of the buffer");
        let start = value.start.addr() - buffer.as_ptr().addr();
        self.attachment = Some(Attachment { at, buffer: std::mem::take(buffer), start });
    }

    /// The buffer to append replies to.
    #[inline]
    pub(super) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    pub(super) fn on_sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
        // More may be appended now, and the buffer must not grow by what was sent.
        if !self.is_lent && self.has_room() {
            self.detach();
        }
    }

    /// Takes the driver's empty buffer, unless earlier output is still unsent.
    pub(super) fn borrow_buffer(&mut self, buffers: &mut Buffers) {
        if self.is_empty() {
            *self = Self { buffer: std::mem::take(&mut buffers.output), is_lent: true, ..Self::default() };
        }
    }

    /// Returns that buffer and any attached one, and keeps a copy of what is unsent.
    pub(super) fn return_buffer(&mut self, buffers: &mut Buffers) {
        if self.is_lent {
            let Self { buffer, attachment, .. } = self.detach();
            buffers.output = buffer;
            buffers.output.clear();
            if let Some(attachment) = attachment {
                buffers.value = attachment.buffer;
            }
        }
    }

    /// Moves the unsent bytes to a buffer of their own size, and returns the old state.
    fn detach(&mut self) -> Self {
        let buffer = if self.is_empty() { Vec::new() } else { self.parts().concat() };
        std::mem::replace(self, Self { buffer, ..Self::default() })
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.buffer.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends replies of 4 KiB while there is room, and returns the unsent bytes.
    fn fill(output: &mut Output) -> usize {
        while output.has_room() {
            output.tail().extend([7; 4_096]);
        }
        output.unsent().len()
    }

    #[test]
    fn a_burst_reuses_the_lent_buffer_and_stops_at_its_limit() {
        let (mut output, mut spare) = (Output::default(), Buffers::default());
        spare.output.reserve(BURST_BYTES_MAX);
        let address = spare.output.as_ptr();
        output.borrow_buffer(&mut spare);
        assert_eq!(fill(&mut output), BURST_BYTES_MAX);
        output.on_sent(BURST_BYTES_MAX);
        output.return_buffer(&mut spare);
        assert_eq!((spare.output.as_ptr(), spare.output.len(), output.held_bytes()), (address, 0, 0));
    }

    #[test]
    fn a_slow_reader_keeps_only_its_unsent_bytes_and_gets_no_burst() {
        let (mut output, mut spare) = (Output::default(), Buffers::default());
        output.borrow_buffer(&mut spare);
        output.tail().extend(b"sent, unsent");
        output.on_sent(6);
        output.return_buffer(&mut spare);
        assert_eq!((output.unsent(), output.held_bytes()), (&b"unsent"[..], 6));
        output.borrow_buffer(&mut spare);
        assert_eq!(fill(&mut output), 6 + OUTPUT_BYTES_MAX);
    }
}
