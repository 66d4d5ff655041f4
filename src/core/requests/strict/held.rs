//! The requests that wait for their chain or for pacing. They stay encoded as frames, which include their routing state.

use super::message::{Body, Request};
use crate::requests::shared::deadline::Deadline;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_wire::session::SessionId;

/// The limit on the memory of held requests.
pub const HELD_BYTES_MAX: usize = 512 << 10;
/// A paced write is held only below these limits, without and with a session, so that other requests find room.
const PACED_BYTES_MAX: usize = HELD_BYTES_MAX / 8;
const PACED_SESSION_BYTES_MAX: usize = HELD_BYTES_MAX / 4 * 3;
/// The memory that a held request takes in addition to its encoding.
const HELD_OVERHEAD_BYTES: usize = 48;
/// How often held requests are retried if no event releases them earlier.
const RETRY_EVERY: Duration = Duration::from_millis(25);

/// The held requests of a node.
#[derive(Debug, Default)]
pub(super) struct Held(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// The oldest comes first.
    requests: Vec<HeldRequest>,
    bytes: usize,
    retry_at: Instant,
}

#[derive(Debug)]
pub(super) struct HeldRequest {
    pub(super) since: Instant,
    body: Box<[u8]>,
}

impl Held {
    /// Whether a write that exceeds the paced rate may wait. Sessions bound their own requests in flight, so they may wait
    /// where a flood may not: a long queue would reach an overloaded member all at once, and prolong its next overload.
    pub(super) fn admits_paced(&self, request: &Request<'_>, is_overloaded: bool) -> bool {
        let bytes_max = match SessionId::of(request.client.id) {
            Some(_) => PACED_SESSION_BYTES_MAX,
            None if is_overloaded => 0,
            None => PACED_BYTES_MAX,
        };
        self.0.lock().bytes < bytes_max
    }

    /// Queues a request. Returns `false` if the queue is full.
    pub(super) fn push(&self, now: Instant, request: Request<'_>, timer: &Deadline) -> bool {
        let mut body = Vec::new();
        Body::Request(request).encode(&mut body);
        let (mut queue, bytes) = (self.0.lock(), body.len() + HELD_OVERHEAD_BYTES);
        debug_assert_eq!(queue.requests.is_empty(), queue.bytes == 0, "only held requests take memory");
        if HELD_BYTES_MAX < queue.bytes + bytes {
            return false;
        }
        if queue.requests.is_empty() {
            queue.retry_at = now + RETRY_EVERY;
            timer.wake_at(queue.retry_at);
        }
        queue.bytes += bytes;
        queue.requests.push(HeldRequest { since: now, body: body.into() });
        true
    }

    /// Makes all requests due.
    pub(super) fn release(&self, now: Instant, timer: &Deadline) {
        self.0.lock().retry_at = now;
        timer.wake_at(now);
    }

    /// Removes all requests if they are due.
    pub(super) fn take_due(&self, now: Instant, timer: &Deadline) -> Vec<HeldRequest> {
        let mut queue = self.0.lock();
        if queue.retry_at <= now {
            debug_assert_eq!(
                queue.bytes,
                queue.requests.iter().map(|it| it.body.len() + HELD_OVERHEAD_BYTES).sum::<usize>(),
                "each held request is counted once"
            );
            return std::mem::take(&mut *queue).requests;
        }
        if !queue.requests.is_empty() {
            timer.wake_at(queue.retry_at);
        }
        Vec::new()
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().requests.len()
    }
}

impl HeldRequest {
    pub(super) fn request(&self) -> Request<'_> {
        match Body::decode(&self.body) {
            Some(Body::Request(request)) => request,
            _ => unreachable!("it was encoded here"),
        }
    }
}
