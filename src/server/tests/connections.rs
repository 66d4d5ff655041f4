//! How a node's threads share its memcached connections.

use super::*;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

/// A node with three workers, and the address of its memcached port.
fn start() -> (Server, SocketAddr) {
    let attempt = |_| {
        let listen = "127.0.0.1:0".parse().unwrap();
        // Another process may take this port before the node does.
        let port = TcpListener::bind(listen).unwrap().local_addr().unwrap();
        let inline_batch = OrAuto::Number(INLINE_BATCH);
        let config = Config { listen, memcached: Some(port), workers: 3, inline_batch, ..Config::default() };
        let clock = Clock::start();
        Some((
            Server::start(
                &config,
                clock,
                startup::boot(&config, &Default::default(), clock.now()).unwrap().0,
            )
            .ok()?,
            port,
        ))
    };
    (0..10).find_map(attempt).expect("a free port")
}

#[test]
fn sixteen_busy_connections_reach_the_workers_and_get_their_replies_in_order() {
    let (server, port) = start();
    let clients = [(); 16].map(|()| TcpStream::connect(port).unwrap());
    clients.iter().for_each(|client| client.set_read_timeout(Some(PATIENCE)).unwrap());
    let value = "v".repeat(8_000);
    wait_until("the set succeeds", || {
        (&clients[0]).write_all(format!("set k 0 0 8000\r\n{value}\r\n").as_bytes()).unwrap();
        BufReader::new(&clients[0]).lines().next().unwrap().unwrap() == "STORED"
    });
    // The replies need more than one turn.
    let requests: String = (0..150).map(|number| format!("mg k v O{number}\r\n")).collect();
    let expected: String = (0..150).map(|number| format!("VA 8000 O{number}\r\n{value}\r\n")).collect();
    wait_until("a job of connections is queued, and a worker polls another", || {
        clients.iter().for_each(|mut client| client.write_all(requests.as_bytes()).unwrap());
        std::thread::scope(|scope| {
            for mut client in &clients {
                let expected = expected.as_bytes();
                scope.spawn(move || {
                    let mut replies = vec![0; expected.len()];
                    client.read_exact(&mut replies).unwrap();
                    assert!(replies == expected);
                    // A worker polls only input that arrives just as its job ends, so input must keep arriving.
                    let (misses, mut replies) = ("mg absent v\r\n".repeat(50), [0; 200]);
                    for _ in 0..50 {
                        client.write_all(misses.as_bytes()).unwrap();
                        client.read_exact(&mut replies).unwrap();
                        assert_eq!(replies, "EN\r\n".repeat(50).as_bytes());
                    }
                });
            }
        });
        let has_counted = |metric| 0 < server.node().metrics().total(metric);
        has_counted(Metric::MemcachedJobsQueued)
            && (has_counted(Metric::MemcachedJobsFetched) || !cfg!(target_os = "linux"))
    });
    server.stop();
}
