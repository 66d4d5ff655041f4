//! The CPU, disk and link of a machine as FIFO queues with a cost per byte. They cost nothing unless a script sets rates,
//! which it does to predict the time of a recovery.

use violet_base::time::{Duration, Instant};

/// The nanoseconds that one byte takes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    /// All CPU work of all nodes for a recovered byte, charged to one core of the node that recovers it.
    pub cpu: f64,
    /// Reading a segment.
    pub read: f64,
    /// Writing a segment, with its fsync. Reads and writes share the disk.
    pub write: f64,
    /// Each direction of the link.
    pub link: f64,
}

/// One machine's queues.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resources {
    /// The costs.
    pub rates: Rates,
    /// When each queue is empty.
    cpu: Instant,
    disk: Instant,
    link_out: Instant,
    link_in: Instant,
}

/// Queues some bytes, and returns when they are done.
fn serve(free_at: &mut Instant, now: Instant, bytes: usize, nanos_per_byte: f64) -> Instant {
    if nanos_per_byte == 0.0 || bytes == 0 {
        return now;
    }
    *free_at = now.max(*free_at) + Duration::from_nanos((bytes as f64 * nanos_per_byte) as u64);
    *free_at
}

#[expect(missing_docs, reason = "each queues some bytes, and returns when they are done")]
impl Resources {
    pub fn compute(&mut self, now: Instant, bytes: usize) -> Instant {
        serve(&mut self.cpu, now, bytes, self.rates.cpu)
    }

    pub fn read(&mut self, now: Instant, bytes: usize) -> Instant {
        serve(&mut self.disk, now, bytes, self.rates.read)
    }

    pub fn write(&mut self, now: Instant, bytes: usize) -> Instant {
        serve(&mut self.disk, now, bytes, self.rates.write)
    }

    pub fn send(&mut self, now: Instant, bytes: usize) -> Instant {
        serve(&mut self.link_out, now, bytes, self.rates.link)
    }

    pub fn receive(&mut self, now: Instant, bytes: usize) -> Instant {
        serve(&mut self.link_in, now, bytes, self.rates.link)
    }
}
