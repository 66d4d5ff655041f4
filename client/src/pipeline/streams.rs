//! Runs the item commands of one lane on TCP streams, with one current stream per server. The caller supplies the time and the sockets.
//!
//! A command takes the first of its servers that has a working stream. If one is slow to open or stops answering, the next is
//! tried as well, and the first reply counts. A server without a stream is remembered, so that later commands do not wait for it.
//!
//! A [`ShortRead`] has none of that state, and returns to the caller if its stream fails.

mod connection;
mod dispatch;
mod draining;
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
use crate::prepared::{Owned, Prepared};
use crate::results::Error;
use crate::wire::cluster::ClusterTag;
use crate::wire::stream::TOO_LATE;
use crate::wire::{Format, MessageId, Status};
use connection::{Awaited, CLOSED, Connection, Fault};
use draining::StreamId;
pub(super) use timeouts::Timeouts;
use transfer::{SLOW_START_WITHIN, Transfer};

/// The time to connect and shake hands. It covers one lost SYN.
const OPEN_MAX: Duration = Duration::from_secs(3);
/// An idle stream is closed after half the time that a node allows.
const REUSE_MAX: Duration = Duration::from_secs(60);
/// The most abandoned large requests for which a stream stays open. Beyond that, reconnecting is faster than waiting.
const ABANDONED_MAX: usize = 16;
/// How long a failed server is remembered.
const FAILURE_MEMORY: Duration = Duration::from_secs(30);

/// A non-blocking socket, which reports [`ErrorKind::WouldBlock`] while it connects.
pub(super) trait StreamSocket: Read + Write {
    /// Closes it, and discards what the kernel has not sent.
    fn reset(self);

    /// The bytes that the kernel has taken and the peer has not acknowledged, if the system reports them.
    fn unacknowledged_bytes(&self) -> Option<u64> {
        None
    }
}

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
    pub(super) is_tcp_attempt: bool,
    /// The expected length of the reply.
    pub(super) reply_bytes: usize,
}

