//! How much of the shared buffer memory is free, and which connections to close when little is.
//!
//! The largest buffers stop first, so clients that stall with large values do not delay those with ordinary ones.

use super::output::OUTPUT_BYTES_MAX;
use super::window::PARALLEL_BYTES_MAX;
use violet_base::sorted::CompactSort;

/// A buffer above this size counts as large, and needs [`BufferAllowance::Ample`].
const MEDIUM_BYTES_MAX: usize = 128 * 1024;
/// A large buffer is taken only while this much is free: a value of 1 MiB, and two medium buffers.
const AMPLE_BYTES: usize = (1 << 20) + 2 * MEDIUM_BYTES_MAX;
/// Large reads run in parallel only while this much is free, so that they do not starve a client with one large value.
const SURPLUS_BYTES: usize = AMPLE_BYTES + PARALLEL_BYTES_MAX;

/// The buffers that a connection may take now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BufferAllowance {
    /// Buffers of any size, also for several large replies at once.
    Surplus,
    /// Buffers of any size.
    Ample,
    /// Buffers of up to 128 KiB.
    Medium,
    /// The buffers are over their limit, so a connection runs one small command at a time.
    Tight,
}

impl BufferAllowance {
    /// The allowance while connections hold `held_bytes` of the shared `bytes_max`.
    #[must_use]
    pub fn of(held_bytes: usize, bytes_max: usize) -> Self {
        match bytes_max.checked_sub(held_bytes) {
            None => Self::Tight,
            Some(..AMPLE_BYTES) => Self::Medium,
            Some(AMPLE_BYTES..SURPLUS_BYTES) => Self::Ample,
            Some(_) => Self::Surplus,
        }
    }

    /// Whether there is at least [`BufferAllowance::Ample`].
    #[inline]
    #[must_use]
    pub fn is_ample(self) -> bool {
        matches!(self, Self::Surplus | Self::Ample)
    }

    /// Whether a connection may take a buffer of this length.
    #[must_use]
    pub fn allows(self, bytes: usize) -> bool {
        match self {
            Self::Surplus | Self::Ample => true,
            Self::Medium => bytes <= MEDIUM_BYTES_MAX,
            Self::Tight => bytes <= OUTPUT_BYTES_MAX,
        }
    }
}

/// A connection that holds shared buffer memory.
#[derive(Clone, Copy, Debug)]
pub struct Holder {
    /// The buffer memory that the connection holds.
    pub bytes: usize,
    /// Whether the connection has made no progress for a while.
    pub is_stalled: bool,
    /// Whether the connection cannot proceed without a larger buffer, in which case its client may be healthy.
    pub awaits_buffer: bool,
}

/// Selects stalled connections to close until there is room for a large buffer, the largest first. Those that await a buffer
/// are closed only if they alone take up that room, because they would otherwise wait for each other forever.
#[must_use]
pub fn to_close<T>(mut holders: Vec<(Holder, T)>, mut held_bytes: usize, bytes_max: usize) -> Vec<T> {
    holders.compact_sort_by_key(|(holder, _)| (holder.awaits_buffer, std::cmp::Reverse(holder.bytes)));
    let waiters = holders.iter().filter(|(holder, _)| holder.awaits_buffer);
    let mut waiters_bytes: usize = waiters.map(|(holder, _)| holder.bytes).sum();
    let (mut selected, mut spared_large) = (Vec::new(), false);
    for (holder, connection) in holders {
        let is_large = !BufferAllowance::Medium.allows(holder.bytes);
        let blocking_bytes = if holder.awaits_buffer { waiters_bytes } else { held_bytes };
        // The connections with small buffers may only be waiting for a large one that is in use.
        if BufferAllowance::of(blocking_bytes.min(held_bytes), bytes_max).is_ample()
            || (spared_large && !is_large)
        {
            break;
        }
        if holder.is_stalled {
            held_bytes = held_bytes.saturating_sub(holder.bytes);
            waiters_bytes -= if holder.awaits_buffer { holder.bytes } else { 0 };
            selected.push(connection);
        } else {
            spared_large |= is_large;
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Holders of these KiB fill 2 MiB. `s` marks a stalled one, and `w` one that also awaits a buffer.
    fn closed<'a>(holders: &[&'a str]) -> Vec<&'a str> {
        let holder = |text: &str| Holder {
            bytes: text.trim_end_matches(['s', 'w']).parse::<usize>().unwrap() << 10,
            is_stalled: text.ends_with(['s', 'w']),
            awaits_buffer: text.ends_with('w'),
        };
        to_close(holders.iter().map(|text| (holder(text), *text)).collect(), 2 << 20, 3 << 20)
    }

    #[test]
    fn the_largest_stalled_buffers_are_closed_until_there_is_room() {
        assert_eq!(closed(&["100s", "1024s", "500s"]), ["1024s"]);
        assert_eq!(closed(&["100s", "120", "110s", "90s", "80s"]), ["110s", "100s", "90s"]);
    }

    #[test]
    fn small_buffers_are_spared_while_a_large_one_is_in_use() {
        assert_eq!(closed(&["1024", "200s", "100s"]), ["200s"]);
    }

    #[test]
    fn a_client_that_awaits_a_buffer_is_closed_last() {
        assert_eq!(closed(&["120w", "100s", "90s", "80s"]), ["100s", "90s", "80s"]);
    }

    #[test]
    fn waiters_are_closed_only_if_they_block_each_other() {
        assert_eq!(closed(&["120w", "100s", "90s"]), ["100s", "90s"]);
        assert_eq!(closed(&["120w"; 17]), ["120w"; 3]);
    }

    #[test]
    fn parallel_reads_leave_room_for_a_large_buffer() {
        let allowances = [0, 1, PARALLEL_BYTES_MAX].map(|held| BufferAllowance::of(held, SURPLUS_BYTES));
        assert_eq!(allowances, [BufferAllowance::Surplus, BufferAllowance::Ample, BufferAllowance::Ample]);
    }

    #[test]
    fn large_buffers_leave_room_for_medium_ones() {
        let allowed =
            |held| [100, 100_000, 200_000].map(|bytes| BufferAllowance::of(held, 3 << 20).allows(bytes));
        assert_eq!(allowed(1 << 20), [true, true, true]);
        assert_eq!(allowed(2 << 20), [true, true, false]);
        assert_eq!(allowed(4 << 20), [true, false, false]);
    }
}
