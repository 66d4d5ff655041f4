//! Timeouts, overload backoff and send errors.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::path::WIDE_ATTEMPTS;
use super::{Batching, Engine, Flight, Slot, TcpAttempt};
use crate::exchange::{Backoff, RESEND_AGE_MAX};
use crate::pipeline::IN_FLIGHT_BYTES_MIN;
use crate::results::{Error, duplicate_io};
use crate::udp;
use crate::wire::{self, Response, Status};

/// Consecutive failures that indicate an outage while other operations are still being retried.
/// The smallest congestion window holds this many of the largest requests.
const OUTAGE_FAILURES: usize = IN_FLIGHT_BYTES_MIN / wire::MESSAGE_BYTES_MAX;

/// No operation was answered during a whole retry schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    server: SocketAddr,
    is_overload: bool,
}

impl Outage {
    /// The error for an operation that is abandoned because of the outage.
    pub(crate) fn error(self, attempts: u32) -> Error {
        let Self { server, is_overload } = self;
        if is_overload { Error::Overloaded(server) } else { Error::TimedOut { server, attempts } }
    }
}

impl Engine {
    /// Runs the timers that are due. It is cheap to call early.
    pub fn on_timeout(&mut self, now: Duration) {
        while let Some(&(until, sequence)) = self.backoffs.first()
            && until <= now
        {
            self.backoffs.pop_first();
            if let Some(index) = self.window.slot(sequence) {
                self.on_backoff_end(until, index);
            }
        }
        if now < self.timeout_at {
            return;
        }
        let expired = self.open_flights(|flight| flight.deadline <= now);
        if !expired.is_empty() {
            self.note_silence();
            self.in_flight_bytes_max =
                (self.in_flight_bytes_max / 2).max(IN_FLIGHT_BYTES_MIN).min(self.options.in_flight_bytes);
        }
        for number in expired {
            self.on_flight_timeout(now, number);
        }
        let deadlines = self.flights.iter().filter(|flight| 0 < flight.open).map(|flight| flight.deadline);
        self.timeout_at = deadlines.min().unwrap_or(Duration::MAX);
    }

    /// Reports that the system cannot send to a server. Treat a full send buffer as packet loss instead. Report
    /// `EMSGSIZE` once for each datagram that caused it, and send the others. `EPERM` ends no operation early.
    pub fn on_send_error(&mut self, now: Duration, to: SocketAddr, error: &io::Error) {
        if udp::is_too_large(error) {
            return self.on_too_large(to);
        }
        let Some(server) = self.router.index(to) else { return };
        self.note_silence();
        self.router.suspect(now, server);
        self.drop_turns(|turn| turn == server);
        let Some(link) = self.links.get_mut(server) else { return };
        link.send_error = Some(duplicate_io(error));
        let is_final = !self.may_fail_over();
        if is_final && udp::is_filtered(error) {
            return;
        }
        for number in self.open_flights(|flight| flight.server == server) {
            for index in self.slots_in(number, u64::MAX) {
                if is_final {
                    self.time_out(index);
                } else if self.router.has_healthy_listed() {
                    // Its flight may have left before the error.
                    self.slots[index].attempts.may_have_executed = true;
                    self.requeue(index);
                }
            }
        }
    }

    /// The system rejected a datagram for its size, so the largest flight cannot have left. A batch is split up, and a single
    /// request fails.
    #[cold]
    pub(crate) fn on_too_large(&mut self, to: SocketAddr) {
        let flights = self.open_flights(|flight| self.router.address(flight.server) == to);
        let Some(number) = flights.into_iter().max_by_key(|&number| self.flights[number].request_bytes)
        else {
            return;
        };
        for index in self.slots_in(number, u64::MAX) {
            if self.flights[number].is_shared() {
                self.requeue_alone(index);
            } else {
                let source = udp::too_large(self.slots[index].datagram.len());
                self.complete(index, Err(Error::Io { server: to, source }));
            }
        }
    }

    pub(super) fn open_flights(&self, matches: impl Fn(&Flight) -> bool) -> Vec<usize> {
        let flights = self.flights.iter().enumerate();
        flights.filter(|(_, flight)| 0 < flight.open && matches(flight)).map(|(number, _)| number).collect()
    }

