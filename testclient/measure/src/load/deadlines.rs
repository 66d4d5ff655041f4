//! The retry and timeout deadlines of in-flight requests.
//!
//! All attempts with the same number wait equally long, so their deadlines come in the order in which the requests were
//! sent. Each attempt number has a queue, whose front is the next. Setting and taking are O(1), whatever the number of
//! requests. An answered request stays in its queue until it gets to the front, at the latest when its deadline has
//! come.

use std::collections::VecDeque;

use super::{NEVER, Nanos};

/// The deadline of one attempt of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// When the attempt times out.
    pub at: Nanos,
    /// The index of the request's slot.
    pub slot: u32,
    /// The request's sequence number, which distinguishes it from later requests in the same slot.
    pub number: u64,
}

/// One FIFO queue of deadlines per attempt number.
#[derive(Debug)]
pub struct Deadlines {
    /// The timeout and the pending deadlines of each attempt number, counted from 0.
    queues: Vec<(Nanos, VecDeque<Waiting>)>,
}

impl Deadlines {
    /// Creates one queue for each attempt's timeout in `waits`.
    pub fn new(waits: impl Iterator<Item = Nanos>) -> Self {
        Self { queues: waits.map(|wait| (wait, VecDeque::new())).collect() }
    }

    /// The maximum number of attempts per request.
    pub fn attempts(&self) -> usize {
        self.queues.len()
    }

    /// Sets the deadline of an attempt that was sent at `now`. `now` must never decrease.
    pub fn set(&mut self, attempt: usize, now: Nanos, slot: u32, number: u64) {
        let (wait, queue) = &mut self.queues[attempt];
        queue.push_back(Waiting { at: now.saturating_add(*wait), slot, number });
    }

    /// Pops an expired deadline, with its attempt number. `is_alive` says whether a request still waits for that
    /// attempt.
    pub fn take(
        &mut self,
        now: Nanos,
        is_alive: impl Fn(&Waiting, usize) -> bool,
    ) -> Option<(Waiting, usize)> {
        for (attempt, (_, queue)) in self.queues.iter_mut().enumerate() {
            while let Some(front) = queue.front().copied() {
                let alive = is_alive(&front, attempt);
                if alive && now < front.at {
                    break;
                }
                queue.pop_front();
                if alive {
                    return Some((front, attempt));
                }
            }
        }
        None
    }

    /// The earliest queued deadline, or `NEVER`. Its request may already be answered.
    pub fn next(&self) -> Nanos {
        let fronts = self.queues.iter().filter_map(|(_, queue)| queue.front());
        fronts.map(|waiting| waiting.at).min().unwrap_or(NEVER)
    }

    /// Entries in all queues.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.queues.iter().map(|(_, queue)| queue.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_come_in_order_and_those_of_answered_requests_do_not() {
        let mut deadlines = Deadlines::new([100, 200].into_iter());
        deadlines.set(0, 0, 1, 1);
        deadlines.set(0, 10, 2, 2);
        deadlines.set(1, 10, 3, 3);
        deadlines.set(0, 20, 4, 4);
        assert_eq!(deadlines.next(), 100);
        assert_eq!(deadlines.take(99, |_, _| true), None);
        let alive = |waiting: &Waiting, _: usize| waiting.number != 2;
        assert_eq!(deadlines.take(100, alive), Some((Waiting { at: 100, slot: 1, number: 1 }, 0)));
        assert_eq!(deadlines.take(119, alive), None, "the answered one at the front is dropped");
        assert_eq!((deadlines.len(), deadlines.next()), (2, 120));
        assert_eq!(deadlines.take(500, alive).unwrap().0.number, 4);
        assert_eq!(deadlines.take(500, alive), Some((Waiting { at: 210, slot: 3, number: 3 }, 1)));
        assert_eq!((deadlines.len(), deadlines.next()), (0, NEVER));
    }
}
