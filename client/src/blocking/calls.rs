//! Runs any number of exchanges at once, over one socket for each address family.
//!
//! A [`Call`] is one exchange with one server, or with several that take turns. [`Sockets::run`] sends what is
//! due, waits for the next datagram or the next deadline, and ends when all calls have. Replies find their call
//! by the message id alone, because any member may answer.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::Error;
use super::suspects::Suspects;
use crate::cookies::{Cookies, Evidence, Reaction, Refusals};
use crate::distances::{Distances, Reader};
use crate::exchange::{Exchange, Outcome, Reply, RetryPolicy, Step, Verdict};
use crate::ids::{MessageIds, random_number};
use crate::servers::ServerList;
use crate::servers::list::POLL_INTERVAL;
use crate::timing::answers_retry;
use crate::udp::{SILENT_ATTEMPTS_MAX, is_filtered, is_too_large, is_transient, open, too_large, unsent};
use crate::wire::access::RefusalReply;
use crate::wire::cluster::ClusterTag;
use crate::wire::{self, DATAGRAM_BYTES_MAX, Format, MessageId, Operation, Request};

/// The shortest socket timeout; zero would disable it.
const RECEIVE_WAIT_MIN: Duration = Duration::from_millis(1);

/// One exchange, with one server or with several that take turns.
#[derive(Debug)]
pub(super) struct Call {
    servers: Vec<SocketAddr>,
    /// The number of attempts since `servers` last changed.
    pub(super) sent: usize,
    /// The destinations of the attempts before `servers` last changed.
    asked_earlier: Vec<SocketAddr>,
    /// Whether the call may move to new addresses of the server list, because any server can answer it.
    pub(super) follows_list: bool,
    /// The addresses in `servers` that the user has not listed.
    unlisted: Vec<SocketAddr>,
    /// The cluster tag that requests to unlisted servers carry.
    tag: Option<ClusterTag>,
    pub(super) exchange: Exchange,
    pub(super) refusals: Refusals,
    pub(super) answered_by: Option<SocketAddr>,
    /// When the first datagram went out.
    begun: Option<Instant>,
    /// The time from the first datagram to the reply.
    pub(super) took: Option<Duration>,
    last_sent_at: Duration,
    /// See [`answers_retry`].
    pub(super) is_retry_answered: bool,
    /// Why nothing more can be sent.
    failure: Option<io::Error>,
    /// The send error of the last attempt. It does not end the call, because the next attempt may succeed.
    unsent: Option<io::Error>,
}

impl Call {
    pub(super) fn new(
        servers: Vec<SocketAddr>,
        format: Format,
        id: MessageId,
        operation: Operation<'_>,
        policy: &RetryPolicy,
    ) -> Self {
        Self::of(servers, Exchange::new(&Request { format, id, operation }, policy))
    }

    pub(super) fn of(servers: Vec<SocketAddr>, exchange: Exchange) -> Self {
        Self {
            servers,
            sent: 0,
            asked_earlier: Vec::new(),
            follows_list: false,
            unlisted: Vec::new(),
            tag: None,
            exchange,
            refusals: Refusals::default(),
            answered_by: None,
            begun: None,
            took: None,
            last_sent_at: Duration::ZERO,
            is_retry_answered: false,
            failure: None,
            unsent: None,
        }
    }

    pub(super) fn guard_unlisted(&mut self, listed: &[SocketAddr], tag: Option<ClusterTag>) {
        self.unlisted = self.servers.iter().copied().filter(|server| !listed.contains(server)).collect();
        self.tag = tag;
    }

    /// Moves on from an unlisted address that refuses this client or its cluster tag. Returns whether there is another server.
    fn on_foreign(&mut self, now: Duration, server: SocketAddr, sender: &mut Sender<'_>) -> bool {
        if !self.unlisted.contains(&server) || self.servers.iter().all(|&other| other == server) {
            return false;
        }
        if self.server() == server && self.exchange.may_send(now) {
            self.asked_earlier = self.asked();
            let next = std::mem::take(&mut self.sent) % self.servers.len();
            self.servers.rotate_left(next);
            self.servers.retain(|&other| other != server);
            self.send(now, sender);
        }
        true
    }

    /// The server of the last attempt, or the first server if nothing has been sent.
    pub(super) fn server(&self) -> SocketAddr {
        self.servers[self.sent.saturating_sub(1) % self.servers.len()]
    }

    /// The destination of each attempt, in order.
    pub(super) fn asked(&self) -> Vec<SocketAddr> {
        self.asked_earlier.iter().chain(self.servers.iter().cycle().take(self.sent)).copied().collect()
    }

