//! The sliding window of a session: issues IDs and maps their sequence numbers to operation slots.

use std::collections::VecDeque;

use crate::ids::Session;
use crate::wire::MessageId;

#[derive(Debug)]
pub(super) struct Window {
    session: Session,
    /// The slot of each sequence number, from the oldest incomplete one to the newest.
    slots: VecDeque<Option<u16>>,
}

const _: () = assert!(super::WINDOW_MAX <= u16::MAX as usize);

impl Window {
    pub(super) fn new(session: Session) -> Self {
        Self { session, slots: VecDeque::new() }
    }

    /// Whether the next ID's lag would overflow, which would acknowledge an incomplete request.
    pub(super) fn is_full(&self) -> bool {
        self.room() == 0
    }

    /// How many more IDs it can issue.
    pub(super) fn room(&self) -> usize {
        usize::from(u16::MAX) + 1 - self.slots.len()
    }

    /// Issues a sequence number and its ID.
    #[inline(always)]
    pub(super) fn open(&mut self, slot: usize) -> (u32, MessageId) {
        let lag = u16::try_from(self.slots.len()).expect("the caller checked `is_full`");
        self.slots.push_back(Some(slot as u16));
        (self.session.sequence, self.session.draw(lag))
    }

    /// See [`Session::renew`].
    pub(super) fn renew_session(&mut self, seed: u64) {
        self.session.renew(seed);
    }

    /// The slot of an incomplete request.
    pub(super) fn slot(&self, sequence: u32) -> Option<usize> {
        self.slots.get(self.index(sequence))?.map(usize::from)
    }

    /// Marks a request as complete, so that later IDs can acknowledge it.
    pub(super) fn close(&mut self, sequence: u32) {
        let index = self.index(sequence);
        self.slots[index] = None;
        while self.slots.front() == Some(&None) {
            self.slots.pop_front();
        }
    }

    /// Gives an incomplete request a new sequence number and ID; `None` if the window is full.
    pub(super) fn renew(&mut self, sequence: u32) -> Option<(u32, MessageId)> {
        // Closing the oldest request makes room.
        let slot = self.slot(sequence).filter(|_| !self.is_full() || self.index(sequence) == 0)?;
        self.close(sequence);
        Some(self.open(slot))
    }

    /// See [`Session::skip_untracked`]. Call it before the write is closed.
    pub(super) fn skip_untracked(&mut self) {
        // A window that spans the start of a new session may have no room for the skipped numbers.
        if self.slots.len() <= self.session.sequence as usize {
            self.slots.extend((0..self.session.skip_untracked()).map(|_| None));
        }
    }

    fn index(&self, sequence: u32) -> usize {
        sequence.wrapping_sub(self.session.sequence).wrapping_add(self.slots.len() as u32) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::session::SessionId;

    #[test]
    fn skipped_numbers_acknowledge_no_incomplete_request() {
        let mut window = Window::new(Session::new(1));
        let [first, second] = [0, 1].map(|slot| window.open(slot).0);
        window.skip_untracked();
        window.close(first);
        let id = SessionId::of(window.open(2).1).unwrap();
        assert_eq!((id.sequence, id.lag), (16, 15));
        assert_eq!([second, id.sequence].map(|it| window.slot(it)), [Some(1), Some(2)]);
    }

    #[test]
    fn a_full_window_renews_only_its_oldest_request() {
        let mut window = Window::new(Session::new(1));
        (0..=u16::MAX).for_each(|_| _ = window.open(7));
        assert!(window.renew(1).is_none());
        let (sequence, _) = window.renew(0).unwrap();
        assert_eq!([0, 1, sequence].map(|it| window.slot(it)), [None, Some(7), Some(7)]);
    }

    #[test]
    fn a_sequence_wrap_starts_a_new_session() {
        let mut session = Session::new(1);
        session.sequence = u32::MAX - 1;
        let mut window = Window::new(session);
        let ids = [0, 1, 2, 3].map(|slot| SessionId::of(window.open(slot).1).unwrap());
        assert_eq!(ids.map(|id| (id.sequence, id.lag)), [(u32::MAX - 1, 0), (u32::MAX, 1), (0, 0), (1, 1)]);
        assert_eq!(ids.map(|id| id.session == ids[0].session), [true, true, false, false]);
        window.close(u32::MAX - 1);
        assert_eq!(ids.map(|id| window.slot(id.sequence)), [None, Some(1), Some(2), Some(3)]);
    }
}
