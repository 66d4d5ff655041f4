//! The client side of the bulk transport: a bounded connection pool. Invariant: each member has at most one
//! connection. Requests are pipelined on it, and answered in order.
//!
//! Each member has a FIFO queue of requests. The first request opens a connection, which stays for a while after the
//! last. If it breaks, all requests to that member fail, because the caller knows better whether and when to retry. Only
//! a connection that broke *between* requests is replaced silently. When all [`OUTBOUND_MAX`] connections are busy,
//! further members wait in line.

use super::pipe::{Pipe, Protection};
use super::{End, Outcome, Tools, Turn};
use mio::{Token, Waker};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::peer::bulk::{Heard, LARGE_FRAME_BYTES_MAX};
use violet_base::time::Instant;
use violet_core::cluster::link::TRANSFERS_MAX;
use violet_core::outbox::BulkAsk;

/// The most connections to other members. Each may have a response in memory.
pub(super) const OUTBOUND_MAX: usize = 16;
/// The most requests per member that wait behind the one being answered.
pub(super) const ASKS_PER_MEMBER_MAX: usize = TRANSFERS_MAX + 8;
/// The most bytes of queued requests, over all members.
const ASKED_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Connecting,
    /// The other side's hello is still to come.
    Greeting,
    /// No request is in flight. An earlier one was, because only a request opens a connection.
    Idle,
    /// The response is still to come.
    Listening,
    /// A part of the response has arrived.
    Receiving,
}

struct Outbound {
    token: Token,
    pipe: Pipe,
    step: Step,
    /// The tickets of the requests in flight, oldest first.
    tickets: VecDeque<u64>,
    /// Bytes of a response have come since the last turn.
    has_heard: bool,
}

/// The request queue and the connection for one member.
struct Asked {
    to: SocketAddr,
    queue: VecDeque<BulkAsk>,
    connection: Option<Outbound>,
}

/// All outgoing requests and their connections.
pub(super) struct Asking {
    /// An entry has a connection, or a place in `in_line`.
    members: BTreeMap<MemberId, Asked>,
    tokens: BTreeMap<Token, MemberId>,
    /// Members that are to be connected to.
    in_line: VecDeque<MemberId>,
    queued_bytes: usize,
    outcomes: Outcomes,
}

/// The channel that returns outcomes to the controller, and its backlog.
struct Outcomes {
    channel: flume::Sender<Outcome>,
    controller: Arc<Waker>,
    /// The outcomes that the channel has no room for. No response is read until they are sent.
    unsent: VecDeque<Outcome>,
    /// The connections that wait for room in the channel.
    held: Vec<Token>,
}

impl Outcomes {
    fn conclude(&mut self, ticket: u64, response: Option<Vec<u8>>, tools: &Tools) {
        tools.count(Metric::BulkFailed, usize::from(response.is_none()));
        self.unsent.push_back(Outcome { ticket, response });
        self.deliver();
    }

    fn hold(&mut self, token: Token) {
        if !self.held.contains(&token) {
            self.held.push(token);
        }
    }

    fn deliver(&mut self) {
        let before = self.unsent.len();
        while let Some(outcome) = self.unsent.pop_front() {
            if let Err(error) = self.channel.try_send(outcome) {
                self.unsent.push_front(error.into_inner());
                break;
            }
        }
        if self.unsent.len() < before {
            // A failed wake-up only delays the outcomes until the controller's sleep is over.
            let _ = self.controller.wake();
        }
    }
}

impl Asking {
    pub(super) fn new(channel: flume::Sender<Outcome>, controller: Arc<Waker>) -> Self {
        let outcomes = Outcomes { channel, controller, unsent: VecDeque::new(), held: Vec::new() };
        Self {
            members: BTreeMap::new(),
            tokens: BTreeMap::new(),
            in_line: VecDeque::new(),
            queued_bytes: 0,
            outcomes,
        }
    }

    /// Takes a request in, or fails it at once.
    pub(super) fn ask(&mut self, ask: BulkAsk, tools: &mut Tools) {
        tools.count(Metric::BulkAsked, 1);
        let is_too_much = LARGE_FRAME_BYTES_MAX < ask.request.len()
            || ASKED_BYTES_MAX < self.queued_bytes + ask.request.len()
            || self.members.get(&ask.member).is_some_and(Asked::is_full);
        if is_too_much {
            return self.outcomes.conclude(ask.ticket, None, tools);
        }
        let (member, to) = (ask.member, ask.to);
        self.queued_bytes += ask.request.len();
        let asked = self.members.entry(member).or_insert_with(|| {
            self.in_line.push_back(member);
            Asked { to, queue: VecDeque::new(), connection: None }
        });
        asked.queue.push_back(ask);
        if let Some(connection) = &asked.connection {
            tools.ready.push_back(connection.token);
        }
    }

