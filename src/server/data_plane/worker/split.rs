//! Spreads a large job over idle workers. The worker that has it passes half on, and so does the next, so the listener pays for
//! only one wakeup per receive call.
//!
//! Invariant: peer frames keep their place in the queue, and flooders wake no further worker.

use crate::data_plane::channel::{Buffers, Job, JobChannel};
use crate::data_plane::connections::Entry;
use crate::data_plane::job_size;
use crate::net::batch::Batch;
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_core::outbox::Outbox;

/// Lets a worker put parts of its job back into the job channel.
pub(crate) struct Splitter {
    pub(crate) jobs: Arc<JobChannel>,
    pub(crate) is_enabled: bool,
}

impl Splitter {
    /// Passes parts of a job on while workers are idle, and leaves its first part.
    pub(super) fn share_job(&self, job: &mut Job, outbox: &Outbox) {
        match job {
            Job::Frames(_) => {}
            Job::Connections(entries) => self.share_connections(entries, outbox),
            Job::Requests(buffers) => self.repeat(outbox, || self.pass_on_buffers(buffers)),
        }
    }

    pub(super) fn share_requests(&self, batch: &mut Batch, outbox: &Outbox) {
        self.repeat(outbox, || self.pass_on_requests(batch));
    }

    pub(super) fn share_connections(&self, entries: &mut Vec<Arc<Entry>>, outbox: &Outbox) {
        self.repeat(outbox, || {
            let cut = job_size::cut_of_connections(entries.iter().map(|entry| entry.weight()))?;
            self.jobs.submit(Job::Connections(entries[cut..].to_vec())).ok()?;
            entries.truncate(cut);
            Some(())
        });
    }

    /// Calls `pass_on_half` while workers are idle. Does nothing if a job is still queued, which shows that they find no
    /// free core.
    fn repeat(&self, outbox: &Outbox, mut pass_on_half: impl FnMut() -> Option<()>) {
        if self.is_enabled && self.jobs.queued() == 0 {
            while 0 < self.jobs.idle_workers() && pass_on_half().is_some() {
                self.jobs.wake_workers();
                outbox.count(Metric::JobsSplit);
            }
        }
    }

    fn pass_on_buffers(&self, buffers: &mut Buffers) -> Option<()> {
        if let [only] = &mut buffers[..] {
            return self.pass_on_requests(only);
        }
        if buffers[0].is_of_flooders {
            return None;
        }
        let half = buffers.drain(buffers.len() / 2..).collect();
        let Err(Job::Requests(half)) = self.jobs.submit(Job::Requests(half)) else { return Some(()) };
        buffers.extend(half);
        None
    }

    fn pass_on_requests(&self, batch: &mut Batch) -> Option<()> {
        let cut =
            job_size::cut_of_requests(batch).filter(|_| !batch.is_of_flooders && !batch.has_peer_frames())?;
        (!self.jobs.pool.is_half_used() && self.jobs.enqueue(batch, cut)).then_some(())
    }
}
