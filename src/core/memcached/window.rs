//! How many commands a connection may have in progress.
//!
//! A wide window lets more commands share a frame, but the size of their replies is unknown in advance. So it grows by one with
//! each short exchange, like TCP's slow start, and falls back after a long one.
//!
//! Invariant: unless the shared buffers have ample room, only the first [`WINDOW_MIN`] commands hold long replies.

use super::Room;

/// The window of a new connection.
const WINDOW_MIN: usize = 32;
/// The most commands in progress.
const WINDOW_MAX: usize = 128;
/// The longest request and reply, together, of a short exchange.
const SHORT_BYTES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Window {
    growth: usize,
}

impl Window {
    pub(super) fn size(&self, room: Room) -> usize {
        WINDOW_MIN + if room == Room::Ample { self.growth } else { 0 }
    }

    /// Records an answered request.
    pub(super) fn on_exchange(&mut self, bytes: usize) {
        self.growth =
            if bytes <= SHORT_BYTES_MAX { (self.growth + 1).min(WINDOW_MAX - WINDOW_MIN) } else { 0 };
    }

    /// Whether the command at this index may keep its reply. Otherwise the read is repeated when it is first.
    pub(super) fn may_hold(index: usize, bytes: usize, room: Room) -> bool {
        index < WINDOW_MIN || bytes <= SHORT_BYTES_MAX || room == Room::Ample
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_to_its_limit_only_with_short_values_and_ample_room() {
        let mut window = Window::default();
        (0..1_000).for_each(|_| window.on_exchange(SHORT_BYTES_MAX));
        assert_eq!([Room::Ample, Room::Medium].map(|room| window.size(room)), [WINDOW_MAX, WINDOW_MIN]);
        window.on_exchange(SHORT_BYTES_MAX + 1);
        assert_eq!(window.size(Room::Ample), WINDOW_MIN);
        let holds = |index| Window::may_hold(index, SHORT_BYTES_MAX + 1, Room::Medium);
        assert_eq!([WINDOW_MIN - 1, WINDOW_MIN].map(holds), [true, false]);
    }
}
