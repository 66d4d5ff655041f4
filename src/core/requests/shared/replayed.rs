//! The requests of the last reply window of a log, collected during replay.
//!
//! They enter the cache only after the records, which have priority for memory. Until then they are outside the budget,
//! so each takes only 16 bytes, in small blocks that are freed while the cache fills.

use super::progress::{Progress, decode, encode};
use std::collections::VecDeque;
use violet_base::ids::RequestKey;
use violet_base::time::{Duration, Instant};

/// One request is restored per this many bytes of the cache's share. The queue thus takes at most 1/16 of the node's
/// memory, which values never get.
const SHARE_BYTES_PER_REQUEST: usize = 32;
/// A block is 32 KiB.
const BLOCK_REQUESTS: usize = 2_048;
const NANOS_PER_MILLI: u64 = 1_000_000;

const _: () = assert!(2 * size_of::<Request>() == SHARE_BYTES_PER_REQUEST);

/// A FIFO queue of requests, in log order.
#[derive(Debug)]
pub struct ReplayedRequests {
    window_ms: u64,
    len: usize,
    len_max: usize,
    /// The newest time so far. No queued request is more than two windows older.
    latest_ms: u64,
    /// A longer gap between two requests counts as this long. `skipped_ms` is the total time removed that way.
    gap_ms_max: u64,
    skipped_ms: u64,
    /// The queued requests, in blocks of at most `BLOCK_REQUESTS`. No block is empty.
    blocks: VecDeque<VecDeque<Request>>,
}

/// The parts of a request that the cache uses.
#[derive(Clone, Copy, Debug)]
struct Request {
    hash: u64,
    /// The low bits of its time, rounded up.
    time_ms: u32,
    /// Enough bits for the shards of the largest cache.
    shard: u16,
    progress: u8,
}

impl Request {
    fn age_ms(self, latest_ms: u64) -> u64 {
        (latest_ms as u32).wrapping_sub(self.time_ms).into()
    }
}

impl ReplayedRequests {
    /// An empty queue for a reply cache with this share of the memory.
    #[must_use]
    pub fn new(window: Duration, share_bytes: usize) -> Self {
        let (window_ms, len_max) = (window.as_millis() as u64, share_bytes / SHARE_BYTES_PER_REQUEST);
        Self {
            window_ms,
            len: 0,
            len_max,
            latest_ms: 0,
            gap_ms_max: u64::MAX,
            skipped_ms: 0,
            blocks: VecDeque::new(),
        }
    }

    /// An empty queue for strict mode, with at most `len_max` requests. A jump of cluster time must not expire its
    /// requests, so idle time counts only in part.
    #[must_use]
    pub fn for_strict(window: Duration, len_max: usize) -> Self {
        let window_ms = window.as_millis() as u64;
        Self {
            gap_ms_max: window_ms / 8,
            window_ms: window_ms + window_ms / 4,
            len_max,
            ..Self::new(window, 0)
        }
    }

    /// Adds a request, unless its key is 0, and drops the oldest ones beyond the window or the size limit.
    #[inline]
    pub fn push(&mut self, time: Instant, key: RequestKey, progress: Progress) {
        let mut time_ms = time.as_nanos().div_ceil(NANOS_PER_MILLI).saturating_sub(self.skipped_ms);
        if self.gap_ms_max < time_ms.saturating_sub(self.latest_ms) && self.latest_ms != 0 {
            self.skipped_ms += time_ms - self.latest_ms - self.gap_ms_max;
            time_ms = self.latest_ms + self.gap_ms_max;
        }
        if self.latest_ms + self.window_ms < time_ms {
            self.blocks.clear();
            self.len = 0;
        }
        self.latest_ms = self.latest_ms.max(time_ms);
        while let Some(block) = self.blocks.front_mut()
            && (self.len_max <= self.len || self.window_ms < block[0].age_ms(self.latest_ms))
        {
            block.pop_front();
            self.len -= 1;
            if block.is_empty() {
                self.blocks.pop_front();
            }
        }
        if key == RequestKey(0) || time_ms + self.window_ms < self.latest_ms {
            return;
        }
        if self.blocks.back().is_none_or(|block| block.len() == BLOCK_REQUESTS) {
            self.blocks.push_back(VecDeque::with_capacity(BLOCK_REQUESTS));
        }
        let (shard, progress) = ((key.0 >> 64) as u16, encode(progress) as u8);
        let request = Request { hash: key.short(), time_ms: time_ms as u32, shard, progress };
        self.blocks.back_mut().expect("one was just added").push_back(request);
        self.len += 1;
    }

    /// The requests in log order, for strict mode, whose keys have the partition in place of the shard.
    pub fn into_partitioned(self) -> impl Iterator<Item = (u16, u64, Progress)> {
        self.blocks.into_iter().flatten().map(|it| (it.shard, it.hash, decode(it.progress.into())))
    }

    /// Passes the requests to `record` in log order, with times no later than `now`.
    pub fn restore(self, now: Instant, mut record: impl FnMut(Instant, RequestKey, Progress)) {
        for request in self.blocks.into_iter().flatten() {
            let time_ms = self.latest_ms - request.age_ms(self.latest_ms);
            let time = Instant::from_nanos(time_ms.saturating_mul(NANOS_PER_MILLI)).min(now);
            let key = RequestKey(u128::from(request.shard) << 64 | u128::from(request.hash));
            record(time, key, decode(request.progress.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pushes requests at these times, with a window of 10 ms, and checks the times of those that stay.
    fn check(len_max: usize, times_ms: impl IntoIterator<Item = u64>, expected: &[u64]) {
        let mut queue = ReplayedRequests {
            window_ms: 10,
            len: 0,
            len_max,
            latest_ms: 0,
            gap_ms_max: u64::MAX,
            skipped_ms: 0,
            blocks: VecDeque::new(),
        };
        for time_ms in times_ms {
            queue.push(Instant::from_nanos(time_ms * NANOS_PER_MILLI), RequestKey(1), Progress::Replicated);
        }
        let kept =
            queue.blocks.iter().flatten().map(|request| queue.latest_ms - request.age_ms(queue.latest_ms));
        assert_eq!((kept.collect::<Vec<_>>().as_slice(), queue.len), (expected, expected.len()));
    }

    #[test]
    fn only_the_newest_requests_of_the_last_window_stay() {
        const WRAP: u64 = 1 << 32;
        check(9, [1, 5, 12, 1, 4], &[5, 12, 4]);
        check(2, 0..5_000, &[4_998, 4_999]);
        check(3_000, [7; 9_000], &[7; 3_000]);
        check(9, [WRAP - 1, WRAP + 1], &[WRAP - 1, WRAP + 1]);
        check(9, [5, WRAP + 5], &[WRAP + 5]);
    }
}
