//! Passes the frames that arrive over TCP to the workers.
//!
//! Such a frame can have over 1 MiB, which no budget covers, so only a few may be queued however long the job channel is.
//! Retransmitting one is costly, so the bulk thread waits briefly for room, and TCP slows the sender meanwhile.

use super::job::{Job, JobInlet};
use crate::metrics::{Metric, Sheet};
use crate::time::{Duration, Instant};
use crossbeam_channel::{Receiver, Sender};
use std::net::SocketAddr;
use std::sync::Arc;

/// The most frames in the job channel: half of the shortest default one.
const QUEUED_FRAMES_MAX: usize = 4;
/// How long a further frame waits before it is dropped.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// The bulk thread's way to the workers.
pub(crate) struct FrameInlet {
    jobs: JobInlet,
    sheet: Arc<Sheet>,
    /// A semaphore: this channel holds one message per queued frame.
    acquire: Sender<()>,
    release: Receiver<()>,
}

/// A member's frame in the job channel.
pub(super) struct StreamedFrame {
    pub(super) from: SocketAddr,
    pub(super) received_at: Instant,
    pub(super) bytes: Vec<u8>,
    pub(super) permit: Permit,
}

/// Dropping it admits another frame.
pub(super) struct Permit(Receiver<()>);

impl FrameInlet {
    pub(super) fn new(jobs: JobInlet, sheet: Arc<Sheet>) -> Self {
        let (acquire, release) = crossbeam_channel::bounded(QUEUED_FRAMES_MAX);
        Self { jobs, sheet, acquire, release }
    }

    /// Queues a frame. One that finds no room is lost like a datagram, and its sender retransmits.
    pub(super) fn submit(&self, from: SocketAddr, received_at: Instant, bytes: Vec<u8>) {
        let is_queued = self.acquire.send_timeout((), WAIT_MAX).is_ok() && {
            let frame = StreamedFrame { from, received_at, bytes, permit: Permit(self.release.clone()) };
            self.jobs.submit(Job::Frame(Box::new(frame))).is_ok()
        };
        self.sheet.add(Metric::PeerShed, (!is_queued).into());
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.try_recv().expect("each permit has a message");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchPool;
    use crate::job::Shared;
    use mio::{Poll, Token, Waker};

    #[test]
    fn a_long_job_channel_holds_only_a_few_streamed_frames() {
        let (poll, (jobs, queued)) = (Poll::new().unwrap(), crossbeam_channel::bounded(64));
        let shared = Shared::new(Waker::new(poll.registry(), Token(0)).unwrap()).into();
        let metrics = crate::metrics::Metrics::default();
        let inlet = FrameInlet::new(
            JobInlet { jobs, pool: BatchPool::new(1, 1, 1_000).unwrap(), shared },
            metrics.sheet(),
        );
        for round in 1..=2 {
            (0..=QUEUED_FRAMES_MAX)
                .for_each(|_| inlet.submit(([127, 0, 0, 1], 1).into(), Instant::ZERO, vec![]));
            assert_eq!(
                (queued.try_iter().count(), metrics.total(Metric::PeerShed)),
                (QUEUED_FRAMES_MAX, round)
            );
        }
    }
}
