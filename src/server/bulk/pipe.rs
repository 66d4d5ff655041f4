//! Non-blocking I/O for one bulk connection, with TCP backpressure. Invariant: it never reads ahead of the protocol.
//!
//! Nothing here blocks. What is written is kept only until the kernel has taken it. Reading takes no more
//! than the next thing needs, so a side that stops reading leaves the rest to the kernel, whose flow
//! control stops the sender. With TLS it reads at most one record ahead.

use super::{End, SCRATCH_BYTES, Tools};
use crate::system::random::new_nonce;
use mio::net::TcpStream;
use mio::{Interest, Token};
use rustix::buffer::spare_capacity;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::peer::STREAMED_FRAMES;
use violet_base::peer::bulk::Hello;
use violet_base::peer::bulk::{BULK_MAGIC, Conversation, Fault, Heard};
use violet_base::peer::stream::STREAM_MAGIC;
use violet_base::time::Instant;
use violet_client::members::tls::{HANDSHAKE_RECORD, Tls};
use violet_wire::stream::MAGIC;

/// How a connection that this node opens is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    /// It carries requests.
    Tls,
    /// It carries only frames, which protect themselves.
    Frames,
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Forged => Self::Forged,
            Fault::TooLarge => Self::TooLarge,
        }
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::PermissionDenied => Self::WrongKey,
            ErrorKind::InvalidData => Self::Forged,
            _ => Self::Closed,
        }
    }
}

/// One bulk connection: its socket, TLS session, protocol state and unsent output.
pub(crate) struct Pipe {
    stream: TcpStream,
    tls: Option<Box<Tls>>,
    talk: Conversation,
    out: Vec<u8>,
    /// The body of a frame, which follows `out`.
    body: Vec<u8>,
    written_bytes: usize,
    /// The first bytes, which tell TLS, frame streams and client streams apart.
    magic: Vec<u8>,
    carries_frames: bool,
    /// When the current step times out.
    pub(super) deadline: Instant,
}

