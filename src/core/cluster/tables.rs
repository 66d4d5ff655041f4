//! Caches partition tables, and computes large ones between the controller's heartbeats.
//!
//! All members need a new table at the same time. On a shared machine, computing it at once would look like a pause.

use super::placement::{Builder, PartitionTable};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use violet_base::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

/// The interval between two slices of a table's incremental computation.
const SLICE_EVERY: Duration = Duration::from_millis(5);
/// How many recently used tables stay cached, and for how long. A fence discards the layout history, and the same
/// tables are needed when the members supply it again.
const RECENT_MAX: usize = 4;
const RECENT_FOR: Duration = Duration::from_secs(60);

thread_local! {
    /// The tables in use. One thread may simulate many nodes.
    static KNOWN: RefCell<BTreeMap<Inputs, Weak<PartitionTable>>> = RefCell::default();
}

/// What determines a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Inputs {
    pub(super) members: Vec<u64>,
    /// Empty if no member has a site.
    pub(super) sites: Vec<u64>,
    pub(super) replicas: usize,
    pub(super) partitions_log2: u8,
}

impl Inputs {
    pub(super) fn digest(&self) -> u64 {
        let mut bytes = vec![self.replicas as u8, self.partitions_log2];
        bytes.extend(self.members.iter().chain(&self.sites).flat_map(|number| number.to_le_bytes()));
        xxh3_64(&bytes)
    }

    /// The table, which is computed now unless it is cached.
    pub(super) fn table(&self) -> Arc<PartitionTable> {
        self.cached().unwrap_or_else(|| self.cache(self.builder().finish()))
    }

    fn cached(&self) -> Option<Arc<PartitionTable>> {
        KNOWN.with_borrow(|known| known.get(self)?.upgrade())
    }

    fn cache(&self, table: PartitionTable) -> Arc<PartitionTable> {
        let table = Arc::new(table);
        KNOWN.with_borrow_mut(|known| {
            known.retain(|_, known| 0 < known.strong_count());
            known.insert(self.clone(), Arc::downgrade(&table));
        });
        table
    }

    fn builder(&self) -> Builder {
        let mut sites = self.sites.clone();
        sites.resize(self.members.len(), 0);
        Builder::new(&self.members, &sites, self.replicas, self.partitions_log2)
    }
}

/// The tables that one controller has prepared.
#[derive(Debug, Default)]
pub struct Tables {
    building: Option<(Inputs, Builder)>,
    next_slice_at: Instant,
    /// The cached tables with the time of their last use, least recently used first.
    recent: Vec<(Instant, Arc<PartitionTable>)>,
}

impl Tables {
    /// Returns whether a layout with these inputs is now cheap to make. Otherwise call it again at [`Self::next_slice_at`].
    pub fn prepare(&mut self, now: Instant, inputs: &Inputs, bids_per_slice: usize) -> bool {
        if inputs.members.len() << inputs.partitions_log2 <= bids_per_slice {
            return true;
        }
        let Some(table) = inputs.cached().or_else(|| self.build(now, inputs, bids_per_slice)) else {
            return false;
        };
        self.recent.retain(|(_, known)| !Arc::ptr_eq(known, &table));
        self.recent.push((now, table));
        true
    }

    fn build(&mut self, now: Instant, inputs: &Inputs, bids_per_slice: usize) -> Option<Arc<PartitionTable>> {
        self.building.take_if(|(other, _)| other != inputs);
        let (_, builder) = self.building.get_or_insert_with(|| (inputs.clone(), inputs.builder()));
        if now < self.next_slice_at {
            return None;
        }
        self.next_slice_at = now + SLICE_EVERY;
        let table = builder.advance(bids_per_slice)?;
        self.building = None;
        Some(inputs.cache(table))
    }

    /// When the table under construction continues, if there is one.
    #[must_use]
    pub fn next_slice_at(&self) -> Option<Instant> {
        self.building.as_ref().map(|_| self.next_slice_at)
    }

    /// Drops any unfinished table, and all but the recent ones. Call it once all pending layouts are built.
    pub fn release(&mut self, now: Instant) {
        self.building = None;
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
        self.recent.retain(|(at, _)| now.since(*at) < RECENT_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(members: u64) -> Inputs {
        Inputs { members: (1..=members).collect(), sites: Vec::new(), replicas: 3, partitions_log2: 6 }
    }

    fn slices_for(tables: &mut Tables, inputs: &Inputs) -> usize {
        (1..1_000).find(|_| tables.prepare(tables.next_slice_at, inputs, 640)).unwrap()
    }

    #[test]
    fn a_large_table_takes_many_slices_and_equals_one_that_is_computed_at_once() {
        let tables = &mut Tables::default();
        assert_eq!((slices_for(tables, &of(10)), slices_for(tables, &of(40))), (1, 13));
        assert_eq!(*of(40).cached().unwrap(), PartitionTable::new(&of(40).members, 3, 6));
    }

    #[test]
    fn unused_tables_are_kept_up_to_a_count_and_an_age() {
        let tables = &mut Tables::default();
        (40..45).for_each(|members| _ = slices_for(tables, &of(members)));
        tables.release(tables.next_slice_at);
        assert!(of(40).cached().is_none() && slices_for(tables, &of(41)) == 1);
        tables.release(tables.next_slice_at + RECENT_FOR);
        assert!(of(41).cached().is_none());
    }
}
