//! A worker: takes jobs from the channel and runs each to completion.

use super::job::{DataPlane, Job, Runner, Shared};
use crossbeam_channel::Receiver;
use std::sync::Arc;
use std::time::Duration;

/// How long an idle worker waits before each collection of its heap. The disk thread usually frees a log batch within the
/// first delay; the later ones cover a slow disk.
const COLLECT_AFTER: [Duration; 3] =
    [Duration::from_millis(5), Duration::from_millis(50), Duration::from_millis(500)];

/// One thread of the pool.
pub(super) struct Worker<P> {
    pub(super) plane: Arc<P>,
    pub(super) jobs: Receiver<Job>,
    pub(super) shared: Arc<Shared>,
    pub(super) runner: Runner,
    /// Log batches are allocated by workers and freed by the disk thread. They stay in the worker's heap until it collects
    /// them, which would cost up to a MiB per idle worker.
    pub(super) collects_heap: bool,
}

impl<P: DataPlane> Worker<P> {
    /// Works until the listener has hung up and the channel is empty.
    pub(super) fn run(mut self) {
        while let Some(job) = self.next_job() {
            self.runner.run_job(&*self.plane, job);
            self.runner.flush();
            self.shared.job_closed();
            self.shared.wake_for(|| self.plane.next_deadline());
        }
    }

    fn next_job(&self) -> Option<Job> {
        for delay in COLLECT_AFTER.into_iter().filter(|_| self.collects_heap) {
            if let Ok(job) = self.jobs.recv_timeout(delay) {
                return Some(job);
            }
            #[cfg(target_os = "linux")]
            super::udp::collect_heap();
        }
        self.jobs.recv().ok()
    }
}
