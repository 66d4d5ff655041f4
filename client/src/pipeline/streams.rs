//! Runs the item commands of one lane on TCP streams, at most one stream per server. The caller supplies the time and the sockets.
//!
//! A command takes the first of its servers that has a working stream. If one is slow to open or stops answering, the next is
//! tried as well, and the first reply counts. A server without a stream is remembered, so that later commands do not wait for it.

mod connection;
#[cfg(test)]
mod tests;
mod timeouts;
mod transfer;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use super::{Options, Output, Ticket};
use crate::cookies::Keys;
use crate::prepared::Owned;
use crate::results::{Error, ItemError};
use crate::wire::cluster::ClusterTag;
use crate::wire::{Format, MessageId, Status};
use connection::{CLOSED, Connection, Fault};
pub(super) use timeouts::Timeouts;
use transfer::Transfer;

/// The time to connect and shake hands. It covers one lost SYN.
const OPEN_MAX: Duration = Duration::from_secs(3);
/// An idle stream is closed after half the time that a node allows.
const REUSE_MAX: Duration = Duration::from_secs(60);
/// The most abandoned large requests for which a stream stays open. Beyond that, reconnecting is faster than waiting.
const ABANDONED_MAX: usize = 16;
/// Streams that are closed before their greeting are retried for this many [stalls](Timeouts::stall).
const CLOSED_STALLS_MAX: u32 = 2;
/// The minimum number of passes over the servers that a [persistent](Transfer::is_persistent) read makes while its
/// streams are closed before the greeting. A node with many connections closes those whose first bytes are late.
const CLOSED_ROUNDS_MIN: u32 = 16;
/// How long a failed server is remembered.
const FAILURE_MEMORY: Duration = Duration::from_secs(30);

/// A command to run.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) ticket: Ticket,
    pub(super) sequence: u32,
    pub(super) id: MessageId,
    pub(super) command: Owned,
    /// The servers to try, best first; never empty.
    pub(super) servers: Vec<SocketAddr>,
    pub(super) expires_at: Duration,
    /// Whether datagrams could carry the command too, in which case it waits for a stream only briefly.
    pub(super) is_offer: bool,
    /// The expected length of the reply.
    pub(super) reply_bytes: usize,
}

/// How a job ended.
#[derive(Debug)]
pub(super) enum End {
    Answered(Result<Output, Error>),
    /// Nothing was sent.
    NoStream(Error),
    /// The command failed, but may have been executed.
    Failed(Error),
}

