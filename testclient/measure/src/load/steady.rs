//! The load of the flame graphs: an open loop at a constant rate, without retries.
//!
//! The episodes compare how nodes receive and send, so the shape of the traffic is fixed: a given number of sockets, full
//! batches, and no GSO, which would fill a node's receive batches for it.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use violet_client::wire::MESSAGE_BYTES_MAX;
use violet_client::{Format, Key, Status};
use violet_results::result::Arrivals;

use super::plan::IN_FLIGHT_DEFAULT;
use super::schedule::Schedule;
use super::{Ask, Call, End, EngineConfig, IdKind, Pace, Signals, Verdict, Workload, engine};
use crate::routes::Routes;
use crate::tally::Tally;
use crate::values::Random;

/// Fixed, so that both runs of a flame graph comparison get the same requests.
const SEED: u64 = 1;

/// The node that receives a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Always the first node.
    First,
    /// A random node for each request.
    Random,
    /// A random node for each datagram, with keys that it coordinates.
    Coordinator,
}

impl Entry {
    /// The name in `meta.json`.
    pub fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Random => "random",
            Self::Coordinator => "coordinator",
        }
    }
}

/// A load at a constant rate.
#[derive(Clone, Debug)]
pub struct Steady {
    /// The nodes.
    pub servers: Vec<SocketAddr>,
    /// Which node receives a request.
    pub entry: Entry,
    /// Requests per second.
    pub rate: u32,
    /// Requests per datagram, which are all due at once.
    pub batch: u64,
    /// The wire format.
    pub format: Format,
    /// The kind of request ID.
    pub ids: IdKind,
    /// The number of sockets, which are used round-robin.
    pub sockets: usize,
    /// The number of keys.
    pub keys: usize,
    /// The size of a value.
    pub value_bytes: usize,
    /// The share of GETs; the rest are PUTs.
    pub gets_percent: usize,
    /// The timeout of a request's only attempt.
    pub timeout: Duration,
    /// Requests that are due before this are not counted.
    pub warm_up: Duration,
    /// The measured time after the warm-up.
    pub window: Duration,
}

impl Steady {
    /// The key with this number.
    pub fn key(number: usize) -> Key {
        Key::parse(format!("flame-{number}").as_bytes()).expect("it has 7 to 26 bytes")
    }

    /// Runs until the window ends. `answers` counts each reply as it arrives, in the warm-up too.
    ///
    /// # Errors
    /// If a socket cannot be opened or the placement cannot be fetched.
    pub fn run(&self, signals: &Signals, answers: &AtomicU64) -> io::Result<Tally> {
        let schedule = Schedule::new(Arrivals::Constant, self.rate.into(), SEED, 0, 1).in_groups(self.batch);
        let config = EngineConfig {
            servers: self.servers.clone(),
            others: Vec::new(),
            format: self.format,
            waits: vec![self.timeout],
            pace: Pace::Open { schedule, in_flight_max: IN_FLIGHT_DEFAULT },
            warm_up: self.warm_up,
            window: Some(self.window),
            overload_restarts_max: 0,
            redraw_server: false,
            fails_over: false,
            batch: self.batch as usize,
            plain_sockets: Some(self.sockets),
            memcached_connections: None,
            ids: self.ids,
            seed: SEED,
            reply_bytes_max: MESSAGE_BYTES_MAX,
        };
        let (keys, mut random) = (keys_by_server(self)?, Random::new(SEED));
        let value = random.bytes(self.value_bytes);
        let mut requests = Requests { load: self, answers, keys, value, random, made: 0, server: 0 };
        engine::run_engine(&config, &mut requests, signals, &mut |_| {})
    }
}

struct Requests<'a> {
    load: &'a Steady,
    answers: &'a AtomicU64,
    /// The keys to request from each server.
    keys: Vec<Vec<Key>>,
    value: Vec<u8>,
    random: Random,
    made: u64,
    /// The destination of the current datagram.
    server: usize,
}

