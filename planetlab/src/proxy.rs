//! `violet-testbed proxy`: an emulated wide-area network for UDP on loopback, without root.
//!
//! Node k listens on 127.0.0.k and advertises its alias 127.128.0.k, on which the proxy has a socket. The proxy
//! forwards each datagram for an alias to the node behind it, subject to the link model. It sends from the sender's
//! alias, so that replies pass through the proxy too. Any other sender is a client, located at c1. Recently active
//! clients have their own aliases, so a replica can also reply to them directly.
//!
//! Deliberately not here: TCP, IP fragments (the model counts them, so a 10 KB datagram is as fragile as seven packets)
//! and ICMP. A damaged datagram is dropped, as its checksum would have it. `emulate` has all of these, and is more
//! exact.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use clap::{Arg, ArgMatches, Command, value_parser};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use serde_json::{Value, json};
use violet_link::{Control, Delivery, Outcome};

use crate::emulate::LinkArguments;
use crate::emulate::client::{self, Client, Ending, Signals};
use violet_world::control::{self, Socket};
use violet_world::{Account, Links, TICK, processor_time};

/// The maximum number of client aliases. A new client evicts the least recently active one.
const CLIENTS_MAX: usize = 512;
/// The maximum number of datagrams in flight. Further ones are dropped and counted.
const QUEUED_MAX: usize = 65_536;
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// The maximum number of datagrams read from one socket per poll.
const READ_BATCH: usize = 64;
/// The epoll timeout of an idle proxy, after which it checks the timeline and the stop flag.
const WAIT_MILLIS: u8 = 50;
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

const AFTER_HELP: &str = "\
Start node K with

  violet serve --listen 127.0.0.K:PORT --advertise 127.128.0.K:PORT \\
    --servers DIR/servers.txt

Clients use DIR/servers.txt. `violet-testbed control --dir DIR …` changes links.";

/// Defines the `proxy` subcommand.
pub fn command() -> Command {
    let command = Command::new("proxy")
        .about(
            "Emulate a WAN for UDP on loopback; needs no root, but does not support TCP or IP fragmentation",
        )
        .after_help(AFTER_HELP)
        .arg(
            Arg::new("port")
                .long("port")
                .value_name("PORT")
                .value_parser(value_parser!(u16).range(1..))
                .default_value("4410")
                .help("Port for all nodes and their aliases"),
        );
    LinkArguments::add_to(command)
}

/// Runs `proxy`.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let arguments = LinkArguments::read(matches)?;
    control::check(&arguments.control)?;
    let port = *matches.get_one::<u16>("port").expect("has a default");
    fs::create_dir_all(&arguments.directory)
        .with_context(|| format!("--dir {}", arguments.directory.display()))?;
    let shared = Shared::new(arguments.links);
    let mut proxy = Proxy::open(Arc::clone(&shared), port)?;
    describe(&proxy, &arguments.directory)?;
    let socket = listen(&arguments.control, Arc::clone(&shared))?;
    eprintln!("violet-testbed: {} nodes; described in {}", proxy.nodes, arguments.directory.display());
    lock(&shared).links.about().iter().for_each(|line| eprintln!("violet-testbed: {line}"));
    let stopped = Arc::new(AtomicBool::new(false));
    let watcher = watch(&arguments.words, arguments.end, Arc::clone(&stopped))?;
    proxy.run(&stopped);
    let ending = watcher.join().map_err(|_| anyhow!("the thread that watches the command panicked"))??;
    let _gone_already = socket.remove();
    let report = lock(&shared).account.report(proxy.queue.len(), proxy.start.elapsed(), processor_time());
    eprint!("{report}");
    Ok(ExitCode::from(ending.code().max(u8::from(report.emulator_limited))))
}

/// Runs the command, if there is one, and has the proxy stop when something ends the run.
fn watch(
    words: &[String],
    end: Option<Duration>,
    stopped: Arc<AtomicBool>,
) -> Result<thread::JoinHandle<Result<Ending>>> {
    let signals = Signals::watch()?;
    let mut client = Client::start(words, &[])?;
    Ok(thread::spawn(move || {
        let ending = client::wait(&mut client, end, &signals, || Ok(()));
        // Keep forwarding until the command has exited, so that it can shut down cleanly.
        if let (Some(client), Ok(Ending::Interrupted(_)) | Err(_)) = (&mut client, &ending) {
            client.end();
        }
        stopped.store(true, Ordering::Relaxed);
        ending
    }))
}