#[derive(Debug)]
pub(super) struct Streams<S> {
    format: Format,
    keys: Keys,
    connections: BTreeMap<SocketAddr, Connection<S>>,
    failures: BTreeMap<SocketAddr, Failure>,
    transfers: BTreeMap<Ticket, Transfer>,
    clock: Clock,
    /// When a part of a reply last arrived.
    progress_at: Duration,
    /// A decaying maximum of the time from a first attempt to its reply.
    latency: Duration,
    /// Servers outside `listed` must greet with this tag.
    tag: Option<ClusterTag>,
    listed: Vec<SocketAddr>,
    /// Events for the caller to drain after each run.
    pub(super) notices: Vec<Notice>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Notice {
    /// The offered read with this sequence number has no responsive stream. The job keeps running.
    Silent(u32),
    /// This server belongs to another cluster.
    Foreign(SocketAddr),
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    at: Duration,
    fault: Fault,
    /// Another stream to the server may work.
    is_transient: bool,
}

/// The time of the current run, and of the next.
#[derive(Debug)]
struct Clock {
    now: Duration,
    wake_at: Duration,
}

impl Clock {
    /// Whether `time` has been reached. If not, schedules a wake-up no later than `time`.
    fn has_reached(&mut self, time: Duration) -> bool {
        if self.now < time {
            self.wake_at = self.wake_at.min(time);
        }
        time <= self.now
    }
}

/// The result of looking for a stream among a transfer's servers.
enum Choice {
    Working(SocketAddr),
    /// A stream has stalled, or has just begun to open.
    Wait,
    /// The only streams are still opening, the first since this time.
    Opening(Duration),
    AllFailed,
}

/// Starts to connect a non-blocking socket.
type Connect<'a, S> = dyn FnMut(SocketAddr) -> io::Result<S> + 'a;

impl<S: Read + Write> Streams<S> {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            format: options.format,
            keys: options.keys.clone(),
            connections: BTreeMap::new(),
            failures: BTreeMap::new(),
            transfers: BTreeMap::new(),
            clock: Clock { now: Duration::ZERO, wake_at: Duration::MAX },
            progress_at: Duration::ZERO,
            latency: Duration::ZERO,
            tag: None,
            listed: Vec::new(),
            notices: Vec::new(),
        }
    }

    pub(super) fn submit(&mut self, now: Duration, mut job: Job) {
        self.failures.retain(|_, failure| now < failure.at + FAILURE_MEMORY);
        job.servers.sort_by_key(|server| self.failures.contains_key(server));
        self.transfers.insert(job.ticket, Transfer::new(now, job));
    }

    pub(super) fn withdraw(&mut self, ticket: Ticket) {
        self.transfers.remove(&ticket);
    }

    pub(super) fn set_cluster(&mut self, tag: Option<ClusterTag>, listed: Vec<SocketAddr>) {
        for (server, connection) in &mut self.connections {
            connection.tag = tag.filter(|_| !listed.contains(server));
        }
        self.failures.retain(|_, failure| failure.fault != Fault::Foreign || self.tag == tag);
        (self.tag, self.listed) = (tag, listed);
    }

    /// Takes over the other lane's idle stream to a server, so that a client with one call at a time needs only one.
    pub(super) fn borrow_from(&mut self, other: &mut Self, server: SocketAddr) {
        if !self.connections.contains_key(&server)
            && other.connections.get(&server).is_some_and(Connection::is_idle)
        {
            self.connections.extend(other.connections.remove_entry(&server));
        }
    }

    /// The servers to which a command could be sent at once, if need be on a stream of the other lane.
    pub(super) fn working<'a>(
        &'a self,
        other: &'a Self,
        now: Duration,
        timeouts: Timeouts,
    ) -> impl Iterator<Item = SocketAddr> {
        let timeouts = timeouts.after(self.latency);
        let own = self.connections.iter().filter(move |(_, connection)| {
            connection.is_idle() || (connection.is_open() && now < connection.progress_at + timeouts.offer)
        });
        let spare = other
            .connections
            .iter()
            .filter(|(server, connection)| connection.is_idle() && !self.connections.contains_key(server));
        own.chain(spare).map(|(&server, _)| server)
    }

    /// Opens a stream for later commands, unless the server has recently failed.
    pub(super) fn prepare(&mut self, now: Duration, server: SocketAddr, connect: &mut Connect<'_, S>) {
        let has_failed = self
            .failures
            .get(&server)
            .is_some_and(|failure| !failure.is_transient && now < failure.at + FAILURE_MEMORY);
        if !has_failed && !self.connections.contains_key(&server) {
            self.open(now, server, connect);
        }
    }

    /// Returns whether the stream has begun to open.
    fn open(&mut self, now: Duration, server: SocketAddr, connect: &mut Connect<'_, S>) -> bool {
        match connect(server) {
            Ok(socket) => {
                let tag = self.tag.filter(|_| !self.listed.contains(&server));
                self.connections.insert(server, Connection::new(now, socket, self.keys.clone(), tag));
                self.clock.wake_at = now;
                true
            }
            Err(error) => {
                self.failures
                    .insert(server, Failure { at: now, fault: Fault::Io(error.kind()), is_transient: false });
                false
            }
        }
    }

    /// Whether a [run](Self::run) may have something to do.
    #[inline]
    pub(super) fn is_due(&self, now: Duration) -> bool {
        !self.is_empty()
            && (!self.transfers.is_empty()
                || self.clock.wake_at <= now
                || self.connections.values().any(|connection| connection.is_due(now)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.transfers.is_empty() && self.connections.is_empty()
    }

    /// When to [run](Self::run) again, unless a socket becomes ready first.
    pub(super) fn wake_at(&self) -> Duration {
        if self.is_empty() { Duration::MAX } else { self.clock.wake_at }
    }

    /// Does all I/O that is possible, and returns the jobs that have ended.
    pub(super) fn run(
        &mut self,
        now: Duration,
        timeouts: Timeouts,
        connect: &mut Connect<'_, S>,
    ) -> Vec<(Job, End)> {
        self.clock = Clock { now, wake_at: Duration::MAX };
        let (mut ended, timeouts) = (Vec::new(), timeouts.after(self.latency));
        for server in Vec::from_iter(self.connections.keys().copied()) {
            if let Err(fault) = self.advance(server, timeouts, &mut ended) {
                self.close(server, fault, timeouts);
            }
        }
        self.close_abandoned(timeouts);
        let mut transfers = std::mem::take(&mut self.transfers);
        let ends = transfers
            .iter_mut()
            .filter_map(|(&ticket, transfer)| Some((ticket, self.dispatch(transfer, timeouts, connect)?)));
        for (ticket, end) in Vec::from_iter(ends) {
            ended.extend(transfers.remove(&ticket).map(|transfer| (transfer.job, end)));
        }
        self.transfers = transfers;
        self.connections.values_mut().for_each(Connection::send);
        if self.connections.values().any(|connection| connection.has_unread) {
            self.clock.wake_at = now;
        }
        ended
    }

    /// Runs the I/O and timers of one stream.
    fn advance(
        &mut self,
        server: SocketAddr,
        timeouts: Timeouts,
        ended: &mut Vec<(Job, End)>,
    ) -> Result<(), Fault> {
        let now = self.clock.now;
        let connection = self.connections.get_mut(&server).expect("the caller listed it");
        let is_overdue = !connection.is_open() && self.clock.has_reached(connection.opened_at + OPEN_MAX);
        let (progress_at, ended_before) = (connection.progress_at, ended.len());
        connection.advance(now, |ticket, reply| {
            let Some(transfer) = self.transfers.get_mut(&ticket) else { return };
            if transfer.attempts == 1 {
                self.latency = (self.latency * 7 / 8).max(now - transfer.waiting_since);
            }
            let end = transfer.on_reply(now, server, reply, timeouts);
            ended.extend(end.and_then(|end| Some((self.transfers.remove(&ticket)?.job, end))));
        })?;
        if ended_before < ended.len()
            || (progress_at < connection.progress_at && !connection.awaited.is_empty())
        {
            self.progress_at = now;
        }
        if connection.is_open() {
            self.failures.remove(&server);
        }
        let silence_max = if connection.awaited.is_empty() { REUSE_MAX } else { timeouts.silence };
        match is_overdue || self.clock.has_reached(connection.progress_at.saturating_add(silence_max)) {
            true => Err(Fault::Io(ErrorKind::TimedOut)),
            false => Ok(()),
        }
    }

    fn close(&mut self, server: SocketAddr, fault: Fault, timeouts: Timeouts) {
        let (now, Some(connection)) = (self.clock.now, self.connections.remove(&server)) else { return };
        if fault == Fault::Foreign {
            self.notices.push(Notice::Foreign(server));
        }
        if !connection.is_open() {
            let at = now.min(connection.opened_at + OPEN_MAX);
            // The node responded, but the caller stopped polling during the handshake.
            let has_responded = connection.progress_at == now || fault != Fault::Io(ErrorKind::TimedOut);
            let was_cut_short = at < now && has_responded;
            let is_transient = was_cut_short || [CLOSED, Fault::Refused(Status::Overload)].contains(&fault);
            self.failures.insert(server, Failure { at, fault, is_transient });
        } else if !connection.awaited.is_empty() {
            self.failures.insert(server, Failure { at: now, fault, is_transient: true });
        }
        if connection.is_open() && !connection.was_used && matches!(fault, Fault::Io(_)) {
            let waiting = self.transfers.values_mut().filter(|transfer| {
                transfer.is_persistent()
                    && transfer.holders.is_empty()
                    && transfer.waiting_since <= connection.opened_at
            });
            waiting.for_each(|transfer| transfer.on_displaced(now, now - connection.opened_at));
        }
        for request in &connection.awaited {
            if let Some(transfer) = self.transfers.get_mut(&request.ticket) {
                transfer.on_lost(now, server, timeouts);
            }
        }
    }

    /// Closes the streams that have only abandoned requests, if those are too many or make no progress.
    fn close_abandoned(&mut self, timeouts: Timeouts) {
        let abandoned = self.connections.iter().filter(|(_, connection)| {
            let awaited = &connection.awaited;
            !awaited.is_empty()
                && awaited.iter().all(|request| !self.transfers.contains_key(&request.ticket))
                && (ABANDONED_MAX < awaited.iter().filter(|request| !request.is_offer).count()
                    || self.clock.has_reached(connection.progress_at + OPEN_MAX))
        });
        for server in Vec::from_iter(abandoned.map(|(&server, _)| server)) {
            self.close(server, Fault::Io(ErrorKind::TimedOut), timeouts);
        }
    }

    /// Sends an attempt if one is due. Returns the end of a transfer that cannot go on.
    fn dispatch(
        &mut self,
        transfer: &mut Transfer,
        timeouts: Timeouts,
        connect: &mut Connect<'_, S>,
    ) -> Option<End> {
        let now = self.clock.now;
        if self.clock.has_reached(transfer.job.expires_at) {
            return Some(self.time_out(transfer));
        }
        if 0 < transfer.attempts
            && transfer.reports_silence
            && transfer.holders.iter().all(|&server| self.is_silent(server, timeouts.offer))
        {
            self.report_silence(transfer);
        }
        if transfer.holders.iter().any(|&server| !self.is_silent(server, timeouts.stall))
            || !self.clock.has_reached(transfer.round_at)
        {
            return None;
        }
        // Before the first attempt, a working stream is worth any wait.
        if 0 < transfer.attempts && !transfer.may_send(now, self.progress_at, timeouts) {
            return transfer.holders.is_empty().then(|| transfer.give_up());
        }
        let choice = self.choose(transfer, timeouts, connect);
        if transfer.job.is_offer
            && transfer.attempts == 0
            && self.is_out_of_patience(transfer, &choice, timeouts)
        {
            if transfer.can_fall_back() {
                return Some(End::NoStream(self.cause(transfer)));
            }
            self.report_silence(transfer);
        }
        match choice {
            Choice::Working(server) => return self.send(transfer, server, timeouts),
            Choice::Opening(since)
                if transfer.can_fall_back() && self.clock.has_reached(since + timeouts.stall) =>
            {
                return Some(End::NoStream(self.cause(transfer)));
            }
            Choice::Wait | Choice::Opening(_) => {}
            Choice::AllFailed => {
                let failures = || transfer.job.servers.iter().filter_map(|server| self.failures.get(server));
                let retries_closed = now < transfer.waiting_since + CLOSED_STALLS_MAX * timeouts.stall
                    || (transfer.is_persistent() && transfer.refused_rounds < CLOSED_ROUNDS_MIN);
                let may_pass =
                    |failure: &Failure| failure.is_transient && (failure.fault != CLOSED || retries_closed);
                if transfer.can_fall_back() || (transfer.attempts == 0 && !failures().any(may_pass)) {
                    return Some(End::NoStream(self.cause(transfer)));
                }
                transfer.was_overloaded |=
                    failures().any(|failure| failure.fault == Fault::Refused(Status::Overload));
                transfer.refused_rounds += 1;
                transfer.round_at = now + timeouts.step;
                self.clock.has_reached(transfer.round_at);
            }
        }
        let gives_up_at = transfer.waiting_since.saturating_add(transfer.time_limit(timeouts));
        (transfer.attempts == 0 && self.clock.has_reached(gives_up_at)).then(|| self.time_out(transfer))
    }

    fn is_out_of_patience(&mut self, transfer: &Transfer, choice: &Choice, timeouts: Timeouts) -> bool {
        match *choice {
            Choice::Working(_) => false,
            Choice::Wait => self.clock.has_reached(transfer.waiting_since + timeouts.patience),
            Choice::Opening(since) => {
                self.clock.has_reached(since.min(transfer.waiting_since) + timeouts.patience)
            }
            Choice::AllFailed => true,
        }
    }

    fn report_silence(&mut self, transfer: &mut Transfer) {
        if std::mem::take(&mut transfer.reports_silence) {
            self.notices.push(Notice::Silent(transfer.job.sequence));
        }
    }

    fn is_silent(&mut self, server: SocketAddr, time: Duration) -> bool {
        let connection = &self.connections[&server];
        !connection.awaited.is_empty() && self.clock.has_reached(connection.progress_at + time)
    }

    /// Looks for a working stream, and opens the next if all earlier ones are slow.
    fn choose(&mut self, transfer: &Transfer, timeouts: Timeouts, connect: &mut Connect<'_, S>) -> Choice {
        let (now, mut choice) = (self.clock.now, Choice::AllFailed);
        let has_alternative = transfer.can_fall_back() || (transfer.job.is_offer && transfer.attempts == 0);
        let is_ruled_out =
            |failure: &Failure| transfer.round_at <= failure.at || (has_alternative && !failure.is_transient);
        for &server in &transfer.job.servers {
            let Some(connection) = self.connections.get(&server) else {
                if self.failures.get(&server).is_some_and(is_ruled_out) || !self.open(now, server, connect) {
                    continue;
                }
                return Choice::Wait;
            };
            if connection.is_open() {
                if !self.is_silent(server, timeouts.stall) {
                    return Choice::Working(server);
                }
                choice = Choice::Wait;
                continue;
            }
            if matches!(choice, Choice::AllFailed) {
                choice = Choice::Opening(connection.opened_at);
            }
            if !self.clock.has_reached(connection.opened_at + timeouts.step) {
                break;
            }
        }
        choice
    }

    fn send(&mut self, transfer: &mut Transfer, server: SocketAddr, timeouts: Timeouts) -> Option<End> {
        let now = self.clock.now;
        let connection = self.connections.get_mut(&server).expect("it was just chosen");
        let bytes = transfer.job.command.prepared().arguments.value.bytes.len();
        if connection.value_bytes_max < bytes {
            let error = ItemError::ValueLimit { bytes, bytes_max: connection.value_bytes_max };
            return Some(if transfer.attempts == 0 {
                End::Answered(Err(error.at(server)))
            } else {
                transfer.give_up()
            });
        }
        transfer.waiting_since = now;
        if connection.has_room() {
            let start_by = transfer.on_send(now, server);
            let job = &transfer.job;
            job.command
                .prepared()
                .with_item(self.format, |command| connection.push(now, job, start_by, command));
            let silence =
                if transfer.reports_silence { timeouts.offer.min(timeouts.stall) } else { timeouts.stall };
            self.clock.wake_at = self.clock.wake_at.min(connection.progress_at + silence);
        }
        None
    }

    /// The result of a transfer that timed out. It reports a connection failure only if all its streams are still
    /// opening.
    fn time_out(&self, transfer: &Transfer) -> End {
        let mut streams =
            transfer.job.servers.iter().filter_map(|server| self.connections.get(server)).peekable();
        let is_blocked =
            transfer.attempts == 0 && streams.peek().is_some() && !streams.any(Connection::is_open);
        if is_blocked && !transfer.was_overloaded && !transfer.can_fall_back() {
            End::Failed(self.cause(transfer))
        } else {
            transfer.give_up()
        }
    }

    /// The error for a transfer without a stream. A live server's failure is preferred, because it is more informative.
    fn cause(&self, transfer: &Transfer) -> Error {
        let fault_of = |server| {
            self.failures.get(server).map_or(Fault::Io(ErrorKind::TimedOut), |failure| failure.fault)
        };
        let servers = &transfer.job.servers;
        let live = servers.iter().find(|server| {
            matches!(fault_of(server), Fault::Refused(_) | Fault::Io(ErrorKind::Unsupported) | CLOSED)
        });
        let server = live.unwrap_or(&servers[0]);
        match fault_of(server) {
            Fault::Refused(status) => Error::Refused { server: *server, status },
            Fault::Foreign => {
                ItemError::NoStream { server: *server, cause: ErrorKind::ConnectionRefused }.at(*server)
            }
            Fault::Io(cause) => ItemError::NoStream { server: *server, cause }.at(*server),
        }
    }
}
