//! What a request costs all nodes together: items, memcached, strict mode, backups, sync and values on disk.
//!
//! A round sends one request for each of 16 keys to their coordinator. A pipeline of unrouted keys has 64, of any
//! coordinator. Every reply is checked, and so is the stored value after the last round.

use violet_base::metrics::Metric;
use violet_client::wire::batch::{self, Batch};
use violet_client::wire::item::{Command, Reply, Verb};
use violet_client::{Format, Key, MessageId, Operation, Request, Status, Value, wire};

use crate::Wanted;
use crate::cluster::Row;
use crate::driver::Driver;
use crate::paths::id_of;
use Workload::*;

const KEYS: usize = 16;
const UNROUTED_KEYS: usize = 64;
/// Rounds that let buffers and tables grow, and rounds that are counted.
const WARM_UP_ROUNDS: usize = 8;
const ROUNDS: usize = 6;
const VALUE_BYTES: usize = 100;

struct Mode {
    name: &'static str,
    nodes: usize,
    settings: &'static str,
    workloads: &'static [Workload],
}

const ITEMS: &[Workload] = &[
    Remove,
    ItemSet,
    ItemGet,
    ItemIncrement,
    ItemCompareAndSet,
    MemcachedSet,
    MemcachedGet,
    MemcachedIncrement,
];
const MODES: [Mode; 8] = [
    Mode { name: "items, 1 node", nodes: 1, settings: "", workloads: ITEMS },
    Mode { name: "items, 3 nodes", nodes: 3, settings: "", workloads: ITEMS },
    Mode { name: "unrouted, 6 nodes", nodes: 6, settings: "", workloads: &[PipelinedSet, MultiGet] },
    Mode {
        name: "strict, 3 nodes",
        nodes: 3,
        settings: "data=data consistency=strict durability=buffered",
        workloads: &[Put, Get, BatchedPut, ItemIncrement, MemcachedSet, MemcachedGet],
    },
    Mode {
        name: "backups, 3 nodes",
        nodes: 3,
        settings: "data=data backups=2 replicas=1",
        workloads: &[Put, Get],
    },
    Mode {
        name: "sync, 1 node",
        nodes: 1,
        settings: "data=data durability=sync",
        workloads: &[Put, MemcachedSet],
    },
    Mode {
        name: "sync, 3 nodes",
        nodes: 3,
        settings: "data=data durability=sync",
        workloads: &[Put, Get, BatchedPut],
    },
    Mode {
        name: "disk values, 1 node",
        nodes: 1,
        settings: "data=data values=disk durability=buffered",
        workloads: &[Put, Get, ColdGet],
    },
];

#[derive(Clone, Copy)]
enum Workload {
    Put,
    Get,
    Remove,
    BatchedPut,
    ColdGet,
    ItemSet,
    ItemGet,
    ItemIncrement,
    ItemCompareAndSet,
    MemcachedSet,
    MemcachedGet,
    MemcachedIncrement,
    PipelinedSet,
    /// Reads what [`PipelinedSet`] stored, so it must follow that.
    MultiGet,
}

impl Workload {
    fn keys(self) -> usize {
        if matches!(self, PipelinedSet | MultiGet) { UNROUTED_KEYS } else { KEYS }
    }

    fn name(self) -> &'static str {
        match self {
            Put => "PUT",
            Get => "GET",
            Remove => "REMOVE",
            BatchedPut => "batched PUT",
            ColdGet => "GET from the disk",
            ItemSet => "item set",
            ItemGet => "item get",
            ItemIncrement => "item increment",
            ItemCompareAndSet => "item compare-and-set",
            MemcachedSet => "memcached set",
            MemcachedGet => "memcached get",
            MemcachedIncrement => "memcached incr",
            PipelinedSet => "pipelined memcached set",
            MultiGet => "key of a memcached multi-get",
        }
    }
}

pub fn run(wanted: Wanted<'_>) {
    for mode in MODES {
        let group = format!("mode {}", mode.name);
        if !wanted.has(&group) {
            continue;
        }
        let mut client = Client::new(Driver::start(mode.nodes, mode.settings));
        for &workload in mode.workloads {
            let name = format!("{group}: {}", workload.name());
            let row = Some((wanted, name.clone()));
            (0..WARM_UP_ROUNDS).for_each(|_| client.round(workload, &None));
            (0..ROUNDS).for_each(|_| client.round(workload, &row));
            wanted.report(&name, ROUNDS * workload.keys());
            client.get(&None);
        }
    }
}

