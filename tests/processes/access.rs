//! Access control on real nodes, through the client library.

use crate::fixture::{Process, TIMEOUT, free_address, serve};
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use violet_cli_support::signals::uninterrupted;
use violet_client::members::key;
use violet_client::wire::batch::split_reply_id;
use violet_client::{AccessKey, Client, Error, Exchange, Format, Operation, Refusal, Request, RetryPolicy};

const KEYS: [&str; 3] = ["the current client key", "the previous client key", "an unrelated client key"];
const CLUSTER_KEY: &str = "the key of the cluster";

struct Node {
    process: Process,
    address: SocketAddr,
    directory: TempDir,
}

impl Node {
    fn start(flags: &str) -> Self {
        let (directory, address) = (TempDir::new().unwrap(), free_address());
        fs::write(directory.path().join("current.key"), KEYS[0]).unwrap();
        fs::write(directory.path().join("previous.key"), KEYS[1]).unwrap();
        fs::write(directory.path().join("cluster.key"), CLUSTER_KEY).unwrap();
        let log = fs::File::create(directory.path().join("log")).unwrap();
        let mut command = serve(address);
        command.arg("--cluster-key-file=cluster.key").args(flags.split_whitespace());
        command.current_dir(directory.path()).stdout(log.try_clone().unwrap()).stderr(log);
        let node = Self { process: Process::spawn(&mut command), address, directory };
        node.await_log("violet: ready");
        node
    }

    fn log(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    fn await_log(&self, text: &str) {
        let begun = Instant::now();
        while !fs::read_to_string(self.log()).unwrap().contains(text) {
            assert!(begun.elapsed() < TIMEOUT, "no {text:?} in {}", fs::read_to_string(self.log()).unwrap());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn client(&self) -> Client {
        Client::new(vec![self.address]).unwrap()
    }

    fn keyed_client(&self, key: &str) -> Client {
        self.client().with_client_key(AccessKey::client(key.as_bytes()).unwrap())
    }

    fn operator(&self) -> Client {
        self.client().with_cluster_key(&key::read(&self.directory.path().join("cluster.key")).unwrap())
    }

    fn count(&self, metric: &str) -> u64 {
        let stats: serde_json::Value = self.operator().stats(self.address).unwrap().parse().unwrap();
        stats["ledger"]["lost"][metric].as_u64().unwrap()
    }
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> Refusal {
    let Err(Error::Refused { status, .. }) = result else { panic!("not refused: {result:?}") };
    Refusal::of(status).unwrap()
}

#[test]
fn administrative_commands_need_the_cluster_key_and_are_logged() {
    let mut node = Node::start("--admin-commands key");
    for format in [Format::Raw, Format::Protobuf] {
        let mut client = node.client().with_format(format);
        client.put(b"k", b"v", 0).unwrap();
        for result in
            [client.wipeout(node.address), client.shutdown(node.address), client.leave(node.address)]
        {
            assert_eq!(refusal(result), Refusal::ClusterKeyRequired);
        }
        let mut client = client.with_cluster_key(&[1; 32]);
        assert_eq!(refusal(client.wipeout(node.address)), Refusal::WrongClusterKey);
        assert!(client.get(b"k").unwrap().is_some());
        node.operator().with_format(format).wipeout(node.address).unwrap();
        assert!(client.get(b"k").unwrap().is_none());
    }
    assert!(2 <= node.count("refused_wrong_key") && 6 <= node.count("refused_admin"));
    node.operator().shutdown(node.address).unwrap();
    assert!(node.process.wait().success());
    for line in [
        "refused Leave from 127.0.0.1:",
        "accepted WIPEOUT from 127.0.0.1:",
        "accepted SHUTDOWN from 127.0.0.1:",
    ] {
        node.await_log(line);
    }
}

#[test]
fn disabled_commands_are_refused_even_with_the_cluster_key() {
    let node = Node::start("--admin-commands off --verify-source on");
    let mut operator = node.operator();
    operator.stats(node.address).unwrap();
    assert_eq!(refusal(operator.wipeout(node.address)), Refusal::CommandDisabled);
}

#[test]
fn strict_mode_logs_a_wipeout_as_refused() {
    let node = Node::start("--consistency strict --data data");
    assert_eq!(refusal(node.client().wipeout(node.address)), Refusal::CommandDisabled);
    node.await_log("refused WIPEOUT from 127.0.0.1:");
    assert!(!fs::read_to_string(node.log()).unwrap().contains("accepted WIPEOUT"));
}

#[test]
fn only_the_current_and_the_accepted_client_key_work() {
    let node = Node::start("--client-key-file current.key --accepted-client-key-file previous.key");
    let keys: Vec<[u8; 32]> = (0..=255).map(|byte| [byte; 32]).collect();
    let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    let entries: Vec<_> = keys.iter().map(|key| (*key, *key, 0)).collect();
    assert!(node.keyed_client(KEYS[0]).put_many(&entries).iter().all(Result::is_ok));
    for (mut client, cause) in
        [(node.client(), Refusal::ClientKeyRequired), (node.keyed_client(KEYS[2]), Refusal::WrongClientKey)]
    {
        assert_eq!(refusal(client.remove(keys[0])), cause);
        assert_eq!(refusal(client.wipeout(node.address)), cause);
        assert!(client.remove_many(&keys).into_iter().all(|result| refusal(result) == cause));
    }
    let found = node.keyed_client(KEYS[1]).with_format(Format::Raw).get_many(&keys);
    assert!(found.into_iter().zip(&keys).all(|(found, key)| found.unwrap().unwrap().bytes == *key));
    assert!(3 <= node.count("refused_wrong_key") && 3 <= node.count("refused_no_key"));
    node.await_log("wrong client key");
}

#[test]
fn sources_outside_the_allow_list_are_refused_and_listed_ones_need_no_cookie() {
    let node = Node::start("--allow-clients 127.0.0.2/31 --verify-source on");
    assert_eq!(refusal(node.client().put(b"k", b"v", 0)), Refusal::SourceNotAllowed);
    assert!(1 <= node.count("refused_not_allowed"));
    node.await_log("not in allow-clients");
    let socket = UdpSocket::bind("127.0.0.3:0").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    // The statistics arrive in parts that fit the smallest datagram.
    let request =
        Request { format: Format::Protobuf, id: split_reply_id(512, 1), operation: Operation::GetStats };
    let (mut exchange, mut buffer) = (Exchange::new(&request, &RetryPolicy::once(TIMEOUT)), [0; 2_000]);
    exchange.poll(Duration::ZERO);
    socket.send_to(exchange.datagram(), node.address).unwrap();
    while exchange.outcome().is_none() {
        let length = uninterrupted(|| socket.recv(&mut buffer)).unwrap();
        assert!(length <= 512);
        exchange.on_datagram(Duration::ZERO, &buffer[..length]);
    }
    let Some(violet_client::Outcome::Answered(reply)) = exchange.outcome() else { unreachable!() };
    assert_eq!(reply.text().unwrap().parse::<serde_json::Value>().unwrap()["members_alive"], 1);
}
