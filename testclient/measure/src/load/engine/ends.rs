//! Completes requests on a reply or a timeout, and counts replies that match no in-flight request.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use violet_client::wire::decode_response;
use violet_client::{Format, MessageId, Response, Status};

use super::super::slot::{Fate, State};
use super::super::{End, Nanos, Pace, Unmatched, Verdict, nanos};
use super::{Engine, OUTCOMES_KEPT};
use crate::raw_datagram;
use violet_results::result::Counts;

/// Longest pause that an "overloaded" answer can impose.
const OVERLOAD_WAIT_MAX: Duration = Duration::from_secs(5);

impl Engine<'_> {
    pub(super) fn on_datagram(&mut self, datagram: &[u8], from: Option<SocketAddr>, now: Nanos) {
        let format = self.config.format;
        // What the trailing bytes of a raw reply mean depends on the request, so its slot is found first.
        let command = match format {
            Format::Raw => {
                let place = datagram.first_chunk().and_then(|id| self.read_id(MessageId(*id)));
                place.and_then(|(index, _)| self.slots.get(index)).map_or(0, |slot| slot.command)
            }
            Format::Protobuf => 0,
        };
        let Ok(response) = decode_response(format, command, datagram) else {
            self.workload.on_unmatched(Unmatched { datagram, from, command });
            return self.count_unmatched(from, now, |counts| counts.undecodable += 1);
        };
        if self.on_probe_reply(&response, now) {
            return;
        }
        let place = self.read_id(response.id);
        let Some((index, number)) = place.filter(|&(_, number)| number < self.next_number) else {
            self.workload.on_unmatched(Unmatched { datagram, from, command });
            return self.count_unmatched(from, now, |counts| counts.foreign += 1);
        };
        let Some(slot) = self.slots.get(index) else {
            self.workload.on_unmatched(Unmatched { datagram, from, command });
            return self.count_unmatched(from, now, |counts| counts.foreign += 1);
        };
        if number != slot.number || slot.state != State::Waiting {
            self.on_surplus(number, now);
            return;
        }
        let (server, is_counted) = (slot.server as usize, slot.is_counted);
        if is_counted && from.is_some_and(|from| !self.is_asked(from, server)) {
            self.tally.stranger = self.tally.stranger.or(from);
            self.tally.elsewhere += 1;
        }
        let is_success = response.status == Status::Success;
        if is_counted
            && format == Format::Protobuf
            && is_success
            && !raw_datagram::is_readable_by_proto2(datagram)
        {
            self.tally.unreadable_by_proto2 += 1;
        }
        self.on_reply(index, response, now);
    }

    /// The slot and number of the request with this ID.
    fn read_id(&self, id: MessageId) -> Option<(usize, u64)> {
        self.sessions.as_ref().map_or_else(|| self.ids.read(id), |sessions| sessions.read(id))
    }

    /// Counts a datagram that matches no request. One from an unlisted address may be another program's, or a late
    /// reply to the port's previous owner, so it is [counted separately](Self::attribute_strays).
    pub(super) fn count_unmatched(
        &mut self,
        from: Option<SocketAddr>,
        now: Nanos,
        change: impl Fn(&mut Counts),
    ) {
        if self.counts_from <= now {
            let is_stray = from.is_some_and(|from| !self.is_asked(from, 0));
            change(if is_stray { &mut self.strays } else { &mut self.tally.loose });
        }
    }

    /// After the load, attributes unmatched datagrams from unlisted addresses to the servers, if valid replies also
    /// came from unlisted addresses or no request was answered.
    pub(super) fn attribute_strays(&mut self) {
        if 0 < self.tally.elsewhere || self.tally.counts().answered == 0 {
            self.tally.loose.add(&self.strays);
        }
    }

    /// Whether `from` is a listed server. `server` is checked first, because most replies come from the request's
    /// target.
    fn is_asked(&self, from: SocketAddr, server: usize) -> bool {
        let (servers, others) = (&self.config.servers, &self.config.others);
        let is_same =
            |server: &SocketAddr| server.port() == from.port() && server.ip().to_canonical() == from.ip();
        is_same(&servers[server]) || servers.iter().chain(others).any(is_same)
    }

    /// Counts a datagram that belongs to no in-flight request, except during the warm-up.
    pub(super) fn count_loose(&mut self, now: Nanos, change: impl Fn(&mut Counts)) {
        if self.counts_from <= now {
            change(&mut self.tally.loose);
        }
    }

    /// Counts a reply to a completed request as a duplicate, as the result of a retry, or as late.
    fn on_surplus(&mut self, number: u64, now: Nanos) {
        let is_remembered = self.next_number - number <= OUTCOMES_KEPT as u64;
        match self.fates[number as usize % OUTCOMES_KEPT] {
            Fate::AnsweredAtOnce if is_remembered => self.count_loose(now, |counts| counts.duplicates += 1),
            Fate::AnsweredAfterRetry if is_remembered => {
                self.tally.surplus += u64::from(self.counts_from <= now);
            }
            Fate::Open | Fate::AnsweredAtOnce | Fate::AnsweredAfterRetry | Fate::GivenUp => {
                self.count_loose(now, |counts| counts.late += 1);
            }
        }
    }

    pub(super) fn on_reply(&mut self, index: usize, response: Response<'_>, now: Nanos) {
        let slot = &mut self.slots[index];
        slot.state = State::Idle;
        self.in_flight -= 1;
        self.fates[slot.number as usize % OUTCOMES_KEPT] =
            if slot.was_retried() { Fate::AnsweredAfterRetry } else { Fate::AnsweredAtOnce };
        if let Some(failover) = self.failover.as_mut().filter(|_| !slot.has_moved) {
            failover.hear(slot.server, now);
        }
        let is_overload = response.status == Status::Overload;
        let wait_ms = response.overload_wait_ms.unwrap_or(0);
        if is_overload && self.slots[index].is_counted {
            self.tally.overload_wait_ms_max = self.tally.overload_wait_ms_max.max(wait_ms);
        }
        let may_restart = matches!(self.pace, Pace::Closed { .. })
            && is_overload
            && self.slots[index].restarts < self.config.overload_restarts_max
            && 0 <= wait_ms
            && self.check_window(now);
        if may_restart {
            self.record_answer(index, &response, Verdict::Refused, now);
            let slot = &mut self.slots[index];
            slot.restarts += 1;
            slot.state = State::Paused;
            let wait = Duration::from_millis(wait_ms.unsigned_abs().into()).min(OVERLOAD_WAIT_MAX);
            self.paused.push(Reverse((now + nanos(wait), index as u32)));
            return;
        }
        let verdict = self.workload.on_end(index, End::Answered(response));
        self.record_answer(index, &response, verdict, now);
        self.go_on(index, now);
    }

    fn record_answer(&mut self, index: usize, response: &Response<'_>, verdict: Verdict, now: Nanos) {
        let slot = &self.slots[index];
        if !slot.is_counted {
            return;
        }
        let since = |moment: Nanos| Duration::from_nanos(now.saturating_sub(moment));
        let corrected = since(slot.due);
        let (raw, last_try) = (since(slot.first_sent), since(slot.last_sent));
        let read_bytes = response.value.map_or(0, |value| value.bytes.len() as u64);
        let value_bytes = if verdict.is_good() { read_bytes + u64::from(slot.value_bytes) } else { 0 };
        let change = |counts: &mut Counts| {
            counts.answered += 1;
            match verdict {
                Verdict::Good | Verdict::GoodButVersion => counts.good += 1,
                Verdict::Refused => counts.refused += 1,
                Verdict::Wrong => {
                    counts.wrong += 1;
                    counts.misses += u64::from(response.status == Status::NoSuchKey);
                }
            }
            counts.value_bytes += value_bytes;
        };
        let server = &mut self.tally.servers[slot.first_server as usize];
        change(&mut server.counts);
        server.latency.record(corrected);
        let operation = self.tally.of(slot.kind);
        change(&mut operation.counts);
        *operation.statuses.entry(response.status).or_default() += 1;
        operation.corrected.record(corrected);
        operation.raw.record(raw);
        operation.last_try.record(last_try);
        self.tally.without_version += u64::from(verdict == Verdict::GoodButVersion);
        self.sheet.record(slot.due.saturating_sub(self.counts_from), slot.kind, corrected, Some(verdict));
        if self.is_open && now < self.closes {
            self.tally.answers_in_window += 1;
            self.tally.good_in_window += u64::from(verdict.is_good());
            self.tally.successes_in_window += u64::from(response.status == Status::Success);
        }
    }

    pub(super) fn on_timeout(&mut self, index: usize, now: Nanos) {
        let slot = &mut self.slots[index];
        slot.state = State::Idle;
        self.in_flight -= 1;
        self.fates[slot.number as usize % OUTCOMES_KEPT] = Fate::GivenUp;
        if slot.is_counted {
            let spent = Duration::from_nanos(now.saturating_sub(slot.due));
            let (kind, server) = (slot.kind, slot.first_server as usize);
            self.tally.of(kind).unanswered.record(spent);
            self.tally.servers[server].latency.record(spent);
            self.sheet.record(slot.due.saturating_sub(self.counts_from), kind, spent, None);
            self.count(index, |counts| counts.timed_out += 1);
        }
        let _ = self.workload.on_end(index, End::TimedOut);
        self.go_on(index, now);
    }
}
