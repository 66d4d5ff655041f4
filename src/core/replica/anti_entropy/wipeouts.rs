//! Detects a replica that was wiped while this node was not. It accepts no older record, so repair cannot refill it.
//!
//! WIPEOUT sets a version floor, below which the node rejects records from both frames and repair. It does not confirm
//! the handoff of a partition with such records, so the old holder keeps them. A node that was absent while all other
//! replicas were wiped drops the same records when it returns.

use super::AntiEntropy;
use crate::cluster::ClusterView;
use violet_base::ids::MemberId;
use violet_store::storage::digest::ALL_LEAVES;
use violet_store::storage::{Cursor, Scan, ScanValues};

/// Wipeouts within this many nanoseconds of each other count as one wipeout of the cluster.
const TOGETHER_NANOS: u64 = 10_000_000_000;
/// Partitions whose first page is sampled for records that the wiped replica refuses.
const SAMPLED_MAX: usize = 8;

impl AntiEntropy {
    /// A replica that refuses values which this node holds, because they predate its wipeout.
    pub fn wiped_replica(&self, view: &ClusterView) -> Option<MemberId> {
        let (replica, state) = (&self.local.replica, self.state.lock());
        let own = replica.wiped_at() + TOGETHER_NANOS;
        let partners = state.partners.iter().filter(|(member, _)| view.is_placed(**member));
        let shared = partners.flat_map(|(member, partner)| {
            partner.items.iter().map(|(partition, item)| (*member, *partition, item.wiped_at))
        });
        let suspects =
            shared.filter(|(_, partition, wiped_at)| own < *wiped_at && 0 < replica.size(*partition).records);
        suspects.take(SAMPLED_MAX).find_map(|(member, partition, wiped_at)| {
            let (scan, mut is_refused) = (
                Scan { leaves: ALL_LEAVES, cursor: Cursor::default(), values: ScanValues::None, since: 0 },
                false,
            );
            replica.scan_page(partition, scan, &mut |_, meta, _| {
                is_refused = !meta.removed && meta.version.time <= wiped_at;
                !is_refused
            });
            is_refused.then_some(member)
        })
    }
}