/// A read for one attempt on an open stream. It ends with a [`Notice::ShortRead`].
#[derive(Debug)]
pub(super) struct ShortRead<'a> {
    pub(super) ticket: Ticket,
    pub(super) sequence: u32,
    pub(super) id: MessageId,
    pub(super) command: Prepared<'a>,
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
    connections: BTreeMap<StreamId, Connection<S>>,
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
    /// Whether a fallback to datagrams has been logged since the last reply.
    is_falling_back: bool,
    /// Whether any bytes arrived in the last run.
    pub(super) has_heard: bool,
    /// If the last run replaced a silent stream, when its silence began.
    pub(super) silent_since: Option<Duration>,
    /// Events for the caller to drain after each run.
    pub(super) notices: Vec<Notice>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Notice {
    /// The short read with this sequence number has ended, with its result or without one.
    ShortRead(u32, Option<Output>),
    /// The TCP attempt of the read with this sequence number has no responsive stream. The job keeps running.
    Silent(u32),
    /// This server belongs to another cluster.
    Foreign(SocketAddr),
    /// This server has answered a request with "overloaded", and with this text if it lacks members.
    Overloaded(SocketAddr, Vec<u8>),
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

/// Starts to connect a non-blocking socket.
type Connect<'a, S> = dyn FnMut(SocketAddr) -> io::Result<S> + 'a;

impl<S: StreamSocket> Streams<S> {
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
            is_falling_back: false,
            has_heard: false,
            silent_since: None,
            notices: Vec::new(),
        }
    }

    pub(super) fn submit(&mut self, now: Duration, mut job: Job) {
        self.failures.retain(|_, failure| now < failure.at + FAILURE_MEMORY);
        job.servers.sort_by_key(|server| self.failures.contains_key(server));
        self.transfers.insert(job.ticket, Transfer::new(now, job));
    }

    /// Returns whether the server's stream has taken the read. It leaves with the next [run](Self::run).
    #[inline]
    pub(super) fn send_short_read(
        &mut self,
        now: Duration,
        server: SocketAddr,
        read: &ShortRead<'_>,
    ) -> bool {
        let connection = self.connections.get_mut(&StreamId::current(server));
        let Some(connection) = connection.filter(|it| it.is_open() && it.has_room()) else { return false };
        let request = Awaited::of_short_read(read);
        read.command.with_item(self.format, |command| {
            connection.push(now, request, now + SLOW_START_WITHIN, command)
        });
        true
    }

    pub(super) fn withdraw(&mut self, ticket: Ticket) {
        self.transfers.remove(&ticket);
    }

    /// Stops sending a write. Its job ends once no attempt is likely to be answered.
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        if let Some(transfer) = self.transfers.get_mut(&ticket) {
            transfer.is_abandoned = true;
        }
    }

    pub(super) fn set_cluster(&mut self, tag: Option<ClusterTag>, listed: Vec<SocketAddr>) {
        for (stream, connection) in &mut self.connections {
            connection.tag = tag.filter(|_| !listed.contains(&stream.server));
        }
        self.failures.retain(|_, failure| failure.fault != Fault::Foreign || self.tag == tag);
        (self.tag, self.listed) = (tag, listed);
    }

    /// Takes over the other lane's idle stream to a server, so that a client with one call at a time needs only one.
    pub(super) fn borrow_from(&mut self, other: &mut Self, server: SocketAddr) {
        let stream = StreamId::current(server);
        if !self.connections.contains_key(&stream)
            && other.connections.get(&stream).is_some_and(Connection::is_idle)
        {
            self.connections.extend(other.connections.remove_entry(&stream));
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
            connection.is_idle()
                || (connection.is_open()
                    && !connection.is_draining
                    && now < connection.progress_at + timeouts.tcp_attempt)
        });
        let spare = other
            .connections
            .iter()
            .filter(|(stream, connection)| connection.is_idle() && !self.connections.contains_key(stream));
        own.chain(spare).map(|(stream, _)| stream.server)
    }

    /// Opens a stream for later commands, unless the server has recently failed.
    pub(super) fn prepare(&mut self, now: Duration, server: SocketAddr, connect: &mut Connect<'_, S>) {
        let has_failed = self
            .failures
            .get(&server)
            .is_some_and(|failure| !failure.is_transient && now < failure.at + FAILURE_MEMORY);
        if !has_failed && !self.connections.contains_key(&StreamId::current(server)) {
            self.open(now, server, connect);
        }
    }

    /// Returns whether the stream has begun to open.
    fn open(&mut self, now: Duration, server: SocketAddr, connect: &mut Connect<'_, S>) -> bool {
        match connect(server) {
            Ok(socket) => {
                let tag = self.tag.filter(|_| !self.listed.contains(&server));
                self.connections
                    .insert(StreamId::current(server), Connection::new(now, socket, self.keys.clone(), tag));
                self.clock.wake_at = now;
                true
            }
            Err(error) => {
                self.on_failure(
                    server,
                    Failure { at: now, fault: Fault::Io(error.kind()), is_transient: false },
                );
                false
            }
        }
    }

    fn on_failure(&mut self, server: SocketAddr, failure: Failure) {
        if self.failures.insert(server, failure).is_none_or(|last| last.fault != failure.fault) {
            log::info!("stream to {server} broke: {}", failure.fault);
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
        (self.has_heard, self.silent_since) = (false, None);
        for stream in Vec::from_iter(self.connections.keys().copied()) {
            self.cut_abandoned(stream);
            match self.advance(stream, timeouts, &mut ended) {
                Ok(()) => self.drain(stream, timeouts),
                Err(fault) => self.close(stream, fault, timeouts),
            }
        }
        if let Some(since) = self.silent_since {
            self.close_idle(since);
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
        self.log_fallback(&ended);
        self.close_drained();
        self.connections.values_mut().for_each(Connection::send);
        if self.connections.values().any(|connection| connection.has_unread) {
            self.clock.wake_at = now;
        }
        ended
    }

    fn log_fallback(&mut self, ended: &[(Job, End)]) {
        for (job, end) in ended {
            match end {
                End::Answered(_) => self.is_falling_back = false,
                End::NoStream(_) if !self.is_falling_back && job.command.prepared().fits_datagram() => {
                    log::info!("falling back to UDP: no stream to {}", job.servers[0]);
                    self.is_falling_back = true;
                }
                End::NoStream(_) | End::Failed(_) => {}
            }
        }
    }

    /// Runs the I/O and timers of one stream.
    fn advance(
        &mut self,
        stream: StreamId,
        timeouts: Timeouts,
        ended: &mut Vec<(Job, End)>,
    ) -> Result<(), Fault> {
        let now = self.clock.now;
        let connection = self.connections.get_mut(&stream).expect("the caller listed it");
        let is_overdue = !connection.is_open() && self.clock.has_reached(connection.opened_at + OPEN_MAX);
        let (progress_at, ended_before) = (connection.progress_at, ended.len());
        let (opened_at, mut has_drifted) = (connection.opened_at, false);
        let outcome = connection.advance(now, |request, reply, cause| {
            if let Some((sequence, kind)) = request.short_read {
                let output =
                    kind.item_output(stream.server, reply.err().unwrap_or(Status::Success), reply.ok());
                return self.notices.push(Notice::ShortRead(sequence, output.ok()));
            }
            let ticket = request.ticket;
            let Some(transfer) = self.transfers.get_mut(&ticket) else { return };
            if matches!(reply, Err(TOO_LATE)) && transfer.suspects_drift(now, opened_at) {
                // Start deadlines count from the greeting, so only a new stream corrects them.
                has_drifted = true;
                return transfer.on_unsent(now, stream);
            }
            if matches!(reply, Err(Status::Overload)) {
                self.notices.push(Notice::Overloaded(stream.server, cause.to_vec()));
            }
            if transfer.attempts == 1 {
                self.latency = (self.latency * 7 / 8).max(now - transfer.waiting_since);
            }
            let end = transfer.on_reply(now, stream, reply, timeouts);
            ended.extend(end.and_then(|end| Some((self.transfers.remove(&ticket)?.job, end))));
        });
        connection.is_draining |= has_drifted;
        self.has_heard |= connection.heard_at == now;
        outcome?;
        if connection.is_uploading() && self.clock.has_reached(connection.progress_at + timeouts.stall / 2) {
            connection.check_delivery(now);
            self.clock.has_reached(connection.progress_at + timeouts.stall / 2);
        }
        if ended_before < ended.len()
            || (progress_at < connection.progress_at && !connection.awaited.is_empty())
        {
            self.progress_at = now;
        }
        if connection.is_open() && !connection.is_draining {
            self.failures.remove(&stream.server);
        }
        let silence_max = if connection.awaited.is_empty() { REUSE_MAX } else { timeouts.silence };
        match is_overdue || self.clock.has_reached(connection.progress_at.saturating_add(silence_max)) {
            true => Err(Fault::Io(ErrorKind::TimedOut)),
            false => Ok(()),
        }
    }

    fn close(&mut self, stream: StreamId, fault: Fault, timeouts: Timeouts) {
        let (now, Some(mut connection)) = (self.clock.now, self.connections.remove(&stream)) else { return };
        connection.give_up_short_reads(&mut self.notices);
        let server = stream.server;
        if fault == Fault::Foreign {
            self.notices.push(Notice::Foreign(server));
        }
        if !connection.is_open() {
            let at = now.min(connection.opened_at + OPEN_MAX);
            // The node responded, but the caller stopped polling during the handshake.
            let has_responded = connection.progress_at == now || fault != Fault::Io(ErrorKind::TimedOut);
            let was_cut_short = at < now && has_responded;
            let is_transient = was_cut_short || [CLOSED, Fault::Refused(Status::Overload)].contains(&fault);
            self.on_failure(server, Failure { at, fault, is_transient });
        } else if !connection.awaited.is_empty() && !connection.is_draining {
            self.on_failure(server, Failure { at: now, fault, is_transient: true });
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
                transfer.on_lost(now, stream, timeouts);
            }
        }
        connection.close();
    }

    /// Closes the streams that have only abandoned requests, if those are too many or make no progress.
    fn close_abandoned(&mut self, timeouts: Timeouts) {
        let abandoned = self.connections.iter().filter(|(_, connection)| {
            let awaited = &connection.awaited;
            !awaited.is_empty()
                && awaited.iter().all(|request| !self.transfers.contains_key(&request.ticket))
                && (ABANDONED_MAX < awaited.iter().filter(|request| !request.is_tcp_attempt).count()
                    || self.clock.has_reached(connection.progress_at + OPEN_MAX))
        });
        for stream in Vec::from_iter(abandoned.map(|(&stream, _)| stream)) {
            self.close(stream, Fault::Io(ErrorKind::TimedOut), timeouts);
        }
    }
}
