//! The servers of a run: external ones, or nodes that the run starts on loopback and stops when it ends.
//!
//! External servers may be any implementation of the protocol. The run checks their liveness before each step, so it
//! reports a wrong address or a dead server at once, and continues with the others.

use std::net::SocketAddr;

use crate::servers::own::OwnCluster;

/// The servers of a run.
#[derive(Debug)]
pub enum TargetServers {
    /// Named on the command line.
    Given(Vec<SocketAddr>),
    /// Started here.
    Own(Box<OwnCluster>),
}

impl TargetServers {
    /// The addresses of all servers, alive or not.
    pub fn servers(&self) -> &[SocketAddr] {
        match self {
            Self::Given(servers) => servers,
            Self::Own(cluster) => &cluster.servers,
        }
    }

    /// Makes room for a new local cluster: stops our own nodes to free their ports, and keeps external servers.
    pub fn keep_if_external(self) -> Option<Self> {
        match self {
            Self::Given(_) => Some(self),
            Self::Own(_) => None,
        }
    }

    /// The PIDs of the nodes that this run started; `None` for external servers.
    pub fn own_pids(&self) -> Option<Vec<u32>> {
        match self {
            Self::Given(_) => None,
            Self::Own(cluster) => Some(cluster.pids()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::nodes::{Nodes, Recipe};
    use std::net::Ipv4Addr;
    use std::path::PathBuf;

    #[test]
    fn own_nodes_make_room_for_new_ones_and_given_servers_stay() {
        let servers = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 1))];
        let directory = std::env::temp_dir().join(format!("violet-ground-{}", std::process::id()));
        let recipe = Recipe {
            program: PathBuf::new(),
            other: None,
            directory: directory.clone(),
            settings: Vec::new(),
        };
        let nodes = Nodes::new(recipe, &servers).unwrap();
        assert!(
            TargetServers::Own(Box::new(OwnCluster { nodes, servers: servers.clone(), scratch: None }))
                .keep_if_external()
                .is_none()
        );
        assert!(TargetServers::Given(servers).keep_if_external().is_some());
        std::fs::remove_dir_all(directory).unwrap();
    }
}
