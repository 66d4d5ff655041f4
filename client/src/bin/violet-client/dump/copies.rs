//! Finds the nodes that hold a complete copy of a partition. Only such a copy proves that a key is absent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use super::cluster::{Cluster, live_nodes, live_replicas};
use super::connection::Trust;
use violet_client::Placement;
use violet_client::members::paging::{SUMMARIES_MAX, Summary};

/// The readable copies of some partitions.
#[derive(Default)]
pub struct Copies {
    /// Partitions without a readable copy have no entry.
    pub by_partition: BTreeMap<u16, Vec<(SocketAddr, Summary)>>,
    /// Legacy nodes whose copies count as complete because of [`check_legacy`].
    legacy: BTreeSet<SocketAddr>,
    last_error: Option<io::Error>,
}

impl Copies {
    /// Asks the replicas. Where none has a complete copy it asks all other nodes, to find the previous replicas.
    pub fn find(cluster: &Cluster<'_>, placement: &Placement, partitions: &[u16], trust: Trust) -> Self {
        let mut copies = Self::default();
        for asks_replicas in [true, false] {
            let mut wanted = partitions.to_vec();
            wanted.retain(|partition| !copies.by_partition.contains_key(partition));
            for node in live_nodes(placement) {
                let mut asked = wanted.clone();
                asked.retain(|partition| {
                    live_replicas(placement, *partition).any(|one| one == node) == asks_replicas
                });
                for asked in asked.chunks(SUMMARIES_MAX) {
                    if let Err(error) = copies.ask(cluster, placement, node, asked, trust) {
                        copies.last_error = Some(error);
                    }
                }
            }
        }
        copies
    }

    fn ask(
        &mut self,
        cluster: &Cluster<'_>,
        placement: &Placement,
        node: SocketAddr,
        partitions: &[u16],
        trust: Trust,
    ) -> io::Result<()> {
        if trust == Trust::CompleteOnly && cluster.with(node, |connection| Ok(connection.is_legacy))? {
            check_legacy(cluster, placement, node)?;
            self.legacy.insert(node);
        }
        let summaries = cluster.with(node, |connection| connection.summaries(partitions))?;
        for (&partition, summary) in partitions.iter().zip(summaries) {
            let is_legacy_replica =
                self.legacy.contains(&node) && live_replicas(placement, partition).any(|one| one == node);
            if summary.is_complete || is_legacy_replica || trust == Trust::Any {
                self.by_partition.entry(partition).or_default().push((node, summary));
            }
        }
        Ok(())
    }

    /// Fails unless each of these partitions has a copy.
    pub fn require(&self, partitions: &[u16]) -> io::Result<()> {
        let Some(partition) = partitions.iter().find(|partition| !self.by_partition.contains_key(partition))
        else {
            return Ok(());
        };
        let cause = self
            .last_error
            .as_ref()
            .map_or("its replicas are down, syncing or full, or it is orphaned".into(), io::Error::to_string);
        Err(io::Error::other(format!("found no complete copy of partition {partition} ({cause})")))
    }

    /// Checks after a read that the legacy nodes are still in the state that made their copies count.
    pub fn recheck_legacy(&self, cluster: &Cluster<'_>, placement: &Placement) -> io::Result<()> {
        self.legacy.iter().try_for_each(|node| check_legacy(cluster, placement, *node))
    }
}

/// A legacy node does not say whether a copy is complete. It must be settled on this placement, and too few members may be
/// down to have held all copies of a partition.
fn check_legacy(cluster: &Cluster<'_>, placement: &Placement, node: SocketAddr) -> io::Result<()> {
    let stats = cluster.client().stats(node).map_err(io::Error::other)?;
    let stats: serde_json::Value = serde_json::from_str(&stats)?;
    let is_settled = stats["repair"]["layout"] == format!("{:016x}", placement.version())
        && stats["repair"]["layout_settled"] == true
        && stats["repair"]["filling_partitions"] == 0
        && stats["catching_up"] == false
        && stats["aside"] == false;
    if !is_settled {
        return Err(io::Error::other(format!("{node} runs an older release and is not settled")));
    }
    if stats["members_alive"] != stats["members_known"] {
        let members = cluster.client().membership_list(node).map_err(io::Error::other)?;
        let down = members.lines().filter(|line| line.ends_with(" down")).count();
        if placement.replicas_of(0).len() <= down {
            return Err(io::Error::other(format!(
                "{node} runs an older release, and members are down: {down}"
            )));
        }
    }
    Ok(())
}