/// Sends raw datagrams and memcached text commands, and knows what the keys must hold.
struct Client {
    driver: Driver,
    keys: Vec<Key>,
    requests: usize,
    /// Every write stores the next number, so counters can follow any other write.
    number: u64,
    /// The value of all keys.
    value: String,
}

impl Client {
    fn new(driver: Driver) -> Self {
        let keys =
            (0..u16::MAX).map(|number| Key::parse(format!("{number:k>32}").as_bytes()).expect("32 bytes"));
        let keys = keys.filter(|key| driver.coordinates(key)).take(KEYS).collect();
        let mut client = Self { driver, keys, requests: 0, number: 0, value: String::new() };
        client.put(&None);
        client
    }

    fn round(&mut self, workload: Workload, row: &Row<'_>) {
        match workload {
            Put => self.put(row),
            Get => self.get(row),
            Remove => {
                let requests = self.plain_requests(|key| Operation::Remove { key });
                self.exchange(requests, row);
                self.put(&None);
            }
            BatchedPut => self.batched_put(row),
            ColdGet => {
                self.driver.empty_caches();
                let before = self.driver.total(Metric::ColdReads);
                self.get(row);
                assert_eq!(
                    self.driver.total(Metric::ColdReads) - before,
                    KEYS as u64,
                    "each GET reads the disk"
                );
            }
            ItemSet => self.item_set(&[0; KEYS], row),
            ItemGet => _ = self.item_get(row),
            ItemIncrement => {
                let count = self.next_count();
                self.items(
                    Command { verb: Verb::Increment, delta: 1, ..Command::default() },
                    &[0; KEYS],
                    &count,
                    row,
                );
            }
            ItemCompareAndSet => {
                let tokens = self.item_get(&None);
                self.item_set(&tokens, row);
            }
            MemcachedSet => {
                let value = self.next_value();
                self.memcached(&format!("set KEY 0 0 {VALUE_BYTES}\r\n{value}\r\n"), "STORED\r\n", row);
            }
            MemcachedGet => {
                self.memcached(
                    "get KEY\r\n",
                    &format!("VALUE KEY 0 {VALUE_BYTES}\r\n{}\r\nEND\r\n", self.value),
                    row,
                );
            }
            MemcachedIncrement => {
                let count = self.next_count();
                self.memcached("incr KEY 1\r\n", &format!("{count}\r\n"), row);
            }
            PipelinedSet => {
                let sets = for_unrouted_keys(&format!("set KEY 0 0 {VALUE_BYTES}\r\n{}\r\n", self.value));
                assert_eq!(self.driver.send_commands(sets, row), for_unrouted_keys("STORED\r\n"));
            }
            MultiGet => {
                let values = for_unrouted_keys(&format!("VALUE KEY 0 {VALUE_BYTES}\r\n{}\r\n", self.value));
                let get = format!("get{}\r\n", for_unrouted_keys(" KEY"));
                assert_eq!(self.driver.send_commands(get, row), values + "END\r\n");
            }
        }
    }

    fn next_count(&mut self) -> String {
        self.number += 1;
        self.value = self.number.to_string();
        self.value.clone()
    }

    fn next_value(&mut self) -> String {
        self.value = format!("{:0>VALUE_BYTES$}", self.next_count());
        self.value.clone()
    }

    fn next_id(&mut self) -> MessageId {
        self.requests += 1;
        id_of(self.requests)
    }

