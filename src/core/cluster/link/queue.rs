//! The messages that wait for one member's stream, in a weighted fair queue.
//!
//! Invariant: a message is neither queued twice, nor sent when its receiver would drop it as stale.
//!
//! A mechanism that would resend a message *renews* the copy that is in flight instead. To the receiver that is the same as a
//! new copy on a fast link, so a value arrives however long its transfer takes.

use super::payload::{Header, PayloadId};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use violet_base::peer::stream::Class;
use violet_base::time::{Duration, Instant};

/// What a byte of each class costs in virtual time. Repair gets a quarter of the link beside writes or replies, and a seventh
/// beside both.
const COSTS: [u64; Class::ALL.len()] = [1, 1, 3];

/// A message's bytes in the counter of all links' queued bytes. Dropping it subtracts them.
#[derive(Debug)]
struct Charge(Arc<AtomicUsize>, usize);

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

#[derive(Debug)]
struct Queued {
    header: Header,
    number: u32,
    body: Bytes,
    sent_bytes: usize,
    _charge: Charge,
}

#[derive(Debug, Default)]
struct Lane {
    messages: VecDeque<Queued>,
    unsent_bytes: usize,
    virtual_time: u64,
}

/// A message that is queued or in flight, or whose answer is not due yet.
#[derive(Clone, Copy, Debug)]
struct Tracked {
    renewed_at: Instant,
    until: Instant,
}

/// A part that has left the queue.
#[derive(Debug)]
pub(super) struct Slice {
    pub(super) header: Header,
    pub(super) number: u32,
    pub(super) total_bytes: usize,
    pub(super) offset: usize,
    pub(super) renewed_at: Instant,
    pub(super) bytes: Bytes,
}

impl Slice {
    pub(super) fn is_last(&self) -> bool {
        self.offset + self.bytes.len() == self.total_bytes
    }
}

/// The queue of one link.
#[derive(Debug, Default)]
pub(super) struct Queue {
    lanes: [Lane; Class::ALL.len()],
    tracked: BTreeMap<PayloadId, Tracked>,
    virtual_time: u64,
    messages: u32,
    /// The messages dropped since the link last counted them.
    pub(super) dropped: u64,
}

impl Queue {
    pub(super) fn bytes_of(&self, class: Class) -> usize {
        self.lanes[class as usize].unsent_bytes
    }

    pub(super) fn bytes(&self) -> usize {
        self.lanes.iter().map(|lane| lane.unsent_bytes).sum()
    }

    /// Whether a copy of this message is in flight.
    pub(super) fn has(&self, now: Instant, id: PayloadId) -> bool {
        self.tracked.get(&id).is_some_and(|tracked| now < tracked.until)
    }

    pub(super) fn renew(&mut self, now: Instant, id: PayloadId) {
        self.tracked.entry(id).and_modify(|tracked| tracked.renewed_at = now);
    }

    /// Makes a message count as in flight until this time.
    pub(super) fn track(&mut self, header: &Header, until: Instant) {
        if let Some(id) = header.payload.id {
            self.tracked.insert(id, Tracked { renewed_at: header.sent_at, until });
        }
    }

    /// Queues a message, and adds its length to `total` while it is here.
    pub(super) fn push(&mut self, header: Header, body: Bytes, total: &Arc<AtomicUsize>) {
        self.track(&header, Instant::FAR);
        self.messages = self.messages.wrapping_add(1);
        total.fetch_add(body.len(), Relaxed);
        let (lane, charge) =
            (&mut self.lanes[header.payload.class as usize], Charge(Arc::clone(total), body.len()));
        // A class earns no credit while it is idle.
        lane.virtual_time = lane.virtual_time.max(self.virtual_time);
        lane.unsent_bytes += body.len();
        lane.messages.push_back(Queued {
            header,
            number: self.messages,
            body,
            sent_bytes: 0,
            _charge: charge,
        });
    }

    /// Takes up to `bytes_max` of the next message that has not expired.
    pub(super) fn pop(&mut self, now: Instant, stale_after: Duration, bytes_max: usize) -> Option<Slice> {
        loop {
            let waiting = self.lanes.iter_mut().filter(|lane| !lane.messages.is_empty());
            let lane = waiting.min_by_key(|lane| lane.virtual_time)?;
            let Queued { header, number, ref body, ref mut sent_bytes, .. } = *lane.messages.front_mut()?;
            let renewed_at = renewed_at(&self.tracked, &header);
            if stale_after < now.since(renewed_at) {
                self.expire(now, stale_after);
                continue;
            }
            let bytes = body.slice(*sent_bytes..body.len().min(sent_bytes.saturating_add(bytes_max)));
            let slice =
                Slice { header, number, total_bytes: body.len(), offset: *sent_bytes, renewed_at, bytes };
            *sent_bytes += slice.bytes.len();
            lane.unsent_bytes -= slice.bytes.len();
            self.virtual_time = lane.virtual_time;
            lane.virtual_time += slice.bytes.len() as u64 * COSTS[header.payload.class as usize];
            if slice.is_last() {
                lane.messages.pop_front();
            }
            return Some(slice);
        }
    }

    /// Drops the messages that have expired.
    pub(super) fn expire(&mut self, now: Instant, stale_after: Duration) {
        self.drop_where(|renewed_at| stale_after < now.since(renewed_at));
        self.tracked.retain(|_, tracked| now < tracked.until);
    }

    /// Drops all messages.
    pub(super) fn clear(&mut self) {
        self.drop_where(|_| true);
        self.tracked.clear();
    }

    /// Sends the incomplete messages from their start, on the next connection.
    pub(super) fn rewind(&mut self) {
        for lane in &mut self.lanes {
            lane.unsent_bytes +=
                lane.messages.front_mut().map_or(0, |first| std::mem::take(&mut first.sent_bytes));
        }
    }

    fn drop_where(&mut self, has_expired: impl Fn(Instant) -> bool) {
        for Lane { messages, unsent_bytes, .. } in
            self.lanes.iter_mut().filter(|lane| lane.messages.capacity() != 0)
        {
            messages.retain(|message| {
                let stays = !has_expired(renewed_at(&self.tracked, &message.header));
                if !stays {
                    *unsent_bytes -= message.body.len() - message.sent_bytes;
                    self.dropped += 1;
                    message.header.payload.id.iter().for_each(|id| _ = self.tracked.remove(id));
                }
                stays
            });
            messages.shrink_to(2 * messages.len());
        }
    }
}

fn renewed_at(tracked: &BTreeMap<PayloadId, Tracked>, header: &Header) -> Instant {
    header.payload.id.and_then(|id| tracked.get(&id)).map_or(header.sent_at, |tracked| tracked.renewed_at)
}
