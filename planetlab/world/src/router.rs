//! The router: one thread that reads packets from all devices, asks the link model what becomes of each, and writes
//! them to their receivers' devices when they are due.
//!
//! While packets are in flight, the thread wakes every [`TICK`], reads new packets and releases due ones. Waking per
//! packet would spend a CPU on context switches and starve the nodes. Reading and releasing would each be half a tick
//! late on average, so packets are backdated by half a tick and released up to half a tick early, which centres the
//! error. With nothing in flight, the thread blocks. It takes real-time priority where allowed, because a starved
//! router adds delay, and sleeps in every round so that it starves no other process.
//!
//! Control requests run on this thread too, so there are no locks. Packets with a forged source or a destination
//! outside the emulated network are dropped and counted.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, TryRecvError, channel, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde_json::{Value, json};
use violet_link::settings::MTU_MIN;
use violet_link::{Cause, Control, Delivery, Outcome, Parcel};

use crate::account::{Account, Report, stolen};
use crate::link::Links;
use crate::machines::Machines;
use crate::oversize;
use crate::packet::{self, Head, Places};
use crate::pcap::Capture;
use crate::system;

/// The polling interval while packets are in flight. In measurements, longer ticks added delay error and shorter ones
/// CPU load.
pub const TICK: Duration = Duration::from_micros(250);
/// A round that took longer than a tick still sleeps this long, so that real-time priority never becomes a spin.
const SLEEP_MIN: Duration = Duration::from_micros(40);
/// The router's `SCHED_FIFO` priority: above normal threads, below the kernel's own real-time threads.
const PRIORITY: i32 = 10;
/// The maximum number of packets in flight: about 400 MB at 1,500 bytes each. Further ones are dropped and counted.
const QUEUED_MAX: usize = 262_144;
/// The maximum number of packets read from one device per poll, so that a flood does not delay the other devices.
const READ_BATCH: usize = 64;
/// The maximum number of polls per round while devices still have packets.
const POLLS_MAX: usize = 8;
/// The maximum number of packet buffers kept for reuse.
const SPARE_MAX: usize = 16_384;
/// Longest packet of a TUN device.
const PACKET_BYTES_MAX: usize = 65_535;
/// The epoll token of the eventfd that wakes the router. It differs from every device index.
const WAKE_TOKEN: u64 = u64::MAX;

/// A control request to the router thread.
enum Order {
    Change(Control),
    Show,
    Report,
    Capture(String, PathBuf),
    Stop,
}

type Answer = Result<Value>;

/// A timeline command that has become due.
pub struct Event {
    /// When it was done, since the run began.
    pub at: Duration,
    /// The command.
    pub control: Control,
    /// The command's result, or `None` if it acts on processes, in which case the event's receiver must execute it.
    pub outcome: Option<Result<()>>,
}

/// A running router.
pub struct Router {
    orders: Sender<(Order, SyncSender<Answer>)>,
    bell: Arc<EventFd>,
    thread: JoinHandle<Report>,
    /// Why the thread has no real-time priority, if it has none.
    pub real_time: Option<String>,
}

/// A handle that sends control requests to the router from any thread.
#[derive(Clone)]
pub struct Remote {
    orders: Sender<(Order, SyncSender<Answer>)>,
    bell: Arc<EventFd>,
}

impl Router {
    /// Starts the router thread. The timeline of `links` starts now, and its commands are reported on `events`.
    pub fn start(devices: Vec<File>, links: Links, events: Sender<Event>) -> io::Result<Self> {
        let bell = Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?);
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        for (place, device) in (0_u64..).zip(&devices) {
            epoll.add(device, EpollEvent::new(EpollFlags::EPOLLIN, place))?;
        }
        epoll.add(&*bell, EpollEvent::new(EpollFlags::EPOLLIN, WAKE_TOKEN))?;
        let (orders, incoming) = channel();
        let (started, priority) = sync_channel(1);
        let thread_bell = Arc::clone(&bell);
        let thread = thread::Builder::new().name("router".into()).spawn(move || {
            let real_time = system::take_real_time_priority(PRIORITY).err().map(|error| error.to_string());
            let _nobody_waits = started.send(real_time.clone());
            Routing::new(devices, links, epoll, thread_bell, incoming, events, real_time).run()
        })?;
        let real_time = priority.recv().unwrap_or_else(|_| Some("the thread did not start".into()));
        Ok(Self { orders, bell, thread, real_time })
    }

    /// Returns a handle for control requests.
    pub fn remote(&self) -> Remote {
        Remote { orders: self.orders.clone(), bell: Arc::clone(&self.bell) }
    }

    /// Whether the thread has ended by itself, which it only does when it panicked.
    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// Stops routing; the devices vanish. Returns the last report.
    pub fn stop(self) -> Result<Report> {
        let _answered_or_gone = self.remote().give(Order::Stop);
        self.thread.join().map_err(|_| anyhow!("the router panicked; see the message above"))
    }
}

