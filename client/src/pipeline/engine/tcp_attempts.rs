//! Moves operations to a TCP stream (a *TCP attempt*) when datagrams could carry them, but slowly: long reads, long writes
//! after packet loss, and operations that exceed the congestion window to a distant node.
//!
//! Unless datagrams have been lost, no operation waits for such a stream to open, so blocked TCP costs nothing. A read can use both
//! transports at once, and the first result counts.
//!
//! Invariant: a write tries TCP only before its first datagram, and falls back to datagrams only if no stream has sent
//! it.

use std::net::SocketAddr;
use std::time::Duration;

use super::path::WIDE_ATTEMPTS;
use super::{Batching, Engine, Lane, Slot, Transport};
use crate::pipeline::streams::End;
use crate::pipeline::types::DEFAULT_IN_FLIGHT_BYTES;
use crate::pipeline::{NETWORK_DATAGRAM_BYTES, Options, Ticket};
use crate::prepared::{Owned, Prepared};
use crate::wire::item;

/// Without loss, pieces are faster for values of up to this length.
pub(super) const PIECES_BYTES_MAX: usize = 4 << 10;
/// How long a loss makes streams the better choice for anything above one datagram.
const LOSSY_FOR: Duration = Duration::from_secs(30);
/// The time between attempts to open a stream ahead of need. A node at its stream limit closes idle streams to make room.
pub(super) const OPEN_INTERVAL: Duration = Duration::from_secs(2);
/// From this RTT on, a full window means that the path has room for more. Below it, the node is the limit.
pub(super) const DISTANT_RTT: Duration = Duration::from_millis(10);
/// How many replicas a single call checks for an open stream.
const REPLICA_CHOICES: usize = 3;
/// The number of entries in the cache of value lengths.
const LENGTHS_MAX: usize = 4_096;

/// The state of an operation's TCP attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TcpAttempt {
    None,
    /// The operation is on a stream only, and can still fall back to datagrams.
    First,
    /// A stream and datagrams both have this read.
    Racing,
    /// Datagrams have failed, and the stream goes on.
    Last,
    /// The attempt on a stream has ended, and the operation gets no other.
    Spent,
}

#[derive(Debug, Default)]
pub(super) struct TcpAttempts {
    pub(super) now: Duration,
    lossy_until: Duration,
    /// By lane, the servers that have a working stream.
    open: [Vec<SocketAddr>; 2],
    /// Per lane, the number of operations that need a stream. Shorter operations do not queue behind them.
    pub(super) bulk: [usize; 2],
    /// The last read whose known length needs a stream.
    last_large: Option<u32>,
    wanted: Vec<(Lane, SocketAddr)>,
    withdrawn: Vec<Ticket>,
    /// A direct-mapped cache of the upper half of a key's hash and its value length. Empty until a value exceeds a datagram.
    lengths: Vec<(u32, u32)>,
    last_length: usize,
    may_exceed_window: bool,
}

impl TcpAttempts {
    pub(super) fn new(options: &Options) -> Self {
        Self { may_exceed_window: DEFAULT_IN_FLIGHT_BYTES <= options.in_flight_bytes, ..Self::default() }
    }

    pub(super) fn on_loss(&mut self, now: Duration) {
        self.lossy_until = now + LOSSY_FOR;
    }

    pub(super) fn is_lossy(&self) -> bool {
        self.now < self.lossy_until
    }

    #[inline]
    pub(super) fn on_read(&mut self, hash: u64, bytes: usize) {
        let is_long = NETWORK_DATAGRAM_BYTES < bytes;
        if is_long || self.length_of(hash).is_some() {
            self.lengths.resize(LENGTHS_MAX, (0, 0));
            self.lengths[hash as usize % LENGTHS_MAX] = ((hash >> u32::BITS) as u32, bytes as u32);
        }
        self.last_length = bytes;
    }

    /// Whether a key's value is known to be too long for pieces.
    #[inline]
    pub(super) fn is_long(&self, hash: u64) -> bool {
        Some(PIECES_BYTES_MAX) < self.length_of(hash)
    }

