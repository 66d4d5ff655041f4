//! The attempts of one command on streams, and when it may be repeated.
//!
//! Invariant: all attempts of a write that may execute must start within [`START_WITHIN`] of the first, or there is only one.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{End, Job, StreamId, Timeouts};
use crate::results::Error;
use crate::wire::Status;
use crate::wire::item::Reply;
use crate::wire::stream::{START_WITHIN, TOO_LATE};

/// The time within which a node must start a read, or the last attempt of a write on a slow path. It allows for 1 MiB at
/// 140 kbit/s.
pub(super) const SLOW_START_WITHIN: Duration = Duration::from_secs(60);
/// After this many attempts, progress on the streams no longer extends a read's time limit.
const READ_ATTEMPTS_MAX: u32 = 16;
/// A persistent read waits for this many retry schedules while nodes turn it away.
const CROWDED_SCHEDULES: u32 = 3;
/// The longest backoff after a node has closed a stream to make room for another client.
const DISPLACED_PAUSE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) job: Job,
    submitted_at: Duration,
    /// When it last waited for a working stream, or else was submitted.
    pub(super) waiting_since: Duration,
    /// When the current pass over the servers starts. A server that fails after this time is skipped in that pass.
    pub(super) round_at: Duration,
    /// The streams that have an unanswered attempt.
    pub(super) holders: Vec<StreamId>,
    /// No further byte may be sent. It waits only for the attempts that have left completely.
    pub(super) is_abandoned: bool,
    pub(super) attempts: u32,
    /// The number of times that all servers failed, or that a node closed the stream to make room for another client.
    pub(super) refused_rounds: u32,
    pub(super) was_overloaded: bool,
    /// Whether to notify the caller if the streams fall silent. Set for the TCP attempt of a read until that has happened once.
    pub(super) reports_silence: bool,
    first_sent_at: Option<Duration>,
    may_have_executed: bool,
    /// All earlier attempts arrived too late, so the next has more time and is the last.
    is_slow: bool,
}

impl Transfer {
    pub(super) fn new(now: Duration, job: Job) -> Self {
        Self {
            reports_silence: job.is_tcp_attempt && job.command.kind().is_read(),
            job,
            submitted_at: now,
            waiting_since: now,
            round_at: now,
            holders: Vec::new(),
            is_abandoned: false,
            attempts: 0,
            refused_rounds: 0,
            was_overloaded: false,
            first_sent_at: None,
            may_have_executed: false,
            is_slow: false,
        }
    }

    /// Whether its caller still waits for it.
    pub(super) fn is_live(&self, now: Duration) -> bool {
        !self.is_abandoned && now < self.job.expires_at
    }

    fn is_read(&self) -> bool {
        self.job.command.kind().is_read()
    }

    /// Whether this is a read that needs a stream and has no deadline, so that it can wait for a node at its connection
    /// limit.
    pub(super) fn is_persistent(&self) -> bool {
        self.is_read() && !self.job.is_tcp_attempt && self.job.expires_at == Duration::MAX
    }

    /// How long it may go without a working stream.
    pub(super) fn time_limit(&self, timeouts: Timeouts) -> Duration {
        let is_crowded = self.is_persistent() && 0 < self.refused_rounds;
        timeouts.total.saturating_mul(if is_crowded { CROWDED_SCHEDULES } else { 1 })
    }

    /// Backs off after a node has closed a stream of this age to make room for another client. The delay is jittered,
    /// because clients that reconnect together would keep displacing each other.
    pub(super) fn on_displaced(&mut self, now: Duration, age: Duration) {
        self.refused_rounds += 1;
        let share = xxh3_64_with_seed(&self.job.id.0, self.refused_rounds.into()) as u8;
        self.round_at =
            now + DISPLACED_PAUSE_MAX.min(age * 4 * self.refused_rounds) * share.into() / u8::MAX.into();
    }

    /// Whether a datagram can do the job. Nodes do not deduplicate between the two transports.
    pub(super) fn can_fall_back(&self) -> bool {
        self.attempts == 0 && !self.is_read() && self.job.command.prepared().fits_datagram()
    }

