//! Simulated clients: the real retry logic of the client library, driven by scripts or by a random workload.
//!
//! Each logical client has its own address and one request in progress. Retries are the exchange's;
//! beside them a client may send *late retries*: the same bytes from another port to another front end, up
//! to eight seconds later, as networks and impatient users do. A client that *needs its front end*
//! takes replies only from the address it asked, as a connected socket does.

pub(crate) mod batching;

use crate::checks::history::{Action, History, OpId, Seen};
use crate::world::BEGIN;
use crate::world::host::Host;
use batching::Batching;
use std::collections::BTreeMap;
use violet_base::time::{Duration, Instant};
use violet_client::wire::{self, KEY_BYTES_MAX};
use violet_client::{Exchange, Outcome, RetryPolicy, Step, Verdict};
use violet_link::Rng;
use violet_wire::session::SessionId;
use violet_wire::{Format, Key, MessageId, Operation, Request, Status, Value};

/// The port of a client's exchange; late retries leave from others.
const PORT: u16 = 5000;
/// A late retry comes at most this long after the request was first sent: what a server must recognise.
pub const LATE_RETRY_WITHIN: Duration = Duration::from_secs(8);

/// A datagram that a client wants sent.
#[derive(Clone, Debug)]
pub struct ClientDatagram {
    /// The request that it carries, unless a script sent it by hand.
    pub op: Option<OpId>,
    /// To which node.
    pub node: usize,
    /// From which port.
    pub port: u16,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

/// A client's random workload. Probabilities are in parts per million.
#[derive(Clone, Debug)]
pub struct Habits {
    /// The client starts no request from this time on.
    pub until: Instant,
    /// The longest think time between requests.
    pub think: Duration,
    /// The keys that all clients use.
    pub keys: Vec<usize>,
    /// The probability that a request for a shared key is a PUT.
    pub put: u32,
    /// The probability that a shared-key request other than a PUT is a REMOVE. The rest are GETs.
    pub remove: u32,
    /// The probability of each further late retry of a request.
    pub late_retry: u32,
    /// The probability of a PUT to a new private key, which is then read back.
    pub unique: u32,
    /// The probability of a round of wipeouts, on all nodes or on one.
    pub wipe: u32,
    /// Longest value.
    pub value_bytes_max: usize,
}

/// How a client behaves on the wire.
#[derive(Clone, Debug)]
pub struct ClientProfile {
    /// The wire format of its requests.
    pub format: Format,
    /// It takes replies only from the node it asked.
    pub needs_front_end: bool,
    /// Its timeouts and retries.
    pub policy: RetryPolicy,
}

#[derive(Debug)]
struct Running {
    op: OpId,
    exchange: Exchange,
    id: MessageId,
    node: usize,
    answered_by: Option<usize>,
}

#[derive(Debug)]
struct LateRetry {
    at: Instant,
    op: OpId,
    datagram: ClientDatagram,
}

/// A logical client.
#[derive(Debug)]
pub struct Client {
    number: usize,
    profile: ClientProfile,
    habits: Option<Habits>,
    nodes: usize,
    rng: Rng,
    running: Option<Running>,
    late_retries: Vec<LateRetry>,
    /// Mutations by id, with the first answer to each.
    answers: BTreeMap<MessageId, (OpId, Option<Status>)>,
    count: u64,
    idle_until: Instant,
    next_at: Instant,
    wakes_at: Instant,
    /// The key to read next, after a PUT.
    curious: Option<usize>,
    /// What decides which requests go in batches, if any do.
    batches: Option<Batching>,
    /// Its session, if it uses session IDs.
    session: Option<u64>,
    /// Nodes still to be wiped in this round.
    wiping: Vec<usize>,
    wipe_round: u64,
    /// The last datagram it sent for a request, for repeating it by hand.
    pub last_sent: Option<Vec<u8>>,
    /// The last reply that was no answer to its running request: the node, and what it says.
    pub stray: Option<(usize, String)>,
    /// The last reply of any kind.
    pub last_heard: Option<Vec<u8>>,
}

impl Client {
    /// A client that asks `nodes` nodes.
    #[must_use]
    pub fn new(
        number: usize,
        nodes: usize,
        profile: ClientProfile,
        habits: Option<Habits>,
        seed: u64,
    ) -> Self {
        Self {
            number,
            profile,
            habits,
            nodes,
            rng: Rng::of_part(seed, "client", number as u64),
            running: None,
            late_retries: Vec::new(),
            answers: BTreeMap::new(),
            count: 0,
            idle_until: BEGIN,
            next_at: Instant::FAR,
            wakes_at: Instant::ZERO,
            curious: None,
            batches: None,
            session: None,
            wiping: Vec::new(),
            wipe_round: 0,
            last_sent: None,
            stray: None,
            last_heard: None,
        }
    }