fn describe(proxy: &Proxy, directory: &Path) -> Result<()> {
    let entries = lock(&proxy.shared).links.entries();
    let node = |(alias, entry): (&Alias, &violet_link::roster::Entry)| {
        let (name, address) = (entry.end.to_string(), alias.address);
        json!({"name": name, "listen": alias.real, "advertise": address, "site": entry.site, "area": entry.area})
    };
    let nodes: Vec<Value> = proxy.aliases.iter().zip(&entries).map(node).collect();
    let servers: String = proxy.aliases.iter().map(|alias| format!("{}\n", alias.address)).collect();
    let write = |name: &str, text: String| {
        let file = directory.join(name);
        fs::write(&file, text).with_context(|| file.display().to_string())
    };
    write("proxy.json", format!("{:#}\n", json!({ "nodes": nodes })))?;
    write("servers.txt", servers)
}

fn listen(control: &Path, shared: Arc<Mutex<Shared>>) -> Result<Socket> {
    let start = Instant::now();
    let roster = lock(&shared).links.roster();
    let doer = move |command: &str| {
        let mut shared = lock(&shared);
        match command {
            "stats" => {
                let queued = shared.queued;
                // Only the proxy thread can measure its CPU time, so only the final report has it.
                let report = shared.account.report(queued, start.elapsed(), Duration::ZERO);
                Ok(serde_json::to_value(report)?)
            }
            "show" => Ok(shared.links.show()),
            line => {
                let control = Control::parse(line, &roster)?;
                shared.change(&control).map(|()| json!({"done": control.to_string()}))
            }
        }
    };
    control::listen(control, Arc::new(doer))
}

/// What the proxy's thread and those that control it share.
struct Shared {
    links: Links,
    account: Account,
    queued: usize,
    /// Whether a command may have changed rate limits, so that waiting datagrams must be requeued.
    has_changed: bool,
}

