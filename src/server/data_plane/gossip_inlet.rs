//! The queue through which the listener passes gossip to the controller, if gossip has no lane of its own.

use mio::Waker;
use std::net::SocketAddr;
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_base::time::Instant;
use violet_core::outbox::{Datagram, Outbox};

/// The capacity of the gossip queue from the listener to the controller, used when the lane is shared.
pub(crate) const FRAMES_PASSED_ON_MAX: usize = 256;

/// A gossip frame that the listener found on the shared lane.
#[derive(Debug)]
pub(crate) struct PassedOn {
    pub(crate) from: SocketAddr,
    pub(crate) received_at: Instant,
    pub(crate) bytes: Box<[u8]>,
}

/// The sending end of the gossip queue from the listener to the controller.
#[derive(Clone, Debug)]
pub(crate) struct GossipInlet {
    frames: flume::Sender<PassedOn>,
    waker: Arc<Waker>,
}

impl GossipInlet {
    /// Creates the queue, and returns its sending and receiving ends.
    pub(crate) fn new(waker: Arc<Waker>) -> (Self, flume::Receiver<PassedOn>) {
        let (frames, end) = flume::bounded(FRAMES_PASSED_ON_MAX);
        (Self { frames, waker }, end)
    }

    /// Copies a frame to the controller. This allocates; gossip is rare.
    pub(crate) fn pass_on(&self, datagram: &Datagram<'_>, outbox: &Outbox) {
        let Datagram { from, received_at, bytes, .. } = *datagram;
        if self.frames.try_send(PassedOn { from, received_at, bytes: bytes.into() }).is_err() {
            outbox.count(Metric::GossipDatagrams);
            outbox.count(Metric::GossipRejected);
            return;
        }
        // A failed wake-up only delays the frame until the controller's sleep is over.
        let _ = self.waker.wake();
    }
}