impl Remote {
    /// Applies a link command immediately.
    pub fn change(&self, control: Control) -> Answer {
        self.give(Order::Change(control))
    }

    /// The active changes, as commands, and each link's packet counters.
    pub fn show(&self) -> Answer {
        self.give(Order::Show)
    }

    /// The router's current statistics, as JSON.
    pub fn report(&self) -> Answer {
        self.give(Order::Report)
    }

    /// Writes the packets of a node to a file from now on.
    pub fn capture(&self, node: &str, file: PathBuf) -> Answer {
        self.give(Order::Capture(node.to_owned(), file))
    }

    fn give(&self, order: Order) -> Answer {
        let gone = || anyhow!("the router has stopped");
        let (answer, answered) = sync_channel(1);
        self.orders.send((order, answer)).map_err(|_| gone())?;
        self.bell.write(1)?;
        answered.recv().map_err(|_| gone())?
    }
}

/// A packet in flight. Ordered by due time and then by sequence number, so that ties keep their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UnderWay {
    due: Duration,
    number: u64,
    /// When the packet leaves the last rate limiter's queue.
    left_at: Duration,
    from: usize,
    to: usize,
    damaged: bool,
    bytes: Vec<u8>,
}

struct Routing {
    devices: Vec<File>,
    places: Places,
    links: Links,
    epoll: Epoll,
    bell: Arc<EventFd>,
    orders: Receiver<(Order, SyncSender<Answer>)>,
    events: Sender<Event>,
    real_time: Option<String>,
    start: Instant,
    stolen: Duration,
    queue: BinaryHeap<Reverse<UnderWay>>,
    next_number: u64,
    spare: Vec<Vec<u8>>,
    account: Account,
    captures: Vec<Option<Capture>>,
    /// When the devices were last polled. `came` is the send time assigned to the packets of that poll.
    looked: Duration,
    came: Duration,
    /// The read lag of the current poll: how far the time since the previous one exceeded a tick.
    unseen: Duration,
    ready: Vec<EpollEvent>,
    buffer: Box<[u8]>,
    is_stopping: bool,
}

impl Routing {
    fn new(
        devices: Vec<File>,
        links: Links,
        epoll: Epoll,
        bell: Arc<EventFd>,
        orders: Receiver<(Order, SyncSender<Answer>)>,
        events: Sender<Event>,
        real_time: Option<String>,
    ) -> Self {
        let count = devices.len();
        Self {
            devices,
            places: links.places(),
            links,
            epoll,
            bell,
            orders,
            events,
            real_time,
            start: Instant::now(),
            stolen: stolen(),
            queue: BinaryHeap::new(),
            next_number: 0,
            spare: Vec::new(),
            account: Account::default(),
            captures: (0..count).map(|_| None).collect(),
            looked: Duration::ZERO,
            came: Duration::ZERO,
            unseen: Duration::ZERO,
            ready: vec![EpollEvent::empty(); count + 1],
            buffer: vec![0; PACKET_BYTES_MAX].into_boxed_slice(),
            is_stopping: false,
        }
    }