impl Shared {
    fn new(links: Links) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { links, account: Account::default(), queued: 0, has_changed: false }))
    }

    fn change(&mut self, control: &Control) -> Result<()> {
        self.has_changed |= control.may_change_rates();
        self.links.apply(control)
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    // Poisoning is harmless, because the links and counters are plain data.
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A socket of the proxy that stands for a node or a client.
struct Alias {
    socket: Rc<UdpSocket>,
    address: SocketAddrV4,
    /// The node or client behind it.
    real: SocketAddrV4,
    /// The endpoint's index in the link model.
    place: usize,
    used: Instant,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    at: Duration,
    number: u64,
}

struct UnderWay {
    from: Rc<UdpSocket>,
    to: SocketAddrV4,
    /// The indices of sender and recipient in the link model.
    places: (usize, usize),
    /// When the datagram leaves the last rate limiter's queue.
    left_at: Duration,
    bytes: Vec<u8>,
}

struct Proxy {
    shared: Arc<Mutex<Shared>>,
    nodes: usize,
    aliases: Vec<Alias>,
    /// The alias of each real address.
    known: HashMap<SocketAddrV4, usize>,
    epoll: Epoll,
    queue: BinaryHeap<Reverse<Due>>,
    under_way: HashMap<u64, UnderWay>,
    next_number: u64,
    start: Instant,
    looked: Duration,
    /// The read lag of the current poll: how far the time since the previous one exceeded a tick.
    unseen: Duration,
}

impl Proxy {
    fn open(shared: Arc<Mutex<Shared>>, port: u16) -> Result<Self> {
        let nodes = lock(&shared).links.places().nodes;
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let mut proxy = Self {
            shared,
            nodes,
            aliases: Vec::new(),
            known: HashMap::new(),
            epoll,
            queue: BinaryHeap::new(),
            under_way: HashMap::new(),
            next_number: 0,
            start: Instant::now(),
            looked: Duration::ZERO,
            unseen: Duration::ZERO,
        };
        for place in 0..nodes {
            let last = u8::try_from(place + 1).map_err(|_| anyhow!("{nodes} nodes; must be at most 255"))?;
            let real = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, last), port);
            let address = SocketAddrV4::new(Ipv4Addr::new(127, 128, 0, last), port);
            proxy.add(address, real, place).with_context(|| address.to_string())?;
        }
        Ok(proxy)
    }

    fn add(&mut self, address: SocketAddrV4, real: SocketAddrV4, place: usize) -> io::Result<usize> {
        let socket = bind(address)?;
        let SocketAddr::V4(address) = socket.local_addr()? else { return Err(io::Error::other("not IPv4")) };
        let alias = Alias { socket: Rc::new(socket), address, real, place, used: Instant::now() };
        let index = if self.aliases.len() < self.nodes + CLIENTS_MAX {
            self.aliases.len()
        } else {
            self.least_recent_client()
        };
        self.epoll.add(&*alias.socket, EpollEvent::new(EpollFlags::EPOLLIN, index as u64))?;
        self.known.insert(real, index);
        if let Some(old) = self.aliases.get_mut(index) {
            // A datagram under way may hold the old socket open, which must not be read any more.
            let _closed = self.epoll.delete(&*old.socket);
            self.known.remove(&old.real);
            *old = alias;
        } else {
            self.aliases.push(alias);
        }
        Ok(index)
    }

    fn least_recent_client(&self) -> usize {
        let clients = self.aliases.iter().enumerate().skip(self.nodes);
        clients.min_by_key(|(_, alias)| alias.used).map_or(self.nodes, |(index, _)| index)
    }

    fn run(&mut self, stopped: &AtomicBool) {
        let mut ready = vec![EpollEvent::empty(); 64];
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        while !stopped.load(Ordering::Relaxed) {
            let (ticking, before) = (!self.queue.is_empty(), self.looked);
            if ticking {
                thread::sleep((self.looked + TICK).saturating_sub(self.start.elapsed()));
            }
            let found = self.epoll.wait(&mut ready, if ticking { 0_u8 } else { WAIT_MILLIS }).unwrap_or(0);
            self.looked = self.start.elapsed();
            // An idle proxy is woken at once by epoll, so only a late tick causes read lag.
            self.unseen = if ticking { self.looked.saturating_sub(before + TICK) } else { Duration::ZERO };
            for event in &ready[..found] {
                self.read(usize::try_from(event.data()).unwrap_or(usize::MAX), &mut buffer);
            }
            self.play_timeline();
            self.wait_again();
            self.release();
        }
    }

    fn play_timeline(&mut self) {
        let mut shared = lock(&self.shared);
        while let Some(control) = shared.links.take_due(self.looked) {
            let said = shared
                .change(&control)
                .map_or_else(|error| format!("{control}: {error:#}"), |()| control.to_string());
            eprintln!("violet-testbed: at {:.3} s: {said}", self.looked.as_secs_f64());
        }
    }

    /// Requeues the datagrams that wait in rate limiters, if the rates may have changed.
    fn wait_again(&mut self) {
        let (mut shared, now) = (lock(&self.shared), self.looked);
        if !std::mem::take(&mut shared.has_changed) {
            return;
        }
        let mut dues = std::mem::take(&mut self.queue).into_vec();
        dues.sort_unstable_by_key(|Reverse(due)| due.number);
        shared.links.empty_queues();
        for Reverse(due) in &mut dues {
            let waits = self.under_way.get_mut(&due.number).filter(|datagram| now < datagram.left_at);
            let Some(datagram) = waits else { continue };
            let (from, to) = datagram.places;
            let left_at = shared.links.wait_again(now, from, to, datagram.bytes.len());
            due.at = left_at + due.at.saturating_sub(datagram.left_at);
            datagram.left_at = left_at;
        }
        self.queue = dues.into();
    }

    fn read(&mut self, index: usize, buffer: &mut [u8]) {
        for _ in 0..READ_BATCH {
            let Some(alias) = self.aliases.get(index) else { return };
            match alias.socket.recv_from(buffer) {
                Ok((length, SocketAddr::V4(from))) => self.take_in(from, index, &buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // An error here is an ICMP error for an earlier datagram that had no receiver.
                Ok((_, SocketAddr::V6(_))) | Err(_) => {}
            }
        }
    }

    fn take_in(&mut self, from: SocketAddrV4, to: usize, bytes: &[u8]) {
        let sender = match self.known.get(&from) {
            Some(index) => *index,
            None => match self.add(SocketAddrV4::new(Ipv4Addr::new(127, 129, 0, 1), 0), from, self.nodes) {
                Ok(index) => index,
                Err(_) => return lock(&self.shared).account.drop("no alias for another client"),
            },
        };
        self.aliases[sender].used = Instant::now();
        let places = (self.aliases[sender].place, self.aliases[to].place);
        let mut shared = lock(&self.shared);
        shared.account.packets += 1;
        shared.account.bytes += bytes.len() as u64;
        shared.account.read_late.add(self.unseen, 1);
        let outcome = shared.links.send_datagram(self.looked, places.0, places.1, bytes.len());
        if let Outcome::Lost(cause) = outcome {
            return shared.account.drop(cause.name());
        }
        drop(shared);
        outcome.deliveries().for_each(|delivery| self.schedule_delivery(sender, to, delivery, bytes));
    }

    fn schedule_delivery(&mut self, from: usize, to: usize, delivery: Delivery, bytes: &[u8]) {
        let mut shared = lock(&self.shared);
        if delivery.damaged_bit.is_some() {
            return shared.account.drop("damaged, as the checksum would tell");
        }
        if QUEUED_MAX <= self.queue.len() {
            return shared.account.drop("proxy full");
        }
        let places = (self.aliases[from].place, self.aliases[to].place);
        let (number, from) = (self.next_number, Rc::clone(&self.aliases[from].socket));
        self.next_number += 1;
        self.queue.push(Reverse(Due { at: delivery.at, number }));
        let (to, left_at) = (&self.aliases[to], delivery.left_at);
        let under_way = UnderWay { from, to: to.real, places, left_at, bytes: bytes.to_vec() };
        self.under_way.insert(number, under_way);
        shared.account.queued_max = shared.account.queued_max.max(self.queue.len());
    }

    fn release(&mut self) {
        let mut now = self.start.elapsed();
        let mut shared = lock(&self.shared);
        while self.queue.peek().is_some_and(|Reverse(due)| due.at <= now + TICK / 2) {
            let Some(Reverse(due)) = self.queue.pop() else { return };
            let Some(datagram) = self.under_way.remove(&due.number) else { continue };
            match datagram.from.send_to(&datagram.bytes, datagram.to) {
                Ok(_) => shared.account.delivered += 1,
                Err(_) => shared.account.drop("refused by the receiver's socket"),
            }
            now = self.start.elapsed();
            shared.account.release_late.add(now.saturating_sub(due.at), 1);
        }
        shared.queued = self.queue.len();
    }
}

