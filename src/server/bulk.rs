//! The bulk transport: a non-blocking TCP event loop on the node's port, for partition transfer and anti-entropy.
//! Invariant: no connection blocks the thread.
//!
//! One thread, `v-bulk`, owns the listening socket and all connections. [`answering`] is the server side and [`asking`]
//! the client side. A connection is a [`pipe`] with its protocol state ([`violet_base::peer::bulk`]), its current step, and a
//! deadline for that step. The controller puts its requests in a bounded channel, and takes their outcomes from another
//! ([`BulkLine`]); while that is full, no more responses are read. Incoming requests run on this thread, in
//! [`BulkPlane::answer`], which is off the request path and may be slow.
//!
//! A member that does not read its response, or sends slowly, stalls only itself, and only until its deadline. An idle
//! connection keeps no buffers. An unauthenticated one holds the memory of one TLS handshake, until another displaces it.
//!
//! Requests travel only over TLS. A connection that carries frames has none, since they are encrypted. It is authenticated here,
//! and then moves to the thread of the [`streams`].
//!
//! Deliberately not here: retries (the control plane knows whether they make sense), and the meaning of requests.

mod answering;
mod asking;
mod node_plane;
mod pipe;
mod streams;
#[cfg(test)]
mod tests;

use crate::net::acceptor::unproven::SourcePriority;
use crate::net::acceptor::{ACCEPTS_A_ROUND_MAX, Acceptor};
use crate::system::clock::Clock;
use answering::Answering;
use asking::Asking;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
pub(super) use node_plane::NodePlane;
use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
pub(super) use streams::Streams;
use violet_base::ids::{Generation, MemberId};
use violet_base::metrics::{Metric, Sheet};
use violet_base::peer::bulk::BulkKey;
use violet_base::time::{Duration, Instant};
use violet_core::outbox::BulkAsk;
use violet_core::requests::access::Credential;
use violet_wire::Refusal;

/// The capacity of the request channel from the controller.
const ASKS_PASSED_ON_MAX: usize = 128;
/// The capacity of the outcome channel to the controller. Each outcome may be as large as a frame.
const OUTCOMES_PASSED_ON_MAX: usize = 16;
/// The longest poll timeout. Correctness does not depend on it.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The buffer for hellos, frame headers and one TLS record. The bodies of a frame stream are read in place.
const SCRATCH_BYTES: usize = 16 * 1024;
const WAKER: Token = Token(0);
const LISTENER: Token = Token(1);
const CONNECTIONS_FROM: usize = 2;

/// The handler behind the transport: the node, or a test double.
pub(super) trait BulkPlane: Send + Sync + 'static {
    /// Whether this ID may send requests, as another member or a client program.
    fn is_member(&self, id: MemberId) -> bool;
    /// Whether a credential admits a connection from this address, and permits a request.
    fn admit(&self, source: IpAddr, credential: Credential, request: Option<&[u8]>) -> Result<(), Refusal>;
    /// The priority of an unauthenticated connection, judged by its source address.
    fn priority(&self, _source: IpAddr) -> SourcePriority {
        SourcePriority::Client
    }
    /// A connection was closed for a cause that its operator should know.
    fn on_refused(&self, _from: SocketAddr, _cause: &'static str) {}
    /// A member has answered a request of this node.
    fn on_response(&self, _from: MemberId) {}
    /// Takes over a connection that has begun as a client stream.
    fn on_client_stream(&self, _stream: TcpStream) {}
    /// Takes over a member's connection that carries frames.
    fn on_frame_stream(&self, _from: MemberId, _pipe: pipe::Pipe) {}
    /// Appends the response to a request. Returns `false` if the request is malformed.
    fn answer(&self, from: MemberId, request: &[u8], response: &mut Vec<u8>) -> bool;
    /// If the response just made must wait for an fsync, requests one and returns the log offset that it must cover.
    fn begin_commit(&self, from: MemberId, request: &[u8]) -> Option<u64>;
    /// Whether the log is fsynced up to an offset.
    fn is_durable(&self, offset: u64) -> bool;
}

/// The timeouts of a bulk connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    /// The TCP connect timeout.
    pub(super) connect: Duration,
    /// The timeout for the hello and the proof of the key.
    pub(super) handshake: Duration,
    /// The timeout for sending or receiving a frame, from its first byte, and for a response to begin.
    pub(super) transfer: Duration,
    /// How long the server side waits for the next request. The client side closes earlier, so that no request races with
    /// the server's close.
    pub(super) idle: Duration,
}

impl Default for Times {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(2),
            handshake: Duration::from_secs(2),
            transfer: Duration::from_secs(10),
            idle: Duration::from_secs(30),
        }
    }
}

/// This node's identity towards others.
pub(super) struct Identity {
    pub(super) me: MemberId,
    /// The ID that derives from its address, which is all that clients know.
    pub(super) alias: MemberId,
    /// Its connections leave from this IP address, unless it is a wildcard.
    pub(super) listen: SocketAddr,
    pub(super) generation: Generation,
    /// The key for a new connection. It changes if the node corrects its founding replica count.
    pub(super) key: Box<dyn Fn() -> BulkKey + Send>,
}

