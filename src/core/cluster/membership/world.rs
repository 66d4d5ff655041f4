//! A discrete-event simulation of membership alone. Invariant: the seed determines the run.
//!
//! The network loses and delays packets, and can be partitioned. Each host's loop mirrors the controller's: it reads
//! all queued packets, then ticks if that is due. A host that is starved of CPU runs late, and also pauses between
//! reading and ticking. Like the control plane, it drops its queued packets after a pause beyond the fence timeout.

use super::{Known, MemberState, Membership, Name};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::SocketAddr;
use violet_base::config::GossipPreset;
use violet_base::ids::MemberId;
use violet_base::ids::Site;
use violet_base::peer::HEADER_BYTES;
use violet_base::sorted::VecMap;
use violet_base::time::{Duration, Instant};

const FENCE_AFTER: Duration = Duration::from_millis(300);
/// The virtual moment at which every run begins.
pub(super) const BEGIN: Instant = Instant::from_nanos(1_790_000_000_000_000_000);

/// A host's pattern of CPU starvation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Starved {
    No,
    /// For periods of 10 to 30 s, with 10 to 20 s in between, the host's loop runs only every 0.5 to 2 s.
    Slow,
    /// The host pauses for 1 to 3 s, with 1 to 4 s in between.
    Stalls,
    /// The host pauses for 300 to 500 ms, with 0.5 to 1.5 s in between.
    Stumbles,
}

#[derive(Debug)]
enum Event {
    Packet {
        to: usize,
        bytes: Vec<u8>,
    },
    /// Runs a host's loop, unless it was rescheduled since and `stamp` is outdated.
    Run {
        host: usize,
        stamp: u64,
    },
}

#[derive(Debug)]
struct Queued {
    at: Instant,
    number: u64,
    event: Event,
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) address: SocketAddr,
    pub(super) process: Option<Membership>,
    pub(super) site: Site,
    pub(super) starved: Starved,
    inbox: Vec<(Instant, Vec<u8>)>,
    stamp: u64,
    run_at: Instant,
    /// The host is paused until this time.
    away_until: Instant,
    stall_at: Instant,
    spell: (Instant, Instant),
    /// Whether the loop has read its packets, and has yet to tick.
    has_read: bool,
    ticked_at: Instant,
    seen: VecMap<MemberId, Known>,
    seen_changes: u64,
    pub(super) packets_sent: u64,
    pub(super) bytes_sent: u64,
}

/// A false positive: the running host `subject` was marked down.
#[derive(Clone, Copy, Debug)]
pub(super) struct FalseDown {
    pub(super) at: Instant,
    pub(super) subject: usize,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) now: Instant,
    pub(super) rng: StdRng,
    pub(super) hosts: Vec<Host>,
    queue: BinaryHeap<Reverse<Queued>>,
    numbers: u64,
    preset: GossipPreset,
    pub(super) lifeguard: bool,
    /// Lost packets per million.
    pub(super) loss: u32,
    /// Duplicated packets per million. The duplicate arrives 1 to 3 s later.
    pub(super) copies: u32,
    pub(super) delay: (Duration, Duration),
    /// A network partition between the hosts below this index and the rest.
    pub(super) cut_at: Option<usize>,
    pub(super) false_downs: Vec<FalseDown>,
    pub(super) bytes_max: usize,
}

