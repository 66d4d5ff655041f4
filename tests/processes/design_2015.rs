//! The settings of `make run DESIGN=2015` put every part of `docs/design.md` to work.

use crate::fixture::{self, Process, ports, wait_until};
use serde_json::Value as Json;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use violet_cli_support::signals::uninterrupted;
use violet_client::wire::{self, Format, MessageId};
use violet_client::{Client, Key, Operation, Request};

const NODES: u16 = 5;
const KEYS: u64 = 40;

fn settings() -> Vec<&'static str> {
    let line = include_str!("../../Makefile").lines().find_map(|line| line.strip_prefix("DESIGN_2015 = "));
    line.expect("the Makefile has the settings").split(' ').collect()
}

#[test]
fn workers_run_every_request_and_all_replicas_answer_a_get() {
    let (directory, port) = (tempfile::tempdir().expect("a directory"), ports::free(NODES));
    let mut command = fixture::cluster(NODES, port, directory.path());
    let mut cluster =
        Process::start_cluster(command.args(settings()).args(["--set", "reply-window-ms=1000"]));
    let servers: Vec<SocketAddr> =
        (port..port + NODES).map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket.set_read_timeout(Some(std::time::Duration::from_millis(200))).expect("a timeout");
    let mut ids = 0_u128..;
    // Returns who has answered, once the expected number has or the rest stay silent.
    let mut ask = |server: SocketAddr, operation: Operation<'_>, expected: usize| {
        let (id, mut request) = (MessageId(ids.next().expect("endless").to_be_bytes()), Vec::new());
        wire::encode_request(&Request { format: Format::Raw, id, operation }, &mut request);
        socket.send_to(&request, server).expect("sent");
        let (mut reply, mut sources) = ([0; 64], std::collections::BTreeSet::new());
        while sources.len() < expected
            && let Ok((_, from)) = uninterrupted(|| socket.recv_from(&mut reply))
        {
            sources.extend((reply[..16] == id.0 && reply[16] == 0).then_some(from));
        }
        sources
    };
    let keys = (0..KEYS).map(|number| Key::parse(format!("{number:k>32}").as_bytes()).expect("32 bytes"));
    let keys: Vec<Key> = keys.collect();
    for &key in &keys {
        let put = Operation::Put { key, value: violet_client::Value { bytes: b"value", version: 0 } };
        wait_until("the PUT succeeds", || ask(servers[0], put, 1).len() == 1);
    }
    wait_until("three other nodes answer one GET", || {
        let get = |&key: &Key| ask(servers[0], Operation::Get { key }, 3);
        keys.iter().map(get).any(|sources| sources.len() == 3 && !sources.contains(&servers[0]))
    });

    let mut client = Client::new(servers.clone()).expect("a client");
    let mut total = |counter: &str| -> u64 {
        let of_node = |&server: &SocketAddr| {
            let stats: Json = serde_json::from_str(&client.stats(server).expect("an answer")).expect("JSON");
            let groups = ["/counters", "/ledger/entered", "/ledger/settled", "/ledger/lost"];
            let found =
                groups.iter().find_map(|group| stats.pointer(&format!("{group}/{counter}"))?.as_u64());
            found.unwrap_or_else(|| panic!("{counter} is no counter"))
        };
        servers.iter().map(of_node).sum()
    };
    assert_eq!((total("batches_inline"), total("shed_full")), (0, 0));
    for (counter, least) in [
        ("client_datagrams", KEYS),
        ("batches_queued", KEYS),
        ("send_datagrams", KEYS),
        ("forwarded", 1),
        ("writes_coordinated", KEYS),
        ("writes_applied", 2 * KEYS),
        ("reads_served", 3),
        ("gossip_datagrams", 1),
        ("completions_expired", KEYS),
    ] {
        assert!(include_str!("../../docs/design.md").contains(&format!("`{counter}`")), "{counter}");
        wait_until(counter, || least <= total(counter));
    }
    cluster.stop();
}