    /// Whether there is still time for another attempt. `progress_at` is when a value last moved on any stream.
    pub(super) fn may_send(&self, now: Duration, progress_at: Duration, timeouts: Timeouts) -> bool {
        match self.first_sent_at {
            None => now - self.waiting_since < timeouts.total,
            Some(first) if self.is_read() => {
                let since = if self.attempts < READ_ATTEMPTS_MAX { first.max(progress_at) } else { first };
                now - since < self.time_limit(timeouts)
            }
            Some(first) => !self.is_slow && now - first < timeouts.total.min(START_WITHIN),
        }
    }

    /// Records an attempt, and returns the time by which it must start.
    pub(super) fn on_send(&mut self, now: Duration, stream: StreamId) -> Duration {
        self.attempts += 1;
        self.holders.push(stream);
        let first = *self.first_sent_at.get_or_insert(now);
        if self.is_slow || self.is_read() { now + SLOW_START_WITHIN } else { first + START_WITHIN }
    }

    /// Whether [`TOO_LATE`] from a stream that opened at this time suggests that the client's clock has paused since the
    /// greeting: the stream is older than the command, which has not executed and was in time.
    pub(super) fn suspects_drift(&self, now: Duration, opened_at: Duration) -> bool {
        let limit = if self.is_slow { SLOW_START_WITHIN } else { START_WITHIN };
        opened_at < self.submitted_at
            && (self.attempts == 1 || self.is_slow)
            && now < self.waiting_since + limit
    }

    /// Ends an attempt that will never leave completely, or that a stale greeting made late. For a live call, it does not count.
    pub(super) fn on_unsent(&mut self, now: Duration, stream: StreamId) {
        // The request may be left over from an earlier job with the same ticket.
        let Some(position) = self.holders.iter().position(|&holder| holder == stream) else { return };
        self.holders.remove(position);
        if !self.is_live(now) {
            return;
        }
        (self.attempts, self.waiting_since) = (self.attempts - 1, now);
        if self.attempts == 0 || self.is_slow {
            self.first_sent_at = None;
        }
    }

    /// Handles a reply. Returns the job's result, or `None` if the reply calls for a retry.
    pub(super) fn on_reply(
        &mut self,
        now: Duration,
        stream: StreamId,
        reply: Result<Reply<'_>, Status>,
        timeouts: Timeouts,
    ) -> Option<End> {
        match reply.err().unwrap_or(Status::Success) {
            Status::Overload => {
                self.was_overloaded = true;
                self.on_lost(now, stream, timeouts);
                // The pauses begin once every server has had its turn.
                if (self.attempts as usize) < self.job.servers.len() {
                    self.round_at = now;
                }
            }
            TOO_LATE => {
                self.end_attempt(now, stream, timeouts);
                if self.holders.is_empty() && !self.may_have_executed && !self.is_slow {
                    (self.is_slow, self.first_sent_at, self.waiting_since) = (true, None, now);
                }
            }
            status => {
                let kind = self.job.command.kind();
                return Some(End::Answered(kind.item_output(stream.server, status, reply.ok())));
            }
        }
        None
    }

    /// An attempt ended without a result.
    pub(super) fn on_lost(&mut self, now: Duration, stream: StreamId, timeouts: Timeouts) {
        self.may_have_executed = true;
        self.end_attempt(now, stream, timeouts);
    }

    fn end_attempt(&mut self, now: Duration, stream: StreamId, timeouts: Timeouts) {
        self.holders.retain(|&holder| holder != stream);
        self.job.servers.sort_by_key(|&other| other == stream.server);
        self.round_at = now + timeouts.step * self.attempts.saturating_sub(1);
    }

    pub(super) fn give_up(&self) -> End {
        let server = self.holders.last().map_or(self.job.servers[0], |holder| holder.server);
        End::Failed(match self.was_overloaded {
            true => Error::Overloaded(server),
            false => Error::TimedOut { server, attempts: self.attempts.max(1) },
        })
    }
}
