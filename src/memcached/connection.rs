//! One client connection: buffers its input and starts its commands, as far as order and memory allow.
//!
//! Invariant: a connection that cannot proceed stops reading. Nothing is shed, and commands for one key run in order.

use super::pipeline::Pipeline;
use super::{Action, Options, Outcome, Room, State, Step, flush_refusal, parse, statistics};
use crate::cluster::Turn;
use crate::metrics::Metric;
use crate::node::Node;
use crate::node::memory::CONNECTION_BYTES;
use crate::outbox::Outbox;
use crate::replica::numbers::token_of;
use crate::requests::FrontEnd;
use crate::time::{Duration, Instant};
use violet_client::wire::item::{Reply, Verb, key_of};
use violet_client::{Status, Value};

/// The input that a connection buffers, unless one command is longer.
const INPUT_BYTES_MAX: usize = 16 * 1024;
/// How often a connection that waits for memory tries again.
const MEMORY_POLL: Duration = Duration::from_millis(5);

/// What a connection needs from outside.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    /// The node.
    pub node: &'a Node,
    /// The settings.
    pub options: &'a Options,
    /// The open connections.
    pub connections: usize,
    /// The memory that their buffers leave.
    pub room: Room,
}

/// The state of one connection.
#[derive(Debug, Default)]
pub struct Connection {
    /// It selects the protocol.
    first_byte: Option<u8>,
    state: State,
    input: Vec<u8>,
    /// The length that the input needs for the next step.
    needed: usize,
    has_ended: bool,
    /// The next step waits for a reply, for the client to read, or for memory.
    is_blocked: bool,
    poll_at: Option<Instant>,
    progress_at: Instant,
    pipeline: Pipeline,
}

impl Connection {
    /// A connection with an ID that no other one of this member has had.
    #[must_use]
    pub fn new(id: u64, now: Instant) -> Self {
        Self { needed: 1, progress_at: now, pipeline: Pipeline::new(id), ..Self::default() }
    }

    /// How many bytes [`Connection::receive`] takes now.
    #[must_use]
    pub fn wanted_bytes(&self, room: Room) -> usize {
        let usual = if room == Room::Tight { CONNECTION_BYTES / 2 } else { INPUT_BYTES_MAX };
        let lacks_memory = self.input.capacity() < self.needed && !room.allows(self.needed);
        let is_open = !self.has_ended && self.state != State::Closed && !self.is_blocked && !lacks_memory;
        if is_open { usual.max(self.needed).saturating_sub(self.input.len()) } else { 0 }
    }

    /// Takes bytes from the client.
    pub fn receive(&mut self, now: Instant, bytes: &[u8]) {
        if self.input.capacity() < self.needed || INPUT_BYTES_MAX <= bytes.len() {
            self.progress_at = now;
        }
        self.first_byte = self.first_byte.or(bytes.first().copied());
        self.input.reserve_exact(bytes.len().max(self.needed.saturating_sub(self.input.len())));
        self.input.extend_from_slice(bytes);
    }

    /// The client sends nothing more. The complete commands that it has sent still run.
    pub fn end_input(&mut self) {
        self.has_ended = true;
    }

    /// Starts the commands that can start, and retries those that are overdue. `scratch` is only used during the call.
    pub fn advance(
        &mut self,
        context: &Context<'_>,
        now: Instant,
        outbox: &mut Outbox,
        scratch: &mut Vec<u8>,
    ) {
        let (input, mut consumed, mut name) = (std::mem::take(&mut self.input), 0, Vec::new());
        self.is_blocked = false;
        context.node.serve(now, outbox, |front_end, turn| {
            while self.state != State::Closed && self.needed <= input.len() - consumed {
                match parse(
                    self.state,
                    self.first_byte.unwrap_or(0),
                    &input[consumed..],
                    context.options,
                    &mut name,
                ) {
                    Err(needed) => self.needed = needed,
                    Ok(step) if self.start(&step, context, (front_end, turn), scratch) => {
                        (self.state, self.needed, self.progress_at) = (step.next, 1, now);
                        consumed += step.consumed;
                    }
                    Ok(_) => {
                        self.is_blocked = true;
                        break;
                    }
                }
            }
            self.pipeline.send_due(front_end, turn, context.options.timeout, context.room);
        });
        self.input = if consumed == 0 { input } else { input[consumed..].to_vec() };
        let may_lack_memory = self.is_blocked || self.awaits_buffer();
        // A timeout may have ended the command that it waits for.
        let has_timed_out =
            self.is_blocked && self.pipeline.deadline() == Instant::FAR && self.output().is_empty();
        self.poll_at =
            ((context.room != Room::Ample && may_lack_memory) || has_timed_out).then_some(now + MEMORY_POLL);
    }

