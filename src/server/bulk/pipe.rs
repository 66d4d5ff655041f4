//! Non-blocking I/O for one bulk connection, with TCP backpressure. Invariant: it never reads ahead of the protocol.
//!
//! Nothing here blocks. What is written is kept only until the kernel has taken it. Reading takes no more
//! than the next thing needs, so a side that stops reading leaves the rest to the kernel, whose flow
//! control stops the sender.

use super::{End, Tools};
use crate::metrics::Metric;
use crate::peer::STREAMED_FRAMES;
use crate::peer::bulk::{Conversation, Fault, Heard};
use crate::time::Instant;
use mio::net::TcpStream;
use mio::{Interest, Token};
use rustix::buffer::spare_capacity;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use violet_client::wire::stream::MAGIC;

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Forged => Self::Forged,
            Fault::TooLarge => Self::TooLarge,
        }
    }
}

/// A connection.
pub(super) struct Pipe {
    stream: TcpStream,
    talk: Conversation,
    out: Vec<u8>,
    /// The body of a request, which follows `out`.
    request: Vec<u8>,
    written_bytes: usize,
    /// The first bytes, which tell a client stream from a member.
    magic: Vec<u8>,
    /// When what is going on must be over.
    pub(super) deadline: Instant,
}

impl Pipe {
    /// Takes a connection up; `None` when the system cannot watch it.
    pub(super) fn open(
        mut stream: TcpStream,
        talk: Conversation,
        token: Token,
        deadline: Instant,
        tools: &Tools,
    ) -> Option<Self> {
        // Requests are small, and a caller waits for each. If the system refuses, they are a bit late.
        let _ = stream.set_nodelay(true);
        tools.registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE).ok()?;
        let talk = talk.with_sealed_requests(STREAMED_FRAMES);
        Some(Self {
            stream,
            talk,
            out: Vec::new(),
            request: Vec::new(),
            written_bytes: 0,
            magic: Vec::new(),
            deadline,
        })
    }

    /// Whether a connection that was begun is there.
    pub(super) fn is_connected(&self) -> Result<bool, End> {
        if !matches!(self.stream.take_error(), Ok(None)) {
            return Err(End::Closed);
        }
        match self.stream.peer_addr() {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(false),
            Err(_) => Err(End::Closed),
        }
    }

    /// Says hello.
    pub(super) fn hello(&mut self) {
        self.out.extend_from_slice(&self.talk.hello());
    }

    /// Says what is due after the other side's hello.
    pub(super) fn greet(&mut self) {
        self.talk.greet(&mut self.out);
    }

    /// Says a frame.
    pub(super) fn say(&mut self, body: &[u8]) -> Result<(), End> {
        Ok(self.talk.seal(body, &mut self.out)?)
    }

    /// Queues a request without copying it. Nothing else may be queued until it is written.
    pub(super) fn send_request(&mut self, request: Vec<u8>) -> Result<(), End> {
        self.out.extend_from_slice(&self.talk.seal_head(&request)?);
        self.request = request;
        Ok(())
    }

    /// Its socket, for another thread's poll.
    pub(super) fn into_stream(mut self, tools: &Tools) -> Option<TcpStream> {
        tools.registry.deregister(&mut self.stream).ok().map(|()| self.stream)
    }

    /// The conversation.
    pub(super) fn talk(&mut self) -> &mut Conversation {
        &mut self.talk
    }

    /// Writes what was said; returns whether that is all.
    pub(super) fn write(&mut self, tools: &Tools) -> Result<bool, End> {
        while self.written_bytes < self.out.len() + self.request.len() {
            let mut unwritten = &mut [IoSlice::new(&self.out), IoSlice::new(&self.request)][..];
            IoSlice::advance_slices(&mut unwritten, self.written_bytes);
            match self.stream.write_vectored(unwritten) {
                Ok(0) => return Err(End::Closed),
                Ok(bytes) => {
                    self.written_bytes += bytes;
                    tools.count(Metric::BulkBytesOut, bytes);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err(End::Closed),
            }
        }
        (self.out, self.request) = (Vec::new(), Vec::new());
        self.written_bytes = 0;
        Ok(true)
    }

    /// Reads a piece; `None` when nothing is there.
    pub(super) fn read(&mut self, tools: &mut Tools) -> Result<Option<Heard>, End> {
        let missing_magic = MAGIC.len() - self.magic.len();
        let wanted =
            if 0 < missing_magic { missing_magic } else { self.talk.wanted().min(tools.scratch.len()) };
        loop {
            let body = self.talk.body_buffer();
            let is_in_place = body.is_some();
            let read = match body {
                Some(body) => rustix::io::read(&self.stream, spare_capacity(body)).map_err(io::Error::from),
                None => self.stream.read(&mut tools.scratch[..wanted]),
            };
            match read {
                Ok(0) => return Err(End::Closed),
                Ok(bytes) => {
                    tools.count(Metric::BulkBytesIn, bytes);
                    self.magic.extend_from_slice(&tools.scratch[..bytes.min(missing_magic)]);
                    if self.magic == MAGIC {
                        return Err(End::ClientStream);
                    }
                    return Ok(Some(self.talk.feed(if is_in_place {
                        &[]
                    } else {
                        &tools.scratch[..bytes]
                    })?));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Err(End::Closed),
            }
        }
    }
}
