//! Stands in for the server's `cluster` module: its own Paxos, and a few names that `chains.rs` needs. A model has one
//! partition.

#[allow(dead_code, reason = "the models do not need all that the drivers do")]
#[path = "../../src/core/cluster/paxos.rs"]
pub mod paxos;

/// As in the server. No model comes near it.
pub const REPLICAS_MAX: usize = 7;

/// The placement of a founding.
pub mod placement {
    /// One partition.
    pub const PARTITIONS_LOG2_MIN: u8 = 0;
    /// One partition.
    pub const PARTITIONS_LOG2_MAX: u8 = 0;

    /// Places the partition on the first members.
    pub struct PartitionTable(Vec<u16>);

    impl PartitionTable {
        pub fn on_sites(members: &[u64], _sites: &[u64], replicas: usize, _partitions_log2: u8) -> Self {
            Self((0..replicas.min(members.len()) as u16).collect())
        }

        pub fn replicas_of(&self, _partition: u16) -> &[u16] {
            &self.0
        }

        pub fn partitions(&self) -> usize {
            1
        }
    }
}
