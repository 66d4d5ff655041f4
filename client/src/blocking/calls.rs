//! Runs any number of exchanges at once, over one socket for each address family.
//!
//! A [`Call`] is one exchange with a named server. [`Sockets::run`] sends what is due, waits for the next datagram or the next
//! deadline, and ends when all calls have. Replies find their call by the message id alone, because any member may answer.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::Error;
use crate::cookies::{Cookies, Evidence, Reaction, Refusals};
use crate::exchange::{Exchange, Outcome, Reply, Step, Verdict};
use crate::servers::ServerList;
use crate::udp::{SILENT_ATTEMPTS_MAX, is_filtered, is_too_large, is_transient, open, too_large, unsent};
use crate::wire::DATAGRAM_BYTES_MAX;
use crate::wire::access::RefusalReply;

/// The shortest socket timeout; zero would disable it.
const RECEIVE_WAIT_MIN: Duration = Duration::from_millis(1);

/// One exchange with one server.
#[derive(Debug)]
pub(super) struct Call {
    server: SocketAddr,
    pub(super) exchange: Exchange,
    refusals: Refusals,
    /// When the first datagram went out.
    begun: Option<Instant>,
    /// The time from the first datagram to the reply, if there is one.
    pub(super) took: Option<Duration>,
    /// Why nothing more can be sent.
    failure: Option<io::Error>,
    /// The send error of the last attempt. It does not end the call, because the next attempt may succeed.
    unsent: Option<io::Error>,
}

impl Call {
    pub(super) fn new(server: SocketAddr, exchange: Exchange) -> Self {
        let refusals = Refusals::default();
        Self { server, exchange, refusals, begun: None, took: None, failure: None, unsent: None }
    }

    /// Sends what is due and returns when something is due next; `None` when this call is over.
    fn advance(&mut self, now: Duration, sender: &mut Sender<'_>) -> Option<Duration> {
        while self.failure.is_none() {
            match self.exchange.poll(now) {
                Step::WaitUntil(time) => return Some(time),
                Step::Done => return None,
                Step::Send => self.attempt(now, sender),
            }
        }
        None
    }

    fn attempt(&mut self, now: Duration, sender: &mut Sender<'_>) {
        self.begun.get_or_insert_with(Instant::now);
        match self.send(now, sender) {
            Ok(_) => self.unsent = None,
            // Treat a transient send error as packet loss, which retries repair.
            Err(error) if is_transient(&error) => self.unsent = None,
            Err(error) if is_too_large(&error) => {
                self.failure = Some(too_large(self.exchange.datagram().len()))
            }
            Err(error) if is_filtered(&error) => self.unsent = Some(error),
            Err(error) => self.failure = Some(error),
        }
    }

    fn send(&mut self, now: Duration, sender: &mut Sender<'_>) -> io::Result<usize> {
        self.refusals.on_sent(sender.cookies.needs_hello(now, self.server));
        sender.send(now, self.server, self.exchange.datagram())
    }

    /// Handles a refusal of this call that is not its result. Returns whether the datagram is one.
    fn on_refusal(
        &mut self,
        now: Duration,
        (bytes, evidence): (&[u8], Evidence),
        sender: &mut Sender<'_>,
    ) -> bool {
        let reply = RefusalReply::decode(self.exchange.format(), bytes);
        let Some(reply) =
            reply.filter(|reply| reply.id == self.exchange.id() && self.exchange.outcome().is_none())
        else {
            return false;
        };
        let refused = sender.cookies.on_refusal(now, self.server, &reply, evidence);
        let reaction = self.refusals.react(refused, self.exchange.is_write(), self.exchange.attempts());
        if reaction == Reaction::Resend && self.exchange.may_send(now) {
            // The next attempt reports a lasting error.
            let _ = self.send(now, sender);
        }
        reaction != Reaction::Fail
    }

    /// Handles a datagram. Returns whether it is the reply to this call.
    fn on_datagram(&mut self, now: Duration, bytes: &[u8]) -> bool {
        let is_answer = self.exchange.on_datagram(now, bytes) == Verdict::Accepted;
        if is_answer {
            self.took = self.begun.map(|begun| begun.elapsed());
        }
        is_answer
    }

    /// Ends a call that has no outcome because its socket failed.
    fn fail(&mut self, error: &io::Error) {
        if self.failure.is_none() && self.exchange.outcome().is_none() {
            self.failure = Some(io::Error::new(error.kind(), error.to_string()));
        }
    }

    pub(super) fn into_result(self) -> Result<Reply, Error> {
        let server = self.server;
        if let Some(source) = self.failure {
            return Err(Error::Io { server, source });
        }
        match self.exchange.outcome() {
            Some(Outcome::Answered(reply)) => Ok(reply),
            Some(Outcome::Overloaded) => Err(Error::Overloaded(server)),
            Some(Outcome::TimedOut) | None => match self.unsent {
                Some(error) => Err(Error::Io { server, source: unsent(&error) }),
                None => Err(Error::TimedOut { server, attempts: self.exchange.attempts() }),
            },
        }
    }
}

