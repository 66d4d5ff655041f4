//! An engine and a model cluster on a simulated network, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::cluster::Cluster;
use super::guard::Guard;
use crate::pipeline::{Command, Datagrams, Engine, Flush, Options, Output, Ticket};
use crate::wire::cluster::ClusterTag;
use crate::wire::{self, Accept, Operation, Request, batch};
use crate::{Error, Stored};

/// An address in the documentation range, so that it is not loopback. No socket is involved.
pub(super) fn node(number: u8) -> SocketAddr {
    ([192, 0, 2, number], 4410).into()
}

pub(super) struct World {
    pub(super) engine: Engine,
    pub(super) cluster: Cluster,
    pub(super) guard: Guard,
    pub(super) now: Duration,
    pub(super) delay: Duration,
    /// What each direction adds for a distant node.
    pub(super) extra_delays: BTreeMap<SocketAddr, Duration>,
    /// The chance of loss, of duplication and of a delay of up to 400 ms, each.
    pub(super) fault_percent: u64,
    pub(super) dead: Vec<SocketAddr>,
    /// Until then the nodes answer only probes and placement requests. They hold a request for 2 s, and a batch for 1 s.
    pub(super) stalled_until: Duration,
    /// The addresses that another cluster has taken, and the datagrams that it would have executed.
    pub(super) foreign: Vec<SocketAddr>,
    pub(super) strays: usize,
    /// Only a request that a node has seen from this socket before is answered.
    pub(super) is_firewalled: bool,
    seen: BTreeSet<(SocketAddr, u32, Vec<u8>)>,
    /// Counts the client's sockets.
    pub(super) socket: u32,
    /// Longer requests vanish.
    pub(super) mtu: usize,
    /// Further datagrams of one burst vanish.
    pub(super) burst_max: usize,
    pub(super) unroutable: Vec<SocketAddr>,
    /// Sending a larger datagram fails with `EMSGSIZE`.
    pub(super) datagram_bytes_max: usize,
    /// The most receive buffer space that Linux would have needed for the replies in transit.
    pub(super) buffered_max: usize,
    buffered: usize,
    /// The destination, length and time of each request datagram.
    pub(super) sent: Vec<(SocketAddr, usize, Duration)>,
    pub(super) longest_reply: usize,
    pub(super) errors: Vec<Error>,
    /// By arrival time: the node, whether it is the receiver, and the datagram.
    network: BTreeMap<(Duration, u64), (SocketAddr, bool, Vec<u8>)>,
    /// What sequential execution would store and return.
    model: BTreeMap<Vec<u8>, Stored>,
    expected: BTreeMap<Ticket, Output>,
    writes: usize,
}

impl World {
    /// The client knows the first two nodes.
    pub(super) fn new(nodes: u8, options: Options) -> Self {
        let members: Vec<_> = (1..=nodes).map(node).collect();
        Self {
            engine: Engine::new(&members[..members.len().min(2)], options, 1).unwrap(),
            cluster: Cluster::new(members),
            now: Duration::ZERO,
            delay: Duration::from_micros(100),
            extra_delays: BTreeMap::new(),
            fault_percent: 0,
            dead: Vec::new(),
            stalled_until: Duration::ZERO,
            foreign: Vec::new(),
            strays: 0,
            is_firewalled: false,
            seen: BTreeSet::new(),
            socket: 0,
            mtu: usize::MAX,
            burst_max: usize::MAX,
            unroutable: Vec::new(),
            guard: Guard::default(),
            datagram_bytes_max: usize::MAX,
            buffered_max: 0,
            buffered: 0,
            sent: Vec::new(),
            longest_reply: 0,
            errors: Vec::new(),
            network: BTreeMap::new(),
            model: BTreeMap::new(),
            expected: BTreeMap::new(),
            writes: 0,
        }
    }

    /// Runs random operations, checks them and returns how long they took.
    pub(super) fn run(&mut self, operations: usize, keys: u64, value_bytes_max: u64) -> Duration {
        let started = self.now;
        for number in 0..operations {
            let key = &self.cluster.below(keys).to_be_bytes();
            let value = &vec![number as u8; 1 + self.cluster.below(value_bytes_max) as usize];
            match self.cluster.below(5) {
                0 => self.submit(Command::Remove(key)),
                1 | 2 => self.submit(Command::Get(key)),
                _ => self.submit(Command::Put { key, value, version: 0 }),
            }
        }
        self.check();
        self.now - started
    }

    /// Checks that all operations succeed, and that each write executes once.
    pub(super) fn check(&mut self) {
        self.drain();
        assert!(self.errors.is_empty(), "{:?}", self.errors[0]);
        assert_eq!(self.cluster.writes_executed + self.engine.merged_writes, self.writes);
    }

    pub(super) fn submit(&mut self, command: Command<'_>) {
        while self.engine.is_full() {
            self.step();
        }
        let expected = match command {
            Command::Get(key) => self.model.get(key).cloned().map(Output::Value),
            Command::Remove(key) => self.model.remove(key).map(|_| Output::Done),
            Command::Put { key, value, version } => {
                self.model.insert(key.into(), Stored { bytes: value.into(), version });
                Some(Output::Done)
            }
            _ => unreachable!("the model has only gets, puts and removes"),
        };
        self.writes += usize::from(!matches!(command, Command::Get(_)));
        self.expected.insert(self.engine.submit(command).unwrap(), expected.unwrap_or(Output::NoSuchKey));
    }

