//! The bodies of gossip frames, as part of the `peer` target. Replies are collected in memory and never sent.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use violet::cluster::membership::{Membership, Name};
use violet::config::GossipPreset;
use violet::ids::Site;
use violet::time::{Duration, Instant};

pub fn check(packet: &[u8]) -> Option<()> {
    member(1).handle(Instant::ZERO, packet, &mut Vec::new()).then_some(())
}

/// One packet of each kind and length that member 1 receives while three members form a cluster.
pub fn seeds() -> Vec<Vec<u8>> {
    let (mut members, mut in_flight, mut seeds) = ([1, 2, 3].map(member), Vec::new(), BTreeMap::new());
    for step in 0..50 {
        let now = Instant::ZERO + Duration::from_millis(100 * step);
        members.iter_mut().for_each(|member| member.tick(now, &mut in_flight));
        while let Some((to, packet)) = in_flight.pop() {
            members[usize::from(to.port()) - 1].handle(now, &packet, &mut in_flight);
            if to == address(1) {
                seeds.insert((packet[0], packet.len()), packet);
            }
        }
    }
    seeds.into_values().collect()
}

fn member(port: u16) -> Membership {
    let site = Site::parse("rack").expect("a valid site");
    Membership::new(
        Name { site, ..Name::at(address(port), 1) },
        &[address(2)],
        GossipPreset::Lan,
        port.into(),
        Instant::ZERO,
    )
}

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}