    /// Returns `false` if the step must wait.
    #[inline]
    fn start(
        &mut self,
        step: &Step<'_>,
        context: &Context<'_>,
        (front_end, turn): (&FrontEnd, &mut Turn<'_>),
        scratch: &mut Vec<u8>,
    ) -> bool {
        let (pipeline, Step { style, echo, .. }) = (&mut self.pipeline, *step);
        if !pipeline.has_room(context.room) {
            return false;
        }
        let text;
        let (status, reply) = match &step.action {
            Action::Item(command) => {
                let key = key_of(command.name).expect("the parsers check the length");
                if pipeline.conflicts(Some((&key, command.verb))) {
                    return false;
                }
                match front_end.execute_locally(
                    turn,
                    (&key, command, token_of(pipeline.next_hash())),
                    scratch,
                ) {
                    Some((_, Some(reply)))
                        if !pipeline.may_hold(None, reply.value.bytes.len(), context.room) =>
                    {
                        return false;
                    }
                    Some((status, reply)) => {
                        read_metric(command.verb, status).into_iter().for_each(|it| turn.outbox.count(it));
                        (status, reply.unwrap_or_default())
                    }
                    None => {
                        pipeline.push_request(style, echo, Some((key, command)));
                        return true;
                    }
                }
            }
            Action::Flush if !context.options.allows_flush => (flush_refusal(), Reply::default()),
            Action::Flush if pipeline.conflicts(None) => return false,
            Action::Flush => {
                pipeline.push_request(style, echo, None);
                return true;
            }
            Action::Statistics => {
                text = statistics::lines(context, turn.now);
                (
                    Status::Success,
                    Reply { value: Value { bytes: text.as_bytes(), version: 0 }, ..Reply::default() },
                )
            }
            Action::Answer(status) => {
                turn.outbox.count_many(Metric::MemcachedInvalid, (*status != Status::Success).into());
                (*status, Reply::default())
            }
        };
        pipeline.push_done(style, echo, &Outcome { status, reply });
        true
    }

    /// Takes a reply that the node has addressed to this connection. Returns what to count for it.
    pub fn on_reply(&mut self, now: Instant, datagram: &[u8], room: Room) -> Option<Metric> {
        let (verb, status) = self.pipeline.on_reply(datagram, room)?;
        (self.is_blocked, self.progress_at) = (false, now);
        read_metric(verb, status)
    }

    /// The bytes to send to the client.
    #[must_use]
    pub fn output(&self) -> &[u8] {
        self.pipeline.output()
    }

    /// So many of those were sent.
    pub fn on_sent(&mut self, now: Instant, bytes: usize) {
        self.pipeline.on_sent(bytes);
        if bytes != 0 && self.output().is_empty() {
            (self.is_blocked, self.progress_at) = (false, now);
        }
    }

    /// Whether [`Connection::advance`] has input to work on.
    #[must_use]
    pub fn may_advance(&self) -> bool {
        !self.is_blocked && self.has_step()
    }

    fn has_step(&self) -> bool {
        self.state != State::Closed && self.needed <= self.input.len()
    }

    /// When [`Connection::advance`] is due even so.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.pipeline.deadline().min(self.poll_at.unwrap_or(Instant::FAR))
    }

    /// Whether the socket can be closed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        (self.has_ended || self.state == State::Closed) && !self.has_step() && self.pipeline.is_empty()
    }

    /// The memory of its buffers.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.input.capacity() + self.pipeline.held_bytes()
    }

    /// Whether its next command needs a larger input buffer than it has.
    #[must_use]
    pub fn awaits_buffer(&self) -> bool {
        INPUT_BYTES_MAX.max(self.input.capacity()) < self.needed
    }

    /// How long ago it started or ended a command, took a buffer, received [`INPUT_BYTES_MAX`] at once, or emptied its output;
    /// zero if the cluster delays it.
    #[must_use]
    pub fn stalled_for(&self, now: Instant) -> Duration {
        if self.pipeline.waits_for_cluster() { Duration::ZERO } else { now.since(self.progress_at) }
    }
}

fn read_metric(verb: Verb, status: Status) -> Option<Metric> {
    match (verb, status) {
        (Verb::Get, Status::Success) => Some(Metric::MemcachedHits),
        (Verb::Get, Status::NoSuchKey) => Some(Metric::MemcachedMisses),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_that_arrives_in_full_reads_is_not_stalled() {
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut connection = Connection { needed: 500_000, ..Connection::new(1, at(0)) };
        connection.receive(at(0), b"x");
        connection.receive(at(2), &[0; INPUT_BYTES_MAX]);
        connection.receive(at(3), b"x");
        assert_eq!(connection.stalled_for(at(3)), Duration::from_secs(1));
    }
}