/// The result of a request: its response, or `None` if it failed.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) ticket: u64,
    pub(super) response: Option<Vec<u8>>,
}

/// The controller's handle for sending bulk requests and collecting their outcomes.
#[derive(Debug)]
pub(super) struct BulkLine {
    asks: flume::Sender<BulkAsk>,
    outcomes: flume::Receiver<Outcome>,
    waker: Arc<Waker>,
}

impl BulkLine {
    /// Hands a request over; gives it back when too many are waiting.
    pub(super) fn ask(&self, ask: BulkAsk) -> Result<(), BulkAsk> {
        self.asks.try_send(ask).map_err(flume::TrySendError::into_inner)?;
        self.wake();
        Ok(())
    }

    /// Takes the waiting outcomes, up to the channel's capacity. Outcomes that arrive meanwhile wake the controller
    /// again.
    pub(super) fn outcomes(&self) -> Vec<Outcome> {
        let outcomes: Vec<_> = self.outcomes.try_iter().take(OUTCOMES_PASSED_ON_MAX).collect();
        if !outcomes.is_empty() {
            // The thread may have stopped reading because this channel was full.
            self.wake();
        }
        outcomes
    }

    fn wake(&self) {
        // A failed wake-up only delays things until the thread's sleep is over.
        let _ = self.waker.wake();
    }
}

/// The running thread of the bulk transport, or that of the streams.
#[derive(Debug)]
pub(super) struct Bulk {
    stop: Arc<AtomicBool>,
    waker: Arc<Waker>,
    thread: JoinHandle<()>,
}

impl Bulk {
    /// Stops and joins the thread. Requests in flight get no outcome.
    pub(super) fn stop(self) {
        self.stop.store(true, Ordering::Release);
        // A failed wake-up only delays the end until the thread's sleep is over.
        let _ = self.waker.wake();
        super::join(self.thread);
    }
}

/// The arguments of [`start`].
pub(super) struct Parts<P> {
    pub(super) acceptor: Acceptor,
    pub(super) plane: Arc<P>,
    pub(super) identity: Identity,
    pub(super) clock: Clock,
    pub(super) sheet: Arc<Sheet>,
    pub(super) times: Times,
    pub(super) controller: Arc<Waker>,
}

/// Starts the thread.
pub(super) fn start<P: BulkPlane>(parts: Parts<P>) -> io::Result<(Bulk, BulkLine)> {
    let Parts { mut acceptor, plane, identity, clock, sheet, times, controller } = parts;
    let poll = Poll::new()?;
    let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
    poll.registry().register(&mut acceptor.listener, LISTENER, Interest::READABLE)?;
    let (asks, asks_end) = flume::bounded(ASKS_PASSED_ON_MAX);
    let (outcomes, outcomes_end) = flume::bounded(OUTCOMES_PASSED_ON_MAX);
    let stop = Arc::new(AtomicBool::new(false));
    let tools = Tools::new(&poll, identity, clock, sheet, times)?;
    let thread = BulkThread {
        stop: Arc::clone(&stop),
        poll,
        acceptor,
        asks: asks_end,
        answering: Answering::new(Arc::clone(&plane)),
        plane,
        asking: Asking::new(outcomes, controller),
        tools,
    };
    let thread = super::spawn("v-bulk".into(), move || thread.run())?;
    let line = BulkLine { asks, outcomes: outcomes_end, waker: Arc::clone(&waker) };
    Ok((Bulk { stop, waker, thread }, line))
}

/// The state that all connections of one thread share, inbound and outbound.
struct Tools {
    registry: Registry,
    clock: Clock,
    sheet: Arc<Sheet>,
    times: Times,
    identity: Identity,
    scratch: Box<[u8]>,
    /// The connections that are due for a turn, with or without a poll event.
    ready: VecDeque<Token>,
    /// The last token issued. Tokens are never reused, so a late event cannot reach a new connection.
    tokens_given: usize,
}

impl Tools {
    fn new(
        poll: &Poll,
        identity: Identity,
        clock: Clock,
        sheet: Arc<Sheet>,
        times: Times,
    ) -> io::Result<Self> {
        let (registry, scratch) = (poll.registry().try_clone()?, vec![0; SCRATCH_BYTES].into());
        Ok(Self {
            registry,
            clock,
            sheet,
            times,
            identity,
            scratch,
            ready: VecDeque::new(),
            tokens_given: CONNECTIONS_FROM,
        })
    }

    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn count(&self, metric: Metric, amount: usize) {
        self.sheet.add(metric, amount as u64);
    }

    fn new_token(&mut self) -> Token {
        self.tokens_given += 1;
        Token(self.tokens_given)
    }
}

/// Whether a connection can go on at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The connection must wait for an event.
    Waits,
    /// The connection may have more work, but yields to the others.
    MayGoOn,
}

