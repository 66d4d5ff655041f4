//! The thread pool for log replay. It is started once, and joined when the log is loaded.

use crate::{join, spawn};
use std::sync::Arc;
use std::thread::JoinHandle;
use violet_core::node::disk::{Executor, ReplayTask};

/// Most replay threads; a single thread reads for all of them.
const REPLAY_THREADS_MAX: usize = 4;

/// The threads that replay beside the calling one.
pub(super) struct ReplayThreads {
    workers: Vec<Worker>,
}

struct Worker {
    /// The thread ends when this is dropped.
    tasks: flume::Sender<ReplayTask>,
    done: flume::Receiver<()>,
    thread: JoinHandle<()>,
}

impl ReplayThreads {
    /// Uses one thread per core, or fewer if the system refuses one.
    pub(super) fn start(cores: usize) -> Self {
        Self { workers: (1..cores.min(REPLAY_THREADS_MAX)).map_while(Worker::start).collect() }
    }
}

impl Worker {
    fn start(part: usize) -> Option<Self> {
        let ((tasks, received), (report, done)) = (flume::bounded::<ReplayTask>(1), flume::bounded(1));
        let run = move || {
            for task in received {
                task(part);
                // The task shares the segment's buffer, which the reader is about to reuse.
                drop(task);
                let _ = report.send(());
            }
            Ok(())
        };
        Some(Self { tasks, done, thread: spawn(format!("v-replay-{part}"), run).ok()? })
    }
}

impl Executor for ReplayThreads {
    fn parts(&self) -> usize {
        self.workers.len() + 1
    }

    fn run(&self, task: &ReplayTask) {
        for worker in &self.workers {
            assert!(worker.tasks.send(Arc::clone(task)).is_ok(), "a failed thread ends the process");
        }
        task(0);
        for worker in &self.workers {
            worker.done.recv().expect("a failed thread ends the process");
        }
    }
}

impl Drop for ReplayThreads {
    fn drop(&mut self) {
        for Worker { tasks, thread, .. } in self.workers.drain(..) {
            drop(tasks);
            join(thread);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::collections::HashSet;

    #[test]
    fn each_part_runs_once_per_task_and_always_on_the_same_thread() {
        let (threads, runs) = (ReplayThreads::start(64), Arc::new(Mutex::new(Vec::new())));
        for round in 1..=100 {
            let shared = Arc::clone(&runs);
            let task: ReplayTask =
                Arc::new(move |part| shared.lock().push((part, std::thread::current().id())));
            threads.run(&task);
            assert_eq!((runs.lock().len(), Arc::strong_count(&task)), (round * REPLAY_THREADS_MAX, 1));
        }
        assert_eq!(runs.lock().iter().collect::<HashSet<_>>().len(), REPLAY_THREADS_MAX);
    }
}
