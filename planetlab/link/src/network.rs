//! The network model: all links, and the path of a packet through them.
//!
//! A packet is checked against cuts, passes the rate limits of its sender, link and recipient, and is then subject to
//! random loss and delay.
//!
//! All rate limits are applied at send time, and the longest wait counts. Averages and the bottleneck are therefore
//! right, but simultaneous arrivals from different distances are not modelled. When a link changes, packets in flight
//! keep their arrival time and may be overtaken. Queued packets keep theirs too, unless the caller requeues them
//! ([`Network::empty_queues`]).

use crate::error::Error;
use crate::link::{Link, Shaper};
use crate::rng::Rng;
use crate::roster::{Endpoint, EndpointSet};
use crate::rules::Rules;
use crate::settings::{Change, Settings};
use crate::units;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

const IP_HEADER_BYTES: usize = 20;
const UDP_HEADER_BYTES: usize = 8;

/// One IP packet to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parcel {
    /// Its length, headers included.
    pub bytes: usize,
    /// Identifies the datagram of a fragment (by its IP id), so that all fragments get the same jitter. `None` for an
    /// unfragmented packet.
    pub group: Option<u64>,
}

/// One copy of a packet on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// When the packet leaves the last rate limiter's queue.
    pub left_at: Duration,
    /// When it arrives, since the start of the run.
    pub at: Duration,
    /// The index of the bit to flip, if the packet is corrupted.
    pub damaged_bit: Option<usize>,
}

/// Why a packet does not arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// Random loss.
    Chance,
    /// The link is cut in this direction.
    Cut,
    /// A rate limiter's queue is full.
    QueueFull,
    /// Longer than the MTU.
    TooLong,
    /// The sender or the recipient is paused.
    Paused,
    /// The sender or the recipient has crashed.
    Down,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 6] =
        [Self::Chance, Self::Cut, Self::QueueFull, Self::TooLong, Self::Paused, Self::Down];

    /// Its name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Chance => "chance",
            Self::Cut => "cut",
            Self::QueueFull => "queue-full",
            Self::TooLong => "too-long",
            Self::Paused => "paused",
            Self::Down => "down",
        }
    }
}

/// The result of sending a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The packet arrives. The second delivery is a duplicate.
    Arrives(Delivery, Option<Delivery>),
    /// The packet is dropped.
    Lost(Cause),
}

impl Outcome {
    /// The copies that arrive: none, one or two.
    pub fn deliveries(self) -> impl Iterator<Item = Delivery> {
        let pair = match self {
            Self::Arrives(first, second) => [Some(first), second],
            Self::Lost(_) => [None, None],
        };
        pair.into_iter().flatten()
    }
}

/// Packet counters. A datagram given to [`Network::send_datagram`] counts once, even if it is fragmented.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Packets sent, including lost ones.
    pub sent: u64,
    /// Lost, by cause, in the order of [`Cause::ALL`].
    lost: [u64; Cause::ALL.len()],
    /// Delivered twice.
    pub duplicated: u64,
    /// Packets delayed for reordering.
    pub reordered: u64,
    /// Packets delivered with a flipped bit.
    pub corrupted: u64,
}

impl Counts {
    /// Lost for this cause.
    #[must_use]
    pub fn lost(&self, cause: Cause) -> u64 {
        self.lost[cause as usize]
    }

    /// Lost for any cause.
    #[must_use]
    pub fn lost_in_all(&self) -> u64 {
        self.lost.iter().sum()
    }

    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.lost.iter_mut().zip(other.lost).for_each(|(sum, lost)| *sum += lost);
        self.duplicated += other.duplicated;
        self.reordered += other.reordered;
        self.corrupted += other.corrupted;
    }

    fn note(&mut self, outcome: Outcome, was_held: bool) {
        self.sent += 1;
        match outcome {
            Outcome::Lost(cause) => self.lost[cause as usize] += 1,
            Outcome::Arrives(first, second) => {
                self.duplicated += u64::from(second.is_some());
                self.reordered += u64::from(was_held);
                self.corrupted += u64::from(first.damaged_bit.is_some());
            }
        }
    }
}

/// The direction of an endpoint's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Outgoing.
    Up,
    /// Incoming.
    Down,
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Down => "down",
        })
    }
}

