//! The server side of the bulk transport. Invariant: a connection is authenticated first, and has at most one request
//! in progress.
//!
//! A connection is unproven until its first frame verifies, and gets little time for it. Then it is
//! idle, or at work on one request: receiving it, answering it, until the response is written; only
//! then is the next request read. So that the buffers of requests and responses are bounded, only
//! [`WORKING_MAX`] connections are at work at a time; the others wait in line, with their requests in
//! the kernel.
//!
//! In sync mode a client's response may be held until the log is fsynced. That connection gives up its place among those at
//! work, so that clients that wait for a slow disk delay no member.

use super::pipe::Pipe;
use super::{BulkPlane, End, Tools, Turn};
use crate::net::acceptor;
use crate::net::acceptor::unproven::{self, Arrival};
use crate::system::descriptors::{self, Port};
use crate::system::random::new_nonce;
use mio::Token;
use mio::net::TcpStream;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::peer::bulk::{Conversation, FRAME_BYTES_MAX, Heard};
use violet_base::time::{Duration, Instant};
use violet_core::outbox::BulkAsk;
use violet_core::requests::access::Credential;
use violet_wire::Refusal;

/// Above this many authenticated connections, the members' longest idle ones are closed.
const IDLE_KEPT_MAX: usize = 32;
/// The most authenticated connections of one member. It needs one; others may be left from its last run, and are
/// displaced.
pub(super) const INBOUND_PER_MEMBER_MAX: usize = 4;
/// The most authenticated connections of all clients together. `dump` and `load` open several each.
const INBOUND_OF_PROGRAMS_MAX: usize = 24;
/// The most connections with a request or response in memory, apart from responses that wait or waited for an fsync.
pub(super) const WORKING_MAX: usize = 16;
/// How often the durable offset is read while a response is held.
const FSYNC_POLL_EVERY: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Hello or proof are still to come.
    Unproven,
    /// The next request is still to come.
    Idle,
    /// A request has begun to come, but too many are being worked on.
    InLine,
    /// A request is coming.
    Receiving,
    /// A response is being written.
    Answering,
    /// A response waits until the log is fsynced up to this offset.
    Held(u64),
    /// A response that was held is being written.
    Released,
}

struct Inbound {
    pipe: Pipe,
    step: Step,
    address: SocketAddr,
    arrival: Arrival,
    /// The sender's ID, once it has authenticated.
    from: Option<MemberId>,
    /// A complete request has been received and awaits its answer.
    has_request: bool,
    /// Its first request has begun.
    has_asked: bool,
}

impl Inbound {
    /// Whether this is a member's idle connection that has served a request. The member reconnects when it has more.
    fn is_spare(&self) -> bool {
        self.step == Step::Idle && self.has_asked && self.from != Some(MemberId::PROGRAM)
    }

    fn check(&self, plane: &impl BulkPlane, request: Option<&[u8]>) -> Result<(), End> {
        let credential =
            if self.pipe.has_backup_key() { Credential::BackupKey } else { Credential::ClusterKey };
        plane.admit(self.address.ip(), credential, request).map_err(|refusal| {
            if refusal == Refusal::SourceNotAllowed { End::NotAllowed } else { End::Forbidden }
        })
    }

    fn is_working(&self) -> bool {
        match self.step {
            Step::Receiving | Step::Answering => true,
            Step::Unproven | Step::Idle | Step::InLine | Step::Held(_) | Step::Released => false,
        }
    }
}

/// All connections that others have opened.
pub(super) struct Answering<P> {
    plane: Arc<P>,
    connections: BTreeMap<Token, Inbound>,
    working: usize,
    in_line: VecDeque<Token>,
}

impl<P: BulkPlane> Answering<P> {
    pub(super) fn new(plane: Arc<P>) -> Self {
        let (connections, in_line) = (BTreeMap::new(), VecDeque::new());
        Self { plane, connections, working: 0, in_line }
    }

    /// Takes in a new connection. Members have no common limit, so only the unproven ones compete for room.
    pub(super) fn accept(&mut self, mut stream: TcpStream, address: SocketAddr, tools: &mut Tools) {
        let is_full = descriptors::unproven_max() <= self.unproven().count();
        if !acceptor::make_room(Port::Bulk, &mut stream, is_full, |_| self.displace(tools)) {
            return tools.count(Metric::BulkRefusedFull, 1);
        }
        let arrival = Arrival::new(self.plane.priority(address.ip()), address.ip(), tools.now());
        let Some(nonce) = new_nonce() else { return };
        let identity = &tools.identity;
        let talk = Conversation::answer((identity.key)(), identity.me, identity.generation, nonce)
            .with_alias(identity.alias);
        let deadline = tools.now() + tools.times.handshake;
        let token = tools.new_token();
        let Some(pipe) = Pipe::open(stream, talk, token, deadline, tools) else { return };
        tools.count(Metric::BulkAccepted, 1);
        self.connections.insert(
            token,
            Inbound {
                pipe,
                step: Step::Unproven,
                address,
                arrival,
                from: None,
                has_request: false,
                has_asked: false,
            },
        );
        // A client stream usually has its first bytes here already, and then takes no place of a member.
        self.drive(token, tools);
    }