impl Pipe {
    /// Wraps a socket and registers it with the poll. Returns `None` if that fails.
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
            tls: None,
            talk,
            out: Vec::new(),
            body: Vec::new(),
            written_bytes: 0,
            magic: Vec::new(),
            carries_frames: false,
            deadline,
        })
    }

    /// Whether the non-blocking connect has completed.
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

    /// Begins to connect to a member, and queues the hello.
    pub(super) fn connect(
        to: SocketAddr,
        member: MemberId,
        protection: Protection,
        tools: &mut Tools,
    ) -> Option<(Token, Self)> {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP)).ok()?;
        socket.set_nonblocking(true).ok()?;
        crate::net::acceptor::limit_segments(&socket, to);
        bind_source(&socket, tools.identity.listen);
        let is_in_progress =
            |error: &io::Error| error.raw_os_error() == Some(rustix::io::Errno::INPROGRESS.raw_os_error());
        if socket.connect(&to.into()).is_err_and(|error| !is_in_progress(&error)) {
            return None;
        }
        let (token, identity) = (tools.new_token(), &tools.identity);
        let hello = Hello {
            newest: 0,
            key: [0; 4],
            sender: identity.me,
            receiver: member,
            generation: identity.generation,
            nonce: new_nonce()?,
        };
        let (stream, talk) = (TcpStream::from_std(socket.into()), Conversation::ask((identity.key)(), hello));
        let mut pipe = Self::open(stream, talk, token, tools.now() + tools.times.connect, tools)?;
        match protection {
            Protection::Tls => {
                pipe.talk.over_tls();
                pipe.tls = Some(Box::new(Tls::connect(pipe.talk.key())));
            }
            Protection::Frames => (pipe.out, pipe.carries_frames) = (STREAM_MAGIC.to_vec(), true),
        }
        pipe.out.extend_from_slice(&pipe.talk.hello());
        Some((token, pipe))
    }

    /// Whether it has begun as a [frame stream](violet_base::peer::stream).
    pub(super) fn carries_frames(&self) -> bool {
        self.carries_frames
    }

    /// The socket, for setting options.
    pub(super) fn socket(&self) -> SockRef<'_> {
        SockRef::from(&self.stream)
    }

    /// Whether the other side has authenticated with a backup key.
    pub(super) fn has_backup_key(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.has_backup_key())
    }

    /// Queues the reply to the other side's hello.
    pub(super) fn greet(&mut self) {
        self.talk.greet(&mut self.out);
    }

    /// Queues a frame without copying its body. Unless that is empty, nothing else may be queued until it is written.
    pub(super) fn send(&mut self, body: Vec<u8>) -> Result<(), End> {
        debug_assert!(self.body.is_empty());
        self.out.extend_from_slice(&self.talk.seal_head(&body)?);
        self.body = body;
        Ok(())
    }

    /// Its socket, for another thread's poll.
    pub(super) fn into_stream(self, tools: &Tools) -> Option<TcpStream> {
        Some(self.detach(tools)?.stream)
    }

    /// Takes it out of this thread's poll.
    pub(super) fn detach(mut self, tools: &Tools) -> Option<Self> {
        tools.registry.deregister(&mut self.stream).ok().map(|()| self)
    }

    /// Adds it to this thread's poll.
    pub(super) fn attach(&mut self, tools: &mut Tools) -> Option<Token> {
        let token = tools.new_token();
        tools
            .registry
            .register(&mut self.stream, token, Interest::READABLE | Interest::WRITABLE)
            .ok()
            .map(|()| token)
    }

    /// The connection's protocol state.
    pub(super) fn talk(&mut self) -> &mut Conversation {
        &mut self.talk
    }

    /// Writes the queued output. Returns whether the kernel has taken all of it.
    pub(super) fn write(&mut self, tools: &Tools) -> Result<bool, End> {
        while self.written_bytes < self.out.len() + self.body.len() {
            let mut unwritten = &mut [IoSlice::new(&self.out), IoSlice::new(&self.body)][..];
            IoSlice::advance_slices(&mut unwritten, self.written_bytes);
            let written = match &mut self.tls {
                Some(tls) => tls.write(&mut self.stream, unwritten),
                None => self.stream.write_vectored(unwritten),
            };
            match written {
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
        (self.out, self.body) = (Vec::new(), Vec::new());
        self.written_bytes = 0;
        match self.tls.as_mut().map_or(Ok(()), |tls| tls.flush(&mut self.stream)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(_) => Err(End::Closed),
        }
    }

    /// Reads the next bytes and feeds them to the protocol. Returns `None` if the read would block.
    pub(super) fn read(&mut self, tools: &mut Tools) -> Result<Option<Heard>, End> {
        loop {
            let is_unidentified = self.tls.is_none() && self.magic.len() < MAGIC.len();
            let wanted = if is_unidentified { MAGIC.len() - self.magic.len() } else { self.talk.wanted() };
            let scratch = &mut tools.scratch[..wanted.min(SCRATCH_BYTES)];
            let (read, is_in_place) = match (&mut self.tls, self.talk.body_buffer()) {
                (Some(tls), _) => (tls.read(&mut self.stream, scratch), false),
                (None, Some(body)) => {
                    (rustix::io::read(&self.stream, spare_capacity(body)).map_err(io::Error::from), true)
                }
                (None, None) => (self.stream.read(scratch), false),
            };
            let bytes = match read {
                Ok(0) => return Err(End::Closed),
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.into()),
            };
            tools.count(Metric::BulkBytesIn, bytes);
            let received = &tools.scratch[..if is_in_place { 0 } else { bytes }];
            if is_unidentified && self.identify(received)? {
                continue;
            }
            return Ok(Some(self.talk.feed(if is_unidentified { &self.magic } else { received })?));
        }
    }

    /// Takes the first bytes of a connection. Returns `false` if they are for the conversation.
    fn identify(&mut self, mut bytes: &[u8]) -> Result<bool, End> {
        self.magic.extend_from_slice(bytes);
        if self.magic == MAGIC {
            return Err(End::ClientStream);
        }
        if STREAM_MAGIC.starts_with(&self.magic) {
            self.carries_frames |= self.magic == STREAM_MAGIC && self.talk.is_answerer();
            return Ok(true);
        }
        if self.magic == BULK_MAGIC && !self.carries_frames {
            return Err(End::Plaintext);
        }
        if self.magic[0] != HANDSHAKE_RECORD || !self.talk.is_answerer() {
            return Ok(false);
        }
        self.talk.over_tls();
        self.tls.insert(Box::new(Tls::accept(self.talk.key()))).receive(&mut bytes)?;
        Ok(true)
    }
}

/// Has a connection leave from the same IP address as the node's datagrams, which is the one that firewalls admit.
fn bind_source(socket: &Socket, mut listen: SocketAddr) {
    if listen.ip().is_unspecified() {
        return;
    }
    listen.set_port(0);
    #[cfg(target_os = "linux")]
    let _ = crate::net::udp::defer_port_choice(socket);
    // If the system refuses, the route chooses the address.
    let _ = socket.bind(&listen.into());
}
