//! Counts the nodes that a multi-key read asks in a large cluster.

use std::net::SocketAddr;

use super::{Adapter, Setup, hex, start};

const NODES: u16 = 15;
const KEYS: usize = 64;
const CALLS: usize = 20;
/// The calls in which a client must have learned the placement and opened its streams.
const WARM_UP_CALLS_MAX: usize = 300;
/// Asking the coordinators takes 14.8 nodes, and the first replica in a fixed order 10.6.
const MEAN_NODES_MAX: f64 = 9.5;

/// Short values go in batches, and long ones on streams.
pub fn check<A: Adapter>(name: &str, open: impl Fn(&Setup) -> A) {
    let cluster = start(&format!("spread-{name}"), NODES, &[]);
    let mut observer = cluster.observer();
    // For each node, the requests that came from clients and from other nodes.
    let mut requests = || -> Vec<(u64, u64)> {
        let counts = |node| {
            let stats = observer.stats(SocketAddr::new(cluster.first.ip(), cluster.first.port() + node));
            let stats: serde_json::Value = stats.unwrap().parse().unwrap();
            let entered = |name: &str| stats["ledger"]["entered"][name].as_u64().unwrap();
            (entered("client_datagrams") + entered("internal_requests"), entered("forwards_received"))
        };
        (0..NODES).map(counts).collect()
    };
    for value_bytes in [100, 20_000] {
        let (mut client, value) = (open(&cluster.setup), hex(&vec![b'v'; value_bytes]));
        let keys = Vec::from_iter((0..4 * KEYS).map(|key| hex(format!("{value_bytes}-{key}").as_bytes())));
        for key in &keys {
            assert!(client.call(&format!("set {key} {value} none")).starts_with("stored"));
        }
        let (mut before, expected) = (requests(), vec![format!("value {value}"); KEYS].join(" ; "));
        let mut read = |call: usize| {
            let request = format!("get_many {}", keys[9 * call % (3 * KEYS)..][..KEYS].join(" "));
            assert!(client.call(&request) == expected, "a wrong reply");
            let after = requests();
            // One of the datagrams has asked for the counts.
            let asked = after.iter().zip(&before).filter(|(after, before)| before.0 + 1 < after.0).count();
            let is_direct = after.iter().zip(&before).all(|(after, before)| before.1 == after.1);
            before = after;
            (asked, is_direct)
        };
        // Python leaves short values to one node, which forwards them.
        let is_routed = |&call: &usize| read(call).1 || (name == "python" && CALLS < call);
        assert!((0..WARM_UP_CALLS_MAX).filter(is_routed).nth(2).is_some(), "reads are still forwarded");
        let mean = (0..CALLS).map(|call| read(call).0).sum::<usize>() as f64 / CALLS as f64;
        eprintln!("{name}, {value_bytes} bytes: {mean} nodes");
        assert!((1.0..=MEAN_NODES_MAX).contains(&mean), "{mean} nodes for values of {value_bytes} bytes");
    }
}
