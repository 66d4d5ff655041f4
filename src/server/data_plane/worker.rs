//! A worker: takes jobs from the channel and runs each to completion.
//!
//! One that finds the channel empty after a job fetches further input itself before it sleeps, which saves a wakeup and the
//! listener's time. Invariant: a fetched batch of clients overtakes no peer frame that waits in its socket or in the channel.

mod split;

pub(crate) use split::Splitter;

use super::channel::JobChannel;
use super::connections::Entry;
use super::ingress::{Ingress, Intended};
use super::job::{DataPlane, Runner, ThreadSignals};
use crate::net::batch::Batch;
use std::io;
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_base::time::Duration;
use violet_core::node::memory::{WORKER_CLIENT_SLOTS, WORKER_PEER_SLOTS};
use violet_core::outbox::Bundling;

/// A worker that has been idle for this long frees its large buffers.
const BUFFERS_KEPT_FOR: Duration = Duration::from_secs(1);
/// The most connections that a worker takes from one poll.
const POLLED_MAX: usize = 8;

/// One thread of the pool.
pub(crate) struct Worker<P> {
    pub(crate) plane: Arc<P>,
    pub(crate) thread_signals: Arc<ThreadSignals>,
    pub(crate) runner: Runner,
    pub(crate) splitter: Splitter,
    /// Set with `worker-receive=on`.
    pub(crate) input: Option<UdpInput>,
    /// The connections of the last poll; empty between two jobs.
    pub(crate) polled: Vec<Arc<Entry>>,
}

/// A worker's own access to the listener's sockets. The batches are empty between two jobs.
pub(crate) struct UdpInput {
    ingress: Ingress,
    clients: Batch,
    peers: Batch,
}

impl UdpInput {
    pub(crate) fn new(listeners: &Ingress, batch_datagrams: usize, slot_bytes: usize) -> io::Result<Self> {
        Ok(Self {
            ingress: listeners.sibling(WORKER_CLIENT_SLOTS.max(WORKER_PEER_SLOTS)),
            clients: Batch::new(WORKER_CLIENT_SLOTS.min(batch_datagrams), slot_bytes)?,
            peers: Batch::new(WORKER_PEER_SLOTS.min(batch_datagrams), slot_bytes)?,
        })
    }
}

impl<P: DataPlane> Worker<P> {
    /// Works until the channel is closed and empty.
    pub(crate) fn run(mut self, jobs: &JobChannel) {
        loop {
            let next = jobs.take(self.runner.lease.is_held().then_some(BUFFERS_KEPT_FOR)).or_else(|| {
                self.runner.release_buffers();
                jobs.take(None)
            });
            let Some((mut job, _open)) = next else { return };
            self.splitter.share_job(&mut job, &self.runner.outbox);
            self.runner.run_job(&*self.plane, job);
            self.end_pass();
            while self.thread_signals.may_fetch(self.runner.clock.now())
                && jobs.queued() == 0
                && self.fetch(jobs)
            {}
        }
    }

    fn end_pass(&mut self) {
        self.runner.flush();
        self.thread_signals.wake_for(|| self.plane.next_deadline());
    }

    /// Gives UDP and TCP one turn each, and returns whether either had work.
    fn fetch(&mut self, jobs: &JobChannel) -> bool {
        let had_datagrams = self.receive_datagrams(jobs);
        if had_datagrams {
            self.end_pass();
        }
        let had_connections = self.poll_connections(jobs);
        if had_connections {
            self.end_pass();
        }
        had_datagrams || had_connections
    }

    fn poll_connections(&mut self, jobs: &JobChannel) -> bool {
        let Self { plane, runner, splitter, polled, .. } = self;
        if let Some(connections) = &runner.connections {
            connections.poll::<POLLED_MAX>(polled);
        }
        if polled.is_empty() {
            return false;
        }
        runner.outbox.count(Metric::MemcachedJobsFetched);
        run_queued_frames(&**plane, runner, jobs);
        splitter.share_connections(polled, &runner.outbox);
        runner.run_connections(&**plane, polled.drain(..));
        true
    }

    fn receive_datagrams(&mut self, jobs: &JobChannel) -> bool {
        let Some(UdpInput { ingress, clients, peers }) = &mut self.input else { return false };
        let (plane, runner) = (&*self.plane, &mut self.runner);
        ingress.assume_ready();
        // If the first of the two client lanes is empty, it is the other's turn.
        for _ in 0..2 {
            if clients.is_empty() {
                let lane = ingress.next_clients();
                ingress.receive(lane, clients, (&runner.clock, &runner.outbox), plane);
            }
        }
        let (until, mut batches) = (runner.clock.now(), u64::from(!clients.is_empty()));
        while ingress.is_ready(Intended::Peers) {
            let newest = ingress.receive(Intended::Peers, peers, (&runner.clock, &runner.outbox), plane);
            if !peers.is_empty() {
                batches += 1;
                runner.run_batch(plane, peers, Bundling::Bursts);
                peers.clear();
            }
            if until <= newest {
                break;
            }
        }
        runner.outbox.count_many(Metric::BatchesFetched, batches);
        if !clients.is_empty() {
            run_queued_frames(plane, runner, jobs);
            self.splitter.share_requests(clients, &runner.outbox);
            runner.run_batch(plane, clients, Bundling::Bursts);
            clients.clear();
        }
        0 < batches
    }
}

/// Runs the jobs up to the last peer frames that the listener has queued during a fetch.
fn run_queued_frames(plane: &impl DataPlane, runner: &mut Runner, jobs: &JobChannel) {
    for _ in (0..jobs.queued()).take_while(|_| 0 < jobs.queued_frames()) {
        let Some((job, _open)) = jobs.try_take() else { return };
        runner.run_job(plane, job);
    }
}
