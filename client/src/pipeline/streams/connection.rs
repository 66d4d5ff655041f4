//! One [client stream](crate::wire::stream) on a non-blocking socket: its handshake, framing, signatures and encryption.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::time::Duration;

use super::{Job, Notice, ShortRead, StreamSocket};
use crate::cookies::Keys;
use crate::pipeline::Ticket;
use crate::prepared::Kind;
use crate::random;
use crate::wire::access::Refusal;
use crate::wire::cipher::TAG_BYTES;
use crate::wire::cluster::ClusterTag;
use crate::wire::item::{Command, LARGE_VALUE_BYTES_MAX, Reply};
use crate::wire::stream::{
    self, Encryption, GREETING_BYTES, Greeting, LENGTH_BYTES, MAGIC, Nonce, OVERHEAD_BYTES_MAX, Signer,
};
use crate::wire::{MessageId, Status};

/// The most unanswered requests on one stream.
pub(super) const AWAITED_MAX: usize = 1_024;
/// A stream takes no further request once this many bytes of requests and expected replies are outstanding, because a
/// request's start deadline keeps running while it is queued.
const AWAITED_BYTES_MAX: usize = 2 << 20;
/// Requests share a system call up to this length.
const OUTPUT_BYTES_MAX: usize = 32 << 10;
/// The first size of the input buffer, which doubles whenever it is full.
const INPUT_BYTES_MIN: usize = 16 << 10;
/// How often an idle stream is checked for closure, so that UDP calls do not each pay an extra system call.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The longest reply, after its length field.
const REPLY_BYTES_MAX: usize = LARGE_VALUE_BYTES_MAX + OVERHEAD_BYTES_MAX;

/// Why a stream ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// [`ErrorKind::Unsupported`] if the peer speaks another protocol.
    Io(ErrorKind),
    Refused(Status),
    /// The peer belongs to another cluster.
    Foreign,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(kind) => kind.fmt(f),
            Self::Refused(status) => status.fmt(f),
            Self::Foreign => f.write_str("it belongs to another cluster"),
        }
    }
}

/// The peer has closed the stream during its handshake. A node does that if it has too many connections, or no streams.
pub(super) const CLOSED: Fault = Fault::Io(ErrorKind::ConnectionReset);

#[derive(Debug)]
pub(super) struct Connection<S> {
    socket: S,
    /// The PID that opened the stream. A forked child would reuse its encryption nonces.
    process: u32,
    phase: Phase,
    signer: Option<Signer>,
    encryption: Option<Box<Encryption>>,
    pub(super) opened_at: Duration,
    /// When the greeting was read. The node sent it earlier, so deadlines relative to it err on the safe side.
    greeted_at: Duration,
    /// When bytes last arrived, the oldest request was sent, a full socket took more, or the peer acknowledged more.
    pub(super) progress_at: Duration,
    /// When bytes last arrived.
    pub(super) heard_at: Duration,
    pub(super) value_bytes_max: usize,
    pub(super) awaited: VecDeque<Awaited>,
    /// The last receive stopped before the socket was empty.
    pub(super) has_unread: bool,
    /// The cluster that the peer must belong to.
    pub(super) tag: Option<ClusterTag>,
    nonce: Option<Nonce>,
    awaited_bytes: usize,
    /// Whether the stream has carried a request.
    pub(super) was_used: bool,
    /// It has answered a request or been idle, so a new connection may work if it falls silent.
    pub(super) is_reused: bool,
    /// It takes no further request.
    pub(super) is_draining: bool,
    /// `progress_at` at the last [`Self::check_delivery`], and the position that the peer had then acknowledged.
    delivered: Option<(Duration, u64)>,
    checked_at: Duration,
    /// The socket has not taken all of `output`.
    is_blocked: bool,
    /// A send error saved for the next `advance`, because a socket reports a refused connection only once.
    send_error: Option<io::Error>,
    input: Vec<u8>,
    /// The part of `input` that has been received.
    filled: usize,
    output: Vec<u8>,
    /// The part of `output` that the socket has taken.
    written: usize,
    /// The position of `output` in the stream.
    output_at: u64,
}

