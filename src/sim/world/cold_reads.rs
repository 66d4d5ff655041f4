//! The timing of the reads that nodes with `values=disk` ask their disks for.

use super::World;
use super::events::Event;
use crate::world::host::{Plane, State};
use violet_base::time::{Duration, Instant};
use violet_core::outbox::ColdRead;

/// How often a read is offered to a paused process.
const OFFER_EVERY: Duration = Duration::from_millis(5);

/// A read in progress.
#[derive(Debug)]
pub(super) struct Read {
    node: usize,
    /// Which of the node's processes.
    boot: u32,
    read: ColdRead,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// It takes its bytes next, and delivers them after this time.
    Queued(Duration),
    Taken(Option<Vec<u8>>),
}

impl World {
    pub(super) fn start_cold_reads(&mut self, node: usize, at: Instant) {
        let boot = self.hosts[node].boots;
        for (read, [before, after]) in self.hosts[node].take_cold_reads() {
            self.push(
                at + before,
                Event::ColdRead(Box::new(Read { node, boot, read, stage: Stage::Queued(after) })),
            );
        }
    }

    pub(super) fn continue_cold_read(&mut self, mut read: Box<Read>) {
        let host = &mut self.hosts[read.node];
        match &read.stage {
            _ if host.boots != read.boot || host.state == State::Down => {}
            &Stage::Queued(after) => {
                read.stage = Stage::Taken(host.read_cold(&read.read));
                self.push(self.now + after, Event::ColdRead(read));
            }
            Stage::Taken(_) if host.state == State::Paused => {
                self.push(self.now + OFFER_EVERY, Event::ColdRead(read))
            }
            Stage::Taken(bytes) => {
                host.on_cold_read(self.now, &read.read, bytes.as_deref());
                self.note("read", read.node as u64, u64::from(bytes.is_some()));
                self.dispatch(read.node, self.now);
                // The handler may have set a deadline or appended to the log.
                self.wake(read.node, Plane::Data, self.now);
                if self.hosts[read.node].take_disk_wakeup() {
                    self.wake(read.node, Plane::Disk, self.now);
                }
            }
        }
    }
}
