//! The listener's dispatch of datagrams, and its load shedding.
//!
//! Invariant: peer frames that arrived before a client batch are dispatched before it. So the node finishes admitted work before
//! it takes on more, and no read overtakes a queued write.
//!
//! The listener runs a small batch itself while the workers are idle, because a wakeup would cost more. While the job channel is
//! half full, or a quarter for flooders, it runs the oldest job for each batch that it receives. The backlog then stays in the
//! socket buffer, which takes none of the node's memory and records each arrival time.
//!
//! With `inline-batch=0` it runs nothing, and sheds instead: flooders when the channel is a quarter full, clients when it is half
//! full, and members when it is full.

use super::Listener;
use crate::data_plane::ingress::Intended;
use crate::data_plane::job::DataPlane;
use crate::data_plane::{channel, job_size};
use violet_base::metrics::Metric;
use violet_base::time::Instant;
use violet_core::outbox::Bundling;

/// Of this many running workers, one is likely to finish within a receive call of the listener.
const RUNNING_FOR_DEFERRAL: usize = 3;

impl<P: DataPlane> Listener<P> {
    /// Dispatches one batch of clients and the earlier frames of members, and runs the timers. Returns whether more may be waiting.
    pub(super) fn serve_lanes(&mut self) -> bool {
        let (began_at, lane) = (self.now, self.ingress.next_clients());
        self.receive(lane);
        if std::mem::take(&mut self.owes_wakeup) {
            self.jobs.wake_workers();
        }
        if self.ingress.is_ready(Intended::Peers) {
            std::mem::swap(&mut self.batch, &mut self.clients);
            self.serve_peers();
            std::mem::swap(&mut self.batch, &mut self.clients);
        }
        if self.policy.workers_fetch() {
            self.thread_signals.allow_fetching(began_at);
        }
        self.dispatch(lane);
        // One flush for both lanes lets responses to a member share a bundle with new writes.
        self.runner.flush();
        self.tick_if_due();
        let has_more = self.ingress.is_any_ready();
        if has_more {
            // The poll is not asked while batches are full.
            self.ingress.recheck_lanes();
        }
        has_more
    }

    fn serve_peers(&mut self) {
        self.receive(Intended::Peers);
        // Behind a full batch there may be more that came before the clients'.
        let until =
            if self.ingress.is_ready(Intended::Peers) { self.runner.clock.now() } else { Instant::ZERO };
        self.dispatch(Intended::Peers);
        while self.ingress.is_ready(Intended::Peers) {
            self.runner.flush();
            self.tick_if_due();
            let newest = self.receive(Intended::Peers);
            self.dispatch(Intended::Peers);
            if until <= newest {
                break;
            }
        }
    }

    fn receive(&mut self, lane: Intended) -> Instant {
        self.ingress.receive(lane, &mut self.batch, (&self.runner.clock, &self.runner.outbox), &*self.plane)
    }

    /// Runs, queues or sheds the whole batch. A batch of large datagrams becomes several jobs.
    fn dispatch(&mut self, lane: Intended) {
        if let Some(yielding) = &mut self.yielding {
            yielding.on_batch(self.now, lane, self.batch.len());
        }
        while !self.batch.is_empty() {
            let open = self.jobs.open();
            self.load.on_job(open < self.policy.workers);
            if self.policy.inline_batch == 0 {
                self.enqueue_or_shed();
            } else if open == 0 && self.is_small(lane) && !self.is_too_busy() {
                self.run_batch();
            } else if self.is_channel_crowded() || !self.enqueue() {
                self.run_oldest(lane);
            }
        }
    }

    /// Whether the batch is not worth a wakeup.
    fn is_small(&self, lane: Intended) -> bool {
        (self.policy.hands_off_only_backlog && !self.ingress.is_ready(lane))
            || job_size::is_at_most(&self.batch, self.policy.inline_batch)
    }

    fn run_batch(&mut self) {
        self.runner.outbox.count(Metric::BatchesInline);
        let is_alone = self.batch.len() == 1 && self.clients.is_empty() && self.runner.outbox.is_empty();
        self.runner.run_batch(
            &*self.plane,
            &self.batch,
            if is_alone { Bundling::Off } else { Bundling::Bursts },
        );
        self.batch.clear();
    }

    /// Runs the job that has waited longest and queues the batch, so that no client is overtaken. Frames of members run at once.
    #[inline(never)]
    fn run_oldest(&mut self, lane: Intended) {
        if lane != Intended::Peers
            && let Some((oldest, _open)) = self.jobs.try_take()
        {
            let is_queued = self.jobs.enqueue(&mut self.batch, 0);
            self.runner.outbox.count_many(Metric::BatchesQueued, is_queued.into());
            self.jobs.wake_workers();
            self.runner.outbox.count(Metric::BatchesInline);
            self.runner.run_job(&*self.plane, oldest);
        } else {
            self.run_batch();
        }
    }

    /// Whether the channel is too full for this batch: a half, or a quarter for throttled flooders.
    fn is_channel_crowded(&self) -> bool {
        self.jobs.capacity <= self.jobs.queued() * if self.batch.is_of_flooders { 4 } else { 2 }
    }

    /// Queues one job, less what must be shed. Half of the job buffers are kept for peers.
    #[inline(never)]
    fn enqueue_or_shed(&mut self) {
        if self.is_channel_crowded() || self.jobs.pool.is_half_used() {
            channel::shed(&mut self.batch, false, &self.runner.outbox);
        }
        if !self.enqueue() {
            channel::shed(&mut self.batch, true, &self.runner.outbox);
        }
    }

    #[inline(never)]
    fn enqueue(&mut self) -> bool {
        let is_queued = self.jobs.enqueue(&mut self.batch, 0);
        self.runner.outbox.count_many(Metric::BatchesQueued, is_queued.into());
        // A wakeup costs the listener as much as receiving five datagrams.
        self.owes_wakeup = self.is_too_busy()
            && !self.policy.workers_receive
            && self.jobs.queued() == 1
            && RUNNING_FOR_DEFERRAL < self.jobs.open();
        if !self.owes_wakeup {
            self.jobs.wake_workers();
        }
        is_queued
    }
}
