//! Carries frames with a large value from the threads that run the core to the bulk thread, which sends each as a request.
//!
//! Such a frame would take a thousand UDP fragments, and be lost with any two in a group. Invariant: delivery is best effort,
//! as for a datagram. A frame that finds the queue full is dropped, and the core retransmits it.
//!
//! A frame takes this path above 65,000 bytes. It travels alone, and its length is 0 if it does not fit the field. A
//! master appends to its segment backups by datagram, so the `backups` mode has no such values.

use mio::Waker;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// The ticket of all streamed frames and background probes. The bulk thread reports no outcome for it.
pub(super) const TICKET: u64 = u64::MAX;
/// The limit on frames that wait for the bulk thread, and on those that wait for their connections.
pub(super) const STREAMED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
struct Common {
    waker: OnceLock<Arc<Waker>>,
    queued_bytes: AtomicUsize,
}

/// The sending end.
#[derive(Clone, Debug)]
pub(crate) struct Streams(flume::Sender<(SocketAddr, Vec<u8>)>, Arc<Common>);

/// The bulk thread's end.
#[derive(Debug)]
pub(crate) struct Frames(flume::Receiver<(SocketAddr, Vec<u8>)>, Arc<Common>);

impl Streams {
    pub(crate) fn new() -> (Self, Frames) {
        let ((sender, receiver), common) = (flume::unbounded(), Arc::<Common>::default());
        (Self(sender, Arc::clone(&common)), Frames(receiver, common))
    }

    /// Queues a frame for the member at this address. Returns whether there was room.
    pub(crate) fn send(&self, to: SocketAddr, frame: &[u8]) -> bool {
        let add = |bytes: usize| Some(bytes + frame.len()).filter(|bytes| *bytes <= STREAMED_BYTES_MAX);
        let is_queued = self.1.queued_bytes.try_update(Relaxed, Relaxed, add).is_ok()
            && self.0.send((to, frame.to_vec())).is_ok();
        // A failed wake-up only delays the frame until the thread's sleep is over.
        self.1.waker.get().into_iter().for_each(|waker| _ = waker.wake());
        is_queued
    }
}

impl Frames {
    pub(super) fn wake_with(&self, waker: &Arc<Waker>) {
        self.1.waker.get_or_init(|| Arc::clone(waker));
    }

    pub(super) fn take(&self) -> impl Iterator<Item = (SocketAddr, Vec<u8>)> {
        self.0.drain().inspect(|(_, frame)| _ = self.1.queued_bytes.fetch_sub(frame.len(), Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_beyond_the_limit_are_dropped_until_the_queue_is_taken() {
        let ((streams, frames), to, frame) =
            (Streams::new(), "127.0.0.1:1".parse().unwrap(), vec![0; STREAMED_BYTES_MAX / 2]);
        assert_eq!([(); 3].map(|()| streams.send(to, &frame)), [true, true, false]);
        assert_eq!(frames.take().count(), 2);
        assert!(streams.send(to, &frame));
    }
}