    /// Resends at once to an address that the list has gained, and skips those that it has lost from then on.
    fn redirect(&mut self, now: Duration, old: &[SocketAddr], new: &[SocketAddr], sender: &mut Sender<'_>) {
        let is_ipv4 = self.server().is_ipv4();
        let mut servers = new.to_vec();
        servers.retain(|server| server.is_ipv4() == is_ipv4 && !old.contains(server));
        if !self.follows_list || servers.is_empty() || !self.exchange.may_send(now) {
            return;
        }
        // Clients that notice together should not all pick the same server.
        let first = random_number() as usize % servers.len();
        servers.rotate_left(first);
        servers.extend(self.servers.iter().filter(|server| new.contains(server) || !old.contains(server)));
        self.asked_earlier = self.asked();
        (self.servers, self.sent) = (servers, 0);
        self.send(now, sender);
    }

    /// Sends what is due and returns when something is due next; `None` when this call is over.
    fn advance(&mut self, now: Duration, sender: &mut Sender<'_>) -> Option<Duration> {
        while self.failure.is_none() {
            match self.exchange.poll(now) {
                Step::WaitUntil(time) => return Some(time),
                Step::Done => return None,
                Step::Send => {
                    self.retry_previous(now, sender);
                    self.send(now, sender);
                }
            }
        }
        None
    }

    /// Before an attempt moves on from a server that got the request only once, sends it there again. That server then relays
    /// the reply itself, which gets through NAT.
    fn retry_previous(&mut self, now: Duration, sender: &mut Sender<'_>) {
        let server_of = |attempt: usize| self.servers[attempt % self.servers.len()];
        let Some(last) = self.sent.checked_sub(1) else { return };
        let was_retried_there =
            last.checked_sub(1).is_some_and(|before| server_of(before) == server_of(last));
        if !was_retried_there && server_of(last) != server_of(self.sent) {
            // Only the attempt itself reports errors.
            let server = server_of(last);
            let _ = self.send_to(now, server, sender);
        }
    }

    /// Sends to the next server in rotation, skipping those for which the send fails.
    fn send(&mut self, now: Duration, sender: &mut Sender<'_>) {
        self.begun.get_or_insert_with(Instant::now);
        self.last_sent_at = now;
        for _ in 0..self.servers.len() {
            self.sent += 1;
            match self.send_to(now, self.server(), sender) {
                Ok(_) => return self.unsent = None,
                // Treat a transient send error as packet loss, which retries repair.
                Err(error) if is_transient(&error) => return self.unsent = None,
                Err(error) if is_too_large(&error) => {
                    return self.failure = Some(too_large(self.exchange.datagram().len()));
                }
                Err(error) if self.servers.len() == 1 && !is_filtered(&error) => self.failure = Some(error),
                Err(error) => self.unsent = Some(error),
            }
        }
    }

    fn send_to(&mut self, now: Duration, server: SocketAddr, sender: &mut Sender<'_>) -> io::Result<usize> {
        self.refusals.on_sent(sender.cookies.needs_hello(now, server));
        sender.send(
            now,
            server,
            self.tag.filter(|_| self.unlisted.contains(&server)),
            self.exchange.datagram(),
        )
    }

    /// Handles a refusal of this call that is not its result. Returns whether the datagram is one.
    fn on_refusal(
        &mut self,
        now: Duration,
        from: SocketAddr,
        (bytes, evidence): (&[u8], Evidence),
        sender: &mut Sender<'_>,
    ) -> bool {
        let reply = RefusalReply::decode(self.exchange.format(), bytes);
        let Some(reply) =
            reply.filter(|reply| reply.id == self.exchange.id() && self.exchange.outcome().is_none())
        else {
            return false;
        };
        // A host with several addresses may reply from another one.
        let was_asked = self.servers.contains(&from) || self.asked_earlier.contains(&from);
        let server = if was_asked { from } else { self.server() };
        let refused = sender.cookies.on_refusal(now, server, &reply, evidence);
        if refused.rejects_client() && self.on_foreign(now, server, sender) {
            return true;
        }
        let reaction = self.refusals.react(refused, self.exchange.is_write(), self.exchange.attempts());
        if reaction == Reaction::Resend && self.exchange.may_send(now) {
            // The next attempt reports a lasting error.
            let _ = self.send_to(now, server, sender);
        }
        reaction != Reaction::Fail
    }

    /// Handles a datagram. Returns whether it is the reply to this call.
    fn on_datagram(&mut self, now: Duration, from: SocketAddr, bytes: &[u8]) -> bool {
        let is_answer = self.exchange.on_datagram(now, bytes) == Verdict::Accepted;
        if is_answer {
            self.answered_by = Some(from);
            self.took = self.begun.map(|begun| begun.elapsed());
            self.is_retry_answered =
                self.took.is_some_and(|took| answers_retry(took, now - self.last_sent_at));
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
        let server = self.server();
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
    fn send(
        &mut self,
        now: Duration,
        to: SocketAddr,
        tag: Option<ClusterTag>,
        request: &[u8],
    ) -> io::Result<usize> {
        if tag.is_none() && !self.cookies.seals(now, to) {
            return self.socket.send_to(request, to);
        }
        let keys = self.cookies.keys();
        keys.check().map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))?;
        let mut sealed = Vec::with_capacity(keys.overhead_bytes() + request.len());
        sealed.extend(tag.into_iter().flat_map(ClusterTag::header));
        self.cookies.seal(now, to, request, &mut sealed);
        self.socket.send_to(&sealed, to)
    }
}

