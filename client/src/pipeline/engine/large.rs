//! Values that exceed a packet: size-capped reads, reads that move to a larger transport, and the handover to the streams.
//!
//! An operation on a stream keeps its slot, so it keeps its place in the key order and the session.

use super::{Attempts, Engine, Lane, Slot, TcpAttempt, Transport};
use crate::pipeline::Output;
use crate::pipeline::streams::{End, Job, Timeouts};
use crate::prepared::{Owned, Prepared};
use crate::results::ItemError;
use crate::wire::batch::pieces::limited_read_id;
use crate::wire::session::SessionId;
use crate::wire::{MessageId, item};

/// The most servers to which one operation tries a stream.
const STREAM_SERVERS_MAX: usize = 5;
/// The assumed length of a value that has outgrown a datagram. It lets a stream carry 64 such reads.
const LARGE_REPLY_BYTES: usize = 32 << 10;

impl Engine {
    /// Enables TCP streams. The caller must run the jobs of [`Self::next_stream_job`].
    pub(crate) fn enable_streams(&mut self) {
        self.has_streams = true;
    }

    /// Moves an item command that is in no queue or flight to a stream.
    #[cold]
    pub(super) fn move_to_stream(&mut self, index: usize) {
        let datagram = std::mem::take(&mut self.slots[index].datagram);
        let (_, arguments) =
            item::Command::decode(self.options.format, &datagram).expect("it was encoded here");
        self.enter_stream(index, Prepared { kind: self.slots[index].kind, arguments });
        self.enqueue(index);
    }

    pub(super) fn enter_stream(&mut self, index: usize, prepared: Prepared<'_>) {
        let (slot, value_bytes) = (&mut self.slots[index], prepared.arguments.value.bytes.len());
        slot.transport = Transport::Stream { value_bytes: value_bytes as u32 };
        self.held_bytes += value_bytes;
        self.tcp_attempts.bulk[Lane::of(slot.kind) as usize] += 1;
        self.stream_commands.insert(slot.sequence, Owned::new(prepared));
    }

    #[inline]
    pub(super) fn leave_stream(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        if let Transport::Stream { value_bytes } = slot.transport {
            slot.transport = Transport::Fragments;
            self.held_bytes -= value_bytes as usize;
            self.tcp_attempts.bulk[Lane::of(slot.kind) as usize] -= 1;
            self.stream_commands.remove(&slot.sequence);
        }
    }

    pub(in crate::pipeline) fn next_stream_job(&mut self) -> Option<Job> {
        if self.is_on_hold() {
            return None;
        }
        let mut queued = std::iter::from_fn(|| self.stream_queue.pop_front());
        let index = queued.find_map(|sequence| self.window.slot(sequence))?;
        let Slot { ticket, kind, hash, sequence, id, transport, .. } = self.slots[index];
        let command = self.stream_commands.remove(&sequence).expect("it is queued once");
        let is_tcp_attempt = transport == Transport::Datagram;
        let first = match self.slots[index].server {
            server if is_tcp_attempt && self.router.is_known(server) => server,
            _ => self.stream_server(index),
        };
        self.note_asked(first);
        let reply_bytes = match kind.is_read() {
            true if is_tcp_attempt => {
                self.tcp_attempts.length_of(hash).unwrap_or(self.reply_bytes).min(LARGE_REPLY_BYTES)
            }
            true => LARGE_REPLY_BYTES,
            false => 0,
        };
        let servers =
            self.router.candidates(first, if self.options.failover { STREAM_SERVERS_MAX } else { 1 });
        Some(Job {
            ticket,
            sequence,
            id,
            command,
            servers,
            expires_at: self.expiry_of(ticket),
            is_tcp_attempt,
            reply_bytes,
        })
    }

    pub(in crate::pipeline) fn stream_timeouts(&self) -> Timeouts {
        Timeouts::new(&self.options.policy, self.options.deadline)
            .on_path(self.measured_rtt(None), self.tcp_attempts.is_lossy())
    }

