//! One simulated machine: a node's two planes, its receive queues, and what can happen to a process.
//!
//! The data plane and the control plane are two threads that take turns in virtual time. Each works
//! off one thing at a time and is busy meanwhile, so queues exist. Datagrams are sorted into lanes by
//! their first bytes, as the kernel does it, and each lane's buffer is bounded. A *paused* process
//! keeps its memory and its queues (SIGSTOP); a *down* one has lost both.

mod backups;
mod controller;
mod damage;
mod disk_state;
mod holds;
mod inspection;
mod keeper;
mod loading;
mod operator;
mod reads;
mod start;
mod thread;

pub use controller::Preemption;
pub use disk_state::DiskState;
pub use holds::{Handler, Hold};
pub use inspection::Report;
pub use keeper::LOG_BYTES;
pub use loading::REPLAY_STEP;
pub use reads::ReadFaults;

use crate::Bugs;
use crate::disk::Disk;
use crate::world::network::Place;
use crate::world::resources::Resources;
use backups::BackupThreads;
use keeper::Keeper;
use loading::Loading;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use thread::{Queue, Queued, Thread};
use violet_base::config::{Config, Durability};
use violet_base::ids::{MemberId, OwnAddress, Version};
use violet_base::limits::Limits;
use violet_base::metrics::{Metric, Metrics};
use violet_base::peer::FrameVersions;
use violet_base::peer::{GOSSIP_MAGIC, PEER_MAGIC};
use violet_base::time::{Duration, Instant};
use violet_core::control::{Control, Tick};
use violet_core::node::Node;
use violet_core::outbox::{Bundling, Datagram, Outbox};
use violet_link::Rng;
use violet_store::log::{Geometry, Slots};
use violet_wire::Key;

/// The content of any simulated `client-key-file`.
pub const CLIENT_KEY: &[u8] = b"simulated client key";
/// The contents of every `read-only-key-file`.
pub const READ_ONLY_KEY: &[u8] = b"the read-only key of simulations";

/// The capacity of a receive buffer, counted as the kernel does: payload plus per-datagram overhead.
const QUEUE_BYTES_MAX: usize = 2 * 1024 * 1024;
const DATAGRAM_OVERHEAD_BYTES: usize = 768;
/// The least CPU time that a thread spends on one datagram.
const HANDLE_MIN: Duration = Duration::from_micros(5);
const HANDLE_MAX: Duration = Duration::from_micros(20);
/// The minimum interval between ticks, as in the server.
const TICK_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// How often a starved thread loses its core, per million steps.
const STARVED_STEPS: u32 = 30_000;
/// After a pause the threads come back in any order within this time.
const RESUME_WITHIN: Duration = Duration::from_millis(2);

/// A thread of a simulated process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Plane {
    /// Listener and workers.
    Data,
    /// The controller.
    Control,
    /// The disk thread, if the node persists its data.
    Disk,
    /// The threads that write other masters' segments.
    Backups,
}

/// What a machine's process is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It runs.
    Up,
    /// The process is paused (SIGSTOP) and can resume.
    Paused,
    /// There is no process, or it is still replaying its log.
    Down,
}

/// A running (or paused) process.
#[derive(Debug)]
pub struct Process {
    /// Its data plane.
    pub node: Arc<Node>,
    /// Its control plane.
    pub control: Control,
    /// The process's metrics.
    pub metrics: Arc<Metrics>,
    /// Output that is waiting to be sent.
    pub outbox: Outbox,
    /// The rest of the tick in which the controller was descheduled.
    preempted: Option<Tick>,
    /// The output that the preempted tick has produced so far.
    unflushed: Outbox,
    holds: holds::Holds,
    data: Thread,
    controller: Thread,
    keeper: Option<Keeper>,
    backups: Option<BackupThreads>,
}

/// The result of one step of a thread.
#[derive(Clone, Copy, Debug)]
pub struct Stepped {
    /// When the step's output is sent.
    pub leaves_at: Instant,
    /// When the thread has something to do again.
    pub next_at: Instant,
    /// The size in bytes of the datagram that the step handled, if any.
    pub handled: Option<u64>,
}

