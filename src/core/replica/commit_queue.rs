//! The output commit of `durability=sync`: datagrams that wait until the log is fsynced.
//!
//! A handler declares the log offset that its result depends on ([`Outbox::require`]). When it returns, its client replies and
//! the frames that it has marked move here, unless that offset is durable. The disk thread sends them after its next fsync.
//! To a peer that is the same as network delay. Replicated writes are not marked, so all replicas fsync in parallel.
//!
//! Invariant: no datagram that reports or reveals a change leaves before the change is fsynced.
//!
//! The default mode's chains and witnesses are off, because their last node replies before the others have fsynced. A
//! bulk response with records waits for the fsync too, for up to 10 s, after which its connection is closed. One
//! without records does not, so a client can learn that a node's disk has failed.

use crate::outbox::{Bundling, Outbox, Send, Timed};
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_base::sync::Mutex;
use violet_store::log::Log;
use violet_wire::Key;

/// The memory overhead of a queued datagram, excluding its payload.
const ENTRY_BYTES: usize = size_of::<Waiting>();

#[derive(Debug)]
struct Waiting {
    offset: u64,
    send: Send,
    bytes: usize,
}

/// The datagrams in order, and their payloads back to back.
#[derive(Debug, Default)]
struct Queue {
    waiting: Vec<Waiting>,
    payloads: Vec<u8>,
    /// The latency samples of the waiting replies, with their offsets. A handler that queues nothing adds none.
    timed: Vec<(u64, Timed)>,
}

impl Queue {
    fn bytes(&self) -> usize {
        self.payloads.len() + self.waiting.len() * ENTRY_BYTES
    }
}

/// Datagrams that wait for an fsync.
#[derive(Debug)]
pub struct CommitQueue {
    log: Arc<Log>,
    /// A leaf lock.
    queue: Mutex<Queue>,
}

impl CommitQueue {
    /// The queue for a log in sync mode; `None` for any other.
    #[must_use]
    pub fn of(log: &Arc<Log>) -> Option<Self> {
        log.is_sync().then(|| Self { log: Arc::clone(log), queue: Mutex::default() })
    }

    /// Makes the handler's result depend on the last change of a key. Call it after reading the key.
    #[inline(never)]
    pub fn require_key(&self, outbox: &Outbox, key: &Key) {
        outbox.require(self.log.offset_of(key));
    }

