//! Checks every pruned value at the moment of pruning: a later write, delete, expiry, flush, eviction or wipeout must have
//! replaced or removed it.
//!
//! By then that tombstone is usually collected, so the audit remembers the newest version that any node has stored of each key.
//! It reads the nodes more often than they can collect a tombstone, and before a process ends.
//! A value that `load` has stored again after its deletion needs a removal that is later still.
//!
//! Invariant: no fault exempts a record, and neither does a copy that survives on another node.

use crate::checks::checker::Violation;
use crate::world::BEGIN;
use crate::world::host::Host;
use std::collections::BTreeMap;
use violet_base::config::Consistency;
use violet_base::ids::Version;
use violet_base::time::{Duration, Instant};
use violet_store::storage::Meta;
use violet_store::storage::digest::Digest;
use violet_wire::Key;

/// The claim that it checks.
pub const PRUNED_IS_OBSOLETE: &str = "only replaced or removed records are pruned";
/// Even a full node keeps the tombstone of a delete, or an item with a TTL, for longer.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// What has made records obsolete so far.
#[derive(Debug, Default)]
pub struct PruneAudit {
    /// How many pruned values it has checked.
    pub checked: usize,
    newest: BTreeMap<Key, Version>,
    /// For each copy that a default `load` has stored, by node, key and version: the newest version until then.
    reloaded: BTreeMap<(usize, Key, Version), Version>,
    /// The version time of the latest flush, eviction or wipeout.
    floor: u64,
    /// By node and partition, so that only changed leaves are read again.
    digests: BTreeMap<(usize, u16), Digest>,
    polled_at: Instant,
}

impl PruneAudit {
    /// Reads all nodes if that is due.
    pub fn poll(&mut self, now: Instant, hosts: &[Host]) {
        if POLL_EVERY <= now.since(self.polled_at) {
            self.polled_at = now;
            (0..hosts.len()).for_each(|node| self.observe(hosts, node));
        }
    }

    /// Reads one node. Strict nodes never prune.
    pub fn observe(&mut self, hosts: &[Host], node: usize) {
        let may_prune = hosts[node].config().consistency == Consistency::Available;
        let Some(process) = hosts[node].process.as_ref().filter(|_| may_prune) else { return };
        let replica = process.node.replica();
        self.floor = self.floor.max(replica.wiped_at()).max(replica.eviction.floor());
        for partition in replica.partitions_held() {
            let (digest, known) =
                (replica.digest(partition), self.digests.entry((node, partition)).or_default());
            if digest != *known {
                replica.scan(partition, digest.differing(known), &mut |key, meta| {
                    let newest = self.newest.entry(*key).or_default();
                    *newest = meta.version.max(*newest);
                });
                *known = digest;
            }
        }
    }

    /// These nodes have stored an old version again, and no member has a later record of its key any more.
    pub fn note_reload(&mut self, key: Key, version: Version, nodes: impl Iterator<Item = usize>) {
        let undone = self.newest.get(&key).map_or(version, |newest| version.max(*newest));
        self.reloaded.extend(nodes.map(|node| ((node, key, version), undone)));
    }

    /// Checks what a node has pruned in the handler that has just run.
    pub fn check(&mut self, now: Instant, hosts: &[Host], node: usize) -> Option<Violation> {
        let mut pruned = hosts[node].process.as_ref()?.node.replica().take_pruned();
        pruned.retain(|(_, meta)| !meta.removed);
        if pruned.is_empty() {
            return None;
        }
        self.checked += pruned.len();
        (0..hosts.len()).for_each(|node| self.observe(hosts, node));
        let latest_clock = hosts.iter().map(|host| host.local(now)).fold(now, Instant::max);
        let (key, meta) =
            pruned.iter().find(|(key, meta)| !self.is_obsolete(node, key, meta, latest_clock))?;
        let story = format!(
            "key {}: at +{:.3?}, n{node} pruned its newest version, of +{:.3?}",
            String::from_utf8_lossy(key.as_bytes()).trim_end_matches('\0').escape_debug(),
            now.since(BEGIN),
            Instant::from_nanos(meta.version.time).since(BEGIN),
        );
        Some(Violation { claim: PRUNED_IS_OBSOLETE, story })
    }

    fn is_obsolete(&self, node: usize, key: &Key, meta: &Meta, clock: Instant) -> bool {
        let current_until = self.reloaded.get(&(node, *key, meta.version)).unwrap_or(&meta.version);
        self.newest.get(key).is_some_and(|newest| current_until < newest)
            || meta.version.time <= self.floor
            || (meta.expires_at != 0 && Duration::from_millis(meta.expires_at) <= clock.since(Instant::ZERO))
    }
}