/// The configuration of a host.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Settings of the node; its address is filled in.
    pub config: Config,
    /// How far its clock is ahead, in nanoseconds.
    pub skew_nanos: i64,
    /// Bugs planted in it (test builds only).
    pub bugs: Bugs,
    /// Each of its processes may be of the previous release instead of the current one.
    pub is_mixed: bool,
}

/// One machine.
#[derive(Debug)]
pub struct Host {
    /// Its address.
    pub address: SocketAddr,
    /// The member ID of its latest process.
    pub id: MemberId,
    /// The frame versions that its next process supports, unless [`Plan::is_mixed`] decides them.
    pub frame_versions: FrameVersions,
    /// What its process is doing.
    pub state: State,
    /// How many processes it has had.
    pub boots: u32,
    /// The process.
    pub process: Option<Process>,
    /// The longest random CPU stall of its data thread, its controller, or both. Zero disables such stalls.
    pub starved_by: Duration,
    /// Each datagram from a member or client takes up to this much extra CPU time.
    pub burdened_by: Duration,
    /// Each fsync takes this much longer.
    pub fsync_delay: Duration,
    /// What goes wrong with values on its disk.
    pub read_faults: ReadFaults,
    /// How long each process takes to replay its log.
    pub replay_time: Duration,
    /// A firewall drops its TCP traffic, but not its datagrams.
    pub is_tcp_blocked: bool,
    /// A replay makes no progress.
    pub is_replay_stalled: bool,
    /// Up to when its earlier processes had reclaimed tombstones.
    reclaimed_until: u64,
    /// When its controller is descheduled inside a tick.
    pub preemption: Preemption,
    /// The end of a CPU stall that is not in the fault log yet.
    pub starved_until: Option<Instant>,
    /// When its last pause, or the last CPU stall of its worker, ends.
    pub resumed_at: Instant,
    /// When it had its first process.
    pub came_at: Instant,
    /// When its current process started.
    pub started_at: Instant,
    /// It left as planned, and is not expected back.
    pub is_gone: bool,
    /// It is not part of the cluster under test yet, so clients and monitors ignore it.
    pub is_foreign: bool,
    /// What its processes had written for their user.
    pub news: Vec<String>,
    /// Its last process has exited, because its data could revive deleted keys.
    pub has_exited_outdated: bool,
    /// What else it told its user, with the level of each.
    pub events: Vec<String>,
    /// The number of datagrams that arrived while no process was running.
    pub unheard: u64,
    /// The member addresses that its process is given at startup.
    pub members: Vec<SocketAddr>,
    /// The batch sizes of its processes.
    pub limits: Limits,
    /// What bulk data costs on it.
    pub resources: Resources,
    loading: Option<Loading>,
    /// Its system clock minus the clock of its current process.
    system_step_nanos: i64,
    /// A copy of its disk.
    backup: Disk,
    plan: Plan,
    rng: Rng,
    disk: Disk,
    disk_state: DiskState,
    /// The maximum extra latency of a disk operation, as (current setting, highest setting so far).
    slow_disk: (Duration, Duration),
    is_disk_full: bool,
    /// The keys and versions on its disk, valid while it has no process.
    kept: BTreeMap<Key, Version>,
    peers: Queue,
    clients: Queue,
    gossip: Queue,
    /// The next request of a client, and when the node took it from the queue. Frames that had arrived by then come
    /// first, as in the server.
    next_client: Option<(Instant, Queued)>,
}

