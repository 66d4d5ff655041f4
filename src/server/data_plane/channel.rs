//! The job channel from the listener to the workers, and the counts of what is in it.
//!
//! Invariant: a job is open from just before it is queued until its [`OpenJob`] is dropped. After
//! [`JobChannel::wake_workers`], as many workers are awake as jobs are open, or all of them.

mod sleepers;

use super::connections::Entry;
use crate::net::batch::{Batch, BatchPool, PooledBatch};
use crossbeam_channel::{Receiver, Sender};
use crossbeam_utils::{Backoff, CachePadded};
use sleepers::Sleepers;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use violet_base::metrics::Metric;
use violet_base::time::Duration;
use violet_core::node::memory::BUFFERS_PER_JOB_MAX;
use violet_core::outbox::Outbox;

/// The buffers of a job of datagrams.
pub(crate) type Buffers = SmallVec<[PooledBatch; 1]>;

/// One message of the job channel.
pub(crate) enum Job {
    /// Datagrams of clients.
    Requests(Buffers),
    /// Datagrams of which at least one is from a member.
    Frames(Buffers),
    /// TCP connections that have work.
    Connections(Vec<Arc<Entry>>),
}

#[derive(Default)]
struct Counts {
    /// The jobs that are queued or running.
    open: AtomicUsize,
    queued_frames: AtomicUsize,
    queued_connections: AtomicUsize,
}

impl Counts {
    fn queued_like(&self, job: &Job) -> Option<&AtomicUsize> {
        match job {
            Job::Requests(_) => None,
            Job::Frames(_) => Some(&self.queued_frames),
            Job::Connections(_) => Some(&self.queued_connections),
        }
    }

    fn dequeue(&self, job: Job) -> (Job, OpenJob<'_>) {
        self.queued_like(&job).map(|count| count.fetch_sub(1, SeqCst));
        (job, OpenJob(self))
    }
}

/// Keeps a thread counted as busy.
pub(crate) struct OpenJob<'a>(&'a Counts);

impl Drop for OpenJob<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, SeqCst);
    }
}

/// A bounded queue of jobs. Queueing one wakes no worker by itself.
pub(crate) struct JobChannel {
    sender: Sender<Job>,
    receiver: Receiver<Job>,
    pub(crate) pool: BatchPool,
    pub(crate) capacity: usize,
    workers: usize,
    counts: CachePadded<Counts>,
    sleepers: CachePadded<Sleepers>,
    is_closed: AtomicBool,
}

impl JobChannel {
    /// A channel for `capacity` jobs, whose datagrams are copied into the pool's buffers.
    pub(crate) fn new(capacity: usize, pool: BatchPool, workers: usize) -> Self {
        let (sender, receiver) = crossbeam_channel::bounded(capacity);
        let (counts, sleepers, is_closed) = Default::default();
        Self { sender, receiver, pool, capacity, workers, counts, sleepers, is_closed }
    }

    /// Moves the datagrams from position `first` on, usually all of them, into a job. Returns `false` if the channel or the pool
    /// has no room.
    pub(crate) fn enqueue(&self, batch: &mut Batch, first: usize) -> bool {
        let (mut buffers, mut end) = (Buffers::new(), first);
        while end < batch.len() && buffers.len() < BUFFERS_PER_JOB_MAX {
            let Some(mut buffer) = self.pool.take() else { break };
            end += buffer.pack(batch, end);
            buffers.push(buffer);
        }
        let kind = if buffers.iter().any(|it| it.has_peer_frames()) { Job::Frames } else { Job::Requests };
        if end == first || self.submit(kind(buffers)).is_err() {
            return false;
        }
        batch.discard(first..end);
        true
    }

    /// Queues a job, or returns it if the channel is full.
    pub(crate) fn submit(&self, job: Job) -> Result<(), Job> {
        self.counts.open.fetch_add(1, SeqCst);
        self.counts.queued_like(&job).map(|count| count.fetch_add(1, SeqCst));
        self.sender.try_send(job).map_err(|error| self.counts.dequeue(error.into_inner()).0)
    }

