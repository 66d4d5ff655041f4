//! TLS on the memcached port.

use super::authority::Authority;
use super::client::Client;
use super::node::Node;
use crate::fixture::wait_until;
use rustix::process::Signal;
use rustls::version::{TLS12, TLS13};
use std::io::{Read, Write};
use std::net::TcpStream;

const MIB: usize = 1 << 20;
const REQUIRE: &str = "TLS --memcached-tls=require";

fn pattern(bytes: usize) -> String {
    (0..bytes).map(|at| char::from(b'!' + (at % 89) as u8)).collect()
}

#[test]
fn values_of_any_size_and_pipelines_pass_through_both_versions() {
    let node = Node::start(REQUIRE);
    for version in [&TLS12, &TLS13] {
        let mut client = Client::tls(node.setup.memcached, &node.setup.authority.client_of(version, None));
        let values = [0, 16_384, 65_536, MIB].map(pattern);
        // Commands and records end at different places.
        let sets =
            values.iter().enumerate().map(|(key, it)| format!("set {key} 0 0 {}\r\n{it}\r\n", it.len()));
        client.send(sets.collect::<String>());
        values.iter().for_each(|_| assert_eq!(client.line(), "STORED"));
        assert!(client.get("0 1 2 3") == values);
        client.send((0..3_000).map(|number| format!("mg 0 O{number}\r\n")).collect::<String>());
        (0..3_000).for_each(|number| assert_eq!(client.line(), format!("HD O{number}")));
        // Each side ends with `close_notify`, and the last command is still answered.
        let mut rest = String::new();
        client.send("mn\r\n").send_close_notify().read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "MN\r\n");
    }
    node.await_metric("tls_handshakes", 2);
    node.await_metric("tls_failed", 0);
}

#[test]
fn accept_serves_both_kinds_of_client_and_require_refuses_plaintext() {
    let node = Node::start("TLS --memcached-tls=accept");
    assert_eq!(node.plain().set("k", "v"), "STORED");
    assert_eq!(node.tls().get("k"), ["v"]);
    assert_eq!(node.plain().binary(0, 0, "k", ""), (0, "v".to_owned()));

    let node = Node::start(REQUIRE);
    assert_eq!(node.plain().set("k", "v"), "SERVER_ERROR this port requires TLS");
    assert_eq!(node.tls().get("k").len(), 0);
    node.await_metric("tls_plaintext", 1);
    node.await_log("plaintext refused by memcached-tls=require");
}

#[test]
fn altered_replayed_and_injected_records_change_nothing() {
    let node = Node::start(REQUIRE);
    let [mut altered, mut replayed, mut other, mut injected] = [(); 4].map(|()| {
        let mut client = node.tls();
        assert_eq!(client.set("n", "0"), "STORED");
        client
    });
    let mut record = altered.seal("incr n 1\r\n");
    record[12] ^= 1;
    altered.socket.write_all(&record).unwrap();
    let record = replayed.seal("incr n 10\r\n");
    replayed.socket.write_all(&record).unwrap();
    assert_eq!(replayed.line(), "10");
    replayed.socket.write_all(&record).unwrap();
    other.socket.write_all(&record).unwrap();
    injected.socket.write_all(b"incr n 100\r\n").unwrap();
    [altered, replayed, other, injected].iter_mut().for_each(Client::await_close);
    assert_eq!(node.tls().get("n"), ["10"]);
    node.await_metric("tls_failed", 4);
    node.await_log("it was altered or replayed");
}

#[test]
fn a_refused_certificate_is_logged_with_its_cause_and_source_at_a_limited_rate() {
    let node = Node::start("TLS CA --memcached-tls=require");
    let (ours, other) = (&node.setup.authority, Authority::new("other"));
    for (config, cause) in [
        (ours.client(None), "it sent no certificate"),
        (ours.client(Some(&other.own_pair())), "its certificate is a CA's"),
        (ours.client(Some(&ours.issue_for(2000, 2001))), "its certificate expired at 2001-01-01T00:00:00Z"),
        (ours.client(Some(&ours.issue_for(2099, 2100))), "its certificate is not valid before 2099-01-01"),
        (ours.client_of(&TLS12, Some(&other.issue())), "its certificate was not issued by a CA in"),
        (other.client(Some(&ours.issue())), "it rejected this node's certificate: unknown CA"),
    ] {
        let mut client = Client::tls(node.setup.memcached, &config);
        let from = client.socket.local_addr().unwrap();
        assert_eq!(client.set("k", "v"), "");
        node.await_log(&format!("memcached client {from}: TLS failed: {cause}"));
    }
    assert_eq!(Client::tls(node.setup.memcached, &ours.client(Some(&ours.issue()))).get("k").len(), 0);
    (0..94).for_each(|_| assert_eq!(node.tls().ask("mn"), ""));
    node.await_metric("tls_failed", 100);
    // Another kind of event is still logged, after those.
    node.plain().ask("mn");
    node.await_log("plaintext refused");
    assert!(node.log().matches("TLS failed").count() < 50);
}

#[test]
fn a_drain_delivers_a_backlog_and_waits_for_half_a_record() {
    let mut node = Node::start(REQUIRE);
    let (mut slow, mut sending, mut idle, value) = (node.tls(), node.tls(), node.tls(), pattern(MIB));
    assert_eq!([slow.set("large", &value), sending.ask("mn"), idle.ask("mn")], ["STORED", "MN", "MN"]);
    // The drain leaves younger connections open.
    std::thread::sleep(std::time::Duration::from_secs(2));
    slow.send(format!("get{}\r\ndelete probe\r\n", " large".repeat(8)));
    let record = sending.seal("mn\r\n");
    sending.socket.write_all(&record[..9]).unwrap();
    node.process.signal(Signal::TERM);
    assert_eq!(idle.read(&mut [0]).unwrap(), 0, "it ends with close_notify");
    sending.socket.write_all(&record[9..]).unwrap();
    assert_eq!(sending.line(), "MN");
    wait_until("the port to close", || TcpStream::connect(("127.0.0.1", node.setup.memcached)).is_err());
    assert!(slow.values() == vec![value; 8]);
    assert_eq!((slow.line().as_str(), slow.read(&mut [0]).unwrap()), ("NOT_FOUND", 0));
    assert!(node.process.wait().success() && !node.log().contains("drain"));
}

#[test]
fn clients_that_stop_reading_lose_their_buffers_to_others() {
    let (node, value) = (Node::start(&format!("{REQUIRE} --memory-mib=64")), pattern(MIB));
    assert_eq!(node.tls().set("large", &value), "STORED");
    let mut stalled = [(); 4].map(|()| node.tls());
    stalled.iter_mut().for_each(|client| _ = client.send(format!("get{}\r\n", " large".repeat(64))));
    wait_until("a stalled client to be closed", || 0 < node.metric("memcached_stalled"));
    assert!(node.tls().get("large") == [value]);
}
