//! A closed-loop load with the same pipeline depth for Violet and the servers that it is compared with.
//!
//! Each client sends `depth` operations to the server that owns all their keys, waits for every reply, and repeats.
//! One thread drives all clients. Only the encoding differs between servers ([`udp`], [`resp`], [`memcached`],
//! [`etcd`]), and the generator costs about the same for each. Nothing is retried except during a preload.

mod etcd;
mod memcached;
mod resp;
mod udp;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::{Timespec, epoll};
use violet_client::{Format, Key};

pub use self::memcached::Verb;
use super::codec::{Answer, Kind};
use super::contents::Contents;
use super::load::{Stream, Tally};
use super::redis::master_of;
use crate::load::IdKind;
use crate::routes::Routes;
use crate::values::Random;
use crate::workload::{Draw, KeyOrder};

/// The interval between timeout checks.
const TICK: Duration = Duration::from_millis(5);
/// A preload fails after this long without progress. It spans several reply windows of a node that refuses writes.
const PRELOAD_TIME_MAX: Duration = Duration::from_secs(60);
/// A prime that scatters key ranks, so that popular keys are not neighbours in a server's files.
const RANK_STRIDE: u64 = 2_654_435_761;
/// Events per `epoll_wait`.
const EVENTS_MAX: usize = 64;

/// How operations are encoded.
#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    /// One batch per pipeline, or a plain request at depth 1.
    Violet(Format, IdKind),
    /// Raw batches with session IDs and split replies, in datagrams of at most this many bytes, with GSO and GRO.
    VioletSplit(u16),
    /// RESP. A pipeline with writes ends in `WAIT` for this many replicas, unless that is 0.
    Resp(usize),
    /// memcached's text protocol over TCP, for one server. The workload must be all GETs or all PUTs.
    Memcached,
    /// The same with this command for each PUT, and with the clients spread over the servers.
    MemcachedWrites(Verb),
    /// Raw requests at depth 1 for the bare relay, whose replies are checked only by length.
    Relay,
    /// etcd's JSON gateway, at depth 1.
    EtcdJson,
}

/// The node that receives a pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The coordinator or master of its keys.
    Owner,
    /// The same for a write, and a random replica for a read. For Violet at depth 1.
    Replica,
    /// A random node, as with course clients. Only over UDP.
    Random,
    /// The first node. Only over UDP.
    First,
}

/// The parameters that all compared servers share.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// Determines keys and values.
    pub seed: u64,
    /// The number of keys.
    pub keys: u32,
    /// The length of each value.
    pub value_bytes: usize,
    /// The share of GETs; the rest are PUTs.
    pub get_percent: u32,
    /// Concurrent pipelines.
    pub clients: usize,
    /// Operations per pipeline; at most 64 for Violet.
    pub depth: usize,
}

#[derive(Clone, Copy, Debug)]
struct Operation {
    kind: Kind,
    key: u32,
    answer: Option<Answer>,
}

/// One client's sockets and encoding.
trait Transport: Send {
    fn sockets(&self) -> Vec<BorrowedFd<'_>>;
    fn send(&mut self, server: usize, operations: &[Operation], buffer: &mut Vec<u8>) -> io::Result<()>;
    /// Reads a ready socket and records the answers. Returns whether the pipeline is complete.
    fn receive(&mut self, socket: usize, operations: &mut [Operation], buffer: &mut [u8])
    -> io::Result<bool>;
    /// Whether to abandon a pipeline of this age.
    fn has_timed_out(&self, age: Duration) -> io::Result<bool>;
    fn udp_port(&self) -> Option<u16>;
}

struct Client {
    transport: Box<dyn Transport>,
    /// Empty while the client is idle.
    operations: Vec<Operation>,
    server: usize,
    sent_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Run,
    Preload,
    Drain,
}

/// A running load.
pub struct Pipelined {
    workload: Workload,
    /// The keys that each server owns. A preload removes them as it goes.
    keys: Vec<Vec<u32>>,
    clients: Vec<Client>,
    epoll: OwnedFd,
    random: Random,
    /// Draws key ranks, unless keys are uniform.
    ranks: Option<Draw>,
    entry: Entry,
    servers: usize,
    /// The placement of a Violet cluster.
    routes: Option<Routes>,
    contents: Contents,
    next_tick: Instant,
    send_buffer: Vec<u8>,
    receive_buffer: Vec<u8>,
    tally: Tally,
}