    pub(in crate::pipeline) fn on_stream_end(&mut self, job: &Job, end: End) {
        let Some(index) = self.window.slot(job.sequence) else { return };
        let Some(end) = (if job.is_tcp_attempt { self.on_tcp_attempt_end(index, end) } else { Some(end) })
        else {
            return;
        };
        let prepared = job.command.prepared();
        let result = match end {
            End::Answered(result) => {
                self.answered += 1;
                // The streams do not say whether an earlier attempt was lost.
                self.slots[index].attempts.may_have_executed = true;
                if prepared.kind.is_read() {
                    self.tcp_attempts.on_read(self.slots[index].hash, result.as_ref().map_or(0, value_bytes));
                }
                // The duration of a transfer does not show whether its server is near.
                self.router.distances.start_probing();
                result
            }
            // Without a size cap, a read gets here only if its value exceeds a datagram, so it needs a stream.
            End::NoStream(_) if prepared.kind.is_read() && self.single_limit().is_none() => {
                Err(ItemError::TooLarge.at(job.servers[0]))
            }
            End::NoStream(_) if prepared.fits_datagram() => {
                self.leave_stream(index);
                let slot = &mut self.slots[index];
                prepared.encode_item(self.options.format, slot.id, &mut slot.datagram);
                return self.enqueue(index);
            }
            End::Failed(error) if self.slots[index].attempts.is_abandoned => Err(error),
            End::NoStream(error) | End::Failed(error) => {
                self.on_unanswered(job.ticket);
                self.note_silence();
                Err(error)
            }
        };
        self.complete(index, result);
    }

    /// Moves a read whose value is too long for a datagram to a stream. Returns false if there is none.
    #[cold]
    pub(super) fn move_up(&mut self, index: usize) -> bool {
        let Slot { transport, sequence, id, server, .. } = self.slots[index];
        if !self.has_streams || transport == Transport::Fragments {
            return false;
        }
        if matches!(transport, Transport::Stream { .. }) {
            return true;
        }
        // After a late reply, a retry is already scheduled.
        if self.slots[index].flight.is_none() {
            for queue in &mut self.links[server].queues {
                queue.sequences.retain(|&queued| queued != sequence);
            }
            self.backoffs.retain(|&(_, paused)| paused != sequence);
        }
        self.detach(index);
        let slot = &mut self.slots[index];
        // Further replies to the old request must not match. The session of a read has no other meaning.
        let old = SessionId::of(id).expect("the window issued it");
        (slot.id, slot.attempts) =
            (SessionId { session: old.session + 1, ..old }.encode(), Attempts::default());
        if matches!(slot.tcp_attempt, TcpAttempt::First | TcpAttempt::Racing | TcpAttempt::Last) {
            slot.tcp_attempt = TcpAttempt::Last;
        } else {
            self.move_to_stream(index);
        }
        true
    }

    /// The ID under which a read is sent alone, so that its reply needs no IP fragments.
    pub(super) fn limited_id(&self, index: usize) -> Option<MessageId> {
        let limit = self.single_limit().filter(|_| !self.slots[index].kind.is_verbatim())?;
        Some(limited_read_id(limit as u16, self.read_number(index)?))
    }

    fn read_number(&self, index: usize) -> Option<u64> {
        let slot = &self.slots[index];
        let number = self.read_salt ^ u64::from(slot.sequence);
        (slot.kind.is_read() && slot.transport == Transport::Datagram).then_some(number)
    }

    /// The operation that has this [`Self::limited_id`] under any limit, or whose pieces have this ID.
    pub(super) fn find_limited(&self, id: MessageId) -> Option<usize> {
        let number = u128::from_be_bytes(id.0) as u64;
        let index = self.window.slot((number ^ self.read_salt) as u32)?;
        (self.read_number(index) == Some(number) && 0 < self.slots[index].attempts.sent).then_some(index)
    }
}

pub(super) fn value_bytes(output: &Output) -> usize {
    match output {
        Output::Value(stored) => stored.bytes.len(),
        Output::Item(item) => item.value.len(),
        _ => 0,
    }
}
