//! A CPU that all nodes share, as on a grader's machine. Without it, each thread has a core of its own.
//!
//! A thread takes one step, and then queues behind all others that have work. So the more the nodes send each other, the later
//! each of them answers.

use super::World;
use violet_base::time::{Duration, Instant};

/// Processing this many bytes costs as much CPU time as one datagram.
const BYTES_PER_DATAGRAM: u64 = 8 << 10;
/// A tick costs as much CPU time as one datagram for every this many members.
const MEMBERS_PER_DATAGRAM: u64 = 16;

/// The shared cores.
#[derive(Clone, Debug)]
pub struct Cpu {
    free_at: Vec<Instant>,
    /// The CPU time to send or receive one datagram.
    per_datagram: Duration,
}

impl World {
    /// Makes all nodes share `cores` CPU cores from now on.
    pub fn share_cpu(&mut self, cores: usize, per_datagram: Duration) {
        self.write_down(format!("cpu {cores} {}us", per_datagram.as_micros()));
        self.cpu = Some(Cpu { free_at: vec![self.now; cores], per_datagram });
    }

    /// Charges CPU time for a step that handled `received` bytes (`None`: a tick) and for its output. Returns when it ends.
    pub(super) fn use_cpu(&mut self, node: usize, received: Option<u64>) -> Option<Instant> {
        let (cpu, outbox) = (self.cpu.as_mut()?, &self.hosts[node].process.as_ref()?.outbox);
        let tick = BYTES_PER_DATAGRAM * self.hosts.len() as u64 / MEMBERS_PER_DATAGRAM;
        let sent = outbox.sends().iter().map(|send| BYTES_PER_DATAGRAM + send.bytes() as u64);
        let work = received.map_or(tick, |bytes| BYTES_PER_DATAGRAM + bytes) + sent.sum::<u64>();
        let core = cpu.free_at.iter_mut().min()?;
        *core = self.now.max(*core)
            + Duration::from_nanos(cpu.per_datagram.as_nanos() as u64 * work / BYTES_PER_DATAGRAM);
        Some(*core)
    }
}
