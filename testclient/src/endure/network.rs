//! The network of a scenario: loopback, or an emulated network (`violet-world`) whose links can be cut or degraded.
//!
//! The thread that creates an emulated network enters its namespace, so a scenario runs in its own thread.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use violet_world::packet::{client_address, node_address};
use violet_world::{Links, Place, Session, resources};

use crate::servers::nodes::Nodes;

/// Where the nodes of a scenario are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// All on loopback.
    Loopback,
    /// Each half of the nodes is on its own emulated host, and the test client reaches both.
    Halves,
    /// The middle node is on its own emulated host, and the others are with the test client. Falls back to loopback.
    OneApart,
}

impl Layout {
    /// The emulated host of each node. Host 0 is the test client's.
    fn places(self, count: usize) -> Vec<usize> {
        let place = |node: usize| match self {
            Self::Loopback => 0,
            Self::Halves => 1 + usize::from(count / 2 <= node),
            Self::OneApart => usize::from(node == apart(count)),
        };
        (0..count).map(place).collect()
    }
}

/// The node of [`Layout::OneApart`] that is not with the others.
pub fn apart(count: usize) -> usize {
    count / 2
}

/// The nodes' addresses, on consecutive ports from `port`. They are on loopback unless `is_emulated`.
///
/// # Errors
/// A port would exceed 65,535.
pub fn addresses(layout: Layout, is_emulated: bool, port: u16, count: usize) -> Result<Vec<SocketAddr>> {
    let address = |(node, place): (usize, usize)| {
        let port = u16::try_from(usize::from(port) + node).map_err(|_| anyhow!("port {port} + {node}"))?;
        let host = match place {
            _ if !is_emulated => Ipv4Addr::LOCALHOST,
            0 => client_address(0),
            place => node_address(place - 1),
        };
        Ok(SocketAddr::from((IpAddr::from(host), port)))
    };
    layout.places(count).into_iter().enumerate().map(address).collect()
}

/// An emulated network, which is removed on drop.
pub struct Network {
    layout: Layout,
    session: Session,
}

impl Network {
    /// Creates the network and moves the calling thread into it. The kernel cleans up however the program exits.
    ///
    /// # Errors
    /// The namespaces or the emulator cannot be set up.
    pub fn enter(layout: Layout) -> Result<Self> {
        resources::keep_private().context("cannot set up a mount namespace")?;
        let place = Place::new(&Path::new(resources::COPIES).join("endure"), None, None)?;
        let places = layout.places(usize::from(u8::MAX)).into_iter().max().unwrap_or_default();
        let links = Links::uniform(places, "delay=0ms")?;
        let session = Session::open(place, links)?;
        Ok(Self { layout, session })
    }

    /// Assigns each node the network namespace of its emulated host.
    pub fn place(&self, nodes: &mut Nodes) {
        let places = self.layout.places(nodes.addresses().len());
        for (node, place) in places.into_iter().enumerate().filter(|(_, place)| 0 < *place) {
            nodes.place_in_namespace(node, self.session.namespaces()[place - 1].path());
        }
    }

    /// Changes links with an emulator command, in which the hosts are named `n1` and `n2`.
    ///
    /// # Errors
    /// The router has ended.
    pub fn change(&self, command: &str) -> Result<()> {
        self.session.change(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_have_the_address_of_their_place() {
        let texts = |layout, is_emulated, count| -> Vec<String> {
            addresses(layout, is_emulated, 9, count).unwrap().iter().map(SocketAddr::to_string).collect()
        };
        assert_eq!(texts(Layout::Loopback, false, 2), ["127.0.0.1:9", "127.0.0.1:10"]);
        assert_eq!(texts(Layout::Halves, true, 3), ["198.18.0.1:9", "198.18.0.2:10", "198.18.0.2:11"]);
        assert_eq!(texts(Layout::OneApart, true, 3), ["198.19.0.1:9", "198.18.0.1:10", "198.19.0.1:11"]);
        assert_eq!(texts(Layout::OneApart, false, 2), ["127.0.0.1:9", "127.0.0.1:10"]);
        assert!(addresses(Layout::Loopback, false, 65_535, 2).is_err());
    }
}
