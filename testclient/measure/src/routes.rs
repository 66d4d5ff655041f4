//! Client-side routing: finds a listed server that is a replica of a key.
//!
//! The routing table is fetched once, from the first server that returns it. On a healthy cluster it stays valid for
//! the length of a grid cell, and servers forward misrouted requests anyway. Unlisted members get no requests.

use std::net::SocketAddr;

use anyhow::{Result, anyhow};
use violet_client::placement::{Placement, stored_key};
use violet_client::{Client, Format, Key};

use crate::values::Random;

/// Maps keys to their replicas in the server list.
pub struct Routes {
    placement: Placement,
    format: Format,
    servers: usize,
    /// Each member's index in the server list, if it is listed.
    places: Vec<Option<usize>>,
}

impl Routes {
    /// Fetches the routing table from the first server that returns one.
    ///
    /// # Errors
    /// If the client cannot be created or no server returns a table.
    pub fn learn(servers: &[SocketAddr], format: Format) -> Result<Self> {
        let client = Client::new(servers.to_vec())?;
        let mut client = client.with_format(format);
        let mut refused = String::from("the server list is empty");
        for &server in servers {
            match client.fetch_placement(server) {
                Ok(placement) => {
                    let place = |address: SocketAddr| servers.iter().position(|server| *server == address);
                    let places = placement.members().iter().map(|member| place(member.address)).collect();
                    return Ok(Self { placement, format, servers: servers.len(), places });
                }
                Err(error) => refused = error.to_string(),
            }
        }
        Err(anyhow!(
            "no server returned the routing table (command 0x28) that zero-hop (Z) cells need; last \
             error: {refused}"
        ))
    }

    /// The index of a listed replica of `key`: the first for a write, a random one for a read. If none is listed, a
    /// random server.
    pub fn server(&self, key: &Key, is_write: bool, random: &mut Random) -> usize {
        let key = stored_key(self.format, key);
        let replicas = self.placement.replicas(key.as_bytes());
        let first = if is_write { 0 } else { random.below(replicas.len()) };
        let in_turn = replicas[first..].iter().chain(&replicas[..first]);
        let listed = in_turn.filter_map(|number| self.places[usize::from(*number)]).next();
        listed.unwrap_or_else(|| random.below(self.servers))
    }
}
