//! The reader threads of a simulated process with `values=disk`, and their faults.
//!
//! A read takes its bytes from the disk at one moment and delivers them at a later one. Overwrites, wipeouts, handoffs and
//! slot reuse can therefore fall before, between or after the two.

use super::Host;
use violet_base::time::{Duration, Instant};
use violet_core::outbox::ColdRead;
use violet_store::log::Slots;

/// What each half of a read takes on a healthy disk, at most.
const READ_MAX: Duration = Duration::from_micros(200);
/// More than the values of any simulated node.
const ALL_BYTES: usize = 1 << 30;

/// What goes wrong with the values on a machine's disk. Chances are per million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadFaults {
    /// Each half of a read takes up to this much longer.
    pub slowness: Duration,
    /// The chance of an I/O error.
    pub failure: u32,
    /// The chance that a read returns the bytes of another place.
    pub misdirection: u32,
    /// The chance that a step of the disk thread empties the cache.
    pub eviction: u32,
}

impl Host {
    /// The reads that its process has asked for, each with the delays before and after it takes its bytes.
    pub fn take_cold_reads(&mut self) -> Vec<(ColdRead, [Duration; 2])> {
        let reads = self.process.iter_mut().flat_map(|process| process.outbox.take_cold_reads());
        let longest = READ_MAX + self.read_faults.slowness;
        reads.map(|read| (read, [(); 2].map(|()| self.rng.time(Duration::ZERO, longest)))).collect()
    }

    /// What the disk returns for a read.
    pub fn read_cold(&mut self, ColdRead { key, value, .. }: &ColdRead) -> Option<Vec<u8>> {
        let (fails, is_misdirected) =
            (self.rng.chance(self.read_faults.failure), self.rng.chance(self.read_faults.misdirection));
        let shift = if is_misdirected { 1 + self.rng.index(64) } else { 0 };
        let (disk, mut bytes) = (&self.disk, Vec::new());
        let is_read = value.read(
            key,
            &mut |slot, at, bytes| disk.read_at(slot, (at + shift) % disk.geometry().segment_bytes(), bytes),
            &mut bytes,
        );
        (is_read && !fails).then_some(bytes)
    }

    /// Hands the result of a read to its process.
    pub fn on_cold_read(&mut self, now: Instant, read: &ColdRead, bytes: Option<&[u8]>) {
        let local = self.local(now);
        if let Some(process) = &mut self.process {
            process.node.on_cold_read(local, read, bytes, &mut process.outbox);
        }
    }

    /// Drops all values from memory that can be dropped.
    pub fn empty_cache(&self) {
        let tiered = self.process.iter().filter_map(|process| process.node.replica().tiered());
        tiered.for_each(|tiered| tiered.evict(ALL_BYTES));
    }

    /// Garbles a key's value on the disk, under the running process. Returns whether the value is only there.
    pub fn damage_value(&mut self, key: &violet_wire::Key) -> bool {
        let node = self.process.as_ref().map(|process| &process.node);
        let cold = node.and_then(|node| node.replica().cold(node.view().partition_of(key.as_bytes()), key));
        cold.inspect(|cold| self.disk.garble(cold.entry.slot, cold.offset(key))).is_some()
    }
}