    /// From now on it sends many of its requests in batches.
    #[must_use]
    pub fn in_batches(mut self, seed: u64) -> Self {
        self.batches = Some(Batching::new(seed, self.number));
        self
    }

    /// Whether it can receive a reply that comes from another node than the one it asked. Otherwise it takes a retry until
    /// that node proxies replies.
    #[must_use]
    pub fn gets_every_reply(&self) -> bool {
        !self.profile.needs_front_end || 1 < self.profile.policy.waits.len()
    }

    /// Makes it use session IDs.
    #[must_use]
    pub fn in_session(mut self) -> Self {
        self.session = Some(self.rng.roll());
        self
    }

    /// Whether it has no request in progress and no late retry pending.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.running.is_none() && self.late_retries.is_empty()
    }

    /// Starts a request; the next turn sends it.
    pub fn begin(
        &mut self,
        now: Instant,
        key: usize,
        action: Action,
        node: usize,
        history: &mut History,
    ) -> OpId {
        self.count += 1;
        let id = self.draw_id();
        let op = history.begin(self.number, key, action, node, now);
        history.ops[op].is_in_session = self.session.is_some();
        let key = history.keys.get(key).copied();
        let key = key.unwrap_or_else(|| Key::parse(b"none").expect("it is short enough"));
        let action = &history.ops[op].action;
        let operation = match action {
            Action::Put { value, version } => {
                Operation::Put { key, value: Value { bytes: value, version: *version } }
            }
            Action::Get => Operation::Get { key },
            Action::Remove => Operation::Remove { key },
            Action::Wipe { .. } => Operation::Wipeout,
        };
        let request = Request { format: self.profile.format, id, operation };
        let exchange = Exchange::new(&request, &self.profile.policy);
        let exchange = if self.session.is_some() { exchange.keeping_id() } else { exchange };
        if *action != Action::Get {
            self.answers.insert(id, (op, None));
        }
        self.running = Some(Running { op, exchange, id, node, answered_by: None });
        op
    }

