//! How much of the shared buffer memory is free.
//!
//! The largest buffers stop first, so clients that stall with large values do not delay those with ordinary ones.

use super::pipeline::OUTPUT_BYTES_MAX;

/// A longer buffer is large.
const MEDIUM_BYTES_MAX: usize = 128 * 1024;
/// A large buffer is taken only while this much is free: a value of 1 MiB, and two medium buffers.
const AMPLE_BYTES: usize = (1 << 20) + 2 * MEDIUM_BYTES_MAX;

/// The buffers that a connection may take now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Any.
    Ample,
    /// No large ones.
    Medium,
    /// The buffers are over their limit, so a connection runs one small command at a time.
    Tight,
}

impl Room {
    /// The room while connections hold these bytes.
    #[must_use]
    pub fn of(held_bytes: usize, bytes_max: usize) -> Self {
        match bytes_max.checked_sub(held_bytes) {
            None => Self::Tight,
            Some(..AMPLE_BYTES) => Self::Medium,
            Some(_) => Self::Ample,
        }
    }

    /// Whether a connection may take a buffer of this length.
    #[must_use]
    pub fn allows(self, bytes: usize) -> bool {
        match self {
            Self::Ample => true,
            Self::Medium => bytes <= MEDIUM_BYTES_MAX,
            Self::Tight => bytes <= OUTPUT_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_leave_room_for_medium_ones() {
        let allowed = |held| [100, 100_000, 200_000].map(|bytes| Room::of(held, 3 << 20).allows(bytes));
        assert_eq!(allowed(1 << 20), [true, true, true]);
        assert_eq!(allowed(2 << 20), [true, true, false]);
        assert_eq!(allowed(4 << 20), [true, false, false]);
    }
}