#[derive(Debug)]
enum Phase {
    AwaitingGreeting(Keys),
    AwaitingProofReply,
    Open,
}

/// An unanswered request.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) ticket: Ticket,
    pub(super) is_tcp_attempt: bool,
    /// The sequence number and kind of a [`ShortRead`] that has not been given up.
    pub(super) short_read: Option<(u32, Kind)>,
    is_write: bool,
    /// Its position in the stream.
    span: Range<u64>,
    id: MessageId,
    /// Its length, and the expected length of its reply.
    bytes: usize,
}

impl Awaited {
    pub(super) fn of_job(&Job { ticket, id, is_tcp_attempt, reply_bytes, ref command, .. }: &Job) -> Self {
        let is_write = !command.kind().is_read();
        Self { ticket, is_tcp_attempt, short_read: None, is_write, span: 0..0, id, bytes: reply_bytes }
    }

    #[inline]
    pub(super) fn of_short_read(
        &ShortRead { ticket, sequence, id, command, reply_bytes }: &ShortRead<'_>,
    ) -> Self {
        let short_read = Some((sequence, command.kind));
        Self { ticket, is_tcp_attempt: true, short_read, is_write: false, span: 0..0, id, bytes: reply_bytes }
    }
}

impl<S: StreamSocket> Connection<S> {
    pub(super) fn new(now: Duration, socket: S, keys: Keys, tag: Option<ClusterTag>) -> Self {
        Self {
            socket,
            process: std::process::id(),
            phase: Phase::AwaitingGreeting(keys),
            signer: None,
            encryption: None,
            opened_at: now,
            greeted_at: now,
            progress_at: now,
            heard_at: Duration::ZERO,
            value_bytes_max: 0,
            awaited: VecDeque::new(),
            has_unread: false,
            tag,
            nonce: None,
            awaited_bytes: 0,
            was_used: false,
            is_reused: false,
            is_draining: false,
            delivered: None,
            checked_at: now,
            is_blocked: false,
            send_error: None,
            input: Vec::new(),
            filled: 0,
            output: MAGIC.into(),
            written: 0,
            output_at: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_open() && self.awaited.is_empty() && !self.is_draining
    }

    /// Whether [`Self::advance`] may have something to do.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        !self.is_idle() || self.has_unread || self.checked_at + IDLE_CHECK_INTERVAL <= now
    }

    fn check_cluster(&self) -> Result<(), Fault> {
        match self.tag.zip(self.nonce) {
            Some((tag, nonce)) if !tag.has_marked(&nonce) => Err(Fault::Foreign),
            _ => Ok(()),
        }
    }

    pub(super) fn has_room(&self) -> bool {
        !self.is_draining
            && !self.is_blocked
            && self.awaited.len() < AWAITED_MAX
            && self.awaited_bytes < AWAITED_BYTES_MAX
    }

    /// Queues a request that the node must start by the given time. The stream must be open and have room.
    pub(super) fn push(
        &mut self,
        now: Duration,
        awaited: Awaited,
        start_by: Duration,
        command: &Command<'_>,
    ) {
        let start = self.output.len();
        stream::encode_request(
            awaited.id,
            start_by.saturating_sub(self.greeted_at),
            command,
            &mut self.output,
        );
        let request = &mut self.output[start..];
        if let Some(signer) = &mut self.signer {
            signer.sign(request);
        }
        if let Some(encryption) = &mut self.encryption {
            encryption.requests.encrypt(request);
        }
        if self.awaited.is_empty() {
            self.is_reused |= self.progress_at < now;
            self.progress_at = now;
        }
        let bytes = request.len() + awaited.bytes;
        self.awaited_bytes += bytes;
        self.was_used = true;
        let span = self.output_at + start as u64..self.output_at + self.output.len() as u64;
        self.awaited.push_back(Awaited { span, bytes, ..awaited });
        if OUTPUT_BYTES_MAX <= self.output.len() {
            self.send();
        }
    }

    pub(super) fn has_short_reads(&self) -> bool {
        self.awaited.iter().rev().any(|request| request.short_read.is_some())
    }