    #[inline]
    pub(super) fn length_of(&self, hash: u64) -> Option<usize> {
        let &(check, bytes) = self.lengths.get(hash as usize % LENGTHS_MAX)?;
        (check == (hash >> u32::BITS) as u32).then_some(bytes as usize)
    }
}

impl Engine {
    pub(in crate::pipeline) fn set_open_streams(
        &mut self,
        lane: Lane,
        servers: impl Iterator<Item = SocketAddr>,
    ) {
        self.tcp_attempts.open[lane as usize].clear();
        self.tcp_attempts.open[lane as usize].extend(servers);
    }

    /// A stream to open for later operations.
    pub(in crate::pipeline) fn next_wanted_stream(&mut self) -> Option<(Lane, SocketAddr)> {
        self.tcp_attempts.wanted.pop()
    }

    /// A read that the streams can drop.
    pub(in crate::pipeline) fn next_withdrawn_read(&mut self) -> Option<Ticket> {
        self.tcp_attempts.withdrawn.pop()
    }

    #[inline]
    pub(in crate::pipeline) fn has_stream_work(&self) -> bool {
        let has_jobs = !self.stream_queue.is_empty() || !self.tcp_attempts.wanted.is_empty();
        (has_jobs && !self.is_on_hold()) || !self.streamed_reads.queue.is_empty()
    }

    /// Tries TCP for a new operation if its value is expected to be long. Returns whether it did.
    #[inline]
    pub(super) fn starts_on_stream(&mut self, index: usize) -> bool {
        let (Slot { kind, hash, datagram, .. }, tcp_attempts) = (&self.slots[index], &self.tcp_attempts);
        let bytes = match kind.is_read() {
            // A wrong guess costs a lone read nothing, but would put others behind long values.
            true => tcp_attempts.length_of(*hash).unwrap_or(if self.pending == 1 {
                tcp_attempts.last_length
            } else {
                0
            }),
            false if tcp_attempts.is_lossy() => datagram.len(),
            false => 0,
        };
        NETWORK_DATAGRAM_BYTES < bytes
            && (PIECES_BYTES_MAX < bytes || tcp_attempts.is_lossy())
            && self.try_tcp_for_long(index, bytes)
    }

    fn try_tcp_for_long(&mut self, index: usize, bytes: usize) -> bool {
        let Slot { kind, sequence, .. } = self.slots[index];
        let is_large = item::VALUE_BYTES_MAX < bytes && kind.is_read();
        if bytes <= self.single_limit().unwrap_or(item::VALUE_BYTES_MAX)
            || (!is_large && self.has_bulk(Lane::of(kind)))
        {
            return false;
        }
        if is_large {
            self.tcp_attempts.last_large = Some(sequence);
        }
        self.try_tcp_first(index, self.stream_server(index))
    }

    /// The server for an operation on a stream. A node admits few streams, so a single read prefers a replica with an
    /// open one. On a congested link, where more streams would add loss, any healthy listed node with an open stream will
    /// do. A read of a group keeps its replica.
    pub(super) fn stream_server(&self, index: usize) -> usize {
        let Slot { hash, kind, server, .. } = self.slots[index];
        if self.is_read_in_group(index) && self.router.nearest_replicas(hash).any(|replica| replica == server)
        {
            return server;
        }
        let open = &self.tcp_attempts.open[Lane::of(kind) as usize];
        let route = |spread| self.router.route(hash, kind, spread, 0);
        if self.single_call.is_none() || open.is_empty() {
            return route(0);
        }
        let replica =
            (0..REPLICA_CHOICES).map(route).find(|&server| open.contains(&self.router.address(server)));
        let any = || {
            open.iter().filter_map(|&address| self.router.index(address)).find(|&server| {
                self.tcp_attempts.is_lossy()
                    && self.router.is_listed(server)
                    && self.router.is_healthy(server)
            })
        };
        replica.or_else(any).unwrap_or_else(|| route(0))
    }

