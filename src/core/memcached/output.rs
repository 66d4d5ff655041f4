//! The formatted replies that a connection has yet to send.
//!
//! The driver may lend a buffer for one turn. Replies then need no allocation, and more of them share a system call.
//!
//! Invariant: between turns, a connection without unsent output holds no buffer.

/// No command starts while this much output is unsent. A longer reply is large.
pub(super) const OUTPUT_BYTES_MAX: usize = 16 * 1024;
/// The same in a lent buffer, which the socket usually takes whole.
const BURST_BYTES_MAX: usize = 256 * 1024;

/// The output of one connection.
#[derive(Debug, Default)]
pub(super) struct Output {
    buffer: Vec<u8>,
    sent_bytes: usize,
    is_lent: bool,
}

impl Output {
    /// The bytes to send.
    #[inline]
    pub(super) fn unsent(&self) -> &[u8] {
        &self.buffer[self.sent_bytes..]
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.sent_bytes == self.buffer.len()
    }

    /// Whether another reply may be appended.
    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.unsent().len() < if self.is_lent { BURST_BYTES_MAX } else { OUTPUT_BYTES_MAX }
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
    pub(super) fn borrow_buffer(&mut self, spare: &mut Vec<u8>) {
        if self.is_empty() {
            *self = Self { buffer: std::mem::take(spare), sent_bytes: 0, is_lent: true };
        }
    }

    /// Returns that buffer, and keeps a copy of what is unsent.
    pub(super) fn return_buffer(&mut self, spare: &mut Vec<u8>) {
        if self.is_lent {
            *spare = self.detach();
            spare.clear();
        }
    }

    /// Moves the unsent bytes to a buffer of their own size, and returns the old one.
    fn detach(&mut self) -> Vec<u8> {
        let rest = Self { buffer: self.unsent().to_vec(), ..Self::default() };
        std::mem::replace(self, rest).buffer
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
        let (mut output, mut spare) = (Output::default(), Vec::with_capacity(BURST_BYTES_MAX));
        let address = spare.as_ptr();
        output.borrow_buffer(&mut spare);
        assert_eq!(fill(&mut output), BURST_BYTES_MAX);
        output.on_sent(BURST_BYTES_MAX);
        output.return_buffer(&mut spare);
        assert_eq!((spare.as_ptr(), spare.len(), output.held_bytes()), (address, 0, 0));
    }

    #[test]
    fn a_slow_reader_keeps_only_its_unsent_bytes_and_gets_no_burst() {
        let (mut output, mut spare) = (Output::default(), Vec::new());
        output.borrow_buffer(&mut spare);
        output.tail().extend(b"sent, unsent");
        output.on_sent(6);
        output.return_buffer(&mut spare);
        assert_eq!((output.unsent(), output.held_bytes()), (&b"unsent"[..], 6));
        output.borrow_buffer(&mut spare);
        assert_eq!(fill(&mut output), 6 + OUTPUT_BYTES_MAX);
    }
}
