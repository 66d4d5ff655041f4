//! Decides whether a node can [heal](crate::replica::reconcile) a salvaged log from other replicas, and prepares that.

use super::Metadata;
use super::persisted_state::PersistedState;
use crate::cluster::layout::replicas_in;
use std::net::SocketAddr;
use std::ops::Range;
use violet_base::config::Config;
use violet_base::time::Instant;

/// Whether other nodes should have copies of a directory's data. If not, only the operator can decide about its damage.
#[must_use]
pub fn has_other_copies(config: &Config, seeds: &[SocketAddr], stored: &PersistedState) -> bool {
    let replicas = stored.layouts().first().and_then(|list| replicas_in(list)).unwrap_or(config.replicas);
    let remembered = stored.identity.as_ref().map_or("", |identity| &identity.separate_cluster);
    let is_split_off = config.separate_cluster.get().is_some_and(|name| name != remembered);
    let recalls_others =
        stored.members().iter().any(|name| name.id != stored.id()) || !stored.departed.is_empty();
    let has_seeds = seeds.iter().any(|seed| *seed != config.address());
    (1 < replicas || 0 < config.backups) && (has_seeds || (recalls_others && !is_split_off))
}

impl Metadata {
    /// Starts the repair of a salvaged log from other replicas. Call it after the replay, and before the wipeout floor
    /// is restored.
    pub(in crate::node) fn begin_healing(
        &self,
        period: Range<u64>,
        wiped_at: u64,
        persisted: &mut PersistedState,
    ) {
        let (count, held) = (self.view.load_full().partitions(), self.replica.partitions_held());
        // The entry of a wipeout may be lost, but every later batch has its time.
        held.iter().for_each(|partition| self.replica.forget_until(*partition, wiped_at));
        // Even a log that has lost everything is not a new one.
        (persisted.has_records, persisted.until) = (true, persisted.until.max(Instant::from_nanos(1)));
        let complete = std::mem::take(&mut persisted.extension.get_or_insert_default().complete);
        let partitions = if complete.is_empty() {
            (0..count).collect()
        } else {
            complete.iter().flat_map(|(_, set)| set.iter()).chain(held).filter(|it| *it < count).collect()
        };
        self.reconciler.on_salvaged(period, partitions);
    }
}