    fn draw_id(&mut self) -> MessageId {
        if let Some(session) = self.session {
            return SessionId { session, sequence: self.count as u32, lag: self.rng.below(3) as u16 }
                .encode();
        }
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.rng.roll().to_be_bytes());
        bytes[8..].copy_from_slice(&((self.number as u64) << 32 | self.count).to_be_bytes());
        // No raw request may look like an envelope.
        bytes[0] |= 0x80;
        MessageId(bytes)
    }

    /// Runs the client: sends due datagrams, records a finished request, and starts the next one.
    pub fn act(
        &mut self,
        now: Instant,
        history: &mut History,
        hosts: &[Host],
        datagrams: &mut Vec<ClientDatagram>,
    ) {
        loop {
            self.send_late_retries(now, history, datagrams);
            let next_retry = self.late_retries.iter().map(|retry| retry.at).min().unwrap_or(Instant::FAR);
            let Some(running) = &mut self.running else {
                let next = self.start_something(now, history, hosts);
                if next == now {
                    continue;
                }
                self.next_at = next.min(next_retry);
                return;
            };
            match running.exchange.poll(now.since(BEGIN)) {
                Step::Send => self.send(now, history, hosts, datagrams),
                Step::WaitUntil(time) => {
                    self.next_at = (BEGIN + time).min(next_retry);
                    return;
                }
                Step::Done => self.end(now, history, hosts),
            }
        }
    }

    /// Schedules the client's next wake-up and returns its time. `None` if no new wake-up is needed.
    pub fn plan_wake(&mut self, now: Instant) -> Option<Instant> {
        if self.next_at == Instant::FAR || (now < self.wakes_at && self.wakes_at <= self.next_at) {
            return None;
        }
        self.wakes_at = self.next_at;
        Some(self.next_at)
    }

    fn send(
        &mut self,
        now: Instant,
        history: &mut History,
        hosts: &[Host],
        datagrams: &mut Vec<ClientDatagram>,
    ) {
        const ASK_ANOTHER: u32 = 300_000;
        let Some(running) = &mut self.running else { return };
        let is_first = running.exchange.attempts() == 1;
        // A wipe-out is for one node.
        let is_wipe = matches!(history.ops[running.op].action, Action::Wipe { .. });
        let may_ask_another = !self.profile.needs_front_end && self.habits.is_some() && !is_wipe;
        if !is_first && may_ask_another && self.rng.chance(ASK_ANOTHER) {
            running.node = pick(&mut self.rng, hosts);
        }
        if running.id != running.exchange.id() {
            // Refused for overload, the request starts over as another one. Late retries of the old one must not run late.
            let op = running.op;
            self.late_retries.retain(|retry| retry.op != op);
            history.ops[op].abandon_id();
            running.id = running.exchange.id();
            if history.ops[op].action != Action::Get {
                self.answers.insert(running.id, (op, None));
            }
        }
        history.ops[running.op].last_sent = now;
        let bytes = running.exchange.datagram().to_vec();
        history.note_request(running.op, &bytes);
        history.ops[running.op].front_ends.insert(running.node);
        history.note_reachable(running.op, now, hosts);
        self.last_sent = Some(bytes.clone());
        let (op, node) = (Some(running.op), running.node);
        let wrapped = match self.batches.as_mut().filter(|_| !is_wipe) {
            Some(batches) => batches.wrap(self.profile.format, bytes, node, hosts),
            None => vec![bytes],
        };
        // The pieces of a batch are one copy of the request.
        let pieces = wrapped.into_iter().enumerate();
        datagrams.extend(pieces.map(|(index, bytes)| ClientDatagram {
            op: op.filter(|_| index == 0),
            node,
            port: PORT,
            bytes,
        }));
        if is_first && !is_wipe {
            self.plan_late_retries(now, hosts);
        }
    }

    fn plan_late_retries(&mut self, now: Instant, hosts: &[Host]) {
        const SHORTLY: Duration = Duration::from_millis(60);
        let (Some(habits), Some(running)) = (&self.habits, &self.running) else { return };
        while self.rng.chance(habits.late_retry) {
            let within = if self.rng.chance(600_000) { SHORTLY } else { LATE_RETRY_WITHIN };
            let datagram = ClientDatagram {
                op: Some(running.op),
                node: pick(&mut self.rng, hosts),
                port: PORT + 1 + self.rng.below(3) as u16,
                bytes: running.exchange.datagram().to_vec(),
            };
            let at = now + self.rng.time(Duration::ZERO, within);
            self.late_retries.push(LateRetry { at, op: running.op, datagram });
        }
    }

    fn send_late_retries(
        &mut self,
        now: Instant,
        history: &mut History,
        datagrams: &mut Vec<ClientDatagram>,
    ) {
        let due = |retry: &mut LateRetry| retry.at <= now;
        for retry in self.late_retries.extract_if(.., due) {
            let op = &mut history.ops[retry.op];
            op.last_sent = op.last_sent.max(now);
            if op.returned.is_none() {
                op.front_ends.insert(retry.datagram.node);
            }
            datagrams.push(retry.datagram);
        }
    }

    /// Handles a datagram from a node. Returns `true` if it answers the current request, so that the client must run.
    pub fn on_datagram(
        &mut self,
        now: Instant,
        node: usize,
        port: u16,
        bytes: &[u8],
        history: &mut History,
    ) -> bool {
        if let Some(replies) = self.batches.as_mut().and_then(|it| it.replies(self.profile.format, bytes)) {
            let mut is_answer = false;
            for reply in replies {
                is_answer |= self.hear(now, node, port, &reply, history);
            }
            return is_answer;
        }
        self.hear(now, node, port, bytes, history)
    }

    fn hear(&mut self, now: Instant, node: usize, port: u16, bytes: &[u8], history: &mut History) -> bool {
        self.last_heard = Some(bytes.to_vec());
        self.compare(node, bytes, history);
        let Some(running) = &mut self.running else { return false };
        if port != PORT || (self.profile.needs_front_end && node != running.node) {
            return false;
        }
        let is_answer = running.exchange.on_datagram(now.since(BEGIN), bytes) == Verdict::Accepted;
        if is_answer {
            running.answered_by = Some(node);
        }
        is_answer
    }

    /// Records a conflict in the history if two final replies to one mutation differ in status.
    fn compare(&mut self, node: usize, bytes: &[u8], history: &mut History) {
        const PUT: u32 = 1;
        const GET: u32 = 2;
        let decode = |command| wire::decode_response(self.profile.format, command, bytes);
        let Ok(response) = decode(GET).or_else(|_| decode(PUT)) else { return };
        let said = response.value.filter(|value| !value.bytes.is_empty()).map_or_else(
            || response.status.to_string(),
            |value| value.bytes[..value.bytes.len().min(40)].escape_ascii().to_string(),
        );
        self.stray = Some((node, said));
        let Some((op, first)) = self.answers.get_mut(&response.id) else { return };
        if history.is_strict && response.status == Status::Overload {
            history.shed_mutations.insert(*op);
        }
        let is_final = matches!(response.status, Status::Success | Status::NoSuchKey)
            || (history.is_strict && response.status == Status::OutOfSpace);
        if !is_final {
            return;
        }
        match first {
            None => *first = Some(response.status),
            Some(first) if *first == response.status => {}
            Some(first) => {
                let line = format!("op {op}: answered '{first}', then n{node} said '{}'", response.status);
                history.conflicting_replies.insert(*op, line);
                history.ops[*op].missed_by = (response.status == Status::NoSuchKey).then_some(node);
            }
        }
    }

    fn end(&mut self, now: Instant, history: &mut History, hosts: &[Host]) {
        let Some(running) = self.running.take() else { return };
        let op = &history.ops[running.op];
        let seen = match running.exchange.outcome() {
            Some(Outcome::Answered(reply)) => match (reply.status, &op.action) {
                (Status::Success, Action::Get) => {
                    let bytes = reply.value.unwrap_or_default();
                    let version = (self.profile.format == Format::Protobuf).then_some(reply.version);
                    history.writer_of(op.key, &bytes, version)
                }
                (Status::Success, _) => Seen::Done,
                (Status::NoSuchKey, _) => Seen::Missing,
                (status, _) => Seen::Refused(status),
            },
            Some(Outcome::TimedOut | Outcome::Overloaded) | None => Seen::Nothing,
        };
        history.finish(running.op, now, seen, running.answered_by, hosts);
        if let Some(habits) = &self.habits {
            self.idle_until = now + self.rng.time(Duration::ZERO, habits.think);
        }
    }

    /// Starts the next request of the random workload if it is due. Returns when the client must run next.
    fn start_something(&mut self, now: Instant, history: &mut History, hosts: &[Host]) -> Instant {
        let Some(habits) = &self.habits else { return Instant::FAR };
        if habits.until <= now {
            return Instant::FAR;
        }
        if now < self.idle_until {
            return self.idle_until;
        }
        let node = pick(&mut self.rng, hosts);
        if let Some(node) = self.wiping.pop() {
            let action = Action::Wipe { round: self.wipe_round };
            self.begin(now, usize::MAX, action, node, history);
            return now;
        }
        if let Some(key) = self.curious.take() {
            self.begin(now, key, Action::Get, node, history);
            return now;
        }
        let (key, action) = self.choose(history);
        if let Action::Wipe { .. } = action {
            // All nodes or a single one.
            self.wiping = if self.count.is_multiple_of(2) { (0..self.nodes).collect() } else { vec![node] };
            self.wipe_round = (self.number as u64) << 32 | self.count;
            return now;
        }
        let node =
            self.batches.as_mut().map_or(node, |batches| batches.route(&history.keys[key], node, hosts));
        self.begin(now, key, action, node, history);
        now
    }

    fn choose(&mut self, history: &mut History) -> (usize, Action) {
        const READ_BACK: u32 = 300_000;
        let Some(habits) = &self.habits else { return (0, Action::Get) };
        if self.rng.chance(habits.wipe) {
            return (usize::MAX, Action::Wipe { round: 0 });
        }
        let hot = habits.keys[self.rng.index(habits.keys.len())];
        if self.rng.chance(habits.unique) {
            let key = history.key(key_of(&format!("own {}.{}", self.number, self.count)));
            self.curious = Some(key);
            return (key, self.new_value());
        }
        if self.rng.chance(habits.put) {
            self.curious = self.rng.chance(READ_BACK).then_some(hot);
            return (hot, self.new_value());
        }
        let action = if self.rng.chance(habits.remove) { Action::Remove } else { Action::Get };
        (hot, action)
    }

    fn new_value(&mut self) -> Action {
        let max = self.habits.as_ref().map_or(0, |habits| habits.value_bytes_max) as u64;
        let mut value = format!("value {}.{} ", self.number, self.count).into_bytes();
        // Most values are small.
        let bytes = self.rng.below(max + 1) * self.rng.below(max + 1) / (max + 1);
        let start = value.len() as u64 + self.count;
        value.extend((0..bytes).map(|at| b'a' + ((at + start) % 26) as u8));
        let version = match self.profile.format {
            Format::Raw => 0,
            Format::Protobuf => self.rng.roll() as i32,
        };
        Action::Put { value, version }
    }
}

/// A node to ask. Machines that were never part of the cluster or have left it are on no client's list.
fn pick(rng: &mut Rng, hosts: &[Host]) -> usize {
    const TRIES_MAX: usize = 8;
    let mut node = rng.index(hosts.len());
    for _ in 0..TRIES_MAX {
        if 0 < hosts[node].boots && !hosts[node].is_gone && !hosts[node].is_foreign {
            break;
        }
        node = rng.index(hosts.len());
    }
    if hosts[node].is_foreign { 0 } else { node }
}

/// Pads `name` with zeros to the length of a raw key, so that it is the same key in both wire formats.
///
/// # Panics
/// When the name is too long for a key.
#[must_use]
pub fn key_of(name: &str) -> Key {
    let mut bytes = [0; KEY_BYTES_MAX];
    bytes[..name.len()].copy_from_slice(name.as_bytes());
    Key::parse(&bytes).expect("it has the length of a raw key")
}
