//! Client streams on a node's TCP port.

use super::*;
use crate::tcp_clients::STREAMS_MAX;
use std::io::{Read, Write};
use std::net::TcpStream;
use violet_client::wire::stream::{GREETING_BYTES, Greeting, MAGIC};
use violet_client::{Refusal, Status};

fn start(allowed: &str) -> Server {
    let flag = |name: &str| (name == "allow-clients").then(|| allowed.to_owned());
    let config =
        Config { listen: "127.0.0.1:0".parse().unwrap(), ..Config::load(None, |_| None, flag).unwrap() };
    let clock = Clock::start();
    Server::start(&config, clock, startup::boot(&config, clock.now()).unwrap().0).unwrap()
}

fn connect(server: &Server) -> (TcpStream, Status) {
    let (mut stream, mut greeting) = (TcpStream::connect(server.address()).unwrap(), [0; GREETING_BYTES]);
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_nodelay(true).unwrap();
    MAGIC.chunks(2).for_each(|half| stream.write_all(half).unwrap());
    stream.read_exact(&mut greeting).unwrap();
    (stream, Greeting::decode(&greeting).unwrap().status)
}

#[test]
fn a_stream_from_a_forbidden_address_is_refused() {
    let server = start("127.0.0.2/32");
    let (mut stream, status) = connect(&server);
    assert_eq!((status, stream.read(&mut [0]).unwrap()), (Refusal::SourceNotAllowed.status(), 0));
    server.stop();
}

#[test]
fn streams_beyond_the_limit_are_refused_until_one_closes() {
    let server = start("127.0.0.1/32");
    // This stands in for the other streams, which could expire during the test.
    server.connections.stream_count.store(STREAMS_MAX - 1, Ordering::Relaxed);
    let (last, status) = connect(&server);
    assert_eq!([status, connect(&server).1], [Status::Success, Status::Overload]);
    drop(last);
    wait_until("a stream is accepted", || connect(&server).1 == Status::Success);
    server.stop();
}