    /// Ends the unanswered short reads without a result. Their replies will be ignored.
    pub(super) fn give_up_short_reads(&mut self, notices: &mut Vec<Notice>) {
        let reads = self.awaited.iter_mut().filter_map(|request| request.short_read.take());
        notices.extend(reads.map(|(sequence, _)| Notice::ShortRead(sequence, None)));
    }

    /// Discards the unsent output from the first write on that is not live, and returns those requests. Frames and signatures
    /// cannot skip anything, so the stream must then drain.
    pub(super) fn cut(&mut self, is_live: impl Fn(Ticket) -> bool) -> VecDeque<Awaited> {
        let sent = self.output_at + self.written as u64;
        let unsent = self.awaited.iter().enumerate().rev().take_while(|(_, request)| sent < request.span.end);
        let abandoned = unsent.filter(|(_, request)| request.is_write && !is_live(request.ticket));
        let Some((position, first)) = abandoned.last() else { return VecDeque::new() };
        self.output.truncate((first.span.start.max(sent) - self.output_at) as usize);
        self.is_draining = true;
        self.awaited.split_off(position)
    }

    /// Whether the next reply is to a write.
    pub(super) fn is_uploading(&self) -> bool {
        self.awaited.front().is_some_and(|request| request.is_write)
    }

    /// Counts it as progress if the peer has acknowledged more of the oldest request since an earlier check in this silence. On a slow
    /// link, the end of an upload stays in the kernel for seconds.
    pub(super) fn check_delivery(&mut self, now: Duration) {
        let Some((request, queued)) = self.awaited.front().zip(self.socket.unacknowledged_bytes()) else {
            return;
        };
        let position = (self.output_at + self.written as u64).saturating_sub(queued).min(request.span.end);
        if self.delivered.is_some_and(|(since, earlier)| since == self.progress_at && earlier < position) {
            self.progress_at = now;
        }
        self.delivered = Some((self.progress_at, position));
    }

    /// Closes the stream. The kernel must not deliver its unanswered requests later.
    pub(super) fn close(self) {
        if self.is_draining || !self.awaited.is_empty() {
            self.socket.reset();
        }
    }

    /// Sends what is queued. A crowded node closes a connection whose first bytes are late.
    pub(super) fn send(&mut self) {
        if !self.is_blocked
            && let Err(error) = self.flush()
        {
            (self.send_error, self.has_unread) = (Some(error), true);
        }
    }