    /// The end of the log.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.log.end()
    }

    /// Whether the log is fsynced up to an offset.
    #[must_use]
    pub fn is_durable(&self, offset: u64) -> bool {
        offset <= self.log.durable_offset()
    }

    /// The offset that the running handler depends on so far.
    #[must_use]
    pub fn required(&self, outbox: &Outbox) -> u64 {
        outbox.required().min(self.log.end())
    }

    /// Runs a handler, and takes the datagrams that must wait out of the outbox.
    #[inline(never)]
    pub fn around(&self, outbox: &mut Outbox, handler: impl FnOnce(&mut Outbox)) {
        let (first, first_timed) = (outbox.begin_handler(), outbox.next_timed());
        // A staged message gets its sequence number after the wait. Otherwise its receiver would take the gap for packet loss.
        if outbox.bundling() == Bundling::Off {
            outbox.set_bundling(Bundling::Bursts);
        }
        handler(outbox);
        let offset = self.required(outbox);
        if self.log.durable_offset() < offset {
            let (mut queue, mut counts) = (self.queue.lock(), [0, 0]);
            outbox.extract_dependent(first, |send, payload| {
                let fits = queue.bytes() + payload.len() + ENTRY_BYTES <= self.log.commit_queue_bytes_max();
                counts[usize::from(fits)] += 1;
                if fits {
                    queue.payloads.extend_from_slice(payload);
                    queue.waiting.push(Waiting { offset, send: send.clone(), bytes: payload.len() });
                }
            });
            if 0 < counts[1] {
                queue.timed.extend(outbox.take_timed(first_timed).map(|timed| (offset, timed)));
            }
            self.note_fill(&queue);
            outbox.count_many(Metric::CommitQueueDropped, counts[0]);
            outbox.count_many(Metric::CommitQueued, counts[1]);
            // Also if the offset has become durable meanwhile: only the disk thread empties the queue.
            outbox.request_commit();
        } else if self.log.durable_offset() < self.log.end() {
            outbox.request_commit();
        }
    }

    /// Moves the datagrams whose offset is durable into the outbox, until that holds `bytes_max`. Returns whether more may be due.
    pub fn release(&self, outbox: &mut Outbox, bytes_max: usize) -> bool {
        let (durable, mut queue) = (self.log.durable_offset(), self.queue.lock());
        let Queue { waiting, payloads, timed } = &mut *queue;
        outbox.time_again(timed.extract_if(.., |(offset, _)| *offset <= durable).map(|(_, timed)| timed));
        let (mut read, mut kept) = (0, 0);
        waiting.retain(|Waiting { offset, send, bytes }| {
            let (payload, released) = (read..read + bytes, read - kept);
            read = payload.end;
            let stays = durable < *offset || bytes_max <= released;
            if stays {
                payloads.copy_within(payload, kept);
                kept += bytes;
            } else {
                outbox.send_again(send, &payloads[payload]);
            }
            stays
        });
        debug_assert_eq!(read, payloads.len(), "the payloads are those of the waiting datagrams");
        payloads.truncate(kept);
        self.note_fill(&queue);
        bytes_max <= read - kept
    }

    fn note_fill(&self, queue: &Queue) {
        self.log.note_commit_queue_crowded(self.log.commit_queue_bytes_max() / 2 <= queue.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::Lane;
    use violet_base::ids::RequestKey;
    use violet_base::metrics::Metrics;
    use violet_base::time::{Duration, Instant};
    use violet_store::log::{Entry, Outcome, Times, Writer};

    #[test]
    fn a_handler_stages_its_messages_so_that_they_are_numbered_when_they_leave() {
        let queue = CommitQueue::of(&Arc::new(Log::new(1 << 20, 6).in_sync_mode(true))).expect("sync mode");
        let mut outbox = Outbox::new(Metrics::default().sheet());
        outbox.set_bundling(Bundling::Off);
        queue.around(&mut outbox, |outbox| assert_eq!(outbox.bundling(), Bundling::Bursts));
    }

    #[test]
    fn a_full_queue_sheds_writes_then_drops_replies_and_empties_in_order() {
        let log = Arc::new(Log::new(1 << 20, 6).in_sync_mode(true));
        let times = Times { flush_after: Duration::MAX, keep_for: Duration::ZERO };
        let mut writer = Writer::begin(&log, (1, 0), Instant::ZERO, times);
        let (queue, metrics) = (CommitQueue::of(&log).expect("sync mode"), Metrics::default());
        let (mut outbox, to) = (Outbox::new(metrics.sheet()), ([127, 0, 0, 1], 1).into());
        let fitting = log.commit_queue_bytes_max() / (10_000 + ENTRY_BYTES);
        log.append(&Entry::Done { request: RequestKey(1), time: 1, status: 0 });
        for number in 0..=fitting {
            assert_eq!(log.is_behind(), fitting / 2 < number, "{number} of {fitting}");
            queue.around(&mut outbox, |outbox| {
                outbox.require(u64::MAX);
                outbox.send(Lane::Client, to, |out| out.extend([number as u8; 10_000]));
                outbox.send(Lane::Replication, to, |out| out.push(number as u8));
            });
            assert!(outbox.take_commit_request() && !queue.release(&mut outbox, usize::MAX));
            let sent: Vec<_> = outbox.sends().iter().map(|send| outbox.bytes(send)).collect();
            assert_eq!(sent, [[number as u8]], "only the unmarked frame leaves");
            outbox.clear();
        }
        assert_eq!(metrics.total(Metric::CommitQueueDropped), 1);
        while writer.next_task(Instant::ZERO, &log).is_some() {
            writer.on_done(Instant::ZERO, &log, Outcome::Done);
        }
        assert!(queue.release(&mut outbox, 15_000) && outbox.sends().len() == 2);
        assert!(!queue.release(&mut outbox, usize::MAX) && !log.is_behind());
        let sent = outbox.sends().iter().map(|send| outbox.bytes(send).to_vec());
        assert!(sent.eq((0..fitting).map(|number| vec![number as u8; 10_000])));
    }
}
