//! The servers of a run: given ones, or nodes that the run starts on loopback and ends with itself.
//!
//! Given servers can be any that speak the protocol. Before each step the run looks which of them answer. So it names a
//! wrong line of a list or a server that has died at once, and goes on with the others.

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
    /// All of them, whether they live or not.
    pub fn servers(&self) -> &[SocketAddr] {
        match self {
            Self::Given(servers) => servers,
            Self::Own(cluster) => &cluster.servers,
        }
    }

    /// What is left of them while other nodes are started: own ones end, since those need their ports.
    pub fn beside_new_nodes(self) -> Option<Self> {
        match self {
            Self::Given(_) => Some(self),
            Self::Own(_) => None,
        }
    }

    /// Their processes, if they are our own.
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
                .beside_new_nodes()
                .is_none()
        );
        assert!(TargetServers::Given(servers).beside_new_nodes().is_some());
        std::fs::remove_dir_all(directory).unwrap();
    }
}
