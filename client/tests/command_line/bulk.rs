//! The bulk side of a mock node.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use violet_client::members::conversation::{BulkKey, Conversation, Heard, NONCE_BYTES};
use violet_client::members::questions::TIME;
use violet_client::members::tls::HANDSHAKE_RECORD;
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

/// The next plaintext connection. Like a node that predates TLS, it closes the others.
pub fn accept(listener: &TcpListener) -> TcpStream {
    let is_plaintext = |stream: &TcpStream| {
        let mut first = [0];
        stream.peek(&mut first).is_ok() && first != [HANDSHAKE_RECORD]
    };
    listener.incoming().map(Result::unwrap).find(is_plaintext).unwrap()
}

/// Serves one connection, and closes it when `respond` returns `None`.
pub fn serve(mut stream: TcpStream, address: SocketAddr, mut respond: impl FnMut(&[u8]) -> Option<Vec<u8>>) {
    let key = BulkKey::new(1, &key::for_programs(&key::development()));
    let mut talk = Conversation::answer(key, MemberId::of(address), 1, [7; NONCE_BYTES]);
    loop {
        let (mut bytes, mut out) = (vec![0; talk.wanted()], Vec::new());
        if stream.read_exact(&mut bytes).is_err() {
            return;
        }
        match talk.feed(&bytes).unwrap() {
            Heard::Hello => talk.greet(&mut out),
            Heard::Frame => {
                let request = talk.take_frame();
                let response = if request[..] == TIME { Some(vec![0; 8]) } else { respond(&request) };
                let Some(response) = response else { return };
                talk.seal(&response, &mut out).unwrap();
            }
            _ => {}
        }
        stream.write_all(&out).unwrap();
    }
}
