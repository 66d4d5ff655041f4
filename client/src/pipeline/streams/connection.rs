//! One [client stream](crate::wire::stream) on a non-blocking socket: its handshake, framing, signatures and encryption.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use crate::cookies::Keys;
use crate::pipeline::Ticket;
use crate::wire::access::Refusal;
use crate::wire::cipher::{self, TAG_BYTES};
use crate::wire::item::{Command, LARGE_VALUE_BYTES_MAX, Reply};
use crate::wire::stream::{
    self, Encryption, GREETING_BYTES, Greeting, LENGTH_BYTES, MAGIC, OVERHEAD_BYTES_MAX, Signer,
};
use crate::wire::{MessageId, Status};

/// Unanswered requests on one stream.
pub(super) const AWAITED_MAX: usize = 64;
/// No request is added to this many unanswered bytes, because its time to start runs while it is queued.
const AWAITED_BYTES_MAX: usize = 2 << 20;
/// The longest reply, after its length field.
const REPLY_BYTES_MAX: usize = LARGE_VALUE_BYTES_MAX + OVERHEAD_BYTES_MAX;

/// Why a stream ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// [`ErrorKind::Unsupported`] if the peer speaks another protocol.
    Io(ErrorKind),
    Refused(Status),
}

/// The peer has closed the stream during its handshake. A node does that if it has too many connections, or no streams.
pub(super) const CLOSED: Fault = Fault::Io(ErrorKind::ConnectionReset);

#[derive(Debug)]
pub(super) struct Connection<S> {
    socket: S,
    /// The process that opened it. A forked child would repeat its nonces.
    process: u32,
    phase: Phase,
    signer: Option<Signer>,
    encryption: Option<Box<Encryption>>,
    pub(super) opened_at: Duration,
    /// No earlier than the node sent the greeting, so that deadlines err on the safe side.
    greeted_at: Duration,
    /// When bytes last arrived, the oldest request was sent, or a full socket took more.
    pub(super) progress_at: Duration,
    pub(super) value_bytes_max: usize,
    pub(super) awaited: VecDeque<Awaited>,
    /// The last receive stopped before the socket was empty.
    pub(super) has_unread: bool,
    input: Vec<u8>,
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
    id: MessageId,
    bytes: usize,
}

impl<S: Read + Write> Connection<S> {
    pub(super) fn new(now: Duration, socket: S, keys: Keys) -> Self {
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
            input: Vec::new(),
            output: MAGIC.into(),
            written: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub(super) fn has_room(&self) -> bool {
        self.output.is_empty()
            && self.awaited.len() < AWAITED_MAX
            && self.awaited.iter().map(|request| request.bytes).sum::<usize>() < AWAITED_BYTES_MAX
    }

    /// Sends a request that the node must start by the given time. The stream must be open and have room.
    pub(super) fn send(
        &mut self,
        now: Duration,
        ticket: Ticket,
        id: MessageId,
        start_by: Duration,
        command: &Command<'_>,
    ) {
        stream::encode_request(id, start_by.saturating_sub(self.greeted_at), command, &mut self.output);
        if let Some(signer) = &mut self.signer {
            signer.sign(&mut self.output);
        }
        if let Some(encryption) = &mut self.encryption {
            encryption.requests.encrypt(&mut self.output);
        }
        if self.awaited.is_empty() {
            self.progress_at = now;
        }
        self.awaited.push_back(Awaited { ticket, id, bytes: self.output.len() });
        // The next `advance` meets the error again.
        self.has_unread |= self.flush().is_err();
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
        // Replies that arrived before an error still count.
        let received = self.receive(now);
        let mut input = std::mem::take(&mut self.input);
        let mut parsed = 0;
        while let Some(bytes) = self.parse(now, &mut input[parsed..], &mut on_reply)? {
            parsed += bytes;
        }
        input.drain(..parsed);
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
        let before = self.input.len();
        let result = Read::by_ref(&mut self.socket).take(REPLY_BYTES_MAX as u64).read_to_end(&mut self.input);
        if before < self.input.len() {
            self.progress_at = now;
        }
        self.has_unread = result.is_ok();
        match result {
            Ok(REPLY_BYTES_MAX) => Ok(()),
            Ok(_) => Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if is_not_ready(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns how many bytes the socket took.
    fn flush(&mut self) -> io::Result<usize> {
        let before = self.written;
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
            (Some(request), reply) => on_reply(request.ticket, reply),
            (None, Err(status)) => return Err(Fault::Refused(status)),
            (None, Ok(_)) if self.is_open() => return Err(MALFORMED),
            (None, Ok(_)) => self.phase = Phase::Open,
        }
        Ok(Some(message.len()))
    }

    fn on_greeting(&mut self, now: Duration, greeting: Greeting, keys: &Keys) -> Result<(), Fault> {
        (self.greeted_at, self.value_bytes_max) = (now, greeting.value_bytes_max as usize);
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
