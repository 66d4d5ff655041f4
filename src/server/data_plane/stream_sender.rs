//! Passes frames for a member's TCP stream to the thread `v-stream`, which owns the sockets.

use mio::Waker;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use violet_base::ids::MemberId;
use violet_base::time::Instant;
use violet_core::node::Node;
use violet_core::outbox::Outbox;

/// The handle through which any thread queues frames for a stream.
#[derive(Clone)]
pub(crate) struct StreamSender(Arc<Common>);

struct Common {
    node: Arc<Node>,
    /// Wakes the stream thread.
    waker: Arc<Waker>,
    /// The members whose links have something to do.
    due: Mutex<BTreeSet<MemberId>>,
}

impl StreamSender {
    pub(crate) fn new(node: Arc<Node>, waker: Arc<Waker>) -> Self {
        Self(Arc::new(Common { node, waker, due: Mutex::default() }))
    }

    /// Queues what an outbox has for a member's stream.
    pub(crate) fn send<'a>(
        &self,
        now: Instant,
        to: MemberId,
        records: impl Iterator<Item = &'a [u8]>,
        outbox: &Outbox,
    ) {
        records.for_each(|record| self.0.node.enqueue(now, to, record, outbox));
        let mut due = self.0.due.lock();
        if due.insert(to) && due.len() == 1 {
            drop(due);
            self.wake();
        }
    }

    /// Moves the members that have something to send into `due`.
    pub(crate) fn take_due(&self, due: &mut BTreeSet<MemberId>) {
        due.append(&mut self.0.due.lock());
    }

    pub(crate) fn wake(&self) {
        // A failed wake-up only delays the work until the thread's sleep is over.
        let _ = self.0.waker.wake();
    }
}