impl Host {
    /// A machine without a process.
    #[must_use]
    pub fn new(number: usize, mut plan: Plan, members: Vec<SocketAddr>, seed: u64) -> Self {
        let address = Place::Node(number).address();
        plan.config.listen = address;
        Self {
            address,
            id: MemberId::of(address),
            frame_versions: FrameVersions::OWN,
            state: State::Down,
            boots: 0,
            process: None,
            starved_by: Duration::ZERO,
            burdened_by: Duration::ZERO,
            fsync_delay: Duration::ZERO,
            read_faults: ReadFaults::default(),
            replay_time: Duration::ZERO,
            is_replay_stalled: false,
            reclaimed_until: 0,
            is_tcp_blocked: false,
            loading: None,
            system_step_nanos: 0,
            preemption: Preemption::Never,
            starved_until: None,
            resumed_at: Instant::ZERO,
            came_at: Instant::ZERO,
            started_at: Instant::ZERO,
            is_gone: false,
            is_foreign: false,
            news: Vec::new(),
            has_exited_outdated: false,
            events: Vec::new(),
            unheard: 0,
            members,
            limits: Limits::DEFAULT,
            resources: Resources::default(),
            backup: Disk::default(),
            plan,
            rng: Rng::of_part(seed, "host", number as u64),
            disk: Disk::default(),
            disk_state: DiskState::Working,
            slow_disk: (Duration::ZERO, Duration::ZERO),
            is_disk_full: false,
            kept: BTreeMap::new(),
            peers: Queue::default(),
            clients: Queue::default(),
            gossip: Queue::default(),
            next_client: None,
        }
    }

    /// The machine that has this address now.
    #[must_use]
    pub fn at(hosts: &[Self], address: SocketAddr) -> Option<usize> {
        let first_holder = Place::of(address)?.node()?;
        let has_it = |node: &usize| hosts.get(*node).is_some_and(|host| host.address == address);
        std::iter::once(first_holder).chain(0..hosts.len()).find(has_it)
    }

    /// What this host's clock shows at the global time `now`.
    #[must_use]
    pub fn local(&self, now: Instant) -> Instant {
        Instant::from_nanos(now.as_nanos().saturating_add_signed(self.plan.skew_nanos))
    }

    fn global(&self, local: Instant) -> Instant {
        if local == Instant::FAR {
            return local;
        }
        Instant::from_nanos(local.as_nanos().saturating_add_signed(-self.plan.skew_nanos))
    }

    /// Whether it has a process, in any state.
    #[must_use]
    pub fn has_process(&self) -> bool {
        self.state != State::Down || self.is_loading()
    }

    /// Up to when any of its processes has reclaimed tombstones for their space.
    #[must_use]
    pub fn reclaimed_until(&self) -> u64 {
        self.process.iter().map(|it| it.node.replica().reclaimed_until()).fold(self.reclaimed_until, u64::max)
    }

    /// Kills the process: memory and queues are lost.
    pub fn crash(&mut self) {
        self.has_exited_outdated = false;
        self.reclaimed_until = self.reclaimed_until();
        (self.state, self.loading) = (State::Down, None);
        // Without a process, a power cut still loses what the last one left in the page cache.
        if self.process.take().map_or(!self.kept.is_empty(), |process| process.keeper.is_some()) {
            let kept = keeper::contents(&mut self.disk);
            self.kept = kept.unwrap_or_else(|damage| panic!("unexpected log corruption: {damage}"));
        }
        (self.peers, self.clients, self.gossip) = <(Queue, Queue, Queue)>::default();
        self.next_client = None;
    }

    /// The longest time until an acknowledged write is fsynced: `flush-ms` and one fsync. `None` without persistence.
    #[must_use]
    pub fn durable_within(&self) -> Option<Duration> {
        const SYNC: Duration = Duration::from_millis(50);
        let config = &self.plan.config;
        if config.durability == Durability::Sync {
            return Some(Duration::ZERO);
        }
        // A write and the fsync of a segment's end may be queued ahead.
        let slowness = self.slow_disk.1 * 6;
        config.data.as_ref().map(|_| Duration::from_millis(config.flush_ms) + SYNC + slowness)
    }

    /// Makes each later disk operation take up to `by` longer.
    pub fn slow_disk_down(&mut self, by: Duration) {
        self.slow_disk = (by, by.max(self.slow_disk.1));
    }

