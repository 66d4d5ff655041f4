//! Chooses the stream for a command's next attempt, or ends the command.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use super::connection::{Awaited, CLOSED, Connection, Fault};
use super::{Connect, End, Failure, Notice, StreamId, StreamSocket, Streams, Timeouts, Transfer};
use crate::results::{Error, ItemError};
use crate::wire::Status;

/// Streams that are closed before their greeting are retried for this many [stalls](Timeouts::stall).
const CLOSED_STALLS_MAX: u32 = 2;
/// The minimum number of passes over the servers that a [persistent](Transfer::is_persistent) read makes while its
/// streams are closed before the greeting. A node with many connections closes those whose first bytes are late.
pub(super) const CLOSED_ROUNDS_MIN: u32 = 16;

/// The result of looking for a stream among a transfer's servers.
enum Choice {
    Working(SocketAddr),
    /// A stream has stalled, or has just begun to open.
    Wait,
    /// The only streams are still opening, the first since this time.
    Opening(Duration),
    AllFailed,
}

impl<S: StreamSocket> Streams<S> {
    /// Sends an attempt if one is due. Returns the end of a transfer that cannot go on.
    pub(super) fn dispatch(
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
            && transfer.holders.iter().all(|&stream| self.is_silent(stream, timeouts.tcp_attempt))
        {
            self.report_silence(transfer);
        }
        if transfer.holders.iter().any(|&stream| !self.is_silent(stream, timeouts.stall)) {
            return None;
        }
        if transfer.is_abandoned {
            return Some(transfer.give_up());
        }
        if !self.clock.has_reached(transfer.round_at) {
            return None;
        }
        // Before the first attempt, a working stream is worth any wait.
        if 0 < transfer.attempts && !transfer.may_send(now, self.progress_at, timeouts) {
            return transfer.holders.is_empty().then(|| transfer.give_up());
        }
        let choice = self.choose(transfer, timeouts, connect);
        if transfer.job.is_tcp_attempt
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

    pub(super) fn is_silent(&mut self, stream: StreamId, time: Duration) -> bool {
        let connection = &self.connections[&stream];
        !connection.awaited.is_empty() && self.clock.has_reached(connection.progress_at + time)
    }

    /// Looks for a working stream, and opens the next if all earlier ones are slow.
    fn choose(&mut self, transfer: &Transfer, timeouts: Timeouts, connect: &mut Connect<'_, S>) -> Choice {
        let (now, mut choice) = (self.clock.now, Choice::AllFailed);
        let has_alternative =
            transfer.can_fall_back() || (transfer.job.is_tcp_attempt && transfer.attempts == 0);
        let is_ruled_out =
            |failure: &Failure| transfer.round_at <= failure.at || (has_alternative && !failure.is_transient);
        for &server in &transfer.job.servers {
            let Some(connection) = self.connections.get(&StreamId::current(server)) else {
                if self.failures.get(&server).is_some_and(is_ruled_out) || !self.open(now, server, connect) {
                    continue;
                }
                return Choice::Wait;
            };
            if connection.is_open() {
                if !self.is_silent(StreamId::current(server), timeouts.stall) {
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
        let stream = StreamId::current(server);
        let connection = self.connections.get_mut(&stream).expect("it was just chosen");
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
            let start_by = transfer.on_send(now, stream);
            let job = &transfer.job;
            job.command.prepared().with_item(self.format, |command| {
                connection.push(now, Awaited::of_job(job), start_by, command)
            });
            let silence = if transfer.reports_silence {
                timeouts.tcp_attempt.min(timeouts.stall)
            } else {
                timeouts.stall
            };
            self.clock.wake_at = self.clock.wake_at.min(connection.progress_at + silence);
            if connection.is_uploading() {
                self.clock.has_reached(connection.progress_at + timeouts.stall / 2);
            }
        }
        None
    }

    /// The result of a transfer that timed out. It reports a connection failure only if all its streams are still
    /// opening.
    fn time_out(&self, transfer: &Transfer) -> End {
        let mut streams = transfer
            .job
            .servers
            .iter()
            .filter_map(|&server| self.connections.get(&StreamId::current(server)))
            .peekable();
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
