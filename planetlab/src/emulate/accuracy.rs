//! `violet-testbed accuracy`: sends UDP between random nodes of an emulated network, and compares the measured loss and
//! delay with the link settings.
//!
//! One thread sends at a constant rate from sockets in all namespaces and one receives, both at nice -20. Each datagram
//! carries its send time, and its arrival is measured twice. The kernel's receive timestamp shows the emulator's own
//! error, to which the limit applies. The user-space time also includes waiting for a CPU, as it would for a node.

use std::io::IoSliceMut;
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt, sockopt};

use violet_link::{Control, Endpoint, EndpointSet};
use violet_world::{Links, Place, Session, Spread, namespaces, needs_root, packet};

use crate::emulate::clean::directory_argument;

const PORT: u16 = 9_000;
const RECEIVE_BUFFER_BYTES: i32 = 8 << 20;
/// The IP payload of each fragment at an MTU of 1,500.
const FRAGMENT_BYTES: usize = 1_480;
const UDP_HEADER_BYTES: usize = 8;
/// The length of a datagram's header: the send time in nanoseconds and the sender's index.
const STAMP_BYTES: usize = 12;
/// The sender's sleep between bursts.
const STEP: Duration = Duration::from_micros(500);
/// The tolerated absolute difference between the measured and the expected delivery ratio.
const SHARE_ERROR_MAX: f64 = 0.02;
/// The limits on the p99 delay error: for up to 16 nodes, and for more.
const ERROR_MAX: [Duration; 2] = [Duration::from_millis(3), Duration::from_millis(5)];

/// Defines the `accuracy` subcommand.
pub fn command() -> Command {
    let number = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("N").default_value(default).help(help)
    };
    Command::new("accuracy")
        .about("Measure the emulator's delay and loss against the configured values; needs root on Linux")
        .arg(number("nodes", "16", "Nodes").value_parser(value_parser!(u32).range(2..=250)))
        .arg(
            number("rate", "60000", "Total datagrams per second")
                .value_parser(value_parser!(u32).range(1..=1_000_000)),
        )
        .arg(number("seconds", "5", "How long to send").value_parser(value_parser!(u32).range(1..=600)))
        .arg(
            number("bytes", "100", "Datagram size in bytes; sizes above 1,472 are fragmented")
                .value_parser(value_parser!(u32).range(12..=60_000)),
        )
        .arg(
            number("delay-ms", "20", "One-way delay of every link")
                .value_parser(value_parser!(u32).range(0..=10_000)),
        )
        .arg(number("loss-percent", "0", "Packet loss, in percent").value_parser(value_parser!(f64)))
        .arg(
            Arg::new("cut")
                .long("cut")
                .num_args(0)
                .help("Partition the network into two halves for the second half of the run"),
        )
        .arg(directory_argument())
}

struct Plan {
    nodes: usize,
    rate: u32,
    time: Duration,
    bytes: usize,
    delay: Duration,
    loss_percent: f64,
    is_cut: bool,
}

impl Plan {
    fn new(matches: &ArgMatches) -> Result<Self> {
        let number = |name: &str| *matches.get_one::<u32>(name).expect("has a default");
        let percent = *matches.get_one::<f64>("loss-percent").expect("has a default");
        ensure!((0.0..=100.0).contains(&percent), "--loss-percent {percent}: must be 0 to 100");
        Ok(Self {
            nodes: number("nodes") as usize,
            rate: number("rate"),
            time: Duration::from_secs(number("seconds").into()),
            bytes: number("bytes") as usize,
            delay: Duration::from_millis(number("delay-ms").into()),
            loss_percent: percent,
            is_cut: matches.get_flag("cut"),
        })
    }

    fn links(&self) -> Result<Links> {
        let change = format!("delay={}us loss={}%", self.delay.as_micros(), self.loss_percent);
        Links::uniform(self.nodes, &change)
    }

    fn fragments(&self) -> usize {
        (self.bytes + UDP_HEADER_BYTES).div_ceil(FRAGMENT_BYTES)
    }

    /// The share of datagrams that arrives if no link is cut.
    fn share_whole(&self) -> f64 {
        (1.0 - self.loss_percent / 100.0).powi(i32::try_from(self.fragments()).expect("at most 41"))
    }

    /// Whether a cut link lies between two nodes: one is in the first half, one is not.
    fn is_across(&self, from: usize, to: usize) -> bool {
        let half = self.nodes / 2;
        (from < half) != (to < half)
    }