    pub(super) fn has_bulk(&self, lane: Lane) -> bool {
        0 < self.tcp_attempts.bulk[lane as usize]
            || (lane == Lane::Reads
                && self.tcp_attempts.last_large.is_some_and(|sequence| self.window.slot(sequence).is_some()))
    }

    /// Tries TCP for the operations that flow control holds back: all if their server is distant, and long ones after
    /// loss.
    pub(super) fn try_tcp_for_excess(&mut self, server: usize, lane: Lane) {
        let is_distant = self.tcp_attempts.may_exceed_window
            && Some(DISTANT_RTT) <= self.links[server].distance
            && !self.router.address(server).ip().is_loopback();
        while let Some(&sequence) = self.links[server].queues[lane as usize].sequences.back() {
            if let Some(index) = self.window.slot(sequence) {
                let Slot { kind, ref datagram, .. } = self.slots[index];
                let is_long =
                    PIECES_BYTES_MAX < if kind.is_read() { self.reply_bytes } else { datagram.len() };
                if !(is_distant || (is_long && self.tcp_attempts.is_lossy()))
                    || self.has_bulk(lane)
                    || !self.try_tcp_first(index, server)
                {
                    return;
                }
            }
            self.links[server].queues[lane as usize].sequences.pop_back();
        }
    }

    /// Tries TCP for a read or an unsent write if the server has a working stream or the path is lossy. Otherwise it asks
    /// for a stream, and returns `false`.
    fn try_tcp_first(&mut self, index: usize, server: usize) -> bool {
        let may_move = self.slots[index].kind.is_read() || self.slots[index].attempts.sent == 0;
        if !may_move || !self.may_try_tcp(index) || !self.router.is_healthy(server) {
            return false;
        }
        let lane = Lane::of(self.slots[index].kind);
        if self.tcp_attempts.is_lossy() || self.has_stream(lane, server) {
            self.slots[index].server = server;
            self.begin_tcp_attempt(index, TcpAttempt::First);
            return true;
        }
        self.ask_for_stream(lane, server);
        false
    }

    pub(super) fn has_stream(&self, lane: Lane, server: usize) -> bool {
        self.tcp_attempts.open[lane as usize].contains(&self.router.address(server))
    }

    pub(super) fn ask_for_stream(&mut self, lane: Lane, server: usize) {
        let now = self.tcp_attempts.now;
        let queue = &mut self.link(server).queues[lane as usize];
        if queue.opens_at <= now {
            queue.opens_at = now + OPEN_INTERVAL;
            self.tcp_attempts.wanted.push((lane, self.router.address(server)));
        }
    }

    fn may_try_tcp(&self, index: usize) -> bool {
        let Slot { kind, transport, tcp_attempt, .. } = self.slots[index];
        // A write cannot return from a stream, and only datagrams have the fallback to a plain command.
        self.has_streams
            && (transport, tcp_attempt) == (Transport::Datagram, TcpAttempt::None)
            && kind.is_item()
            && (kind.is_read() || !kind.suits_course_server())
            && self.batching != Batching::Unsupported
    }

    fn begin_tcp_attempt(&mut self, index: usize, tcp_attempt: TcpAttempt) {
        let slot = &mut self.slots[index];
        let (_, arguments) =
            item::Command::decode(self.options.format, &slot.datagram).expect("it was encoded here");
        let command = Owned::new(Prepared { kind: slot.kind, arguments });
        slot.tcp_attempt = tcp_attempt;
        self.stream_commands.insert(slot.sequence, command);
        self.stream_queue.push_back(slot.sequence);
    }

