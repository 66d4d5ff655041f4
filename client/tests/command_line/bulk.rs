//! The bulk side of a mock node.

use std::io::{ErrorKind, IoSlice, Read};
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;

use violet_client::members::conversation::{BulkKey, Conversation, Heard, NONCE_BYTES};
use violet_client::members::line::Line;
use violet_client::members::tls::{HANDSHAKE_RECORD, Tls};
use violet_client::members::{MemberId, key};

use crate::scripted::Server;

/// Opens one port for both UDP and TCP.
pub fn open() -> (Server, TcpListener) {
    let open = |_| {
        let server = Server::open();
        TcpListener::bind(server.address()).ok().map(|listener| (server, listener))
    };
    (0..100).find_map(open).expect("a port is free for both protocols")
}

/// Serves the next connection, and closes it when `respond` returns `None`.
pub fn serve(listener: &TcpListener, mut respond: impl FnMut(&[u8]) -> Option<Vec<u8>>) {
    let (address, (mut stream, _)) = (listener.local_addr().unwrap(), listener.accept().unwrap());
    let key = BulkKey::new(1, &key::for_programs(&key::development()));
    let mut tls = Tls::accept(&key);
    let mut talk = Conversation::answer(key, MemberId::of(address), 1, [7; NONCE_BYTES]);
    talk.over_tls();
    loop {
        let (mut bytes, mut out) = (vec![0; talk.wanted()], Vec::new());
        let Ok(count @ 1..) = tls.read(&mut stream, &mut bytes) else { return };
        match talk.feed(&bytes[..count]).unwrap() {
            Heard::Hello => talk.greet(&mut out),
            Heard::Frame => {
                let Some(response) = respond(&talk.take_frame()) else { return };
                talk.seal(&response, &mut out).unwrap();
            }
            _ => {}
        }
        assert_eq!(tls.write(&mut stream, &[IoSlice::new(&out)]).unwrap(), out.len());
        tls.flush(&mut stream).unwrap();
    }
}

#[test]
fn a_server_that_closes_tls_connections_gets_no_plaintext_one() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, first_bytes)) = (listener.local_addr().unwrap(), mpsc::channel());
    thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let mut first = [0];
            stream.read_exact(&mut first).unwrap();
            sender.send(first[0]).unwrap();
        }
    });
    let error = Line::open(address, &key::development()).unwrap_err();
    assert_eq!(Vec::from_iter(first_bytes.try_iter()), [HANDSHAKE_RECORD; 4]);
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}