    /// Counts and queues the datagrams of a batch, and sheds those that find no room.
    pub(crate) fn pass_on(&self, batch: &mut Batch, outbox: &Outbox) {
        batch.datagrams().for_each(|datagram| count_arrival(datagram.bytes, outbox));
        while self.enqueue(batch, 0) {
            self.wake_workers();
        }
        shed(batch, true, outbox);
    }

    /// Wakes a worker for each queued job that no awake one is free for.
    pub(crate) fn wake_workers(&self) {
        while self.lacks_worker() && self.sleepers.wake_one() {}
    }

    fn lacks_worker(&self) -> bool {
        let asleep = self.sleepers.count();
        0 < asleep && self.workers < self.open() + asleep && !self.receiver.is_empty()
    }

    /// Ends the workers once the channel is empty.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        while self.sleepers.wake_one() {}
    }

    /// Makes a worker wait for the oldest job. Returns `None` after the timeout, or if the channel is closed and empty.
    pub(crate) fn take(&self, timeout: Option<Duration>) -> Option<(Job, OpenJob<'_>)> {
        let backoff = Backoff::new();
        loop {
            let is_closed = self.is_closed.load(SeqCst);
            match self.try_take() {
                None if !is_closed => {}
                taken => return taken,
            }
            if !backoff.is_completed() {
                backoff.snooze();
            } else if !self
                .sleepers
                .sleep(timeout, || self.receiver.is_empty() && !self.is_closed.load(SeqCst))
            {
                return None;
            }
        }
    }

    /// The oldest job, if there is one.
    pub(crate) fn try_take(&self) -> Option<(Job, OpenJob<'_>)> {
        self.receiver.try_recv().ok().map(|job| self.counts.dequeue(job))
    }

    /// The workers that have no job and for which none is queued.
    pub(crate) fn idle_workers(&self) -> usize {
        self.workers.saturating_sub(self.open())
    }

    /// The jobs that are queued or running.
    pub(crate) fn open(&self) -> usize {
        self.counts.open.load(SeqCst)
    }

    pub(crate) fn queued(&self) -> usize {
        self.receiver.len()
    }

    pub(crate) fn queued_frames(&self) -> usize {
        self.counts.queued_frames.load(SeqCst)
    }

    pub(crate) fn queued_connections(&self) -> usize {
        self.counts.queued_connections.load(SeqCst)
    }
}

/// Counts a non-gossip datagram as a peer's or a client's.
pub(crate) fn count_arrival(bytes: &[u8], outbox: &Outbox) {
    outbox.count(if crate::is_peer(bytes) { Metric::PeerDatagrams } else { Metric::ClientDatagrams });
}

/// Sheds the clients' datagrams of a batch, and the members' too if `peers_too`.
pub(crate) fn shed(batch: &mut Batch, peers_too: bool, outbox: &Outbox) {
    batch.retain(|datagram, _| {
        let is_peer = crate::is_peer(datagram.bytes);
        if is_peer && !peers_too {
            return true;
        }
        outbox.count(if is_peer { Metric::PeerShed } else { Metric::ShedFull });
        false
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::wait_until;

    /// Each job blocks its worker until all are running, so a lost wakeup leaves one in the channel.
    #[test]
    fn every_job_gets_a_worker_whether_those_spin_or_sleep() {
        let jobs = Arc::new(JobChannel::new(8, BatchPool::new(0, 1, 1).unwrap(), 3));
        let barrier = Arc::new(std::sync::Barrier::new(3));
        let workers = [(); 3].map(|()| {
            let (jobs, barrier) = (Arc::clone(&jobs), Arc::clone(&barrier));
            std::thread::spawn(move || {
                std::iter::from_fn(|| jobs.take(None).map(|_open| barrier.wait())).count()
            })
        });
        for round in 0..100 {
            wait_until("workers sleep", || round % 4 <= jobs.sleepers.count());
            for _ in 0..3 {
                assert!(jobs.submit(Job::Connections(Vec::new())).is_ok());
                jobs.wake_workers();
            }
            wait_until("the jobs have ended", || jobs.open() == 0);
        }
        jobs.close();
        assert_eq!(workers.map(|worker| worker.join().unwrap()), [100; 3]);
    }
}