    /// Retries a read. It moves to a stream if its reply was incomplete. After two timeouts it uses a stream and
    /// datagrams at once.
    pub(super) fn on_read_timeout(&mut self, now: Duration, index: usize) {
        let Slot { sequence, attempts, .. } = &mut self.slots[index];
        attempts.is_long |= self.pieces.has_part_of(*sequence);
        let (is_long, has_vanished) =
            (attempts.is_long, WIDE_ATTEMPTS <= attempts.batch_timeouts + attempts.single_timeouts);
        if is_long {
            self.tcp_attempts.on_loss(now);
        }
        if is_long && self.pace.is_some() && self.may_try_tcp(index) {
            self.detach(index);
            return self.begin_tcp_attempt(index, TcpAttempt::First);
        }
        self.requeue(index);
        if (is_long || has_vanished) && self.may_try_tcp(index) {
            self.begin_tcp_attempt(index, TcpAttempt::Racing);
        }
    }

    /// The index into the retry schedule for this attempt. A long read that is also on a stream skips the short timeouts,
    /// because early retries would compete with the stream for bandwidth.
    pub(super) fn paced_attempt(&self, index: usize, attempt: u32) -> u32 {
        let slot = &self.slots[index];
        let is_beside_stream =
            slot.tcp_attempt == TcpAttempt::Racing && slot.attempts.is_long && self.pace.is_some();
        if is_beside_stream && self.options.deadline.is_none() { attempt.max(WIDE_ATTEMPTS) } else { attempt }
    }

    /// Also sends a read by datagram when its stream is unresponsive.
    pub(in crate::pipeline) fn on_stream_silent(&mut self, sequence: u32) {
        if let Some(index) =
            self.window.slot(sequence).filter(|&index| self.slots[index].tcp_attempt == TcpAttempt::First)
        {
            let slot = &mut self.slots[index];
            slot.tcp_attempt = TcpAttempt::Racing;
            slot.attempts.is_long |= self.tcp_attempts.is_lossy()
                && self.tcp_attempts.length_of(slot.hash) > Some(NETWORK_DATAGRAM_BYTES);
            self.enqueue(index);
        }
    }

    /// Leaves a read that is out of retries to a stream, if the link seems to be slow rather than down. Returns whether it did.
    pub(super) fn leave_to_stream(&mut self, index: usize) -> bool {
        let Slot { kind, transport, tcp_attempt, ref attempts, .. } = self.slots[index];
        if self.pace.is_none() {
            return false;
        }
        if tcp_attempt == TcpAttempt::Racing
            && (attempts.is_long || !self.tcp_attempts.open[Lane::Reads as usize].is_empty())
        {
            self.detach(index);
            self.slots[index].tcp_attempt = TcpAttempt::Last;
        } else if tcp_attempt == TcpAttempt::Spent
            && attempts.is_long
            && kind.is_item()
            && transport == Transport::Datagram
        {
            self.detach(index);
            self.move_to_stream(index);
        } else {
            return false;
        }
        true
    }

    /// Handles the end of an operation's TCP attempt. Returns `end` if it is the operation's result. Otherwise
    /// the operation continues by datagram, which reports any persistent error.
    pub(super) fn on_tcp_attempt_end(&mut self, index: usize, end: End) -> Option<End> {
        let slot = &mut self.slots[index];
        let tcp_attempt = std::mem::replace(&mut slot.tcp_attempt, TcpAttempt::Spent);
        match end {
            End::Answered(Ok(_)) => {
                // The stream succeeded where datagrams needed retries, so treat the path as lossy.
                if 0 < slot.attempts.retries {
                    self.tcp_attempts.on_loss(self.tcp_attempts.now);
                }
                return Some(end);
            }
            End::Answered(_) | End::Failed(_) if !slot.kind.is_read() => return Some(end),
            End::Answered(Err(_)) | End::NoStream(_) | End::Failed(_) => {}
        }
        if tcp_attempt != TcpAttempt::Racing {
            self.enqueue(index);
        }
        None
    }

    #[inline]
    pub(super) fn cancel_tcp_attempt(&mut self, index: usize) {
        let Slot { ticket, kind, sequence, tcp_attempt, .. } = self.slots[index];
        if !matches!(tcp_attempt, TcpAttempt::None | TcpAttempt::Spent)
            && self.stream_commands.remove(&sequence).is_none()
            && kind.is_read()
        {
            self.tcp_attempts.withdrawn.push(ticket);
        }
    }
}
