//! One [client stream](crate::wire::stream) on a non-blocking socket: its handshake, framing, signatures and encryption.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use super::Job;
use crate::cookies::Keys;
use crate::pipeline::Ticket;
use crate::wire::access::Refusal;
use crate::wire::cipher::{self, TAG_BYTES};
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
    /// When bytes last arrived, the oldest request was sent, or a full socket took more.
    pub(super) progress_at: Duration,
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
    pub(super) is_offer: bool,
    id: MessageId,
    bytes: usize,
}

impl<S: Read + Write> Connection<S> {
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
            value_bytes_max: 0,
            awaited: VecDeque::new(),
            has_unread: false,
            tag,
            nonce: None,
            awaited_bytes: 0,
            was_used: false,
            checked_at: now,
            is_blocked: false,
            send_error: None,
            input: Vec::new(),
            filled: 0,
            output: MAGIC.into(),
            written: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_open() && self.awaited.is_empty()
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
        !self.is_blocked && self.awaited.len() < AWAITED_MAX && self.awaited_bytes < AWAITED_BYTES_MAX
    }

    /// Queues a request that the node must start by the given time. The stream must be open and have room.
    pub(super) fn push(&mut self, now: Duration, job: &Job, start_by: Duration, command: &Command<'_>) {
        let (start, &Job { ticket, id, is_offer, .. }) = (self.output.len(), job);
        stream::encode_request(id, start_by.saturating_sub(self.greeted_at), command, &mut self.output);
        let request = &mut self.output[start..];
        if let Some(signer) = &mut self.signer {
            signer.sign(request);
        }
        if let Some(encryption) = &mut self.encryption {
            encryption.requests.encrypt(request);
        }
        if self.awaited.is_empty() {
            self.progress_at = now;
        }
        let bytes = request.len() + job.reply_bytes;
        self.awaited_bytes += bytes;
        self.was_used = true;
        self.awaited.push_back(Awaited { ticket, is_offer, id, bytes });
        if OUTPUT_BYTES_MAX <= self.output.len() {
            self.send();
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

    /// Reads and writes what the socket allows, and passes on the replies.
    pub(super) fn advance(
        &mut self,
        now: Duration,
        mut on_reply: impl FnMut(Ticket, Result<Reply<'_>, Status>),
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
                Ok(bytes) => (self.filled, self.progress_at) = (self.filled + bytes, now),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if is_not_ready(&error) => return Ok(()),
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
                Err(error) if is_not_ready(&error) => return Ok(self.written - before),
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.is_blocked = false;
        Ok(std::mem::take(&mut self.written) - before)
    }

    /// Handles the first message and returns its length; `None` if it is incomplete.
    fn parse(
        &mut self,
        now: Duration,
        input: &mut [u8],
        on_reply: &mut impl FnMut(Ticket, Result<Reply<'_>, Status>),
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
                on_reply(request.ticket, reply);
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
                let (encryption, opening) = Encryption::open(key, &greeting, &cipher::random());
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

/// Systems other than Linux report a socket that is still connecting as not connected.
fn is_not_ready(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected)
}
