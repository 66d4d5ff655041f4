//! The limits on connections that do not complete their handshake or login.

use super::client::Client;
use super::node::{Node, WRITER};

/// The start of a record that never ends.
const UNFINISHED: [u8; 6] = [0x16, 3, 1, 0x30, 0, 1];

#[test]
fn a_handshake_or_login_has_a_time_limit_and_an_admitted_connection_has_none() {
    let (node, open) = (
        Node::start("TLS LOGIN --memcached-tls=accept --admin-tls=accept"),
        Node::start("TLS --memcached-tls=accept"),
    );
    let (mut admitted, mut pooled, mut late) = (node.tls(), open.plain(), open.plain());
    assert_eq!(admitted.log_in(WRITER), "STORED");
    let mut idle = [node.plain(), node.tls(), node.plain(), Client::plain(node.setup.admin)];
    assert_eq!(idle[1].ask("mn"), "CLIENT_ERROR unauthenticated");
    idle[2..].iter_mut().chain([&mut late]).for_each(|client| _ = client.send(UNFINISHED));
    idle.iter_mut().chain([&mut late]).for_each(Client::await_close);
    node.await_metric("memcached_auth_unfinished", 2);
    node.await_metric("tls_unfinished", 2);
    node.await_log("closed before its login: it took too long");
    assert_eq!([admitted.ask("mn"), pooled.ask("mn")], ["MN"; 2]);
}

#[test]
fn at_the_connection_limit_a_client_displaces_one_that_has_not_logged_in() {
    let node = Node::start("LOGIN --memcached-connections=8");
    let mut idle: Vec<Client> = (0..40).map(|_| node.plain()).collect();
    idle[..32].iter_mut().for_each(Client::await_close);
    node.await_log("a newer connection needed its place");
    let admit = |_| {
        let mut client = node.plain();
        assert_eq!([client.log_in(WRITER), client.ask("mn")], ["STORED", "MN"]);
        client
    };
    let mut admitted: Vec<Client> = (0..8).map(admit).collect();
    node.await_metric("memcached_auth_unfinished", 40);
    assert_eq!(node.plain().line(), "ERROR Too many open connections");
    admitted.iter_mut().for_each(|client| assert_eq!(client.ask("mn"), "MN"));
}

#[test]
#[cfg(target_os = "linux")]
fn at_the_descriptor_limit_a_client_displaces_an_unfinished_handshake() {
    use rustix::process::{Resource, Rlimit, prlimit};
    let node = Node::start("TLS --memcached-tls=require");
    prlimit(Some(node.process.pid()), Resource::Nofile, Rlimit { current: Some(200), maximum: Some(200) })
        .unwrap();
    let _idle: Vec<Client> = (0..200).map(|_| node.plain()).collect();
    assert_eq!(node.tls().ask("mn"), "MN");
    node.await_log("a newer connection needed its place");
}

#[test]
fn large_handshakes_are_limited_in_number_and_size() {
    let node = Node::start("TLS --memcached-tls=require --admin-tls=accept");
    for (port, cause) in
        [(node.setup.memcached, "too many large handshakes"), (node.setup.admin, "a newer connection")]
    {
        let mut clients = vec![Client::plain(port)];
        for _ in 0..65 {
            clients.last_mut().unwrap().send([&UNFINISHED[..], &[0; 8_000]].concat());
            clients.push(Client::plain(port));
        }
        node.await_log(cause);
        // Two records of 12 KiB, whose first bytes announce a ClientHello of 60 KiB.
        let mut client = Client::plain(port);
        let record = [&UNFINISHED[..], &[0, 0xf0], &[0; 0x3000 - 3]].concat();
        client.send(record.repeat(2)).await_close();
        node.await_log(&format!(
            "{}: TLS failed: its handshake is too large",
            client.socket.local_addr().unwrap()
        ));
    }
    assert_eq!(node.tls().ask("mn"), "MN");
}

#[test]
fn a_connection_is_closed_after_eight_commands_or_a_long_line_without_a_login() {
    let node = Node::start("LOGIN");
    let mut client = node.plain();
    (0..8).for_each(|_| assert_eq!(client.log_in("app guess"), "CLIENT_ERROR authentication failure"));
    assert_eq!(client.log_in(WRITER), "");
    assert_eq!(node.plain().send("x".repeat(1_024)).line(), "CLIENT_ERROR unauthenticated");
}