impl Pipelined {
    /// Connects to all Violet nodes, or to all masters. `run` varies the random draws.
    ///
    /// # Errors
    /// If a socket cannot be opened or the placement cannot be fetched.
    pub fn new(protocol: Protocol, servers: &[SocketAddr], workload: Workload, run: u32) -> io::Result<Self> {
        let contents = Contents::new(workload.seed, workload.value_bytes);
        let routes = match protocol {
            Protocol::Violet(..) | Protocol::VioletSplit(_) if 1 < servers.len() => {
                Some(Routes::learn(servers, Format::Raw).map_err(io::Error::other)?)
            }
            _ => None,
        };
        let owners =
            if routes.is_some() || matches!(protocol, Protocol::Resp(_)) { servers.len() } else { 1 };
        let keys = keys_by_server(routes.as_ref(), owners, &contents, workload.keys);
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut clients = Vec::new();
        for client in 0..workload.clients {
            let udp = |format, ids, limit| udp::Udp::open(servers, &contents, format, ids, limit);
            let transport: Box<dyn Transport> = match protocol {
                Protocol::Violet(format, ids) => Box::new(udp(format, ids, None)?),
                Protocol::VioletSplit(bytes) => Box::new(udp(Format::Raw, IdKind::Session, Some(bytes))?),
                Protocol::Resp(replicas) => Box::new(resp::Resp::connect(servers, &contents, replicas)?),
                Protocol::Memcached => {
                    Box::new(memcached::Memcached::connect(servers[0], &contents, Verb::Set)?)
                }
                Protocol::MemcachedWrites(verb) => {
                    Box::new(memcached::Memcached::connect(servers[client % servers.len()], &contents, verb)?)
                }
                Protocol::Relay => Box::new(udp(Format::Raw, IdKind::Course, None)?.for_relay()),
                Protocol::EtcdJson => {
                    Box::new(etcd::Etcd::connect(servers[client % servers.len()], &contents)?)
                }
            };
            for (index, socket) in transport.sockets().into_iter().enumerate() {
                let token = epoll::EventData::new_u64((client as u64) << 32 | index as u64);
                epoll::add(&epoll, socket, token, epoll::EventFlags::IN)?;
            }
            clients.push(Client { transport, operations: Vec::new(), server: 0, sent_at: Instant::now() });
        }
        Ok(Self {
            workload,
            keys,
            clients,
            epoll,
            random: Random::new(workload.seed.wrapping_add(run.into())),
            ranks: None,
            entry: Entry::Owner,
            servers: servers.len(),
            routes,
            contents,
            next_tick: Instant::now(),
            send_buffer: Vec::new(),
            receive_buffer: vec![0; 256 << 10],
            tally: Tally::new(),
        })
    }

    /// Draws keys in this order instead of uniformly. Only for a single server.
    #[must_use]
    pub fn with_order(self, order: KeyOrder) -> Self {
        Self { ranks: Some(Draw::new(order, self.workload.keys as usize)), ..self }
    }

    /// Sends pipelines to other nodes than the owners of their keys.
    #[must_use]
    pub fn with_entry(self, entry: Entry) -> Self {
        Self { entry, ..self }
    }

    /// Writes every key, retrying refused and lost writes.
    ///
    /// # Errors
    /// If a write fails or the preload times out.
    pub fn preload(mut self) -> io::Result<()> {
        if self.preload_until_failure()? < self.workload.keys { Err(self.preload_error()) } else { Ok(()) }
    }

    /// Writes keys in ascending order until a write fails, as on a full server. Every key below the result is stored.
    ///
    /// # Errors
    /// If the preload times out.
    pub fn preload_until_failure(&mut self) -> io::Result<u32> {
        self.keys.iter_mut().for_each(|keys| keys.reverse());
        let mut progressed_at = Instant::now();
        while self.tally.answered < self.workload.keys.into() && self.tally.wrong == 0 {
            let before = self.tally.answered;
            self.poll(Mode::Preload)?;
            if before < self.tally.answered {
                progressed_at = Instant::now();
            } else if PRELOAD_TIME_MAX < progressed_at.elapsed() {
                return Err(self.preload_error());
            }
        }
        let in_flight = self.clients.iter().flat_map(|client| &client.operations).map(|write| write.key);
        Ok(self.keys.iter().flatten().copied().chain(in_flight).min().unwrap_or(self.workload.keys))
    }

    fn preload_error(&self) -> io::Error {
        let Tally { answered, wrong, refused, lost, .. } = self.tally;
        io::Error::other(format!(
            "preload stored {answered} of {} keys: {wrong} failed (out of space?), {refused} refused, {lost} lost",
            self.workload.keys
        ))
    }

    fn poll(&mut self, mode: Mode) -> io::Result<()> {
        let now = Instant::now();
        if self.next_tick <= now {
            self.next_tick = now + TICK;
            for index in 0..self.clients.len() {
                let client = &self.clients[index];
                if client.operations.is_empty() || client.transport.has_timed_out(now - client.sent_at)? {
                    self.finish(index, mode);
                    self.start(index, mode)?;
                }
            }
        }
        let empty = epoll::Event { flags: epoll::EventFlags::empty(), data: epoll::EventData::new_u64(0) };
        let mut events = [empty; EVENTS_MAX];
        let timeout = Timespec::try_from(TICK).expect("a few milliseconds");
        let count = match epoll::wait(&self.epoll, &mut events, Some(&timeout)) {
            Err(rustix::io::Errno::INTR) => 0,
            result => result?,
        };
        for token in events[..count].iter().map(|event| event.data.u64()) {
            let (index, socket) = ((token >> 32) as usize, token as u32 as usize);
            let client = &mut self.clients[index];
            if client.transport.receive(socket, &mut client.operations, &mut self.receive_buffer)? {
                self.finish(index, mode);
                self.start(index, mode)?;
            }
        }
        Ok(())
    }