    /// Passes on the outcome of a request that needed no connection.
    pub(super) fn conclude(&mut self, ticket: u64, response: Option<Vec<u8>>, tools: &Tools) {
        tools.count(Metric::BulkAsked, 1);
        self.outcomes.conclude(ticket, response, tools);
    }

    /// Whether there is room for outcomes, and so for requests.
    pub(super) fn takes_more(&self) -> bool {
        self.outcomes.unsent.is_empty()
    }

    /// Sends the backlog of outcomes. Once it is empty, resumes the connections that had stopped reading.
    pub(super) fn deliver(&mut self, tools: &mut Tools) {
        self.outcomes.deliver();
        if self.outcomes.unsent.is_empty() {
            tools.ready.extend(self.outcomes.held.drain(..));
        }
    }

    /// Connects to the members that wait for it, as far as there is room.
    pub(super) fn open_waiting(&mut self, tools: &mut Tools) {
        while let Some(member) = self.in_line.front().copied() {
            if OUTBOUND_MAX <= self.tokens.len() && !self.close_an_idle_one(tools) {
                return;
            }
            self.in_line.pop_front();
            let asked = self.members.get_mut(&member).expect("who is in line is asked something");
            match connect(asked.to, member, tools) {
                Some(connection) => {
                    self.tokens.insert(connection.token, member);
                    asked.connection = Some(connection);
                }
                None => self.give_up(member, tools),
            }
        }
    }

    /// Advances a connection until it must wait or one response is complete. Returns the member if response bytes
    /// arrived.
    pub(super) fn drive(&mut self, token: Token, tools: &mut Tools) -> Option<MemberId> {
        let member = self.tokens.get(&token).copied()?;
        let asked = self.members.get_mut(&member).expect("who has a connection is known");
        let connection = asked.connection.as_mut().expect("a token has its connection");
        let turn = connection.go_on(&mut asked.queue, &mut self.queued_bytes, &mut self.outcomes, tools);
        let has_heard = std::mem::take(&mut connection.has_heard);
        match turn {
            Ok(Turn::Waits) => {}
            Ok(Turn::MayGoOn) => tools.ready.push_back(token),
            Err(end) => self.close(member, end, tools),
        }
        has_heard.then_some(member)
    }

    /// When the next connection times out.
    pub(super) fn next_deadline(&self) -> Instant {
        self.connections().map(|(_, connection)| connection.pipe.deadline).min().unwrap_or(Instant::FAR)
    }

    /// Closes the connections that have timed out.
    pub(super) fn expire(&mut self, tools: &mut Tools) {
        while let Some((member, step)) = self.first_overdue(tools.now()) {
            self.close(member, if step == Step::Idle { End::Closed } else { End::TimedOut }, tools);
        }
    }

    fn first_overdue(&self, now: Instant) -> Option<(MemberId, Step)> {
        let mut late = self.connections().filter(|(_, connection)| connection.pipe.deadline <= now);
        late.next().map(|(member, connection)| (member, connection.step))
    }

    fn connections(&self) -> impl Iterator<Item = (MemberId, &Outbound)> {
        let members = self.members.iter();
        members.filter_map(|(member, asked)| Some((*member, asked.connection.as_ref()?)))
    }

    /// Closes the connection that has been idle for longest; `false` when none is.
    fn close_an_idle_one(&mut self, tools: &mut Tools) -> bool {
        let is_idle = |asked: &Asked| asked.queue.is_empty();
        let idle = self
            .connections()
            .filter(|(member, connection)| {
                connection.step == Step::Idle && self.members.get(member).is_some_and(is_idle)
            })
            .min_by_key(|(_, connection)| connection.pipe.deadline)
            .map(|(member, _)| member);
        let Some(member) = idle else { return false };
        self.close(member, End::Closed, tools);
        true
    }

    fn close(&mut self, member: MemberId, end: End, tools: &mut Tools) {
        end.count(tools);
        let asked = self.members.get_mut(&member).expect("who has a connection is known");
        let connection = asked.connection.take().expect("it is being closed");
        self.tokens.remove(&connection.token);
        // The connection worked before and had no request in flight, so the queued requests get a new one.
        if connection.step == Step::Idle && !asked.queue.is_empty() {
            return self.in_line.push_back(member);
        }
        for ticket in connection.tickets {
            self.outcomes.conclude(ticket, None, tools);
        }
        self.give_up(member, tools);
    }

