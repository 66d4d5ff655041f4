//! One buffer for the short byte strings of a pipeline: the keys to echo, the requests and the replies.
//!
//! Commands end in the order in which they began, so the buffer is a queue. A string that does not fit gets a block of its own.
//!
//! Invariant: a [`Kept`] is read only until the [`Mark`] of a later command is released.

/// The most bytes in the buffer.
const ARENA_BYTES_MAX: usize = 32 * 1024;
/// The longest string in the buffer. Copying a longer one costs more than its allocation.
const STRING_BYTES_MAX: usize = 1_024;
/// The first size of the buffer, which is enough for one ordinary command.
const FIRST_BYTES: usize = 512;

/// The byte strings of the commands in progress.
#[derive(Debug, Default)]
pub(super) struct Arena {
    bytes: Vec<u8>,
    /// The position of the first of `bytes`. Positions wrap around.
    start: u32,
    /// The length that the last long pipeline needed.
    expected_bytes: usize,
}

/// A position in the arena.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark(u32);

/// A byte string of a command.
#[derive(Debug)]
pub(super) enum Kept {
    InArena { at: u32, bytes: u16 },
    Boxed(Box<[u8]>),
}

impl Kept {
    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Self::InArena { bytes, .. } => usize::from(*bytes),
            Self::Boxed(bytes) => bytes.len(),
        }
    }

    /// Its memory outside the arena.
    #[inline]
    pub(super) fn boxed_bytes(&self) -> usize {
        if let Self::Boxed(bytes) = self { bytes.len() } else { 0 }
    }
}

impl Arena {
    /// The position of the next string.
    #[inline]
    pub(super) fn mark(&self) -> Mark {
        Mark(self.start.wrapping_add(self.bytes.len() as u32))
    }

    #[inline]
    pub(super) fn keep(&mut self, bytes: &[u8]) -> Kept {
        self.keep_with(bytes.len(), |out| out.extend_from_slice(bytes))
    }

    /// Keeps the `bytes` that `write` appends.
    #[inline]
    pub(super) fn keep_with(&mut self, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) -> Kept {
        let (Mark(at), end) = (self.mark(), self.bytes.len() + bytes);
        if STRING_BYTES_MAX < bytes || ARENA_BYTES_MAX < end {
            let mut block = Vec::with_capacity(bytes);
            write(&mut block);
            return Kept::Boxed(block.into());
        }
        if self.bytes.capacity() < end {
            self.grow(end);
        }
        write(&mut self.bytes);
        debug_assert_eq!(self.bytes.len(), end, "a string has the announced length");
        Kept::InArena { at, bytes: bytes as u16 }
    }

    /// A pipeline that outgrows the first size is probably as long as the one before.
    #[inline(never)]
    fn grow(&mut self, needed: usize) {
        let held = self.bytes.len();
        let likely = if held == 0 { FIRST_BYTES } else { self.expected_bytes.max(2 * held) };
        self.bytes.reserve_exact(likely.clamp(needed, ARENA_BYTES_MAX) - held);
    }

    #[inline]
    pub(super) fn get<'a>(&'a self, kept: &'a Kept) -> &'a [u8] {
        match kept {
            Kept::InArena { at, bytes } => {
                &self.bytes[at.wrapping_sub(self.start) as usize..][..usize::from(*bytes)]
            }
            Kept::Boxed(bytes) => bytes,
        }
    }

    /// Releases the strings before `mark`. Reclaiming their space moves all later strings, so that waits until it frees half
    /// of [`ARENA_BYTES_MAX`].
    #[inline]
    pub(super) fn release_before(&mut self, Mark(mark): Mark) {
        let released = mark.wrapping_sub(self.start) as usize;
        if ARENA_BYTES_MAX / 2 <= released {
            self.bytes.drain(..released);
            self.start = mark;
        }
    }

    /// Gives up all strings, and frees the buffer.
    #[inline]
    pub(super) fn release_all(&mut self) {
        if FIRST_BYTES < self.bytes.len() {
            self.expected_bytes = self.bytes.len() + self.bytes.len() / 8;
        }
        self.bytes = Vec::new();
    }

    /// Makes the buffer grow only by doubling, until a pipeline has ended.
    pub(super) fn forget_expected_length(&mut self) {
        self.expected_bytes = 0;
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    #[test]
    fn a_pipeline_that_never_drains_keeps_using_the_buffer() {
        let (mut arena, mut live) = (Arena { start: u32::MAX - 5_000, ..Arena::default() }, VecDeque::new());
        for number in 0..3_000 {
            let text = format!("{number:0>200}");
            live.push_back((arena.mark(), arena.keep(text.as_bytes()), text));
            if 64 < live.len() {
                let (_, kept, text) = live.pop_front().unwrap();
                assert_eq!((arena.get(&kept), kept.boxed_bytes()), (text.as_bytes(), 0));
                arena.release_before(live[0].0);
            }
            assert!(arena.held_bytes() <= ARENA_BYTES_MAX);
        }
        arena.release_all();
        assert_eq!(arena.held_bytes(), 0);
    }

    #[test]
    fn strings_beyond_either_limit_get_a_block() {
        let mut arena = Arena::default();
        assert_eq!(arena.keep(&[1; STRING_BYTES_MAX + 1]).boxed_bytes(), STRING_BYTES_MAX + 1);
        for _ in 0..ARENA_BYTES_MAX / STRING_BYTES_MAX {
            assert_eq!(arena.keep(&[2; STRING_BYTES_MAX]).boxed_bytes(), 0);
        }
        let kept = arena.keep(&[3]);
        assert_eq!(
            (arena.get(&kept), kept.boxed_bytes(), arena.held_bytes()),
            (&[3][..], 1, ARENA_BYTES_MAX)
        );
    }
}