/// An endpoint's faults and rate limits.
#[derive(Clone, Debug, Default)]
struct Node {
    is_paused: bool,
    is_down: bool,
    up_rate: Option<u64>,
    down_rate: Option<u64>,
    up: Shaper,
    down: Shaper,
}

/// The state of all links and endpoints.
#[derive(Debug)]
pub struct Network {
    seed: u64,
    rules: Rules,
    links: BTreeMap<(Endpoint, Endpoint), Link>,
    nodes: BTreeMap<Endpoint, Node>,
    counts: Counts,
}

impl Network {
    /// A network whose links are all alike.
    #[must_use]
    pub fn new(seed: u64, base: Settings) -> Self {
        let (links, nodes, counts) = (BTreeMap::new(), BTreeMap::new(), Counts::default());
        Self { seed, rules: Rules::new(base), links, nodes, counts }
    }

    /// Sets the initial settings of one link, on top of which changes apply.
    pub fn lay(&mut self, from: Endpoint, to: Endpoint, settings: Settings) {
        self.rules.lay(from, to, settings);
    }

    /// The initial settings of links that were not set up by [`Network::lay`].
    #[must_use]
    pub fn base(&self) -> Settings {
        self.rules.base()
    }

    /// Replaces the settings that [`Network::base`] returns.
    pub fn set_base(&mut self, base: Settings) {
        self.rules.set_base(base);
    }

    /// Sends one IP packet.
    pub fn send(&mut self, now: Duration, from: Endpoint, to: Endpoint, parcel: Parcel) -> Outcome {
        let Parcel { bytes, group } = parcel;
        self.carry(now, (from, to), group, bytes, |_| Fragments::whole(bytes))
    }

    /// Sends a UDP datagram with `bytes` of payload, fragmented to fit the MTU. It is lost if any fragment is.
    /// Duplication, reordering and corruption are decided once per datagram.
    pub fn send_datagram(&mut self, now: Duration, from: Endpoint, to: Endpoint, bytes: usize) -> Outcome {
        self.carry(now, (from, to), None, bytes, |mtu| Fragments::of(bytes, mtu))
    }

    fn carry(
        &mut self,
        now: Duration,
        (from, to): (Endpoint, Endpoint),
        group: Option<u64>,
        bytes: usize,
        fragments_at: impl Fn(usize) -> Fragments,
    ) -> Outcome {
        let Self { seed, rules, links, nodes, counts } = self;
        let link = links.entry((from, to)).or_insert_with(|| Link::new(*seed, from, to));
        rules.refresh(link, from, to);
        let fragments = fragments_at(link.settings.mtu);
        let mut rng = link.packet_rng();
        // The loss model advances on a cut link too, so that a cut does not change which packets are lost later.
        let is_lost = (0..fragments.count).fold(false, |lost, _| link.loses(&mut rng) || lost);
        let draw = link.draw(now, group, &mut rng);
        let left_at = match block(nodes, link, (from, to), fragments) {
            Some(cause) => Err(cause),
            None => shape(nodes, link, (from, to), now, fragments, link.settings),
        };
        let outcome = match left_at {
            Err(cause) => Outcome::Lost(cause),
            Ok(_) if is_lost => Outcome::Lost(Cause::Chance),
            Ok(left_at) => {
                let takes = link.settings.delay + link.drift(now) + draw.jitter;
                let at = link.arrival(left_at, takes, draw.held);
                copies(left_at, at, bytes, &link.settings, &mut rng)
            }
        };
        link.counts.note(outcome, draw.held.is_some());
        counts.note(outcome, draw.held.is_some());
        outcome
    }

    /// Empties all rate limiter queues. A caller that holds the queued packets can requeue them with
    /// [`Network::wait_again`], so that they leave at the current rates, as from a real queue.
    pub fn empty_queues(&mut self) {
        self.links.values_mut().for_each(|link| link.shaper = Shaper::default());
        for node in self.nodes.values_mut() {
            (node.up, node.down) = (Shaper::default(), Shaper::default());
        }
    }