pub(super) fn address_of(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (host / 250) as u8, (host % 250) as u8], 40_000 + host as u16))
}

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl World {
    /// Creates a network of `hosts` hosts, with no process started yet.
    pub(super) fn new(seed: u64, hosts: usize, preset: GossipPreset) -> Self {
        let host = |index| Host {
            address: address_of(index),
            process: None,
            site: Site::default(),
            starved: Starved::No,
            inbox: Vec::new(),
            stamp: 0,
            run_at: Instant::FAR,
            away_until: Instant::ZERO,
            stall_at: Instant::ZERO,
            spell: (Instant::ZERO, Instant::ZERO),
            has_read: false,
            ticked_at: Instant::ZERO,
            seen: VecMap::new(),
            seen_changes: 0,
            packets_sent: 0,
            bytes_sent: 0,
        };
        Self {
            now: BEGIN,
            rng: StdRng::seed_from_u64(seed),
            hosts: (0..hosts).map(host).collect(),
            queue: BinaryHeap::new(),
            numbers: 0,
            preset,
            lifeguard: true,
            loss: 0,
            copies: 0,
            delay: (Duration::from_micros(100), Duration::from_micros(800)),
            cut_at: None,
            false_downs: Vec::new(),
            bytes_max: 0,
        }
    }

    pub(super) fn time(&mut self, min: Duration, max: Duration) -> Duration {
        Duration::from_nanos(self.rng.random_range(min.as_nanos() as u64..=max.as_nanos() as u64))
    }

    /// Starts a process with a new generation, and drops the packets queued for the previous one.
    pub(super) fn start(&mut self, host: usize, seeds: &[SocketAddr]) {
        let seed = self.rng.random();
        let me = &mut self.hosts[host];
        let mut process = Membership::new(
            Name { site: me.site, ..Name::at(me.address, self.now.as_millis()) },
            seeds,
            self.preset,
            seed,
            self.now,
        );
        if !self.lifeguard {
            process.doubt_nothing();
        }
        me.seen = process.known().clone();
        me.seen_changes = process.changes();
        me.process = Some(process);
        me.inbox.clear();
        me.has_read = false;
        me.away_until = self.now;
        me.stall_at = self.now;
        me.ticked_at = self.now;
        self.run_host_at(host, self.now);
    }

    /// Starts all hosts within a second, each with all addresses as seeds.
    pub(super) fn start_all(&mut self) {
        let all: Vec<SocketAddr> = self.hosts.iter().map(|host| host.address).collect();
        for host in 0..self.hosts.len() {
            let wait = ms(1_000) / self.hosts.len() as u32;
            self.start(host, &all);
            self.run(wait);
        }
    }

    pub(super) fn kill(&mut self, host: usize) {
        self.hosts[host].process = None;
        self.hosts[host].inbox.clear();
        self.hosts[host].run_at = Instant::FAR;
    }

    /// Pauses a host for `time`, without telling its process.
    pub(super) fn pause(&mut self, host: usize, time: Duration) {
        self.hosts[host].away_until = self.now + time;
        self.run_host_at(host, self.now + time);
    }

    pub(super) fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.queue.peek().is_some_and(|Reverse(next)| next.at <= until) {
            let Some(Reverse(next)) = self.queue.pop() else { break };
            self.now = next.at;
            match next.event {
                Event::Packet { to, bytes } => self.on_packet(to, bytes),
                Event::Run { host, stamp } if stamp == self.hosts[host].stamp => self.run_host(host),
                Event::Run { .. } => {}
            }
        }
        self.now = until;
    }

    /// Runs until `holds` is true, and returns how long that took; `None` if `limit` passes first.
    pub(super) fn run_until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let begin = self.now;
        while self.now.since(begin) < limit {
            if holds(self) {
                return Some(self.now.since(begin));
            }
            self.run(ms(50));
        }
        holds(self).then(|| self.now.since(begin))
    }

    /// Whether this host sees exactly the running ones of `all` alive, and all others down.
    pub(super) fn sees_right(&self, viewer: usize, all: std::ops::Range<usize>) -> bool {
        let Some(process) = &self.hosts[viewer].process else { return true };
        let others = all.filter(|host| *host != viewer);
        let right = others.map(|host| {
            let state = process.known().get(&MemberId::of(self.hosts[host].address)).map(|known| known.state);
            match (state, self.hosts[host].process.is_some()) {
                (Some(MemberState::Alive), true) | (Some(MemberState::Down(_)), false) => 1,
                _ => usize::MAX / 1_000,
            }
        });
        right.sum::<usize>() == process.known().len()
    }

    pub(super) fn all_see_right(&self) -> bool {
        (0..self.hosts.len()).all(|viewer| self.sees_right(viewer, 0..self.hosts.len()))
    }

    /// The number of members that `viewer` considers alive, itself included.
    pub(super) fn count(&self, viewer: usize) -> usize {
        let known = self.hosts[viewer].process.as_ref().map(Membership::known);
        1 + known.map_or(0, |known| known.values().filter(|known| known.state == MemberState::Alive).count())
    }

    fn push(&mut self, at: Instant, event: Event) {
        self.numbers += 1;
        self.queue.push(Reverse(Queued { at, number: self.numbers, event }));
    }

    fn run_host_at(&mut self, host: usize, at: Instant) {
        let me = &mut self.hosts[host];
        me.stamp += 1;
        me.run_at = at;
        let stamp = me.stamp;
        self.push(at, Event::Run { host, stamp });
    }

    fn on_packet(&mut self, to: usize, bytes: Vec<u8>) {
        let now = self.now;
        let host = &mut self.hosts[to];
        if host.process.is_none() {
            return;
        }
        host.inbox.push((now, bytes));
        let at = now.max(host.away_until);
        if at < host.run_at {
            self.run_host_at(to, at);
        }
    }

    fn run_host(&mut self, host: usize) {
        if self.now < self.hosts[host].away_until {
            return self.run_host_at(host, self.hosts[host].away_until);
        }
        if !std::mem::replace(&mut self.hosts[host].has_read, true) {
            self.read(host);
            if let Some(time) = self.stall(host) {
                self.hosts[host].away_until = self.now + time;
                return self.run_host_at(host, self.now + time);
            }
        }
        self.tick(host);
    }

    /// The length of the pause, if any, that a starved host now takes between reading and ticking.
    fn stall(&mut self, host: usize) -> Option<Duration> {
        match self.hosts[host].starved {
            Starved::No => None,
            Starved::Slow => {
                let is_away = self.is_in_spell(host) && self.rng.random_bool(0.5);
                is_away.then(|| self.time(ms(500), ms(2_000)))
            }
            Starved::Stalls | Starved::Stumbles if self.now < self.hosts[host].stall_at => None,
            kind @ (Starved::Stalls | Starved::Stumbles) => {
                let (away, healthy) = if kind == Starved::Stalls {
                    (self.time(ms(1_000), ms(3_000)), self.time(ms(1_000), ms(4_000)))
                } else {
                    (self.time(ms(300), ms(500)), self.time(ms(500), ms(1_500)))
                };
                self.hosts[host].stall_at = self.now + away + healthy;
                Some(away)
            }
        }
    }

    fn is_in_spell(&mut self, host: usize) -> bool {
        let (begin, end) = self.hosts[host].spell;
        if end <= self.now {
            let begin = self.now + self.time(ms(10_000), ms(20_000));
            self.hosts[host].spell = (begin, begin + self.time(ms(10_000), ms(30_000)));
        }
        begin <= self.now && self.now < end
    }

    fn read(&mut self, host: usize) {
        let now = self.now;
        let me = &mut self.hosts[host];
        let Some(process) = &mut me.process else { return };
        let is_fenced = FENCE_AFTER < now.since(me.ticked_at);
        let mut sends = Vec::new();
        for (at, bytes) in std::mem::take(&mut me.inbox) {
            if !is_fenced || at == now {
                process.handle(now, &bytes, &mut sends);
            }
        }
        self.send(host, sends);
    }

    fn tick(&mut self, host: usize) {
        let now = self.now;
        let me = &mut self.hosts[host];
        me.has_read = false;
        me.run_at = Instant::FAR;
        let Some(process) = &mut me.process else { return };
        let mut sends = Vec::new();
        // The control plane ticks every 50 ms.
        let beat = ms(50);
        if process.next_deadline() <= now || me.ticked_at + beat <= now {
            me.ticked_at = now;
            process.tick(now, &mut sends);
        }
        let at = process.next_deadline().min(me.ticked_at + beat).max(now + Duration::from_micros(50));
        if me.seen_changes != process.changes() {
            self.note_changes(host);
        }
        self.send(host, sends);
        let is_waiting = !self.hosts[host].inbox.is_empty();
        let mut at = if is_waiting { now } else { at };
        if self.hosts[host].starved == Starved::Slow && self.is_in_spell(host) {
            at = now + self.time(ms(500), ms(2_000));
            self.hosts[host].away_until = at;
        }
        self.run_host_at(host, at);
    }

    fn note_changes(&mut self, viewer: usize) {
        let me = &mut self.hosts[viewer];
        let Some(process) = &me.process else { return };
        me.seen_changes = process.changes();
        let before = std::mem::replace(&mut me.seen, process.known().clone());
        let down = |known: Option<&Known>| known.is_some_and(|known| known.state != MemberState::Alive);
        let fallen: Vec<SocketAddr> = process
            .known()
            .iter()
            .filter(|(id, known)| down(Some(*known)) && !down(before.get(*id)))
            .map(|(_, known)| known.name.address)
            .collect();
        for address in fallen {
            let subject = self.hosts.iter().position(|host| host.address == address).expect("a host");
            if self.hosts[subject].process.is_some() {
                self.false_downs.push(FalseDown { at: self.now, subject });
            }
        }
    }

    fn send(&mut self, from: usize, sends: Vec<(SocketAddr, Vec<u8>)>) {
        for (to, bytes) in sends {
            let datagram_bytes = bytes.len() + HEADER_BYTES;
            self.hosts[from].packets_sent += 1;
            self.hosts[from].bytes_sent += datagram_bytes as u64;
            self.bytes_max = self.bytes_max.max(datagram_bytes);
            let to = usize::from(to.port()) - 40_000;
            let is_cut = self.cut_at.is_some_and(|at| (from < at) != (to < at));
            let (min, max) = self.delay;
            let delay = self.time(min, max);
            if self.rng.random_range(0..1_000_000) < self.copies && !is_cut {
                let late = self.time(ms(1_000), ms(3_000));
                self.push(self.now + late, Event::Packet { to, bytes: bytes.clone() });
            }
            if !is_cut && self.loss <= self.rng.random_range(0..1_000_000) {
                self.push(self.now + delay, Event::Packet { to, bytes });
            }
        }
    }
}