    /// Reads and writes what the socket allows, and passes on the replies, each with the cause of an item refusal.
    pub(super) fn advance(
        &mut self,
        now: Duration,
        mut on_reply: impl FnMut(&Awaited, Result<Reply<'_>, Status>, &[u8]),
    ) -> Result<(), Fault> {
        if self.encryption.is_some() && self.process != std::process::id() {
            return Err(Fault::Io(ErrorKind::ConnectionAborted));
        }
        self.check_cluster()?;
        if !self.is_due(now) {
            return Ok(());
        }
        self.checked_at = now;
        // Replies that arrived before an error still count.
        let received = self.receive(now);
        let received = self.send_error.take().map_or(received, Err);
        let mut input = std::mem::take(&mut self.input);
        let mut parsed = 0;
        while let Some(bytes) = self.parse(now, &mut input[parsed..self.filled], &mut on_reply)? {
            parsed += bytes;
        }
        if 0 < parsed {
            input.copy_within(parsed..self.filled, 0);
            self.filled -= parsed;
        }
        self.input = input;
        match received.and_then(|()| self.flush()).map_err(|error| error.kind()) {
            Ok(0) => {}
            Ok(_) => self.progress_at = now,
            Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
                if !self.is_open() =>
            {
                return Err(CLOSED);
            }
            Err(kind) => return Err(Fault::Io(kind)),
        }
        Ok(())
    }

    fn receive(&mut self, now: Duration) -> io::Result<()> {
        let limit = self.filled + REPLY_BYTES_MAX;
        self.has_unread = false;
        while self.filled < limit {
            if self.filled == self.input.len() {
                self.input.resize((2 * self.filled).clamp(INPUT_BYTES_MIN, limit), 0);
            }
            match self.socket.read(&mut self.input[self.filled..]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => (self.filled, self.progress_at, self.heard_at) = (self.filled + bytes, now, now),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        self.has_unread = true;
        Ok(())
    }

    /// Returns how many bytes the socket took.
    fn flush(&mut self) -> io::Result<usize> {
        let before = self.written;
        self.is_blocked = true;
        while self.written < self.output.len() {
            match self.socket.write(&self.output[self.written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(bytes) => self.written += bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(self.written - before),
                Err(error) => return Err(error),
            }
        }
        self.output_at += self.output.len() as u64;
        self.output.clear();
        self.is_blocked = false;
        Ok(std::mem::take(&mut self.written) - before)
    }

    /// Handles the first message and returns its length; `None` if it is incomplete.
    fn parse(
        &mut self,
        now: Duration,
        input: &mut [u8],
        on_reply: &mut impl FnMut(&Awaited, Result<Reply<'_>, Status>, &[u8]),
    ) -> Result<Option<usize>, Fault> {
        const MALFORMED: Fault = Fault::Io(ErrorKind::InvalidData);
        if let Phase::AwaitingGreeting(keys) = &mut self.phase {
            let Some(bytes) = input.first_chunk() else { return Ok(None) };
            let greeting = Greeting::decode(bytes).ok_or(Fault::Io(ErrorKind::Unsupported))?;
            let keys = std::mem::take(keys);
            return self.on_greeting(now, greeting, &keys).map(|()| Some(GREETING_BYTES));
        }
        let Some(length) = input.first_chunk() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if REPLY_BYTES_MAX < length {
            return Err(MALFORMED);
        }
        // The reply to the opening is plaintext.
        let encryption = self.encryption.as_mut().filter(|_| matches!(self.phase, Phase::Open));
        let head_bytes = LENGTH_BYTES + if encryption.is_some() { TAG_BYTES } else { 0 };
        let Some(message) = input.get_mut(..head_bytes + length) else { return Ok(None) };
        if encryption.is_some_and(|encryption| !encryption.replies.decrypt(message)) {
            return Err(MALFORMED);
        }
        let body = &message[head_bytes..];
        let (id, reply) = stream::decode_reply(body).ok_or(MALFORMED)?;
        match (self.awaited.pop_front_if(|request| request.id == id), reply) {
            (Some(request), reply) => {
                self.awaited_bytes -= request.bytes;
                self.is_reused = true;
                on_reply(&request, reply, stream::decode_item_refusal(body));
            }
            (None, Err(status)) => return Err(Fault::Refused(status)),
            (None, Ok(_)) if self.is_open() => return Err(MALFORMED),
            (None, Ok(_)) => self.phase = Phase::Open,
        }
        Ok(Some(message.len()))
    }

    fn on_greeting(&mut self, now: Duration, greeting: Greeting, keys: &Keys) -> Result<(), Fault> {
        (self.greeted_at, self.value_bytes_max) = (now, greeting.value_bytes_max as usize);
        // A full node closes the stream anyway, and need not mark its greeting.
        self.nonce = (greeting.status != Status::Overload).then_some(greeting.nonce);
        self.check_cluster()?;
        let asks_for_key = greeting.status == Refusal::ClientKeyRequired.status();
        self.phase = match (greeting.status, keys.preferred()) {
            (Status::Success, _) if keys.encrypts => {
                return Err(Fault::Refused(Refusal::EncryptionUnavailable.status()));
            }
            (Status::Success, _) => Phase::Open,
            (_, Some(key)) if asks_for_key && keys.encrypts => {
                let (encryption, opening) = Encryption::open(key, &greeting, &random::bytes());
                self.encryption = Some(Box::new(encryption));
                self.output.extend(opening);
                Phase::AwaitingProofReply
            }
            (_, Some(key)) if asks_for_key => {
                self.output.extend(self.signer.insert(Signer::new(key.clone(), greeting.nonce)).proof());
                Phase::AwaitingProofReply
            }
            (status, _) => return Err(Fault::Refused(status)),
        };
        Ok(())
    }
}