    fn finish(&mut self, index: usize, mode: Mode) {
        let client = &mut self.clients[index];
        let mut right = 0;
        for operation in client.operations.drain(..) {
            match operation.answer {
                Some(Answer::Right) => right += 1,
                Some(Answer::Refused) => self.tally.refused += 1,
                Some(Answer::Wrong) => self.tally.wrong += 1,
                Some(Answer::Partial) | None => self.tally.lost += 1,
            }
            if mode == Mode::Preload && operation.answer != Some(Answer::Right) {
                self.keys[client.server].push(operation.key);
            }
        }
        if 0 < right {
            self.tally.answered += right;
            self.tally.latency.saturating_record_n(client.sent_at.elapsed().as_nanos() as u64, right);
        }
    }

    fn start(&mut self, index: usize, mode: Mode) -> io::Result<()> {
        let Some(server) = self.draw_server().filter(|_| mode != Mode::Drain) else { return Ok(()) };
        let (client, keys) = (&mut self.clients[index], &mut self.keys[server]);
        if mode == Mode::Preload {
            let next = keys.drain(keys.len().saturating_sub(self.workload.depth)..);
            client.operations.extend(next.map(|key| Operation { kind: Kind::Put, key, answer: None }));
        } else {
            client.operations.extend((0..self.workload.depth).map(|_| {
                let is_get = self.random.below(100) < self.workload.get_percent as usize;
                let kind = if is_get { Kind::Get } else { Kind::Put };
                let drawn = match &mut self.ranks {
                    Some(ranks) => {
                        (ranks.next(&mut self.random) as u64 * RANK_STRIDE % keys.len() as u64) as usize
                    }
                    None => self.random.below(keys.len()),
                };
                // Skipping the table saves a cache miss.
                let key = if keys.len() == self.workload.keys as usize { drawn as u32 } else { keys[drawn] };
                Operation { kind, key, answer: None }
            }));
        }
        self.tally.sent += client.operations.len() as u64;
        (client.server, client.sent_at) = (server, Instant::now());
        self.send_buffer.clear();
        let target = match (self.entry, &self.routes, &client.operations[..]) {
            (Entry::Replica, Some(routes), [Operation { kind: Kind::Get, key, .. }]) => {
                routes.server(&parse(&self.contents.key(*key)), false, &mut self.random)
            }
            (Entry::Owner | Entry::Replica, ..) => server,
            (Entry::Random, ..) => self.random.below(self.servers),
            (Entry::First, ..) => 0,
        };
        client.transport.send(target, &client.operations, &mut self.send_buffer)
    }

    /// Weights servers by their key count, so that all keys are equally likely.
    fn draw_server(&mut self) -> Option<usize> {
        let drawn = self.random.below(self.keys.iter().map(Vec::len).sum());
        let mut total = 0;
        self.keys.iter().position(|keys| {
            total += keys.len();
            drawn < total
        })
    }
}

impl Stream for Pipelined {
    fn run(&mut self, duration: Duration) -> io::Result<()> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.poll(Mode::Run)?;
        }
        Ok(())
    }

    fn drain(&mut self) -> io::Result<()> {
        while self.clients.iter().any(|client| !client.operations.is_empty()) {
            self.poll(Mode::Drain)?;
        }
        Ok(())
    }

    fn tally(&mut self) -> &mut Tally {
        &mut self.tally
    }

    fn local_ports(&self) -> Vec<u16> {
        self.clients.iter().filter_map(|client| client.transport.udp_port()).collect()
    }
}

fn parse(key: &[u8]) -> Key {
    Key::parse(key).expect("32 bytes are valid")
}

/// Without `routes`, the servers are the masters of a Redis cluster.
fn keys_by_server(routes: Option<&Routes>, servers: usize, contents: &Contents, count: u32) -> Vec<Vec<u32>> {
    if servers == 1 {
        return vec![(0..count).collect()];
    }
    let (mut keys, mut random) = (vec![Vec::new(); servers], Random::new(0));
    for index in 0..count {
        let key = contents.key(index);
        let server = match routes {
            Some(routes) => routes.server(&parse(&key), true, &mut random),
            None => master_of(&key, servers),
        };
        keys[server].push(index);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::super::harness::Times;
    use super::*;

    #[test]
    fn unanswered_requests_are_lost_even_in_a_short_run() {
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let workload =
            Workload { seed: 1, keys: 10, value_bytes: 100, get_percent: 50, clients: 3, depth: 1 };
        let mut load = Pipelined::new(Protocol::Relay, &[silent.local_addr().unwrap()], workload, 1).unwrap();
        load.poll(Mode::Run).unwrap();
        let times = Times { warm_up: Duration::ZERO, measured: Duration::ZERO };
        let tally = times.measure(&mut load, || ()).unwrap().tally;
        assert_eq!((tally.answered, tally.lost), (0, 3));
    }
}