    /// Whether it is overloaded, or its disk is slow, limited or unreliable.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        !(self.burdened_by + self.slow_disk.0).is_zero()
            || self.is_disk_full
            || ReadFaults { eviction: 0, ..self.read_faults } != ReadFaults::default()
    }

    /// Other programs fill its disk up, or make room again.
    pub fn fill_disk(&mut self, is_full: bool) {
        self.disk.limit(if is_full { self.disk.count().max(1) } else { 0 });
        self.disk.segments.fill(is_full);
        self.is_disk_full = is_full;
    }

    /// Its disk has room for this many slots.
    pub fn limit_disk(&mut self, slots: u32) {
        self.disk.limit(slots);
    }

    /// The geometry of its log.
    pub(crate) fn geometry(&self) -> Geometry {
        self.disk.geometry()
    }

    /// Gives it empty disks of this geometry, before its first start.
    pub(crate) fn format_disks(&mut self, geometry: Geometry) {
        (self.disk, self.backup) = (Disk::new(geometry), Disk::new(geometry));
    }

    /// Its disk dies with the process, and it gets an empty one.
    pub fn lose_disk(&mut self) {
        self.disk = Disk::new(self.disk.geometry());
        self.crash();
        self.kept.clear();
    }

    /// Kills the process and flips a bit on its disk. If the log then fails to load, the disk is replaced by an empty one.
    pub fn damage_disk(&mut self) {
        self.crash();
        self.disk.rot(&mut self.rng);
        let kept = keeper::contents(&mut self.disk);
        if kept.is_err() {
            self.disk = Disk::new(self.disk.geometry());
        }
        self.kept = kept.unwrap_or_default();
    }

    /// Cuts the power: the process dies, and writes that were not fsynced may be lost.
    pub fn lose_power(&mut self) {
        self.disk.lose_power(&mut self.rng);
        self.crash();
    }

    /// Stops the process (SIGSTOP).
    pub fn pause(&mut self) {
        if self.state == State::Up {
            self.state = State::Paused;
        }
    }

    /// Simulates a clock that was frozen for `lost` until `now`. Datagrams queued meanwhile count as received now.
    pub fn lose_time(&mut self, now: Instant, lost: Duration) {
        let lost = i64::try_from(lost.as_nanos()).unwrap_or(i64::MAX);
        self.plan.skew_nanos = self.plan.skew_nanos.saturating_sub(lost);
        let now = self.local(now);
        for queue in [&mut self.peers, &mut self.clients, &mut self.gossip] {
            for datagram in &mut queue.datagrams {
                datagram.received_at = datagram.received_at.min(now);
            }
        }
    }

    /// Resumes a paused process (SIGCONT). Returns when each thread wakes up, or `None` if it was not paused.
    pub fn resume(&mut self, now: Instant) -> Option<[(Plane, Instant); 4]> {
        let process = self.process.as_mut().filter(|_| self.state == State::Paused)?;
        self.state = State::Up;
        self.resumed_at = self.resumed_at.max(now);
        for thread in [&mut process.data, &mut process.controller] {
            thread.busy_until = now + self.rng.time(Duration::ZERO, RESUME_WITHIN);
            thread.wakes_at = Instant::FAR;
        }
        process.data.ticks_first = self.rng.chance(500_000);
        if let Some(keeper) = &mut process.keeper {
            keeper.thread.wakes_at = Instant::FAR;
        }
        process.backups.iter_mut().for_each(|backups| backups.thread.wakes_at = Instant::FAR);
        let (data, controller) = (process.data.busy_until, process.controller.busy_until);
        Some([(Plane::Data, data), (Plane::Control, controller), (Plane::Disk, now), (Plane::Backups, now)])
    }

    /// Handles a bulk request from another member. Returns the response, and the time at which its disk read completes.
    pub fn answer_bulk(
        &mut self,
        now: Instant,
        from: MemberId,
        request: &[u8],
    ) -> Option<(Vec<u8>, Instant)> {
        let (mut response, mut read_bytes, node) = (Vec::new(), 0, &self.process.as_ref()?.node);
        let read_copy = &mut |name, at, bytes: &mut [u8]| {
            read_bytes += bytes.len();
            self.disk.segments.read(name, at, bytes)
        };
        let read_slot = &mut |slot, at, bytes: &mut [u8]| self.disk.read_at(slot, at, bytes);
        let is_answer = node.backups.answer_backup(from, request, read_copy, &mut response)
            || node.bulk.answer_bulk(from, request, read_slot, &mut response);
        is_answer.then(|| (response, self.resources.read(now, read_bytes)))
    }

    /// Passes the response to one of this host's bulk requests to its controller. `None` means that the request failed.
    pub fn on_bulk(&mut self, now: Instant, ticket: u64, response: Option<&[u8]>) {
        let local = self.local(now);
        if let Some(process) = &mut self.process {
            process.outbox.count_many(
                violet_base::metrics::Metric::BulkBytesIn,
                response.map_or(0, |it| it.len() as u64),
            );
            process.control.on_bulk(local, &[(ticket, response)], &mut process.outbox);
        }
    }

    /// A datagram reaches the machine. Returns the thread that it is for, unless there is no process or its buffer is
    /// full.
    pub fn receive(&mut self, now: Instant, from: SocketAddr, bytes: Box<[u8]>) -> Option<Plane> {
        let received_at = self.local(now);
        self.unheard += u64::from(self.process.is_none());
        let process = self.process.as_ref()?;
        let (queue, plane) = if bytes.starts_with(&PEER_MAGIC) {
            (&mut self.peers, Plane::Data)
        } else if bytes.starts_with(&GOSSIP_MAGIC) {
            (&mut self.gossip, Plane::Control)
        } else {
            (&mut self.clients, Plane::Data)
        };
        if !queue.push(Queued { from, received_at, bytes }) {
            process.outbox.count(Metric::KernelDrops);
            return None;
        }
        Some(plane)
    }

    /// Schedules a thread's wake-up. Returns `false` if one is already due by `at`, or the thread does not exist.
    pub fn plan_wake(&mut self, plane: Plane, at: Instant) -> bool {
        let Some(thread) = self.thread_mut(plane) else { return false };
        if thread.wakes_at <= at {
            return false;
        }
        thread.wakes_at = at;
        true
    }

    /// Consumes the thread's wake-up if it is scheduled for `at`. Returns `false` for a superseded wake-up.
    pub fn take_wake(&mut self, plane: Plane, at: Instant) -> bool {
        let Some(thread) = self.thread_mut(plane) else { return false };
        let counts = thread.wakes_at == at;
        if counts {
            thread.wakes_at = Instant::FAR;
        }
        counts
    }

    /// The time at which a thread becomes, or became, idle. `Instant::FAR` if it does not exist.
    pub fn busy_until(&mut self, plane: Plane) -> Instant {
        self.thread_mut(plane).map_or(Instant::FAR, |thread| thread.busy_until)
    }

    fn thread_mut(&mut self, plane: Plane) -> Option<&mut Thread> {
        let process = self.process.as_mut()?;
        Some(match plane {
            Plane::Data => &mut process.data,
            Plane::Control => &mut process.controller,
            Plane::Disk => &mut process.keeper.as_mut()?.thread,
            Plane::Backups => &mut process.backups.as_mut()?.thread,
        })
    }

    /// Runs one step of a thread, and leaves its output in the process's outbox.
    pub fn step(&mut self, plane: Plane, now: Instant) -> Option<Stepped> {
        if self.state != State::Up {
            return None;
        }
        let busy_until = self.busy_until(plane);
        if now < busy_until {
            return Some(Stepped { leaves_at: now, next_at: busy_until, handled: None });
        }
        if matches!(plane, Plane::Data | Plane::Control)
            && !self.starved_by.is_zero()
            && self.rng.chance(STARVED_STEPS)
        {
            return Some(self.lose_core(now));
        }
        match plane {
            Plane::Data => self.step_data(now),
            Plane::Control => self.step_control(now),
            Plane::Disk if self.disk_state == DiskState::Hung => {
                Some(Stepped { leaves_at: now, next_at: now + keeper::LOOK_EVERY, handled: None })
            }
            Plane::Disk => self.step_disk(now),
            Plane::Backups => self.step_backups(now),
        }
    }

    /// Keeps a thread off the CPU until `until`.
    pub fn stall(&mut self, plane: Plane, until: Instant) {
        if let Some(thread) = self.thread_mut(plane) {
            thread.busy_until = thread.busy_until.max(until);
        }
    }

    fn lose_core(&mut self, now: Instant) -> Stepped {
        let until = now + self.rng.time(Duration::ZERO, self.starved_by);
        self.starved_until = Some(until);
        let planes: &[Plane] = match self.rng.index(3) {
            0 => &[Plane::Data],
            1 => &[Plane::Control],
            _ => &[Plane::Data, Plane::Control],
        };
        // Peers cannot distinguish a node whose worker answers no pings from a paused one.
        if planes.contains(&Plane::Data) {
            self.resumed_at = self.resumed_at.max(until);
        }
        for &plane in planes {
            if let Some(thread) = self.thread_mut(plane) {
                thread.busy_until = thread.busy_until.max(until);
            }
        }
        Stepped { leaves_at: now, next_at: until, handled: None }
    }

    /// Handles at most one datagram, then runs the tick if it is due.
    fn step_data(&mut self, now: Instant) -> Option<Stepped> {
        let local = self.local(now);
        let mut cost = self.rng.time(HANDLE_MIN, HANDLE_MAX);
        if !self.burdened_by.is_zero() {
            cost += self.rng.time(Duration::ZERO, self.burdened_by);
        }
        let ticks_first = self.process.as_ref()?.data.ticks_first;
        let datagram = if ticks_first { None } else { self.take_datagram(local) };
        let process = self.process.as_mut()?;
        let mut done_at = now;
        let handled = datagram.as_ref().map(|queued| queued.bytes.len() as u64);
        if let Some(Queued { from, received_at, bytes }) = datagram {
            let is_peer = bytes.starts_with(&PEER_MAGIC);
            process.outbox.count(if is_peer { Metric::PeerDatagrams } else { Metric::ClientDatagrams });
            process.outbox.set_bundling(Bundling::Bursts);
            process.run(if is_peer { Handler::Frame } else { Handler::Request }, move |node, outbox| {
                let datagram = Datagram { from, to: OwnAddress::default(), received_at, bytes: &bytes };
                node.handle(local, &datagram, outbox);
                None
            });
            process.seal();
            done_at = now + cost;
        }
        let tick_moment = process.node.next_deadline().max(process.data.ticked_at + TICK_INTERVAL_MIN);
        if ticks_first || tick_moment <= local {
            process.data.ticks_first = false;
            process.data.ticked_at = local;
            // Only the listener ticks.
            if process.held().all(|held| held != Handler::Tick) {
                process.run(Handler::Tick, move |node, outbox| {
                    node.tick(local, outbox);
                    None
                });
            }
            done_at = done_at + cost;
        }
        process.data.busy_until = done_at;
        let tick_moment = process.node.next_deadline().max(process.data.ticked_at + TICK_INTERVAL_MIN);
        let is_idle = self.peers.is_empty() && self.clients.is_empty() && self.next_client.is_none();
        let next_at = if is_idle { self.global(tick_moment).max(done_at) } else { done_at };
        Some(Stepped { leaves_at: done_at, next_at, handled })
    }

    fn take_datagram(&mut self, now: Instant) -> Option<Queued> {
        if self.next_client.is_none() {
            self.next_client = self.clients.pop().map(|request| (now, request));
        }
        let first_frame = self.peers.datagrams.front();
        match &self.next_client {
            Some((received_at, _)) if first_frame.is_none_or(|frame| *received_at < frame.received_at) => {
                self.next_client.take().map(|(_, request)| request)
            }
            _ => self.peers.pop(),
        }
    }
}

impl Process {
    /// Ends a pass as a real node does before it sends.
    pub fn seal(&mut self) {
        self.node.seal(&mut self.outbox);
        self.outbox.set_bundling(Bundling::Packets);
    }
}