fn bind(address: SocketAddrV4) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    // The kernel caps the size at `net.core.rmem_max`, which is acceptable.
    let _less_is_fine =
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES);
    Ok(socket)
}

#[cfg(test)]
#[path = "../../tests/ports/mod.rs"]
mod ports;

#[cfg(test)]
mod tests {
    use super::*;
    use violet_cli_support::signals::uninterrupted;
    use violet_link::{Endpoint, EndpointSet};

    fn socket(address: &str) -> UdpSocket {
        let socket = UdpSocket::bind(address).expect("free");
        socket.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
        socket
    }

    #[test]
    fn everybody_is_seen_by_the_alias_and_answered_through_it() {
        let port = ports::free(1);
        let links = Links::uniform(2, "delay=5ms").expect("links");
        let shared = Shared::new(links);
        let stopped = Arc::new(AtomicBool::new(false));
        let (of_proxy, stop) = (Arc::clone(&shared), Arc::clone(&stopped));
        let (up, is_up) = std::sync::mpsc::channel();
        let proxy = thread::spawn(move || {
            let mut proxy = Proxy::open(of_proxy, port).expect("free");
            up.send(()).expect("the test waits");
            proxy.run(&stop);
        });
        is_up.recv().expect("the proxy is up");
        let (first, second) = (socket(&format!("127.0.0.1:{port}")), socket(&format!("127.0.0.2:{port}")));
        let client = socket("127.0.0.1:0");
        let mut buffer = [0; 64];
        let start = Instant::now();
        first.send_to(b"from n1", format!("127.128.0.2:{port}")).expect("sent");
        let (length, from) = uninterrupted(|| second.recv_from(&mut buffer)).expect("arrives");
        assert_eq!((&buffer[..length], from.to_string()), (&b"from n1"[..], format!("127.128.0.1:{port}")));
        assert!(Duration::from_millis(4) < start.elapsed());
        client.send_to(b"asks n1", format!("127.128.0.1:{port}")).expect("sent");
        let (_, alias) = uninterrupted(|| first.recv_from(&mut buffer)).expect("arrives");
        assert_eq!(alias.ip().to_string(), "127.129.0.1");
        second.send_to(b"n2 answers", alias).expect("sent");
        let (length, from) = uninterrupted(|| client.recv_from(&mut buffer)).expect("arrives");
        assert_eq!(
            (&buffer[..length], from.to_string()),
            (&b"n2 answers"[..], format!("127.128.0.2:{port}"))
        );
        let isolate = Control::Isolate(EndpointSet::one(Endpoint(2)));
        lock(&shared).links.apply(&isolate).expect("few changes");
        first.send_to(b"lost", format!("127.128.0.2:{port}")).expect("sent");
        client.send_to(b"after it", format!("127.128.0.1:{port}")).expect("sent");
        uninterrupted(|| first.recv_from(&mut buffer)).expect("arrives");
        assert_eq!(lock(&shared).account.drops.get("cut"), Some(&1));
        stopped.store(true, Ordering::Relaxed);
        proxy.join().expect("ends");
    }
}