    /// Fails all queued requests to a member.
    fn give_up(&mut self, member: MemberId, tools: &Tools) {
        let Some(asked) = self.members.remove(&member) else { return };
        for ask in asked.queue {
            self.queued_bytes -= ask.request.len();
            self.outcomes.conclude(ask.ticket, None, tools);
        }
    }
}

impl Asked {
    fn is_full(&self) -> bool {
        // The first one does not wait behind any other.
        ASKS_PER_MEMBER_MAX < self.queue.len() + self.connection.as_ref().map_or(0, |it| it.tickets.len())
    }
}

fn connect(to: SocketAddr, member: MemberId, tools: &mut Tools) -> Option<Outbound> {
    let (token, pipe) = Pipe::connect(to, member, Protection::Tls, tools)?;
    Some(Outbound { token, pipe, step: Step::Connecting, tickets: VecDeque::new(), has_heard: false })
}

impl Outbound {
    fn go_on(
        &mut self,
        queue: &mut VecDeque<BulkAsk>,
        queued_bytes: &mut usize,
        outcomes: &mut Outcomes,
        tools: &mut Tools,
    ) -> Result<Turn, End> {
        loop {
            if self.step == Step::Connecting {
                if !self.pipe.is_connected()? {
                    return Ok(Turn::Waits);
                }
                self.take_step(Step::Greeting, tools);
            }
            // The other side reads no request while it cannot write a response, so reading goes on when writing blocks.
            let is_written = self.pipe.write(tools)?;
            if is_written
                && self.is_listening()
                && let Some(ask) = queue.pop_front()
            {
                *queued_bytes -= ask.request.len();
                self.ask(ask, tools)?;
                continue;
            }
            if self.is_listening() && !outcomes.unsent.is_empty() {
                outcomes.hold(self.token);
                return Ok(Turn::Waits);
            }
            let heard = self.pipe.read(tools)?;
            if let Some(heard) = heard {
                self.on_heard(heard, outcomes, tools)?;
            }
            match (heard, self.step) {
                // Other connections get a turn after each response.
                (Some(Heard::Frame), _) => return Ok(Turn::MayGoOn),
                // In an idle connection nothing to read means that the other side has not hung up.
                (Some(Heard::Hello), _) | (None, Step::Idle) if is_written || heard.is_some() => {
                    let Some(ask) = queue.pop_front() else { return Ok(Turn::Waits) };
                    *queued_bytes -= ask.request.len();
                    self.ask(ask, tools)?;
                }
                (None, _) => return Ok(Turn::Waits),
                (Some(Heard::Part | Heard::Hello | Heard::Proof), _) => {}
            }
        }
    }

    fn ask(&mut self, ask: BulkAsk, tools: &Tools) -> Result<(), End> {
        self.tickets.push_back(ask.ticket);
        if !self.is_listening() {
            self.take_step(Step::Listening, tools);
        }
        self.pipe.send(ask.request)
    }

    fn on_heard(&mut self, heard: Heard, outcomes: &mut Outcomes, tools: &Tools) -> Result<(), End> {
        self.has_heard |= self.is_listening();
        match (heard, self.step) {
            (Heard::Part, Step::Greeting | Step::Receiving) => {}
            (Heard::Part, Step::Listening) => self.take_step(Step::Receiving, tools),
            (Heard::Hello, Step::Greeting) => self.pipe.greet(),
            (Heard::Frame, Step::Listening | Step::Receiving) => {
                let ticket = self.tickets.pop_front().expect("whoever listens has asked");
                outcomes.conclude(ticket, Some(self.pipe.talk().take_frame()), tools);
                self.take_step(if self.tickets.is_empty() { Step::Idle } else { Step::Listening }, tools);
            }
            // The other side has sent unsolicited data.
            (Heard::Part | Heard::Hello | Heard::Proof | Heard::Frame, _) => return Err(End::Forged),
        }
        Ok(())
    }

    fn is_listening(&self) -> bool {
        match self.step {
            Step::Listening | Step::Receiving => true,
            Step::Connecting | Step::Greeting | Step::Idle => false,
        }
    }

    fn take_step(&mut self, step: Step, tools: &Tools) {
        let times = &tools.times;
        let time = match step {
            Step::Connecting => times.connect,
            Step::Greeting => times.handshake,
            Step::Idle => times.idle * 2 / 3,
            Step::Listening | Step::Receiving => times.transfer,
        };
        self.step = step;
        self.pipe.deadline = tools.now() + time;
    }
}
