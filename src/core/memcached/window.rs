//! How many commands a connection may have in progress.
//!
//! A wide window lets more commands share a frame, but the size of their replies is unknown in advance. So it grows by one with
//! each short exchange, like TCP's slow start, and falls back after a long one. Reads that are expected to be large also
//! have a window in bytes, which shrinks when they queue on a link, because their timeouts run meanwhile.
//!
//! Invariant: unless the shared buffers have ample room, only the first [`WINDOW_MIN`] commands hold long replies.

use super::BufferAllowance;

/// The window of a new connection.
const WINDOW_MIN: usize = 32;
/// The most commands in progress.
const WINDOW_MAX: usize = 128;
/// The longest request and reply, together, of a short exchange.
const SHORT_BYTES_MAX: usize = 1_024;
/// The largest window in bytes. It is what [`WINDOW_MIN`] ordinary replies can take.
pub(super) const PARALLEL_BYTES_MAX: usize = 512 * 1024;

#[derive(Debug, Default)]
pub(super) struct Window {
    growth: usize,
    parallel_bytes: usize,
}

impl Window {
    pub(super) fn size(&self, allowance: BufferAllowance) -> usize {
        WINDOW_MIN + if allowance.is_ample() { self.growth } else { 0 }
    }

    /// Records an answered request.
    pub(super) fn on_exchange(&mut self, bytes: usize) {
        self.growth =
            if bytes <= SHORT_BYTES_MAX { (self.growth + 1).min(WINDOW_MAX - WINDOW_MIN) } else { 0 };
    }

    /// The bytes up to which a connection may run large reads in parallel.
    pub(super) fn parallel_bytes(&self, allowance: BufferAllowance) -> usize {
        if allowance == BufferAllowance::Surplus { self.parallel_bytes } else { 0 }
    }

    /// Records a large reply.
    pub(super) fn on_large_reply(&mut self, bytes: usize, is_late: bool) {
        self.parallel_bytes = if is_late {
            self.parallel_bytes / 2
        } else {
            (self.parallel_bytes + bytes).min(PARALLEL_BYTES_MAX)
        };
    }

    /// Records a command that has timed out.
    pub(super) fn on_timeout(&mut self) {
        self.parallel_bytes = 0;
    }

    /// Whether the command at this index may keep a reply that is not large. Otherwise the read is repeated later.
    pub(super) fn may_hold(index: usize, bytes: usize, allowance: BufferAllowance) -> bool {
        index < WINDOW_MIN || bytes <= SHORT_BYTES_MAX || allowance.is_ample()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_to_its_limit_only_with_short_values_and_ample_room() {
        let mut window = Window::default();
        (0..1_000).for_each(|_| window.on_exchange(SHORT_BYTES_MAX));
        assert_eq!(
            [BufferAllowance::Ample, BufferAllowance::Medium].map(|allowance| window.size(allowance)),
            [WINDOW_MAX, WINDOW_MIN]
        );
        window.on_exchange(SHORT_BYTES_MAX + 1);
        assert_eq!(window.size(BufferAllowance::Ample), WINDOW_MIN);
        let holds = |index| Window::may_hold(index, SHORT_BYTES_MAX + 1, BufferAllowance::Medium);
        assert_eq!([WINDOW_MIN - 1, WINDOW_MIN].map(holds), [true, false]);
    }

    #[test]
    fn the_window_in_bytes_needs_prompt_replies_and_surplus_room() {
        let mut window = Window::default();
        (0..100).for_each(|_| window.on_large_reply(20_000, false));
        assert_eq!(
            [BufferAllowance::Surplus, BufferAllowance::Ample].map(|it| window.parallel_bytes(it)),
            [PARALLEL_BYTES_MAX, 0]
        );
        window.on_large_reply(20_000, true);
        assert_eq!(window.parallel_bytes(BufferAllowance::Surplus), PARALLEL_BYTES_MAX / 2);
        window.on_timeout();
        assert_eq!(window.parallel_bytes(BufferAllowance::Surplus), 0);
    }
}