    fn unproven(&self) -> impl Iterator<Item = (Token, &Arrival)> + Clone {
        self.connections
            .iter()
            .filter(|(_, it)| it.step == Step::Unproven)
            .map(|(token, it)| (*token, &it.arrival))
    }

    /// Closes an unproven connection, or else a member's idle one. Returns whether there was any.
    fn displace(&mut self, tools: &mut Tools) -> bool {
        let unproven = unproven::choose(self.unproven()).and_then(|token| self.connections.remove(&token));
        unproven.map(|inbound| self.close(&inbound, End::Displaced, tools)).is_some()
            || self.close_oldest(Inbound::is_spare, End::Closed, tools)
    }

    /// Of some connections, closes the longest idle, or else the one that would expire first. Returns whether there was any.
    fn close_oldest(&mut self, among: impl Fn(&Inbound) -> bool, end: End, tools: &mut Tools) -> bool {
        let candidates = self.connections.iter().filter(|(_, it)| among(it));
        let oldest = candidates
            .min_by_key(|(_, it)| (it.step != Step::Idle, it.pipe.deadline))
            .map(|(token, _)| *token);
        oldest
            .and_then(|token| self.connections.remove(&token))
            .map(|inbound| self.close(&inbound, end, tools))
            .is_some()
    }

    /// Answers a request of this node to itself.
    pub(super) fn answer_own(&self, ask: &BulkAsk) -> Option<Vec<u8>> {
        let mut response = Vec::new();
        self.plane.answer(ask.member, &ask.request, &mut response).then_some(response)
    }

    /// Advances a connection until it must wait or one request is done.
    pub(super) fn drive(&mut self, token: Token, tools: &mut Tools) {
        let Some(mut inbound) = self.connections.remove(&token) else { return };
        match self.go_on(token, &mut inbound, tools) {
            Err(End::ClientStream) => {
                return inbound
                    .pipe
                    .into_stream(tools)
                    .into_iter()
                    .for_each(|it| self.plane.on_client_stream(it));
            }
            Err(End::FrameStream(from)) => {
                return inbound
                    .pipe
                    .detach(tools)
                    .into_iter()
                    .for_each(|pipe| self.plane.on_frame_stream(from, pipe));
            }
            Err(end) => return self.close(&inbound, end, tools),
            Ok(Turn::MayGoOn) => tools.ready.push_back(token),
            Ok(Turn::Waits) => {}
        }
        self.connections.insert(token, inbound);
    }

    /// When the next connection times out, or held responses are checked again.
    pub(super) fn next_deadline(&self, now: Instant) -> Instant {
        let deadline = |inbound: &Inbound| {
            if matches!(inbound.step, Step::Held(_)) { now + FSYNC_POLL_EVERY } else { inbound.pipe.deadline }
        };
        self.connections.values().map(deadline).min().unwrap_or(Instant::FAR)
    }

    /// Schedules the held responses whose fsync is done.
    pub(super) fn release_durable(&mut self, tools: &mut Tools) {
        for (token, inbound) in &mut self.connections {
            if matches!(inbound.step, Step::Held(offset) if self.plane.is_durable(offset)) {
                inbound.step = Step::Released;
                inbound.pipe.deadline = tools.now() + tools.times.transfer;
                tools.ready.push_back(*token);
            }
        }
    }

    /// Closes the connections that have timed out.
    pub(super) fn expire(&mut self, tools: &mut Tools) {
        let now = tools.now();
        while let Some((token, _)) = self.connections.iter().find(|(_, inbound)| inbound.pipe.deadline <= now)
        {
            let token = *token;
            let inbound = self.connections.remove(&token).expect("it was just found");
            let end = match inbound.step {
                Step::Idle => End::Closed,
                Step::Unproven => End::Unproven,
                _ => End::TimedOut,
            };
            self.close(&inbound, end, tools);
        }
    }

    fn close(&mut self, inbound: &Inbound, end: End, tools: &mut Tools) {
        end.count(tools);
        if let Some(cause) = end.cause() {
            self.plane.on_refused(inbound.address, cause);
        }
        if inbound.is_working() {
            self.on_work_done(tools);
        }
    }

    fn go_on(&mut self, token: Token, inbound: &mut Inbound, tools: &mut Tools) -> Result<Turn, End> {
        loop {
            if matches!(inbound.step, Step::Held(_)) || !inbound.pipe.write(tools)? {
                return Ok(Turn::Waits);
            }
            match inbound.step {
                Step::Answering | Step::Released => {
                    self.rest(inbound, tools);
                    self.close_spare(tools);
                    return Ok(Turn::MayGoOn);
                }
                Step::InLine | Step::Held(_) => return Ok(Turn::Waits),
                Step::Receiving if inbound.has_request => {
                    self.answer(inbound, tools)?;
                    continue;
                }
                Step::Unproven | Step::Idle | Step::Receiving => {}
            }
            let Some(heard) = inbound.pipe.read(tools)? else { return Ok(Turn::Waits) };
            self.on_heard(token, inbound, heard, tools)?;
        }
    }