    /// Requeues an IP packet, ignoring the queue size limit. Returns its new departure time.
    pub fn wait_again(&mut self, now: Duration, from: Endpoint, to: Endpoint, bytes: usize) -> Duration {
        let Self { seed, rules, links, nodes, .. } = self;
        let link = links.entry((from, to)).or_insert_with(|| Link::new(*seed, from, to));
        rules.refresh(link, from, to);
        let settings = Settings { queue_bytes: u64::MAX, ..link.settings };
        shape(nodes, link, (from, to), now, Fragments::whole(bytes), settings).unwrap_or(now)
    }

    /// Changes the settings of all links from `from` to `to`. Later changes override earlier ones.
    ///
    /// # Errors
    /// Too many changes are in force.
    pub fn change(&mut self, from: &EndpointSet, to: &EndpointSet, change: &Change) -> Result<(), Error> {
        self.rules.change(from, to, change)
    }

    /// Multiplies all base delays by `factor`, which replaces any earlier factor.
    pub fn scale_delays(&mut self, factor: f64) {
        self.rules.scale_delays(factor);
    }

    /// Undoes all changes, scales and limits.
    pub fn reset(&mut self) {
        self.rules.reset();
        self.nodes.values_mut().for_each(|node| (node.up_rate, node.down_rate) = (None, None));
    }

    /// Cuts all links from `from` to `to`, in that direction only. An endpoint can always reach itself.
    pub fn cut(&mut self, from: &EndpointSet, to: &EndpointSet) {
        self.rules.cut(from, to);
    }

    /// Cuts all links between the two sets, in both directions.
    pub fn partition(&mut self, some: &EndpointSet, others: &EndpointSet) {
        self.cut(some, others);
        self.cut(others, some);
    }

    /// Cuts `ends` off from all other endpoints. Links within the set stay up.
    pub fn isolate(&mut self, ends: &EndpointSet) {
        self.partition(ends, &ends.others());
    }

    /// Restores all cut links.
    pub fn heal(&mut self) {
        self.rules.heal();
    }

    /// Whether the link from `from` to `to` is cut.
    #[must_use]
    pub fn is_cut(&self, from: Endpoint, to: Endpoint) -> bool {
        self.rules.is_cut(from, to)
    }

    /// Drops the packets to and from `end` until it is resumed. The emulator stops real processes instead.
    pub fn pause(&mut self, end: Endpoint) {
        self.nodes.entry(end).or_default().is_paused = true;
    }

    /// Ends a pause.
    pub fn resume(&mut self, end: Endpoint) {
        self.nodes.entry(end).or_default().is_paused = false;
    }

    /// Drops the packets to and from `end` until it is restarted.
    pub fn crash(&mut self, end: Endpoint) {
        self.nodes.entry(end).or_default().is_down = true;
    }

    /// Ends a crash (and a pause).
    pub fn start(&mut self, end: Endpoint) {
        let node = self.nodes.entry(end).or_default();
        (node.is_down, node.is_paused) = (false, false);
    }

    /// Limits an endpoint's total send or receive rate, in bits per second. The queue size is that of each packet's link.
    pub fn limit(&mut self, end: Endpoint, way: Way, rate: Option<u64>) {
        let node = self.nodes.entry(end).or_default();
        match way {
            Way::Up => node.up_rate = rate,
            Way::Down => node.down_rate = rate,
        }
    }

    /// The active changes and faults, as commands that would reproduce them.
    #[must_use]
    pub fn in_force(&self) -> Vec<String> {
        let mut commands = self.rules.in_force();
        for (end, node) in &self.nodes {
            for (way, rate) in [(Way::Up, node.up_rate), (Way::Down, node.down_rate)] {
                if rate.is_some() {
                    commands.push(format!("limit {end} {way}={}", units::show_rate(rate)));
                }
            }
            commands.extend(node.is_paused.then(|| format!("pause {end}")));
            commands.extend(node.is_down.then(|| format!("crash {end}")));
        }
        commands
    }

    /// The counters of each link that has had traffic, keyed by sender and recipient.
    pub fn counts_by_link(&self) -> impl Iterator<Item = ((Endpoint, Endpoint), Counts)> {
        let links = self.links.iter().map(|(ends, link)| (*ends, link.counts));
        links.filter(|(_, counts)| 0 < counts.sent)
    }

    /// The current settings of a link.
    pub fn settings(&mut self, from: Endpoint, to: Endpoint) -> Settings {
        let link = self.links.entry((from, to)).or_insert_with(|| Link::new(self.seed, from, to));
        self.rules.refresh(link, from, to);
        link.settings
    }