    fn plain_requests<'a>(&mut self, operation: impl Fn(Key) -> Operation<'a>) -> Vec<Vec<u8>> {
        let encode = |index: usize| {
            let request =
                Request { format: Format::Raw, id: self.next_id(), operation: operation(self.keys[index]) };
            let mut datagram = Vec::new();
            wire::encode_request(&request, &mut datagram);
            datagram
        };
        (0..KEYS).map(encode).collect()
    }

    fn put_requests(&mut self) -> Vec<Vec<u8>> {
        let value = self.next_value();
        self.plain_requests(|key| Operation::Put {
            key,
            value: Value { bytes: value.as_bytes(), version: 0 },
        })
    }

    fn put(&mut self, row: &Row<'_>) {
        let requests = self.put_requests();
        self.exchange(requests, row);
    }

    fn batched_put(&mut self, row: &Row<'_>) {
        let (requests, mut batch, mut datagram) = (self.put_requests(), Batch::default(), Vec::new());
        assert!(requests.iter().all(|request| batch.push(request)));
        batch.encode(Format::Raw, self.next_id(), &mut datagram);
        let values = self.exchange(vec![datagram], row);
        let replies: Vec<Vec<u8>> =
            batch::replies(&values[0]).filter_map(|(_, reply)| reply.map(Vec::from)).collect();
        successful_values(&requests, &replies);
    }

    fn get(&mut self, row: &Row<'_>) {
        let requests = self.plain_requests(|key| Operation::Get { key });
        assert_eq!(self.exchange(requests, row), [self.value.as_bytes(); KEYS]);
    }

    fn item_set(&mut self, tokens: &[u64], row: &Row<'_>) {
        let value = self.next_value();
        let value = Value { bytes: value.as_bytes(), version: 0 };
        self.items(Command { verb: Verb::Set, value, ..Command::default() }, tokens, "", row);
    }

    fn item_get(&mut self, row: &Row<'_>) -> Vec<u64> {
        self.items(Command::default(), &[0; KEYS], &self.value.clone(), row)
    }

    /// Sends the command with each key and its token, and returns the tokens of the replies.
    fn items(&mut self, command: Command<'_>, tokens: &[u64], expected: &str, row: &Row<'_>) -> Vec<u64> {
        let encode = |index: usize| {
            let (id, mut datagram) = (self.next_id(), Vec::new());
            Command { name: self.keys[index].as_bytes(), token: tokens[index], ..command }.encode(
                Format::Raw,
                id,
                &mut datagram,
            );
            datagram
        };
        let requests = (0..KEYS).map(encode).collect();
        let token_of = |value: &Vec<u8>| {
            let reply = Reply::decode(value).expect("an item reply");
            assert_eq!(reply.value.bytes, expected.as_bytes());
            assert_ne!(reply.token, 0);
            reply.token
        };
        self.exchange(requests, row).iter().map(token_of).collect()
    }

    /// Pipelines the command with each key in place of `KEY`.
    fn memcached(&mut self, command: &str, expected: &str, row: &Row<'_>) {
        let for_all_keys = |text: &str| -> String {
            self.keys
                .iter()
                .map(|key| text.replace("KEY", &String::from_utf8_lossy(key.as_bytes())))
                .collect()
        };
        assert_eq!(self.driver.send_commands(for_all_keys(command), row), for_all_keys(expected));
    }

    fn exchange(&mut self, requests: Vec<Vec<u8>>, row: &Row<'_>) -> Vec<Vec<u8>> {
        let replies = self.driver.send_datagrams(requests.clone(), row);
        successful_values(&requests, &replies)
    }
}

/// Repeats `text` with each unrouted key in place of `KEY`.
fn for_unrouted_keys(text: &str) -> String {
    (0..UNROUTED_KEYS).map(|number| text.replace("KEY", &format!("{number:u>32}"))).collect()
}

/// Checks that each request has succeeded, and returns the values of the replies in the order of the requests.
fn successful_values(requests: &[Vec<u8>], replies: &[Vec<u8>]) -> Vec<Vec<u8>> {
    assert_eq!(replies.len(), requests.len(), "each request is answered once");
    let value_of = |request: &Vec<u8>| {
        let request = wire::decode_request(request, wire::Accept::Raw).expect("a request");
        let reply = replies.iter().find(|reply| reply.starts_with(&request.id.0)).expect("it is answered");
        let response =
            wire::decode_response(Format::Raw, request.operation.command(), reply).expect("a reply");
        assert_eq!(response.status, Status::Success);
        response.value.unwrap_or_default().bytes.to_vec()
    };
    requests.iter().map(value_of).collect()
}