    fn on_flight_timeout(&mut self, now: Duration, number: usize) {
        let Flight { server, sent_at, is_cut, .. } = self.flights[number];
        if is_cut {
            self.tcp_attempts.on_loss(now);
        }
        self.on_silent_flight(now, number);
        if self.router.on_timeout(now, server, sent_at) {
            self.reroute(server);
        }
        for index in self.slots_in(number, u64::MAX) {
            if self.repeats_for_text() {
                self.requeue(index);
                continue;
            }
            if self.slots[index].kind.is_scan() {
                self.page_size.on_timeout(now);
            }
            let attempts = &mut self.slots[index].attempts;
            attempts.retries += 1;
            attempts.may_have_executed = true;
            match self.flights[number].is_shared() {
                true => attempts.batch_timeouts += 1,
                false => attempts.single_timeouts += 1,
            }
            if WIDE_ATTEMPTS <= attempts.batch_timeouts + attempts.single_timeouts {
                self.narrow(now);
            }
            if self.is_expired(now, index) {
                self.time_out(index);
                continue;
            }
            if self.slots[index].kind.is_read() {
                self.on_read_timeout(now, index);
            } else {
                self.requeue(index);
            }
            self.plan_second_copy(number, index);
        }
    }

    fn may_fail_over(&self) -> bool {
        self.options.failover && self.router.has_several()
    }

    /// Whether an operation must not be sent again.
    #[inline]
    pub(super) fn is_expired(&self, now: Duration, index: usize) -> bool {
        let (slot, waits) = (&self.slots[index], &self.options.policy.waits);
        let is_too_old = |started_at| RESEND_AGE_MAX < now.saturating_sub(started_at);
        let rounds = if self.single_call.is_some() && self.may_fail_over() { 2 } else { 1 };
        rounds * waits.len() <= slot.attempts.single_timeouts as usize
            || slot.attempts.is_abandoned
            || (!slot.kind.is_read() && slot.attempts.started_at.is_some_and(is_too_old))
    }

    pub(super) fn requeue(&mut self, index: usize) {
        self.detach(index);
        self.enqueue(index);
    }

    pub(super) fn requeue_alone(&mut self, index: usize) {
        self.slots[index].attempts.batch_timeouts = self.batch_attempts();
        self.requeue(index);
    }

    pub(super) fn on_overload(
        &mut self,
        now: Duration,
        server: SocketAddr,
        index: usize,
        response: &Response<'_>,
    ) {
        // An operation without a flight already has a retry scheduled.
        let Some(number) = self.slots[index].flight else { return };
        let (kind, wait_ms) = (self.slots[index].kind, response.overload_wait_ms);
        if wait_ms.is_some() {
            self.item_refusal.text = None;
        } else if kind.is_item() || kind.is_scan() {
            self.item_refusal.note(now, server, response.value.unwrap_or_default().bytes);
            if self.skip_backoff(now, server, index) {
                return;
            }
        }
        let slot = &mut self.slots[index];
        let (policy, is_patient) = (&self.options.policy, self.options.patient);
        let wait_ms = Backoff::wait_ms(wait_ms, is_patient);
        if let Some(until) =
            wait_ms.and_then(|wait| slot.attempts.backoff.next(now, wait, policy, is_patient))
        {
            self.backoffs.insert((until, slot.sequence));
            self.detach(index);
        } else if self.flights[number].is_shared() {
            // The server may have shed the batch rather than the request.
            self.requeue_alone(index);
        } else if wait_ms.is_some() {
            self.give_up(index, Error::Overloaded(server));
        } else {
            self.complete(index, Err(Error::Refused { server, status: Status::Overload }));
        }
    }

    /// Suspects a node that refuses without naming a wait, as one without a quorum does. Returns whether the operation has
    /// gone on to a healthy server, under the same ID.
    fn skip_backoff(&mut self, now: Duration, from: SocketAddr, index: usize) -> bool {
        let Slot { hash, kind, server: asked, .. } = self.slots[index];
        let refuser = self.router.index(from).unwrap_or(asked);
        self.suspect(now, refuser);
        let may_skip = self.may_fail_over() && self.router.is_healthy(self.router.route(hash, kind, 0, 0));
        let attempts = &mut self.slots[index].attempts;
        // A late refusal says nothing about the current attempt.
        attempts.may_have_executed |= refuser != asked;
        // Any reply clears a suspect, so only this count keeps the operation from circling.
        if !may_skip || self.router.server_count() <= attempts.skipped_backoffs as usize + 1 {
            return false;
        }
        (attempts.batch_timeouts, attempts.single_timeouts) = (0, 0);
        attempts.skipped_backoffs += 1;
        attempts.retries += 1;
        self.requeue(index);
        true
    }

    /// Avoids a server that has refused a request on a stream.
    pub(in crate::pipeline) fn on_stream_overload(
        &mut self,
        now: Duration,
        address: SocketAddr,
        cause: &[u8],
    ) {
        self.item_refusal.note(now, address, cause);
        if let Some(server) = self.router.index(address) {
            self.suspect(now, server);
        }
    }