    fn error_max(&self) -> Duration {
        ERROR_MAX[usize::from(16 < self.nodes)]
    }
}

/// Runs `accuracy`.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    needs_root().map_err(anyhow::Error::msg)?;
    let plan = Plan::new(matches)?;
    let directory: &PathBuf = matches.get_one("dir").expect("has a default");
    let place = Place::new(directory, None, None)?;
    let session = Session::open(place, plan.links()?)?;
    let measured = measure(&session, &plan);
    let (removal, report) = session.close();
    let (measured, report) = (measured?, report?);
    let mut faults = measured.tell(&plan);
    print!("{report}");
    if report.emulator_limited {
        faults.push("the router fell behind".into());
    }
    faults.extend(removal.failed);
    faults.iter().for_each(|fault| println!("NOT REACHED: {fault}"));
    Ok(if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

#[derive(Default)]
struct Measured {
    sent: u64,
    /// Datagrams sent across the network partition while it was active.
    sent_across: u64,
    refused: u64,
    delivered: u64,
    /// Datagrams that arrived with the wrong length.
    odd: u64,
    seen: Spread,
    stamped: Spread,
    seconds: f64,
}

fn measure(session: &Session, plan: &Plan) -> Result<Measured> {
    let nodes = &session.namespaces()[..plan.nodes];
    let open = |(index, namespace)| {
        let address = SocketAddrV4::new(packet::node_address(index), PORT);
        let socket = namespaces::socket_in(namespace, address).with_context(|| address.to_string())?;
        violet_world::force_receive_buffer(&socket, RECEIVE_BUFFER_BYTES);
        setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    let sockets: Vec<UdpSocket> = nodes.iter().enumerate().map(open).collect::<Result<_>>()?;
    let (is_over, cut_at) = (AtomicBool::new(false), AtomicU64::new(u64::MAX));
    thread::scope(|scope| {
        let receiver = scope.spawn(|| receive(&sockets, plan, &is_over));
        if plan.is_cut {
            let remote = session.router().remote();
            let (cut_at, half, nodes, wait) = (&cut_at, plan.nodes / 2, plan.nodes, plan.time / 2);
            scope.spawn(move || {
                thread::sleep(wait);
                let halves = [1..=half, half + 1..=nodes]
                    .map(|half| EndpointSet::Only(half.map(|node| Endpoint(node as u32)).collect()));
                let [some, others] = halves;
                let cut = remote.change(Control::Partition(some, others));
                if cut.is_ok() {
                    cut_at.store(now_nanos(), Ordering::Relaxed);
                }
            });
        }
        let mut measured = send(&sockets, plan, &cut_at);
        thread::sleep(plan.delay + Duration::from_millis(500));
        is_over.store(true, Ordering::Relaxed);
        let received = receiver.join().map_err(|_| anyhow!("the receiver panicked"))??;
        measured.delivered = received.delivered;
        measured.odd = received.odd;
        (measured.seen, measured.stamped) = (received.seen, received.stamped);
        if plan.is_cut && cut_at.load(Ordering::Relaxed) == u64::MAX {
            bail!("the emulator rejected the network partition");
        }
        Ok(measured)
    })
}

fn now_nanos() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

fn send(sockets: &[UdpSocket], plan: &Plan, cut_at: &AtomicU64) -> Measured {
    violet_world::take_highest_niceness();
    let mut measured = Measured::default();
    let mut dice = 0x9E37_79B9_7F4A_7C15_u64;
    let mut draw = |below: usize| {
        dice ^= dice << 13;
        dice ^= dice >> 7;
        dice ^= dice << 17;
        usize::try_from(dice >> 33).unwrap_or(0) % below
    };
    let mut bytes = vec![0; plan.bytes];
    let start = Instant::now();
    while start.elapsed() < plan.time {
        let intended = (start.elapsed().as_secs_f64() * f64::from(plan.rate)) as u64;
        while measured.sent + measured.refused < intended {
            let from = draw(plan.nodes);
            let to = (from + 1 + draw(plan.nodes - 1)) % plan.nodes;
            let now = now_nanos();
            bytes[..8].copy_from_slice(&now.to_be_bytes());
            bytes[8..STAMP_BYTES].copy_from_slice(&u32::try_from(from).unwrap_or(0).to_be_bytes());
            match sockets[from].send_to(&bytes, SocketAddrV4::new(packet::node_address(to), PORT)) {
                Ok(_) => measured.sent += 1,
                Err(_) => measured.refused += 1,
            }
            measured.sent_across +=
                u64::from(plan.is_across(from, to) && cut_at.load(Ordering::Relaxed) <= now);
        }
        thread::sleep(STEP);
    }
    measured.seconds = start.elapsed().as_secs_f64();
    measured
}

fn receive(sockets: &[UdpSocket], plan: &Plan, is_over: &AtomicBool) -> Result<Measured> {
    violet_world::take_highest_niceness();
    let mut measured = Measured::default();
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    for (index, socket) in (0_u64..).zip(sockets) {
        epoll.add(socket, EpollEvent::new(EpollFlags::EPOLLIN, index))?;
    }
    let mut ready = vec![EpollEvent::empty(); sockets.len()];
    let mut control = nix::cmsg_space!(nix::sys::time::TimeSpec);
    let mut bytes = vec![0; plan.bytes + 1];
    while !is_over.load(Ordering::Relaxed) {
        let found = epoll.wait(&mut ready, 50_u8).unwrap_or(0);
        for event in &ready[..found] {
            let socket = &sockets[usize::try_from(event.data()).expect("an index")];
            for _ in 0..64 {
                let mut parts = [IoSliceMut::new(&mut bytes)];
                let flags = MsgFlags::MSG_DONTWAIT;
                let Ok(message) =
                    recvmsg::<SockaddrIn>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)
                else {
                    break;
                };
                let seen = now_nanos();
                let stamp = message.cmsgs().ok().and_then(|mut all| all.find_map(stamp_of)).unwrap_or(seen);
                let length = message.bytes;
                measured.note(plan, &bytes[..length], seen, stamp);
            }
        }
    }
    Ok(measured)
}

fn stamp_of(message: ControlMessageOwned) -> Option<u64> {
    match message {
        ControlMessageOwned::ScmTimestampns(at) => {
            Some(u64::try_from(at.tv_sec()).ok()? * 1_000_000_000 + u64::try_from(at.tv_nsec()).ok()?)
        }
        _ => None,
    }
}

impl Measured {
    fn note(&mut self, plan: &Plan, bytes: &[u8], seen: u64, stamp: u64) {
        let Some(sent) = bytes.first_chunk().filter(|_| bytes.len() == plan.bytes) else {
            self.odd += 1;
            return;
        };
        self.delivered += 1;
        let sent = u64::from_be_bytes(*sent);
        let error = |came: u64| Duration::from_nanos(came.saturating_sub(sent)).abs_diff(plan.delay);
        self.seen.add(error(seen), 1);
        self.stamped.add(error(stamp), 1);
    }

    /// Prints the measurements, and returns a message for each missed target.
    fn tell(&self, plan: &Plan) -> Vec<String> {
        let open = (self.sent - self.sent_across) as f64 / self.sent.max(1) as f64;
        let wanted = open * plan.share_whole();
        let arrived = self.delivered as f64 / self.sent.max(1) as f64;
        println!(
            "{} nodes, {} B in {} packet(s), {} ms one way, loss {} %: {} sent in {:.1} s ({:.0}/s of {}/s), {} refused",
            plan.nodes,
            plan.bytes,
            plan.fragments(),
            plan.delay.as_millis(),
            plan.loss_percent,
            self.sent,
            self.seconds,
            self.sent as f64 / self.seconds,
            plan.rate,
            self.refused
        );
        println!("delivered {} = {:.2} %, expected {:.2} %", self.delivered, arrived * 100.0, wanted * 100.0);
        println!("delay error by kernel timestamp: {}", self.stamped.summary());
        println!("delay error in user space: {}", self.seen.summary());
        let mut faults = Vec::new();
        if SHARE_ERROR_MAX < (arrived - wanted).abs() {
            faults.push("the delivery rate is more than 2 percentage points from the expected rate".into());
        }
        if plan.error_max() < self.stamped.at(0.99) {
            faults.push(format!("the p99 delay error is above {} ms", plan.error_max().as_millis()));
        }
        if self.sent < (0.98 * f64::from(plan.rate) * self.seconds) as u64 {
            faults.push(
                "the sender did not reach the requested rate; the figures apply to the achieved rate".into(),
            );
        }
        if 0 < self.odd {
            faults.push(format!("{} datagrams arrived corrupted", self.odd));
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_percentage_of_loss_can_be_asked_for() {
        for percent in 0..=100 {
            let line = ["accuracy".to_owned(), "--loss-percent".to_owned(), percent.to_string()];
            let plan = Plan::new(&command().get_matches_from(line)).expect("it is allowed");
            assert!(plan.links().is_ok(), "{percent} %");
        }
    }
}