    fn on_heard(
        &mut self,
        token: Token,
        inbound: &mut Inbound,
        heard: Heard,
        tools: &mut Tools,
    ) -> Result<(), End> {
        match heard {
            Heard::Hello => inbound.pipe.greet(),
            Heard::Proof => self.admit(inbound, tools)?,
            Heard::Part | Heard::Frame => {
                (inbound.has_request, inbound.has_asked) = (heard == Heard::Frame, true);
                if inbound.step == Step::Idle {
                    self.begin_work(token, inbound, tools);
                }
            }
        }
        Ok(())
    }

    /// Closes members' idle connections beyond [`IDLE_KEPT_MAX`] to free memory. Many connect after a layout change.
    fn close_spare(&mut self, tools: &mut Tools) {
        while IDLE_KEPT_MAX <= self.connections.len() - self.unproven().count()
            && self.close_oldest(Inbound::is_spare, End::Closed, tools)
        {}
    }

    /// Admits or refuses a connection that has just authenticated.
    fn admit(&mut self, inbound: &mut Inbound, tools: &mut Tools) -> Result<(), End> {
        inbound.check(&*self.plane, None)?;
        let from = inbound.pipe.talk().peer().expect("a proof comes after the hello").sender;
        if inbound.pipe.has_backup_key() && from != MemberId::PROGRAM {
            return Err(End::Forbidden);
        }
        if !self.plane.is_member(from) {
            return Err(End::Unknown);
        }
        if inbound.pipe.carries_frames() {
            return Err(if from == MemberId::PROGRAM { End::Malformed } else { End::FrameStream(from) });
        }
        let others = self.connections.values().filter(|other| other.from == Some(from)).count();
        if from == MemberId::PROGRAM && INBOUND_OF_PROGRAMS_MAX <= others {
            return Err(End::Full);
        }
        if from != MemberId::PROGRAM && INBOUND_PER_MEMBER_MAX <= others {
            self.close_oldest(|other| other.from == Some(from), End::Full, tools);
        }
        inbound.from = Some(from);
        inbound.step = Step::Idle;
        inbound.pipe.deadline = tools.now() + tools.times.idle;
        Ok(())
    }

    fn begin_work(&mut self, token: Token, inbound: &mut Inbound, tools: &Tools) {
        inbound.pipe.deadline = tools.now() + tools.times.transfer;
        if self.working < WORKING_MAX {
            self.working += 1;
            inbound.step = Step::Receiving;
        } else {
            self.in_line.push_back(token);
            inbound.step = Step::InLine;
        }
    }

    fn answer(&mut self, inbound: &mut Inbound, tools: &mut Tools) -> Result<(), End> {
        let from = inbound.from.expect("only a proven asker's requests are received");
        inbound.has_request = false;
        // The member may have left the cluster since it was admitted.
        if !self.plane.is_member(from) {
            return Err(End::Unknown);
        }
        let request = inbound.pipe.talk().take_frame();
        inbound.check(&*self.plane, Some(&request))?;
        // Growing would copy a page several times.
        let mut response = Vec::with_capacity(FRAME_BYTES_MAX);
        let answer = AssertUnwindSafe(|| self.plane.answer(from, &request, &mut response));
        // Shared state stays usable after a panic, because unwinding releases its locks.
        match catch_unwind(answer) {
            Ok(true) => response.shrink_to_fit(),
            Ok(false) => return Err(End::Malformed),
            Err(_) => return Err(End::Panicked),
        }
        inbound.pipe.send(response)?;
        inbound.step = self.plane.begin_commit(from, &request).map_or(Step::Answering, Step::Held);
        inbound.pipe.deadline = tools.now() + tools.times.transfer;
        if !inbound.is_working() {
            tools.count(Metric::CommitQueued, 1);
            self.on_work_done(tools);
        }
        Ok(())
    }

    /// Makes a connection idle after its response is written.
    fn rest(&mut self, inbound: &mut Inbound, tools: &mut Tools) {
        tools.count(Metric::BulkServed, 1);
        if inbound.is_working() {
            self.on_work_done(tools);
        }
        inbound.step = Step::Idle;
        inbound.pipe.deadline = tools.now() + tools.times.idle;
    }

    /// Frees one of the [`WORKING_MAX`] places, and gives it to the next waiting connection.
    fn on_work_done(&mut self, tools: &mut Tools) {
        self.working -= 1;
        let deadline = tools.now() + tools.times.transfer;
        while let Some(token) = self.in_line.pop_front() {
            // A connection that has hung up or expired in line is passed over.
            let Some(inbound) = self.connections.get_mut(&token) else { continue };
            inbound.step = Step::Receiving;
            inbound.pipe.deadline = deadline;
            self.working += 1;
            tools.ready.push_back(token);
            return;
        }
    }
}
