//! `forget` against mock nodes that speak the bulk protocol.

use std::net::SocketAddr;
use std::thread;

use expect_test::{Expect, expect};
use violet_client::members::operations::FORGET;
use violet_client::members::operations::forget::{DONE, NOT_YET, UNKNOWN};
use violet_client::wire::Status;

use super::{bulk, run};

/// Starts a node that answers each FORGET with the next code, or closes the connection for `None`.
fn node(codes: &[Option<u8>]) -> SocketAddr {
    let (server, listener) = bulk::open();
    let (address, codes) = (server.address(), codes.to_vec());
    let rounds = codes.len();
    thread::spawn(move || {
        let first = server.receive();
        server.answer(&first, Status::Success);
        // A busy machine may cause retries.
        let mut seen = vec![first.id()];
        while seen.len() < rounds {
            let request = server.receive();
            server.answer(&request, Status::Success);
            seen.extend(Some(request.id()).filter(|id| !seen.contains(id)));
        }
    });
    thread::spawn(move || {
        for code in codes {
            bulk::serve(&listener, |request| respond(request, code?));
        }
    });
    address
}

fn respond(request: &[u8], code: u8) -> Option<Vec<u8>> {
    Some([&[code, b'0' + code, b' '], request.strip_prefix(&[FORGET])?].concat())
}

/// `SERVER` stands for the last node.
fn check(nodes: &[&[Option<u8>]], arguments: &[&str], expected: Expect) {
    let nodes: Vec<String> = nodes.iter().map(|codes| node(codes).to_string()).collect();
    let list = nodes.join(",");
    expected.assert_eq(&run(
        nodes.last().unwrap(),
        &[&["--servers", &list, "forget"], arguments].concat(),
        b"",
    ));
}

#[test]
fn it_retries_until_the_member_is_down() {
    check(
        &[&[Some(NOT_YET), Some(DONE)]],
        &["localhost:9"],
        expect![[r#"
        out: "0 127.0.0.1:9\n"
        err: "violet-client: 2 127.0.0.1:9; retrying for up to 15 s\n"
        exit: 0
    "#]],
    );
    check(
        &[&[Some(NOT_YET)]],
        &["violet-2", "--wait-seconds", "0"],
        expect![[r#"
        out: ""
        err: "violet-client: 2 violet-2\n"
        exit: 3
    "#]],
    );
}

#[test]
fn it_asks_the_other_servers_before_giving_up() {
    check(
        &[&[Some(UNKNOWN)], &[None], &[Some(DONE)]],
        &["00000000000000ff", "--json"],
        expect![[r#"
        out: "{\"member\":\"00000000000000ff\",\"message\":\"0 00000000000000ff\",\"outcome\":\"success\",\"server\":\"SERVER\"}\n"
        err: ""
        exit: 0
    "#]],
    );
    check(
        &[&[None], &[Some(UNKNOWN)]],
        &["violet-2"],
        expect![[r#"
        out: ""
        err: "violet-client: 1 violet-2\n"
        exit: 4
    "#]],
    );
}

#[test]
fn an_address_without_a_port_is_a_usage_error() {
    check(
        &[&[Some(UNKNOWN)]],
        &["127.0.0.9"],
        expect![[r#"
        out: ""
        err: "violet-client: 127.0.0.9 has no port; name the member as 127.0.0.9:PORT\n"
        exit: 2
    "#]],
    );
}

#[test]
fn a_later_release_keeps_its_reason_for_refusing_an_address() {
    check(
        &[&[Some(9)]],
        &["127.0.0.9"],
        expect![[r#"
        out: ""
        err: "violet-client: 9 127.0.0.9\n"
        exit: 4
    "#]],
    );
}

#[test]
fn a_closed_connection_is_no_refusal() {
    check(
        &[&[None]],
        &["violet-2"],
        expect![[r#"
        out: ""
        err: "violet-client: SERVER: connection reset; check `top` and retry\n"
        exit: 3
    "#]],
    );
}

#[test]
fn the_member_is_one_address_and_is_not_asked_itself() {
    let forget = |member| run("127.0.0.1:9", &["--servers", "SERVER", "forget", member], b"");
    expect![[r#"
        out: ""
        err: "violet-client: the list has only SERVER; name a live member with --servers\n"
        exit: 2
        out: ""
        err: "violet-client: 127.0.0.1:1,127.0.0.1:2 has 2 addresses; name one member by its IP:PORT, node name or ID\n"
        exit: 2
    "#]].assert_eq(&(forget("SERVER") + &forget("127.0.0.1:1,127.0.0.1:2")));
}