    fn run(mut self) -> Report {
        while !self.is_stopping {
            let ticking = !self.queue.is_empty();
            if ticking {
                self.sleep_to_next_tick();
            }
            self.look(ticking);
            self.play_timeline();
            self.release();
        }
        self.report()
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep_to_next_tick(&self) {
        let rest = (self.looked + TICK).saturating_sub(self.now());
        thread::sleep(rest.max(SLEEP_MIN));
    }

    /// Polls the devices and control requests. Blocks unless `ticking`, which means that packets are in flight.
    fn look(&mut self, ticking: bool) {
        let timeout = if ticking { EpollTimeout::ZERO } else { self.wait_max() };
        let mut ready = std::mem::take(&mut self.ready);
        for round in 0..POLLS_MAX {
            let timeout = if round == 0 { timeout } else { EpollTimeout::ZERO };
            let found = self.epoll.wait(&mut ready, timeout).unwrap_or(0);
            if round == 0 {
                self.stamp(ticking);
            }
            let mut has_more = false;
            for event in &ready[..found] {
                match usize::try_from(event.data()) {
                    Ok(place) if place < self.devices.len() => has_more |= self.read(place),
                    _ => self.take_orders(),
                }
            }
            if !has_more {
                break;
            }
        }
        self.ready = ready;
    }

    /// Records the time and the read lag of a poll.
    fn stamp(&mut self, ticking: bool) {
        let now = self.now();
        if ticking {
            self.unseen = now.saturating_sub(self.looked + TICK);
            self.came = self.came.max(now.saturating_sub(TICK / 2));
        } else {
            self.unseen = Duration::ZERO;
            self.came = self.came.max(now);
        }
        self.looked = now;
    }

    /// The epoll timeout of an idle router: the time until the next timeline event.
    fn wait_max(&self) -> EpollTimeout {
        let Some(next) = self.links.next_event() else { return EpollTimeout::NONE };
        let millis = next.saturating_sub(self.now()).as_millis() + 1;
        EpollTimeout::from(u16::try_from(millis).unwrap_or(u16::MAX))
    }

    /// Reads a batch of packets from one device. Returns whether it may have more.
    fn read(&mut self, place: usize) -> bool {
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut packets = 0;
        while packets < READ_BATCH {
            let Ok(length) = (&self.devices[place]).read(&mut buffer) else { break };
            packets += 1;
            self.take_in(place, &buffer[..length]);
        }
        self.buffer = buffer;
        packets == READ_BATCH
    }

    fn take_in(&mut self, from: usize, packet: &[u8]) {
        self.account.packets += 1;
        self.account.bytes += packet.len() as u64;
        self.account.read_late.add(self.unseen, 1);
        if let Some(capture) = &mut self.captures[from] {
            capture.add(packet);
        }
        let Some(head) = Head::parse(packet) else { return self.account.drop("not IPv4") };
        if self.places.of(head.source) != Some(from) {
            return self.account.drop("not from its node's address");
        }
        let Some(to) = self.places.of(head.destination) else {
            return self.account.drop("for nobody in this network");
        };
        if packet.len() <= MTU_MIN {
            return self.send(from, to, packet, head.group);
        }
        let mtu = self.links.mtu(from, to);
        if packet.len() <= mtu || !oversize::may_fragment(packet) {
            return self.send(from, to, packet, head.group);
        }
        for piece in oversize::cut(packet, mtu) {
            let group = Head::parse(&piece).and_then(|head| head.group);
            self.send(from, to, &piece, group);
        }
    }

    /// Passes a packet through the link model and queues its deliveries. The ICMP error for an oversized packet has no
    /// delay, as if it came from a nearby router.
    fn send(&mut self, from: usize, to: usize, packet: &[u8], group: Option<u64>) {
        let parcel = Parcel { bytes: packet.len(), group };
        match self.links.send(self.came, from, to, parcel) {
            Outcome::Lost(cause) => {
                self.account.drop(cause.name());
                let refusal = || oversize::refusal(packet, self.links.mtu(from, to));
                if let Some(refusal) = (cause == Cause::TooLong).then(refusal).flatten() {
                    let at_once = Delivery { left_at: self.came, at: self.came, damaged_bit: None };
                    self.schedule_delivery(to, from, at_once, &refusal);
                }
            }
            outcome @ Outcome::Arrives(..) => {
                outcome.deliveries().for_each(|delivery| self.schedule_delivery(from, to, delivery, packet));
            }
        }
    }

    fn schedule_delivery(&mut self, from: usize, to: usize, delivery: Delivery, packet: &[u8]) {
        if QUEUED_MAX <= self.queue.len() {
            return self.account.drop("router full");
        }
        let mut bytes = self.spare.pop().unwrap_or_default();
        bytes.clear();
        bytes.extend_from_slice(packet);
        if let Some(bit) = delivery.damaged_bit {
            packet::damage(&mut bytes, bit);
        }
        let (number, damaged) = (self.next_number, delivery.damaged_bit.is_some());
        self.next_number += 1;
        let Delivery { left_at, at: due, .. } = delivery;
        self.queue.push(Reverse(UnderWay { due, number, left_at, from, to, damaged, bytes }));
        self.account.queued_max = self.account.queued_max.max(self.queue.len());
    }

    /// Delivers the packets that are due, up to half a tick early.
    fn release(&mut self) {
        let mut now = self.now();
        while let Some(Reverse(first)) = self.queue.peek() {
            if now + TICK / 2 < first.due {
                break;
            }
            let Some(Reverse(parcel)) = self.queue.pop() else { break };
            self.deliver(&parcel);
            now = self.now();
            self.account.release_late.add(now.saturating_sub(parcel.due), 1);
            if self.spare.len() < SPARE_MAX {
                self.spare.push(parcel.bytes);
            }
        }
    }

    fn deliver(&mut self, parcel: &UnderWay) {
        if let Some(capture) = &mut self.captures[parcel.to] {
            capture.add(&parcel.bytes);
        }
        match (&self.devices[parcel.to]).write(&parcel.bytes) {
            Ok(_) => {
                self.account.delivered += 1;
                self.account.damaged += u64::from(parcel.damaged);
            }
            // The device rejects a packet whose IP version field was corrupted.
            Err(_) if parcel.damaged => self.account.drop("damaged beyond delivery"),
            Err(_) => self.account.drop("receiver's device refused it"),
        }
    }

    fn play_timeline(&mut self) {
        let at = self.now();
        while let Some(control) = self.links.take_due(at) {
            let outcome = (!Machines::is_process_fault(&control)).then(|| self.change(&control));
            let _nobody_listens = self.events.send(Event { at, control, outcome });
        }
    }

    fn change(&mut self, control: &Control) -> Result<()> {
        self.links.apply(control)?;
        if control.may_change_rates() {
            self.wait_again();
        }
        Ok(())
    }

    /// Requeues the packets that wait in rate limiters, because the rates may have changed.
    fn wait_again(&mut self) {
        let now = self.now();
        if !self.queue.iter().any(|Reverse(parcel)| now < parcel.left_at) {
            return;
        }
        let mut under_way = std::mem::take(&mut self.queue).into_vec();
        under_way.sort_unstable_by_key(|Reverse(parcel)| parcel.number);
        self.links.empty_queues();
        for Reverse(parcel) in under_way.iter_mut().filter(|Reverse(parcel)| now < parcel.left_at) {
            let left_at = self.links.wait_again(now, parcel.from, parcel.to, parcel.bytes.len());
            parcel.due = left_at + parcel.due.saturating_sub(parcel.left_at);
            parcel.left_at = left_at;
        }
        self.queue = under_way.into();
    }

    fn take_orders(&mut self) {
        let _rung = self.bell.read();
        loop {
            match self.orders.try_recv() {
                Ok((order, answer)) => {
                    let done = self.do_order(order);
                    let _nobody_waits = answer.send(done);
                }
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => {
                    self.is_stopping = true;
                    return;
                }
            }
        }
    }

    fn do_order(&mut self, order: Order) -> Answer {
        match order {
            Order::Change(control) => self.change(&control).map(|()| json!({"done": control.to_string()})),
            Order::Show => Ok(self.links.show()),
            Order::Report => Ok(serde_json::to_value(self.report())?),
            Order::Capture(node, file) => {
                let place = self.links.place_named(&node)?;
                let capture = Capture::start(&file).with_context(|| file.display().to_string())?;
                self.captures[place] = Some(capture);
                Ok(json!({"capturing": file}))
            }
            Order::Stop => {
                self.is_stopping = true;
                Ok(Value::Null)
            }
        }
    }

    fn report(&self) -> Report {
        let mut report = self.account.report(self.queue.len(), self.now(), processor_time());
        report.real_time.clone_from(&self.real_time);
        report.steal_seconds = stolen().saturating_sub(self.stolen).as_secs_f64();
        let left_out: u64 = self.captures.iter().flatten().map(|capture| capture.left_out).sum();
        if 0 < left_out {
            report.drops.insert("left out of captures only".into(), left_out);
        }
        report
    }
}

/// The CPU time that the calling thread has used.
pub fn processor_time() -> Duration {
    let used = getrusage(UsageWho::RUSAGE_THREAD).map(|usage| usage.user_time() + usage.system_time());
    used.map_or(Duration::ZERO, |used| {
        Duration::from_micros(u64::try_from(used.num_microseconds()).unwrap_or(0))
    })
}
