//! A busy Rust pipeline reads on a stream, and survives the loss of that stream's node.

use std::net::SocketAddr;

use violet_client::{Client, Command, Output};

use super::{Cluster, ENCRYPTED, Flags, rust, start};

const NODES: u16 = 3;
const KEYS: usize = 1_024;
/// The calls within which the client must have moved to a stream.
const CALLS_MAX: usize = 2_000;

/// Writes a few keys and reads all, in one call. Each read must see the write before it.
fn write_and_read(client: &mut Client, call: usize) {
    let (keys, value) = (Vec::from_iter((0..KEYS).map(|key| format!("key-{key}"))), call.to_string());
    let written =
        keys[..4].iter().map(|key| Command::Put { key: key.as_bytes(), value: value.as_bytes(), version: 0 });
    let commands = Vec::from_iter(written.chain(keys.iter().map(|key| Command::Get(key.as_bytes()))));
    for (key, result) in client.batch(&commands).unwrap().into_iter().skip(4).enumerate() {
        match result.unwrap() {
            Output::Value(stored) => assert!(key < 4 && stored.bytes == value.as_bytes(), "key {key}"),
            other => assert!(4 <= key && other == Output::NoSuchKey, "key {key}: {other:?}"),
        }
    }
}

/// The node that has received most of a call on a stream.
fn streaming_node(cluster: &Cluster, client: &mut Client) -> usize {
    let mut observer = cluster.observer();
    let mut streamed = |node| {
        let stats = observer.stats(SocketAddr::new(cluster.first.ip(), cluster.first.port() + node)).unwrap();
        stats.parse::<serde_json::Value>().unwrap()["ledger"]["entered"]["internal_requests"]
            .as_u64()
            .unwrap()
    };
    let after_call = |call| {
        write_and_read(client, call);
        (0..NODES).position(|node| KEYS as u64 <= streamed(node))
    };
    (0..CALLS_MAX).find_map(after_call).expect("no node has got reads on a stream")
}

fn check(signal: &str, flags: Flags) {
    let cluster = start(&format!("busy-{signal}"), NODES, flags);
    let mut client = rust::blocking(&cluster.setup);
    let node = streaming_node(&cluster, &mut client);
    cluster.signal(node, signal);
    (0..20).for_each(|call| write_and_read(&mut client, call));
    if signal == "STOP" {
        cluster.signal(node, "KILL");
    }
}

#[test]
fn reads_leave_the_stream_of_a_paused_node() {
    check("STOP", &[]);
}

#[test]
fn encrypted_reads_leave_the_stream_of_a_crashed_node() {
    check("KILL", &[ENCRYPTED]);
}