    pub(super) fn drain(&mut self) {
        while !self.expected.is_empty() || !self.network.is_empty() {
            self.step();
            if self.expected.is_empty() {
                self.transmit();
            }
        }
        assert_eq!(self.engine.pending(), 0);
    }

    pub(super) fn step(&mut self) {
        self.transmit();
        if !self.engine.has_completion() {
            self.advance();
        }
        while let Some(completion) = self.engine.next_completion() {
            let expected = self.expected.remove(&completion.ticket).expect("it completes once");
            match completion.result {
                Ok(output) => assert_eq!(output, expected, "{:?}", completion.ticket),
                Err(error) => self.errors.push(error),
            }
        }
    }

    pub(super) fn transmit(&mut self) {
        let mut datagrams = Datagrams::default();
        loop {
            self.socket += u32::from(self.engine.take_socket_change(self.now));
            let Some(to) = self.engine.transmit(self.now, Flush::Due, &mut datagrams) else { return };
            if self.unroutable.contains(&to) {
                self.engine.on_send_error(self.now, to, &std::io::ErrorKind::NetworkUnreachable.into());
                continue;
            }
            for datagram in datagrams.iter().take(self.burst_max) {
                if self.datagram_bytes_max < datagram.len() {
                    self.engine.on_send_error(
                        self.now,
                        to,
                        &std::io::Error::from_raw_os_error(crate::udp::EMSGSIZE),
                    );
                    continue;
                }
                self.sent.push((to, datagram.len(), self.now));
                if !(self.is_firewalled && self.seen.insert((to, self.socket, datagram.into()))) {
                    self.carry(to, true, datagram);
                }
            }
        }
    }

    fn advance(&mut self) {
        let arrival = self.network.keys().next().map(|&(time, _)| time);
        let next = arrival.into_iter().chain(self.engine.deadline()).min().expect("the engine is not stuck");
        self.now = self.now.max(next);
        if arrival != Some(next) {
            return self.engine.on_timeout(self.now);
        }
        let (_, (node, is_request, datagram)) = self.network.pop_first().unwrap();
        if !is_request {
            self.buffered -= truesize(&datagram);
            self.longest_reply = self.longest_reply.max(datagram.len());
            return self.engine.on_datagram(self.now, node, &datagram);
        }
        if self.now < self.stalled_until && self.hold(node, &datagram) {
            return;
        }
        let (tag, datagram) =
            ClusterTag::split(&datagram).map_or((None, &datagram[..]), |(tag, rest)| (Some(tag), rest));
        match tag {
            Some(tag) if self.foreign.contains(&node) || self.cluster.tag() != Some(tag) => {
                return self.carry(node, false, &tag.refusal());
            }
            None if self.foreign.contains(&node) => return self.strays += 1,
            _ => {}
        }
        let admitted = self.guard.admit(node, datagram);
        for reply in admitted.map_or_else(|refusal| refusal, |request| self.cluster.handle(node, request)) {
            self.carry(node, false, &reply);
        }
    }

    /// Returns whether the stall affects this request.
    fn hold(&mut self, node: SocketAddr, datagram: &[u8]) -> bool {
        let request = ClusterTag::split(datagram).map_or(datagram, |(_, rest)| rest);
        let Request { id, operation, .. } = wire::decode_request(request, Accept::Auto).unwrap();
        if matches!(operation, Operation::IsAlive | Operation::GetPlacement { .. }) {
            return false;
        }
        let limit = Duration::from_secs(if batch::reply_datagram_bytes(id).is_some() { 1 } else { 2 });
        if self.stalled_until <= self.now + limit {
            let arrival = (self.stalled_until, self.cluster.below(u64::MAX));
            self.network.insert(arrival, (node, true, datagram.into()));
        }
        true
    }

    fn carry(&mut self, node: SocketAddr, is_request: bool, datagram: &[u8]) {
        if self.dead.contains(&node) || (is_request && self.mtu < datagram.len()) || self.is_faulty() {
            return;
        }
        for _ in 0..1 + usize::from(self.is_faulty()) {
            let jitter = if self.is_faulty() { 400_000 } else { 50 };
            let delay = self.delay + self.extra_delays.get(&node).copied().unwrap_or_default();
            let time = self.now + delay + Duration::from_micros(self.cluster.below(jitter));
            self.network.insert((time, self.cluster.random), (node, is_request, datagram.into()));
            self.buffered += if is_request { 0 } else { truesize(datagram) };
            self.buffered_max = self.buffered_max.max(self.buffered);
        }
    }

    fn is_faulty(&mut self) -> bool {
        self.cluster.below(100) < self.fault_percent
    }
}

/// What Linux charges a receive buffer for a datagram at MTU 1,500.
fn truesize(datagram: &[u8]) -> usize {
    datagram.chunks(1_472).map(|fragment| (fragment.len() + 384).next_power_of_two() + 256).sum()
}
