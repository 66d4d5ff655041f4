//! Estimates whether the records of a restore would fit into this node. The caller supplies the filesystem's figures.

use super::Node;
use super::disk::ENTRY_BYTES;
use crate::log::{Log, SEGMENT_BYTES};
use crate::storage::chunks::CHUNK_BYTES;
use violet_client::members::room::{Demand, Room, Space};

/// Memory is taken in chunks, and indexes can keep the last one out of reach. A large demand gets one chunk as a margin,
/// and a small one this fraction (1/n) of its size.
const MARGIN_SHARE: u64 = 8;
/// The log refuses new keys when it cannot keep its reserve: up to a third of its size, and this many slots.
const RESERVE_SHARE: u64 = 3;
const RESERVE_SLOTS: u64 = 4;

/// The filesystem of the data directory.
#[derive(Clone, Copy, Debug)]
pub struct Filesystem {
    /// Its device number.
    pub device: u64,
    /// The space that unprivileged users can allocate.
    pub free_bytes: u64,
}

impl Node {
    /// What a demand would take, and what is free. Without a `filesystem` only the capacity is reported.
    #[must_use]
    pub fn room_for(&self, demand: &Demand, filesystem: Option<Filesystem>) -> Room {
        let capacity = self.capacity_for(demand);
        match self.replica.log().zip(filesystem) {
            Some((log, Filesystem { device, free_bytes })) => {
                // Under a quota the filesystem reports space that the node cannot get.
                let free_bytes = if log.is_full() { 0 } else { free_bytes };
                Room {
                    capacity,
                    disk: Space { needed_bytes: self.log_growth(log, demand), free_bytes },
                    device,
                }
            }
            None => Room { capacity, ..Room::default() },
        }
    }

    /// With `values=disk`, the tighter of the memory for keys and `disk-mib`.
    fn capacity_for(&self, demand: &Demand) -> Space {
        let space = |cost: u64, free_bytes: usize| Space {
            needed_bytes: cost.saturating_add((cost / MARGIN_SHARE).min(CHUNK_BYTES as u64)),
            free_bytes: free_bytes as u64,
        };
        let Some(tiered) = self.replica.tiered() else {
            let free_bytes = self.replica.capacity_bytes().saturating_sub(self.replica.usage().live_bytes);
            return space(demand.cost(|bytes| self.replica.record_cost(bytes)), free_bytes);
        };
        let [memory_bytes, log_bytes] = tiered.free_bytes();
        let log = space(demand.cost(|bytes| bytes + ENTRY_BYTES), log_bytes);
        let memory = space(demand.cost(|bytes| tiered.memory_cost(bytes)), memory_bytes);
        if log.free_bytes < log.needed_bytes { log } else { memory }
    }

    /// The bytes of new slots. On a full disk, compaction reclaims what the log holds beyond its live entries.
    fn log_growth(&self, log: &Log, demand: &Demand) -> u64 {
        let (usage, added) = (self.replica.usage(), demand.cost(|bytes| bytes + ENTRY_BYTES));
        if added == 0 {
            return 0;
        }
        let live = usage.payload_bytes + ENTRY_BYTES * (usage.keys + usage.tombstones);
        let bytes = added.saturating_add(live as u64);
        let slots =
            bytes.saturating_add(bytes / RESERVE_SHARE).div_ceil(SEGMENT_BYTES as u64) + RESERVE_SLOTS;
        let growth = slots.saturating_mul(SEGMENT_BYTES as u64).saturating_sub(log.state().held_bytes);
        growth.max(if log.is_full() { SEGMENT_BYTES as u64 } else { 0 })
    }
}
