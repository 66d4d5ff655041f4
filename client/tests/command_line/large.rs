//! Values that need a stream, over real sockets.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use expect_test::expect;
use violet_client::wire::item::{Command, LARGE_VALUE_BYTES_MAX, Reply};
use violet_client::wire::stream::{self, Greeting, MAGIC, REQUEST_HEAD_BYTES};
use violet_client::{MessageId, Status, Value};

use super::{bulk, run};
use crate::scripted::Script;

fn accept(listener: &TcpListener) -> TcpStream {
    let (mut socket, mut magic) = (listener.accept().unwrap().0, [0; 4]);
    socket.read_exact(&mut magic).unwrap();
    assert_eq!(magic, MAGIC);
    socket
}

/// Answers one request on a new stream with a value, and returns the value of the request.
fn serve(listener: &TcpListener, bytes: &[u8]) -> Vec<u8> {
    let (mut socket, mut out, mut head) = (accept(listener), Vec::new(), [0; REQUEST_HEAD_BYTES]);
    Greeting { status: Status::Success, value_bytes_max: 1 << 20, nonce: [0; 16] }.encode(&mut out);
    socket.write_all(&std::mem::take(&mut out)).unwrap();
    socket.read_exact(&mut head).unwrap();
    let mut body = vec![0; u32::from_le_bytes(*head.first_chunk().unwrap()) as usize];
    socket.read_exact(&mut body).unwrap();
    let (id, rest) = body.split_first_chunk().unwrap();
    let reply = Reply { value: Value { bytes, version: 0 }, ..Reply::default() };
    stream::encode_reply_head(MessageId(*id), Status::Success, &reply, &mut out);
    socket.write_all(&[&out, bytes].concat()).unwrap();
    Command::decode_value(&rest[size_of::<u32>()..]).unwrap().1.value.bytes.into()
}

fn said(address: &str, line: &str, input: &[u8]) -> String {
    run(
        address,
        &Vec::from_iter(["-s", "SERVER", "--timeout-ms", "60000"].into_iter().chain(line.split(' '))),
        input,
    )
}

#[test]
fn get_reads_the_mebibyte_that_set_wrote() {
    let (server, listener) = bulk::open();
    let (address, value) = (server.address().to_string(), "abcd".repeat(LARGE_VALUE_BYTES_MAX / 4));
    let script = Script::play(move || {
        let stored = serve(&listener, b"");
        server.answer(&server.receive(), Status::InvalidValue);
        serve(&listener, &stored);
    });
    assert!(said(&address, "set k", value.as_bytes()).ends_with("exit: 0\n"));
    assert!(said(&address, "get k", b"").starts_with(&format!("out: \"{value}\"")));
    script.end();
}

#[test]
fn a_node_without_streams_gets_a_datagram_or_is_named() {
    let (server, listener) = bulk::open();
    let address = server.address().to_string();
    std::thread::spawn(move || listener.incoming().take(1_000).for_each(drop));
    let script = Script::play(move || {
        server.answer(&server.receive(), Status::InvalidValue);
        let mut requests = std::iter::repeat_with(|| server.receive());
        server
            .answer_item(&requests.find(|request| request.item().value.bytes.len() == 59_000).unwrap(), b"");
    });
    let shown = [
        said(&address, "--json set k", &vec![0; 59_001]),
        said(&address, "--json ttl k", b""),
        said(&address, "--json set k --datagram-bytes 1232", &vec![0; 59_000]),
    ];
    script.end();
    expect![[r#"
        out: "{\"error\":\"values above 59000 bytes need a TCP stream, but SERVER closed each connection; see its log\",\"outcome\":\"refused\"}\n"
        err: ""
        exit: 4
        out: "{\"error\":\"the value has more than 59000 bytes and needs a TCP stream, but none could be opened; check the nodes' TCP port and logs\",\"outcome\":\"refused\"}\n"
        err: ""
        exit: 4
        out: "{\"key\":\"k\",\"outcome\":\"success\",\"token\":\"7\"}\n"
        err: ""
        exit: 0
    "#]].assert_eq(&shown.concat());
}
