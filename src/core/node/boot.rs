//! What a process is given when it starts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use violet_base::config::Config;
use violet_base::ids::{Generation, MemberId, Site};
use violet_base::peer::greeting::{ClusterConfig, IdMode};
use violet_base::time::Instant;
use violet_store::log::Log;
use violet_wire::AccessKey;

/// The startup inputs of a process.
#[derive(Clone, Debug)]
pub struct Boot {
    /// The start time.
    pub now: Instant,
    /// The operating system's process id.
    pub pid: u32,
    /// Random seed, new at every start.
    pub seed: u64,
    /// The member identity that this process has negotiated.
    pub identity: Identity,
    /// The key and settings that all members must share.
    pub cluster_config: ClusterConfig,
    /// The keys that clients must authenticate with; empty if they need none.
    pub client_keys: Vec<AccessKey>,
    /// The keys of clients that may only read.
    pub read_only_keys: Vec<AccessKey>,
    /// The seed addresses, which may include this node's.
    pub members: Vec<SocketAddr>,
    /// A supervisor starts all members and lists them as seeds, so no other node can know this one.
    pub is_supervised: bool,
    /// The sites given in the seed list.
    pub sites: BTreeMap<SocketAddr, Site>,
    /// The log, if data is persisted.
    pub log: Option<Arc<Log>>,
    /// Store values on huge pages. Off when many small nodes share a process, where zeroing the pages would dominate.
    pub huge_pages: bool,
}

impl Boot {
    /// Sets the negotiated identity, and applies its `separate-cluster` name to the cluster configuration.
    pub fn set_identity(&mut self, identity: Identity) {
        self.cluster_config = self.cluster_config.clone().separated(&identity.separate_cluster);
        self.identity = identity;
    }

    /// The member ID of this process.
    #[must_use]
    pub fn id(&self, config: &Config) -> MemberId {
        self.identity.id.unwrap_or_else(|| MemberId::of(config.address()))
    }

    /// Identifies this process among the restarts of its member.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.now.as_millis()
    }
}

/// The identity that a process has negotiated at startup. The default is that of a node whose ID derives from its address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The member ID, unless it derives from the address.
    pub id: Option<MemberId>,
    /// Identifies the data directory and its copies; 0 if there is none.
    pub directory: u64,
    /// What is known of the cluster.
    pub mode: IdMode,
    /// The `separate-cluster` setting, given or remembered.
    pub separate_cluster: String,
    /// The directory comes from another cluster, whose addresses must not be used.
    pub is_split_off: bool,
    /// A running cluster knew an earlier process with this member ID.
    pub has_predecessor: bool,
}