/// Why a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The other side has hung up, or it was idle for long.
    Closed,
    /// It is the stream of a client.
    ClientStream,
    /// It is the stream of a member, which has authenticated.
    FrameStream(MemberId),
    /// Authentication failed, the data was altered in transit, or a response was unsolicited.
    Forged,
    /// Its TLS handshake named a key that this side does not have.
    WrongKey,
    /// It has no TLS, and is no frame stream.
    Plaintext,
    /// A backup key does not permit its request.
    Forbidden,
    /// It has only a backup key, and is outside `allow-clients`.
    NotAllowed,
    /// It had not authenticated when another connection needed its place.
    Displaced,
    /// It has not authenticated in time.
    Unproven,
    /// Too long a frame.
    TooLarge,
    /// The sender has a valid key, but is not a member.
    Unknown,
    /// The sender has too many connections.
    Full,
    /// A request or frame was invalid.
    Malformed,
    /// A step missed its deadline.
    TimedOut,
    /// The request handler panicked.
    Panicked,
}

impl End {
    fn metric(self) -> Option<Metric> {
        match self {
            Self::Closed | Self::ClientStream | Self::FrameStream(_) => None,
            Self::Forged | Self::WrongKey => Some(Metric::BulkForged),
            Self::Plaintext => Some(Metric::BulkPlaintext),
            Self::Forbidden | Self::NotAllowed => Some(Metric::RefusedPrivilege),
            Self::TooLarge => Some(Metric::BulkTooLarge),
            Self::Unknown => Some(Metric::BulkRefusedUnknown),
            Self::Full | Self::Displaced => Some(Metric::BulkRefusedFull),
            Self::Malformed => Some(Metric::BulkMalformed),
            Self::TimedOut | Self::Unproven => Some(Metric::BulkTimedOut),
            Self::Panicked => Some(Metric::Panics),
        }
    }

    /// The reason to log, if the operator should know it.
    fn cause(self) -> Option<&'static str> {
        match self {
            Self::WrongKey => Some("it has the wrong cluster key or backup key"),
            Self::Plaintext => {
                Some("it is not encrypted; upgrade its program, or remove peer-encryption=accept there")
            }
            Self::Forbidden => Some("a backup key cannot write or administer"),
            Self::NotAllowed => Some("its address is not in allow-clients"),
            Self::Displaced => Some("it had not authenticated, and a newer connection needed its place"),
            Self::Unproven => Some("it did not authenticate in time"),
            _ => None,
        }
    }

    fn count(self, tools: &Tools) {
        if let Some(metric) = self.metric() {
            tools.count(metric, 1);
        }
    }
}

/// The thread's state.
struct BulkThread<P> {
    stop: Arc<AtomicBool>,
    poll: Poll,
    acceptor: Acceptor,
    asks: flume::Receiver<BulkAsk>,
    plane: Arc<P>,
    answering: Answering<P>,
    asking: Asking,
    tools: Tools,
}

impl<P: BulkPlane> BulkThread<P> {
    /// # Errors
    /// When the system cannot poll.
    fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(128);
        while !self.stop.load(Ordering::Acquire) {
            self.sleep(&mut events)?;
            self.accept();
            self.asking.deliver(&mut self.tools);
            self.take_asks();
            self.answering.release_durable(&mut self.tools);
            self.drive_ready();
            self.answering.expire(&mut self.tools);
            self.asking.expire(&mut self.tools);
            self.asking.open_waiting(&mut self.tools);
        }
        Ok(())
    }

    fn sleep(&mut self, events: &mut Events) -> io::Result<()> {
        let now = self.tools.now();
        let has_asks = self.asking.takes_more() && !self.asks.is_empty();
        let has_work = has_asks || !self.tools.ready.is_empty();
        let deadline =
            self.answering.next_deadline(now).min(self.asking.next_deadline()).min(self.acceptor.deadline());
        let time = if has_work { Duration::ZERO } else { deadline.since(now).min(SLEEP_MAX) };
        match self.poll.poll(events, Some(time)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            Err(_) | Ok(()) => {}
        }
        for event in events.iter() {
            match event.token() {
                WAKER => {}
                LISTENER => self.acceptor.on_ready(),
                token => self.tools.ready.push_back(token),
            }
        }
        Ok(())
    }

    fn accept(&mut self) {
        for _ in 0..ACCEPTS_A_ROUND_MAX {
            let Some((stream, from)) = self.acceptor.accept(self.tools.now()) else { return };
            self.answering.accept(stream, from, &mut self.tools);
        }
    }

    fn take_asks(&mut self) {
        for _ in 0..ASKS_PASSED_ON_MAX {
            if !self.asking.takes_more() {
                return;
            }
            let Ok(ask) = self.asks.try_recv() else { return };
            if ask.member == self.tools.identity.me {
                // A recovering node reads its own disk like any other backup's.
                self.asking.conclude(ask.ticket, self.answering.answer_own(&ask), &self.tools);
            } else {
                self.asking.ask(ask, &mut self.tools);
            }
        }
    }

    /// Each connection that can go on gets one turn.
    fn drive_ready(&mut self) {
        for _ in 0..self.tools.ready.len() {
            let Some(token) = self.tools.ready.pop_front() else { break };
            self.answering.drive(token, &mut self.tools);
            if let Some(from) = self.asking.drive(token, &mut self.tools) {
                self.plane.on_response(from);
            }
        }
    }
}
