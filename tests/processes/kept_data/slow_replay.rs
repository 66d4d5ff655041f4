//! A slow log replay with real processes.

use super::identity::{Node, start_cluster};
use super::{client, free_address, get};
use rustix::process::Signal;
use std::net::UdpSocket;
use std::time::Duration;
use violet_cli_support::signals::uninterrupted;

/// Together the pauses outlast `forget-after-ms`. The restart must not, even on a busy host.
const PAUSE: Duration = Duration::from_millis(1_800);
const PAUSES: usize = 5;
const FLAGS: &str = "--forget-after-ms 6000 --partitions-log2 6";

#[test]
fn a_node_that_replays_slowly_is_not_removed() {
    let root = tempfile::tempdir().expect("a directory");
    let directories = ["a", "b"].map(|name| root.path().join(name));
    let mut nodes = start_cluster(&directories, FLAGS);
    let (slow, peer) = (nodes.remove(1), nodes.remove(0));
    // Each segment is a step of the replay.
    let (mut writer, value) = (client(peer.address), vec![7; 10_000]);
    (0..5_000).for_each(|_| writer.put(b"k", &value, 0).expect("it answers"));
    let (layout, address) = (peer.stats()["repair"]["layout"].clone(), slow.address);
    slow.stop();

    // The test poses as a seed, and stops the process after each heartbeat.
    let seed = UdpSocket::bind(free_address()).expect("a socket");
    seed.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    let seeds = format!("{},{}", peer.address, seed.local_addr().expect("an address"));
    let slow = Node::start(&directories[1], address, &format!("{FLAGS} --servers {seeds}"));

    let (mut heartbeats, mut datagram) = (0, [0; 2_000]);
    while heartbeats < PAUSES {
        let length = uninterrupted(|| seed.recv(&mut datagram)).expect("a datagram");
        let contains = |line: &str| datagram[..length].windows(line.len()).any(|it| it == line.as_bytes());
        if contains("\nheartbeat ") {
            slow.process.signal(Signal::STOP);
            heartbeats += 1;
            std::thread::sleep(PAUSE);
            assert_eq!(peer.stats()["repair"]["layout"], layout, "after {heartbeats} heartbeats");
            slow.process.signal(Signal::CONT);
        } else if !contains("\nclaim 1") {
            // It gossips, so the replay is over.
            break;
        }
    }
    assert!(0 < heartbeats);
    writer.put(b"k", b"new", 0).expect("it answers");
    slow.await_readyz("ready");
    assert_eq!(get(&mut client(address), "k"), Some(b"new".to_vec()));
}