    /// The packet counters, summed over all links.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The packet counters of one link.
    #[must_use]
    pub fn counts_of(&self, from: Endpoint, to: Endpoint) -> Counts {
        self.links.get(&(from, to)).map_or_else(Counts::default, |link| link.counts)
    }
}

/// The reason why a packet cannot enter the link, if any: a crash, a pause, a cut or the MTU.
fn block(
    nodes: &BTreeMap<Endpoint, Node>,
    link: &Link,
    (from, to): (Endpoint, Endpoint),
    fragments: Fragments,
) -> Option<Cause> {
    let is = |of: fn(&Node) -> bool| [from, to].iter().any(|end| nodes.get(end).is_some_and(of));
    if is(|node| node.is_down) {
        Some(Cause::Down)
    } else if is(|node| node.is_paused) {
        Some(Cause::Paused)
    } else if link.is_cut {
        Some(Cause::Cut)
    } else {
        (link.settings.mtu < fragments.bytes_each).then_some(Cause::TooLong)
    }
}

/// Passes all fragments through the rate limiters of sender, link and recipient. Returns when the last one departs.
fn shape(
    nodes: &mut BTreeMap<Endpoint, Node>,
    link: &mut Link,
    (from, to): (Endpoint, Endpoint),
    now: Duration,
    fragments: Fragments,
    Settings { rate, queue_bytes, .. }: Settings,
) -> Result<Duration, Cause> {
    let mut left_at = Ok(now);
    for bytes in fragments.sizes() {
        let mut passed = Some(now);
        if let Some(node) = nodes.get_mut(&from) {
            passed = node.up.pass(now, bytes, node.up_rate, queue_bytes);
        }
        passed = passed.and_then(|at| Some(at.max(link.shaper.pass(now, bytes, rate, queue_bytes)?)));
        if let Some((at, node)) = passed.zip(nodes.get_mut(&to)) {
            passed = node.down.pass(now, bytes, node.down_rate, queue_bytes).map(|down| at.max(down));
        }
        left_at = left_at.and_then(|before| passed.map(|at| at.max(before)).ok_or(Cause::QueueFull));
    }
    left_at
}

/// The number and sizes of a datagram's IP fragments.
#[derive(Clone, Copy, Debug)]
struct Fragments {
    count: usize,
    /// The length of all but the last, headers included.
    bytes_each: usize,
    last_bytes: usize,
}

impl Fragments {
    fn whole(bytes: usize) -> Self {
        Self { count: 1, bytes_each: bytes, last_bytes: bytes }
    }

    fn of(payload_bytes: usize, mtu: usize) -> Self {
        // The offset of a fragment is a multiple of eight.
        let room = (mtu - IP_HEADER_BYTES) / 8 * 8;
        let bytes = payload_bytes + UDP_HEADER_BYTES;
        // An unfragmented packet has no offset, so it can use the whole MTU.
        if bytes <= mtu - IP_HEADER_BYTES {
            return Self {
                count: 1,
                bytes_each: bytes + IP_HEADER_BYTES,
                last_bytes: bytes + IP_HEADER_BYTES,
            };
        }
        let count = bytes.div_ceil(room);
        let last_bytes = bytes - (count - 1) * room + IP_HEADER_BYTES;
        Self { count, bytes_each: room + IP_HEADER_BYTES, last_bytes }
    }

    fn sizes(self) -> impl Iterator<Item = usize> {
        (1..=self.count)
            .map(move |number| if number == self.count { self.last_bytes } else { self.bytes_each })
    }
}

/// Applies random corruption and duplication to a packet that was not lost.
fn copies(left_at: Duration, at: Duration, bytes: usize, settings: &Settings, rng: &mut Rng) -> Outcome {
    let is_damaged = rng.chance(settings.corrupt) && bytes != 0;
    let damaged_bit = is_damaged.then(|| rng.index(bytes * 8));
    let copy = rng.chance(settings.duplicate).then(|| {
        let at = at + rng.time(Duration::ZERO, settings.reorder_by);
        Delivery { left_at, at, damaged_bit: None }
    });
    Outcome::Arrives(Delivery { left_at, at, damaged_bit }, copy)
}