    fn suspect(&mut self, now: Duration, server: usize) {
        if self.router.suspect(now, server) {
            self.reroute(server);
        }
    }

    /// Reroutes what is queued for suspects, now that another server answers. While writes stall after a crash, the live nodes
    /// time out too, so operations may have been queued for the dead one.
    #[cold]
    pub(super) fn leave_suspects(&mut self) {
        for server in 0..self.links.len() {
            if !self.router.is_healthy(server) {
                self.reroute(server);
            }
        }
    }

    fn on_backoff_end(&mut self, ended_at: Duration, index: usize) {
        let slot = &mut self.slots[index];
        let attempts = &mut slot.attempts;
        (attempts.batch_timeouts, attempts.single_timeouts) = (0, 0);
        attempts.retries += 1;
        // Servers other than Violet may have cached the overload reply under the old ID.
        let needs_new_id = self.options.new_id_after_overload
            || match (self.batching, self.single_call) {
                (_, Some(call)) if slot.kind.is_verbatim() => {
                    !(call.keeps_id
                        || (self.options.patient && !slot.kind.is_read() && attempts.may_have_executed))
                }
                (Batching::Supported, _) => false,
                (_, Some(call)) => !call.keeps_id && (slot.kind.is_read() || !attempts.may_have_executed),
                (Batching::Unknown(_), None) => slot.kind.is_read(),
                (Batching::Unsupported, None) => true,
            };
        // Under a new ID, a counter could step twice, and a stream would not find its read.
        if needs_new_id
            && (slot.kind.suits_course_server() || slot.kind.is_scan() || slot.kind.is_verbatim())
            && slot.tcp_attempt != TcpAttempt::Racing
            && let Some(renewed) = self.window.renew(slot.sequence)
        {
            (slot.sequence, slot.id) = renewed;
            if let Some(verbatim) = &self.verbatim {
                slot.id = verbatim.id_form.id(self.read_salt, slot.sequence, slot.id);
            }
            wire::replace_id(self.options.format, &mut slot.datagram, slot.id);
            // Under the old ID, the overload reply could be a duplicate of one to an earlier attempt.
            if !slot.attempts.may_have_executed {
                slot.attempts.started_at = Some(ended_at);
            }
        }
        let (server, may_have_executed) = (self.router.address(slot.server), slot.attempts.may_have_executed);
        if !may_have_executed && self.is_expired(ended_at, index) {
            return self.give_up(index, Error::Overloaded(server));
        }
        self.enqueue(index);
    }

    pub(super) fn time_out(&mut self, index: usize) {
        if !self.leave_to_stream(index) {
            self.give_up(index, self.timeout_error(index, 0));
        }
    }

    pub(super) fn timeout_error(&self, index: usize, attempts_min: u32) -> Error {
        let slot = &self.slots[index];
        let server = self.router.address(slot.server);
        match self
            .links
            .get(slot.server)
            .and_then(|link| link.send_error.as_ref())
            .filter(|_| 0 < slot.attempts.sent)
        {
            Some(error) => Error::Io { server, source: udp::unsent(error) },
            None => Error::TimedOut { server, attempts: slot.attempts.sent.max(attempts_min) },
        }
    }

    /// Fails an operation. In an outage the queued ones fail too, rather than each waiting as long again.
    fn give_up(&mut self, index: usize, error: Error) {
        if self.slots[index].attempts.is_abandoned {
            return self.complete(index, Err(error));
        }
        self.on_unanswered(self.slots[index].ticket);
        let slot = &self.slots[index];
        let is_overload = matches!(error, Error::Overloaded(_));
        let outage = Outage { server: self.router.address(slot.server), is_overload };
        // A write that expired with hardly a retry shows only that the caller stopped polling.
        let is_exhausted = !matches!(error, Error::TimedOut { attempts: ..=2, .. })
            || self.options.policy.waits.len() <= slot.attempts.single_timeouts as usize;
        let is_stalled = is_exhausted && slot.attempts.answered_before == self.answered;
        self.complete(index, Err(error));
        self.consecutive_failures += 1;
        let was_last = self.in_flight_bytes == [0; 2] && self.backoffs.is_empty();
        if is_stalled && (was_last || OUTAGE_FAILURES <= self.consecutive_failures) {
            self.outage = Some(outage);
            while let Some(sequence) = self.pop_queued() {
                if let Some(index) = self.window.slot(sequence) {
                    self.complete(index, Err(outage.error(self.slots[index].attempts.sent)));
                }
            }
        }
    }

    fn pop_queued(&mut self) -> Option<u32> {
        self.start_runs();
        self.route_group();
        self.links.iter_mut().flat_map(|link| &mut link.queues).find_map(|queue| queue.sequences.pop_front())
    }
}
