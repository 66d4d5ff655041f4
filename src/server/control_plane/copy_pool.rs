//! The threads that apply the pages of transfers and recoveries. They exist only while there are such pages.

use parking_lot::Mutex;
use rayon_core::{ThreadPool, ThreadPoolBuilder};
use violet_base::time::{Duration, Instant};
use violet_core::replica::parallel::{CopyThreads, Job};

/// The most threads in the pool. The controller gets no more pages than this at a time.
const THREADS_MAX: usize = 16;
const IDLE_MAX: Duration = Duration::from_secs(5);

/// A thread pool that starts on demand and stops when idle. Only the controller uses it.
#[derive(Debug)]
pub(crate) struct CopyPool {
    threads: usize,
    /// The running pool, and the time of the first tick after its last use.
    running: Mutex<Option<(ThreadPool, Option<Instant>)>>,
}

impl CopyPool {
    pub(crate) fn new(cores: usize) -> Self {
        Self { threads: cores.min(THREADS_MAX), running: Mutex::default() }
    }

    /// Ends the threads once they have been idle for a while.
    pub(crate) fn tick(&self, now: Instant) {
        self.running.lock().take_if(|(_, used_at)| IDLE_MAX <= now.since(*used_at.get_or_insert(now)));
    }

    fn start(&self) -> Option<ThreadPool> {
        let builder =
            ThreadPoolBuilder::new().num_threads(self.threads).thread_name(|it| format!("v-copy-{}", it + 1));
        (1 < self.threads).then(|| builder.build().ok())?
    }
}

impl CopyThreads for CopyPool {
    fn count(&self) -> usize {
        self.threads
    }

    fn run(&self, jobs: Vec<Job<'_>>) {
        let running = &mut *self.running.lock();
        let Some(pool) = running.take().map(|(pool, _)| pool).or_else(|| self.start()) else {
            // One core, or the process is at its thread limit.
            return jobs.into_iter().for_each(|job| job());
        };
        pool.in_place_scope(|scope| jobs.into_iter().for_each(|job| scope.spawn(|_| job())));
        *running = Some((pool, None));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    #[test]
    fn jobs_run_together_and_idle_threads_end() {
        let (pool, barrier) = (CopyPool::new(THREADS_MAX + 1), Barrier::new(THREADS_MAX));
        pool.run((0..pool.count()).map(|_| Box::new(|| _ = barrier.wait()) as Job<'_>).collect());
        let is_running = [Duration::ZERO, IDLE_MAX].map(|time| {
            pool.tick(Instant::ZERO + time);
            pool.running.lock().is_some()
        });
        assert_eq!(is_running, [true, false]);
    }
}