impl Workload for Requests<'_> {
    fn next(&mut self, _client: usize, value: &mut Vec<u8>) -> Option<Call> {
        if self.load.entry != Entry::First && self.made.is_multiple_of(self.load.batch) {
            self.server = self.random.below(self.keys.len());
        }
        self.made += 1;
        let keys = &self.keys[self.server];
        let key = keys[self.random.below(keys.len())];
        let ask = if self.random.below(100) < self.load.gets_percent {
            Ask::Get { key }
        } else {
            value.extend_from_slice(&self.value);
            Ask::Put { key, version: 0 }
        };
        Some(Call { server: self.server, ask })
    }

    /// All keys are stored beforehand, so a miss is a refusal too.
    fn on_end(&mut self, _client: usize, end: End<'_>) -> Verdict {
        self.answers.fetch_add(end.status().is_some().into(), Ordering::Relaxed);
        if end.status() == Some(Status::Success) { Verdict::Good } else { Verdict::Refused }
    }
}

fn keys_by_server(load: &Steady) -> io::Result<Vec<Vec<Key>>> {
    let all = (0..load.keys).map(Steady::key);
    if load.entry != Entry::Coordinator {
        return Ok(vec![all.collect(); load.servers.len()]);
    }
    let routes = Routes::learn(&load.servers, load.format).map_err(io::Error::other)?;
    let (mut keys, mut random) = (vec![Vec::new(); load.servers.len()], Random::new(SEED));
    all.for_each(|key| keys[routes.server(&key, true, &mut random)].push(key));
    if keys.iter().any(Vec::is_empty) {
        return Err(io::Error::other("a node coordinates none of the keys"));
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::net::UdpSocket;
    use violet_client::wire::{Accept, batch, decode_request, encode_response};
    use violet_client::{Operation, Response};

    /// Sends 640 requests to a server that passes each datagram to `serve`. Returns the datagrams by source port too.
    fn run(batch: u64, mut serve: impl FnMut(&[u8]) -> Option<Vec<u8>>) -> (Tally, u64, BTreeMap<u16, u64>) {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket2::SockRef::from(&server).set_recv_buffer_size(crate::load::RECEIVE_BUFFER_BYTES).unwrap();
        server.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let load = Steady {
            servers: vec![server.local_addr().unwrap()],
            entry: Entry::Random,
            timeout: Duration::from_secs(1),
            rate: 640,
            batch,
            format: Format::Raw,
            ids: IdKind::Course,
            sockets: 5,
            keys: 10,
            value_bytes: 20,
            gets_percent: 50,
            warm_up: Duration::ZERO,
            window: Duration::from_secs(1),
        };
        let (answers, mut ports, mut buffer) = (AtomicU64::new(0), BTreeMap::new(), vec![0; 1 << 16]);
        let tally = std::thread::scope(|scope| {
            let running = scope.spawn(|| load.run(&Signals::default(), &answers).unwrap());
            loop {
                let is_over = running.is_finished();
                match server.recv_from(&mut buffer) {
                    Ok((bytes, client)) => {
                        *ports.entry(client.port()).or_default() += 1;
                        serve(&buffer[..bytes]).map(|reply| server.send_to(&reply, client).unwrap());
                    }
                    Err(_) if is_over => break running.join().unwrap(),
                    Err(_) => {}
                }
            }
        });
        assert_eq!(tally.counts().offered, 640);
        let (fewest, most) = (ports.values().min().unwrap(), ports.values().max().unwrap());
        assert!(ports.len() == 5 && most - fewest <= 1, "the sockets take turns: {ports:?}");
        (tally, answers.into_inner(), ports)
    }

    #[test]
    fn each_request_is_sent_once_and_only_success_is_good() {
        let (tally, answers, ports) = run(1, |datagram| {
            let request = decode_request(datagram, Accept::Auto).unwrap();
            let is_get = matches!(request.operation, Operation::Get { .. });
            let status = if is_get { Status::NoSuchKey } else { Status::Success };
            let mut reply = Vec::new();
            encode_response(request.format, &Response::of_status(request.id, status), &mut reply);
            Some(reply)
        });
        let counts = tally.counts();
        assert_eq!((counts.sent, counts.answered), (ports.values().sum(), answers));
        assert_eq!(counts.refused, tally.statuses()[&Status::NoSuchKey]);
        assert_eq!(counts.good, tally.statuses()[&Status::Success]);
    }

    #[test]
    fn batches_are_full_and_are_not_retried() {
        let (tally, answers, ports) = run(64, |datagram| {
            assert_eq!(datagram[16], batch::COMMAND as u8);
            None
        });
        assert_eq!((tally.counts().timed_out, answers), (64 * ports.values().sum::<u64>(), 0));
    }
}