/// The sockets of a client, one per address family, opened when needed and kept.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) started: Instant,
    pub(super) cookies: Cookies,
    pub(super) suspects: Suspects,
    pub(super) distances: Distances,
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
            suspects: Suspects::default(),
            distances: Distances::default(),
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

    /// Sends the probes that are due. Even a refusal shows that a server is alive.
    pub(super) fn probe(&mut self, format: Format, ids: &mut MessageIds) {
        while let Some((server, datagram)) = self.suspects.next_probe(self.started.elapsed(), format, ids) {
            self.send_probe(server, &datagram);
        }
    }

    /// Sends a probe. Send errors are ignored, and look like a missing reply.
    pub(super) fn send_probe(&mut self, server: SocketAddr, datagram: &[u8]) {
        if let Some(socket) = if server.is_ipv4() { &self.ipv4 } else { &self.ipv6 } {
            let _ = Sender { socket, cookies: &mut self.cookies }.send(
                self.started.elapsed(),
                server,
                None,
                datagram,
            );
        }
    }

    /// Runs calls to their ends: those to IPv4 servers all at once, then those to IPv6 servers.
    pub(super) fn run(&mut self, calls: &mut [Call]) {
        // An exchange keeps its port, by which a course server may recognize its retries.
        if SILENT_ATTEMPTS_MAX <= self.silent_attempts
            && calls.iter().all(|call| call.exchange.first_sent_at().is_none())
        {
            self.close();
        }
        self.distances.set_reader(Reader::Exchanges);
        let (mut ipv4, mut ipv6): (Vec<&mut Call>, Vec<&mut Call>) =
            calls.iter_mut().partition(|call| call.server().is_ipv4());
        self.distances.resume(self.started.elapsed());
        for calls in [&mut ipv4, &mut ipv6] {
            if let Err(error) = self.run_family(calls) {
                calls.iter_mut().for_each(|call| call.fail(&error));
            }
        }
        self.distances.pause(self.started.elapsed());
        self.silent_attempts = match calls.iter().any(|call| call.answered_by.is_some()) {
            true => 0,
            false => {
                self.silent_attempts + calls.iter().map(|call| call.exchange.attempts()).max().unwrap_or(0)
            }
        };
        match &mut self.list {
            Some(list) if calls.iter().any(|call| call.answered_by.is_none()) => list.refresh(Instant::now()),
            Some(list) => list.refresh_if_old(Instant::now()),
            None => {}
        }
    }

    fn run_family(&mut self, calls: &mut [&mut Call]) -> io::Result<()> {
        let Some(first) = calls.first() else { return Ok(()) };
        let format = first.exchange.format();
        let slot = if first.server().is_ipv4() { &mut self.ipv4 } else { &mut self.ipv6 };
        let socket = match slot.take() {
            Some(socket) => socket,
            None => open(first.server())?,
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
            let Some(mut next) = next else { return Ok(()) };
            if let Some(list) = &mut self.list
                && calls.iter().any(|call| call.exchange.is_overdue())
            {
                if let Some(old) = list.poll() {
                    let overdue = calls.iter_mut().filter(|call| call.exchange.is_overdue());
                    overdue.for_each(|call| call.redirect(now, &old, list.addresses(), &mut sender));
                }
                list.refresh(Instant::now());
                next = next.min(now + POLL_INTERVAL);
            }
            let wait = next.min(deadline).saturating_sub(self.started.elapsed()).max(RECEIVE_WAIT_MIN);
            socket.set_read_timeout(Some(wait))?;
            let (bytes, from) = match socket.recv_from(&mut self.buffer) {
                Ok((length, from)) => (&self.buffer[..length], from),
                Err(error) if is_transient(&error) => continue,
                Err(error) => return Err(error),
            };
            let now = self.started.elapsed();
            if let Some(tag) = ClusterTag::refused_by(bytes) {
                for call in calls.iter_mut().filter(|call| call.tag == Some(tag)) {
                    call.on_foreign(now, from, &mut sender);
                }
                continue;
            }
            let reply = sender.cookies.open((now, from), format, bytes, &mut self.plaintext);
            self.suspects.on_datagram(from, reply.map_or(&[], |(bytes, _)| bytes));
            let Some(reply @ (bytes, _)) = reply else { continue };
            // The id tells which call a reply belongs to. A reply that fits no call is late, foreign or for a probe.
            let is_for_call = calls.iter_mut().any(|call| {
                call.on_refusal(now, from, reply, &mut sender) || call.on_datagram(now, from, bytes)
            });
            if !is_for_call
                && let Ok(reply) = wire::decode_response(format, Operation::IsAlive.command(), bytes)
            {
                self.distances.on_reply(now, reply.id);
            }
            if let Some(grace) = self.grace
                && calls.iter().any(|call| call.answered_by.is_some())
            {
                deadline = deadline.min(now + grace);
            }
        }
    }
}