/// A socket that encrypts requests, or seals them for the servers that ask for it.
struct Sender<'a> {
    socket: &'a UdpSocket,
    cookies: &'a mut Cookies,
}

impl Sender<'_> {
    fn send(&mut self, now: Duration, to: SocketAddr, request: &[u8]) -> io::Result<usize> {
        if !self.cookies.seals(now, to) {
            return self.socket.send_to(request, to);
        }
        let keys = self.cookies.keys();
        keys.check().map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))?;
        let mut sealed = Vec::with_capacity(keys.overhead_bytes() + request.len());
        self.cookies.seal(now, to, request, &mut sealed);
        self.socket.send_to(&sealed, to)
    }
}

/// The sockets of a client, one per address family, opened when needed and kept.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) started: Instant,
    pub(super) cookies: Cookies,
    /// If set, all calls end this long after the first reply.
    pub(super) grace: Option<Duration>,
    /// When the current call of the client must end, measured from `started`.
    pub(super) deadline: Option<Duration>,
    /// The client's list, if it has host names.
    pub(super) list: Option<ServerList>,
    /// The number of consecutive attempts without any reply.
    silent_attempts: u32,
    ipv4: Option<UdpSocket>,
    ipv6: Option<UdpSocket>,
    buffer: Vec<u8>,
    /// The last decrypted reply.
    plaintext: Vec<u8>,
}

impl Sockets {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            cookies: Cookies::default(),
            grace: None,
            deadline: None,
            list: None,
            silent_attempts: 0,
            ipv4: None,
            ipv6: None,
            buffer: vec![0; DATAGRAM_BYTES_MAX],
            plaintext: Vec::new(),
        }
    }

    /// Closes the sockets; the next call opens new ones.
    pub(super) fn close(&mut self) {
        (self.ipv4, self.ipv6, self.silent_attempts) = (None, None, 0);
    }

    /// Runs calls to their ends: those to IPv4 servers all at once, then those to IPv6 servers.
    pub(super) fn run(&mut self, calls: &mut [Call]) {
        // An exchange keeps its port, by which a course server may recognize its retries.
        if SILENT_ATTEMPTS_MAX <= self.silent_attempts {
            self.close();
        }
        let (mut ipv4, mut ipv6): (Vec<&mut Call>, Vec<&mut Call>) =
            calls.iter_mut().partition(|call| call.server.is_ipv4());
        for calls in [&mut ipv4, &mut ipv6] {
            if let Err(error) = self.run_family(calls) {
                calls.iter_mut().for_each(|call| call.fail(&error));
            }
        }
        self.silent_attempts = match calls.iter().any(|call| call.took.is_some()) {
            true => 0,
            false => {
                self.silent_attempts + calls.iter().map(|call| call.exchange.attempts()).max().unwrap_or(0)
            }
        };
        match &mut self.list {
            Some(list) if calls.iter().any(|call| call.took.is_none()) => list.refresh(Instant::now()),
            Some(list) => list.refresh_if_old(Instant::now()),
            None => {}
        }
    }

    fn run_family(&mut self, calls: &mut [&mut Call]) -> io::Result<()> {
        let Some(first) = calls.first() else { return Ok(()) };
        let format = first.exchange.format();
        let slot = if first.server.is_ipv4() { &mut self.ipv4 } else { &mut self.ipv6 };
        let socket = match slot.take() {
            Some(socket) => socket,
            None => open(first.server)?,
        };
        let socket = &*slot.insert(socket);
        let mut sender = Sender { socket, cookies: &mut self.cookies };
        let mut deadline = self.deadline.unwrap_or(Duration::MAX);
        loop {
            let now = self.started.elapsed();
            if deadline <= now {
                return Ok(());
            }
            let next = calls.iter_mut().filter_map(|call| call.advance(now, &mut sender)).min();
            let Some(next) = next else { return Ok(()) };
            if let Some(list) = &mut self.list
                && calls.iter().any(|call| call.exchange.is_overdue())
            {
                list.refresh(Instant::now());
            }
            let wait = next.min(deadline).saturating_sub(self.started.elapsed()).max(RECEIVE_WAIT_MIN);
            socket.set_read_timeout(Some(wait))?;
            let (bytes, from) = match socket.recv_from(&mut self.buffer) {
                Ok((length, from)) => (&self.buffer[..length], from),
                Err(error) if is_transient(&error) => continue,
                Err(error) => return Err(error),
            };
            let now = self.started.elapsed();
            let reply = sender.cookies.open((now, from), format, bytes, &mut self.plaintext);
            let Some(reply @ (bytes, _)) = reply else { continue };
            // The id tells which call a reply belongs to. A reply that fits no call is late or foreign.
            for call in &mut *calls {
                if call.on_refusal(now, reply, &mut sender) || call.on_datagram(now, bytes) {
                    break;
                }
            }
            if let Some(grace) = self.grace
                && calls.iter().any(|call| call.took.is_some())
            {
                deadline = deadline.min(now + grace);
            }
        }
    }
}
