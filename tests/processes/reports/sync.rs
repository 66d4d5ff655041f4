//! With `durability=sync`, replies and bulk responses leave only after a successful fsync.

use super::*;
use std::net::UdpSocket;
use violet_cli_support::signals::uninterrupted;
use violet_client::Key;
use violet_client::members::line::Line;
use violet_client::members::paging::PageRequest;
use violet_client::members::questions::{self, Copied, WATCH};
use violet_client::members::{Version, import, key};

/// A request each of `dump`, `load` and `follow`.
fn bulk_requests(layout: u64, partition: u16) -> [Vec<u8>; 3] {
    let (key, version) = (Key::parse(b"loaded").expect("a key"), Version { time: 1, writer: 1 });
    let mut load = Vec::new();
    import::begin_request(layout, &mut load);
    questions::push_record(&mut load, &Copied { partition, key, version, value: None, is_set: false });
    [
        PageRequest { with_values: true, cursor: 0, ranges: vec![(partition, u32::MAX)] }.encode(),
        load,
        [&[WATCH][..], br#"{"watcher":1,"key":"6b"}"#].concat(),
    ]
}

fn counter(node: &Node, name: &str) -> u64 {
    let stats = node.client().stats(node.address).expect("it answers");
    serde_json::from_str::<serde_json::Value>(&stats).expect("JSON")["counters"][name].as_u64().unwrap_or(0)
}

/// Blocks the fsync of a PUT, sends a GET of its key and the bulk requests, and lets the fsync succeed or fail. Returns how
/// many of the datagrams and of the bulk requests were answered.
fn answers_after_fsync(fails: bool) -> (usize, usize) {
    let directory = tempfile::tempdir().expect("a directory");
    let [block, failure] = ["block", "failure"].map(|name| directory.path().join(name));
    let library = held_back::build(directory.path(), "gated_fsync", include_str!("gated_fsync.c"));
    let mut node = Node::new(&directory.path().join("data"), &["--durability", "sync"]);
    node.environment = vec![
        ("LD_PRELOAD", library.expect("cc exists").into()),
        ("FSYNCS_BLOCK", block.clone().into()),
        ("FSYNC_FAILS", failure.clone().into()),
    ];
    let mut client = node.start();
    put(&mut client, 0..10, b"value");
    let placement = client.fetch_placement(node.address).expect("it answers");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");

    fs::write(&block, "").expect("written");
    let raw_put = [&[1; 16][..], &[1], &[b'k'; 32], &[1, 0, b'v']].concat();
    let raw_get = [&[2; 16][..], &[2], &[b'k'; 32]].concat();
    for request in [raw_put, raw_get] {
        let queued = counter(&node, "commit_queued");
        socket.send_to(&request, node.address).expect("sent");
        wait_until("the reply is queued", || queued < counter(&node, "commit_queued"));
    }
    let requests = bulk_requests(placement.version(), placement.partition_of(b"loaded") as u16);
    let asking = requests.map(|request| {
        let held = counter(&node, "commit_queued");
        let mut line = Line::open(node.address, &key::development()).expect("the bulk thread is not blocked");
        let thread = std::thread::spawn(move || line.ask(&request).is_ok());
        wait_until("the response is held", || held < counter(&node, "commit_queued"));
        thread
    });
    // redis#990: a stalled disk must not stall reads of other keys.
    assert_eq!(count(&mut client, 0..10, Some(b"value")), 10);

    if fails {
        fs::write(&failure, "").expect("written");
    }
    fs::remove_file(&block).expect("removed");
    let bulk = asking.into_iter().map(|thread| usize::from(thread.join().expect("no panic"))).sum();
    if fails {
        let (code, errors) = node.await_exit();
        assert!(code == Some(5) && errors.contains("Input/output error"), "{errors}");
    } else {
        node.end();
    }
    socket.set_nonblocking(true).expect("a socket");
    (std::iter::from_fn(|| uninterrupted(|| socket.recv(&mut [0; 100])).ok()).count(), bulk)
}

#[test]
fn queued_replies_leave_after_the_fsync() {
    assert_eq!(answers_after_fsync(false), (2, 3));
}

/// redis/redis#8111: an fsync error was ignored.
#[test]
fn a_failed_fsync_releases_no_reply_and_ends_the_process() {
    assert_eq!(answers_after_fsync(true), (0, 0));
}
