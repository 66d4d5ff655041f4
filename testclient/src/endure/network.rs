//! Where the nodes of a scenario are: all on loopback, or at two places of an emulated network (`violet-world`), whose
//! links can be cut or made bad.
//!
//! Whoever makes such a network is moved into it, so a scenario with one runs in a thread of its own.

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
    /// The first half at one place, the others at another, and this program reaches both.
    Halves,
    /// All where this program is, but for the one in the middle. On loopback where there can be no network.
    OneApart,
}

impl Layout {
    /// The place of each node; at 0 is this program.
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

/// Addresses on successive ports; `is_emulated` if there is a network.
///
/// # Errors
/// A sentence, when there are not as many ports.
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

/// A network that is up. It is gone when this is dropped.
pub struct Network {
    layout: Layout,
    session: Session,
}

impl Network {
    /// Makes it, and moves the calling thread into it. However the program ends, the kernel removes the rest.
    ///
    /// # Errors
    /// A sentence that names what failed.
    pub fn enter(layout: Layout) -> Result<Self> {
        resources::keep_private().context("cannot set up a mount namespace")?;
        let place = Place::new(&Path::new(resources::COPIES).join("endure"), None, None)?;
        let places = layout.places(usize::from(u8::MAX)).into_iter().max().unwrap_or_default();
        let links = Links::uniform(places, "delay=0ms")?;
        let session = Session::open(place, links)?;
        Ok(Self { layout, session })
    }

    /// Lets each node start at its place.
    pub fn place(&self, nodes: &mut Nodes) {
        let places = self.layout.places(nodes.addresses().len());
        for (node, place) in places.into_iter().enumerate().filter(|(_, place)| 0 < *place) {
            nodes.place_in_namespace(node, self.session.namespaces()[place - 1].path());
        }
    }

    /// Changes links, by a command of the emulator; the places are `n1` and `n2`.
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
