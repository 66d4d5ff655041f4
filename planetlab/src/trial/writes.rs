//! The data sets whose WAN traffic the trial measures, and the least traffic that their placement allows.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::Result;
use violet_client::Client;

use super::{NODE_PORT, Node};
use crate::journal::WriteCost;
use crate::latency::dataset::Dataset;
use crate::latency::record::{LARGE_BYTES, SMALL_BYTES};

/// The data sets with their names. Each has a megabyte or more, to stand out from the idle traffic.
pub fn datasets() -> [(&'static str, Dataset); 4] {
    let dataset = |prefix: &str, keys, value_bytes, at_once| Dataset {
        prefix: prefix.to_owned(),
        keys,
        value_bytes,
        at_once,
        is_course: false,
    };
    [
        ("course PUTs of 8 kB", Dataset { is_course: true, ..dataset("put:", 256, 8_000, 16) }),
        ("sets of 100 B", dataset("small:", 10_000, SMALL_BYTES, 1_000)),
        ("sets of 8 kB", dataset("medium:", 256, 8_000, 32)),
        ("sets of 100 kB", dataset("large:", 20, LARGE_BYTES, 4)),
    ]
}

/// The cost of a data set that the first node's host has stored with this much traffic.
pub fn cost(nodes: &[Node], name: &str, dataset: &Dataset, wan_bytes: f64) -> Result<WriteCost> {
    let first = SocketAddr::new(nodes[0].address.parse()?, NODE_PORT);
    let placement = Client::new(vec![first])?.fetch_placement(first)?;
    let keys = dataset.keys();
    let copies: usize = keys.iter().map(|key| remote_sites(nodes, placement.holders(key))).sum();
    Ok(WriteCost {
        name: name.to_owned(),
        stored_bytes: keys.iter().map(|key| (key.len() + dataset.value_bytes) as f64).sum(),
        wan_bytes,
        remote_sites: copies as f64 / keys.len() as f64,
    })
}

fn remote_sites(nodes: &[Node], replicas: impl Iterator<Item = SocketAddr>) -> usize {
    let addresses: Vec<String> = replicas.map(|replica| replica.ip().to_string()).collect();
    let sites = nodes.iter().filter(|node| addresses.contains(&node.address)).map(Node::site_or_name);
    sites.filter(|site| *site != nodes[0].site_or_name()).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_must_reach_each_other_site_once() {
        let nodes = [(1, "fra"), (2, "fra"), (3, "nyc"), (4, "nyc"), (5, "syd")].map(|(number, site)| Node {
            address: format!("10.0.0.{number}"),
            site: site.to_owned(),
            ..Node::default()
        });
        let check = |numbers: [u8; 3]| {
            remote_sites(&nodes, numbers.into_iter().map(|number| ([10, 0, 0, number], NODE_PORT).into()))
        };
        assert_eq!([check([2, 3, 4]), check([1, 3, 5]), check([3, 4, 5])], [1, 2, 2]);
    }
}
