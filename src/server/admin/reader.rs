//! A `poll` loop that accepts admin connections, runs their TLS handshakes and buffers their requests, as a defence against slow clients.
//!
//! Invariant: a handler thread gets a connection only once its request is complete or too long, so an idle or
//! trickling client blocks no other. The handler returns the connection for a lingering close: closing with unread input
//! would reset it and discard the response.

use super::transport::{Tls, Transport};
use super::{CLIENT_TIME_MAX, REQUEST_BYTES_MAX};
use crate::Clock;
use crate::net::acceptor::unproven::{self, Arrival, SourcePriority};
use crate::net::acceptor::{self, Acceptor, DISPLACED};
use crate::system::descriptors::Port;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use violet_base::time::{Duration, Instant};

/// Most connections with an incomplete request, and most that wait for a handler thread.
pub(super) const WAITING_MAX: usize = 64;
/// Most answered connections that wait for their client to close.
const LINGERING_MAX: usize = 64;
/// How long an answered client may keep sending.
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);
/// Pause after a failed `poll`, which would repeat at once.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// What a client has sent.
#[derive(Debug)]
pub(super) enum Head {
    /// Everything up to the empty line.
    Complete(String),
    /// A request longer than `REQUEST_BYTES_MAX`.
    TooLong,
    /// Plaintext, where TLS is required.
    Plaintext,
}

/// A connection that is ready for a handler thread.
pub(super) type Call = (Transport, Head);

/// A connection that has not sent its whole request.
#[derive(Debug)]
struct Connection {
    transport: Transport,
    deadline: Instant,
    arrival: Arrival,
    received: Vec<u8>,
}

/// Owns every connection that no handler is working on. Both tables are ordered by deadline.
#[derive(Debug)]
pub(super) struct Reader {
    acceptor: Acceptor,
    clock: Clock,
    tls: Tls,
    wakeups: UnixStream,
    answered: flume::Receiver<TcpStream>,
    waiting: VecDeque<Connection>,
    lingering: VecDeque<(TcpStream, Instant)>,
}

/// The handlers' side of the reader.
#[derive(Debug)]
pub(super) struct Closer {
    wakeups: UnixStream,
    answered: flume::Sender<TcpStream>,
}

impl Reader {
    pub(super) fn new(listener: TcpListener, tls: Tls) -> io::Result<(Self, Closer)> {
        let (wakeups, waker) = UnixStream::pair()?;
        wakeups.set_nonblocking(true)?;
        waker.set_nonblocking(true)?;
        let (sender, answered) = flume::bounded(LINGERING_MAX);
        let reader = Self {
            acceptor: Acceptor::new(listener)?,
            clock: Clock::start(),
            tls,
            wakeups,
            answered,
            waiting: VecDeque::new(),
            lingering: VecDeque::new(),
        };
        Ok((reader, Closer { wakeups: waker, answered: sender }))
    }

    /// Runs until `stop` is set and [`Closer::wake`] is called.
    pub(super) fn run(mut self, calls: &flume::Sender<Call>, stop: &AtomicBool) {
        while !stop.load(Ordering::Acquire) {
            if !self.await_any() {
                std::thread::sleep(POLL_PAUSE);
            }
            discard_input(&self.wakeups);
            self.linger(self.clock.now());
            self.read_requests(calls);
            self.accept();
        }
    }

    /// Waits for a connection, data, a wake-up or a deadline. Returns `false` if `poll` fails.
    fn await_any(&self) -> bool {
        let waiting = self.waiting.iter().map(|Connection { transport, deadline, .. }| {
            (
                &transport.stream,
                if transport.has_unsent() { PollFlags::OUT } else { PollFlags::IN },
                *deadline,
            )
        });
        let connections =
            waiting.chain(self.lingering.iter().map(|(stream, deadline)| (stream, PollFlags::IN, *deadline)));
        let accept_at = Some(self.acceptor.deadline()).filter(|time| *time != Instant::FAR);
        let deadline = connections.clone().map(|(_, _, deadline)| deadline).chain(accept_at).min();
        let left = deadline.and_then(|deadline| Timespec::try_from(deadline.since(self.clock.now())).ok());
        let mut sources: Vec<PollFd<'_>> =
            connections.map(|(stream, flags, _)| PollFd::new(stream, flags)).collect();
        sources.push(PollFd::new(&self.wakeups, PollFlags::IN));
        sources.extend(accept_at.is_none().then(|| PollFd::new(&self.acceptor.listener, PollFlags::IN)));
        matches!(poll(&mut sources, left.as_ref()), Ok(_) | Err(rustix::io::Errno::INTR))
    }

    fn linger(&mut self, now: Instant) {
        for stream in self.answered.drain() {
            if self.lingering.len() == LINGERING_MAX {
                self.lingering.pop_front();
            }
            self.lingering.push_back((stream, now + LINGER_TIME_MAX));
        }
        self.lingering.retain(|(stream, deadline)| discard_input(stream) && now < *deadline);
    }

    fn read_requests(&mut self, calls: &flume::Sender<Call>) {
        for mut connection in std::mem::take(&mut self.waiting) {
            match connection.read(&self.tls) {
                Ok(None) if connection.deadline <= self.clock.now() => {
                    connection.transport.abandon(&self.tls, "it took too long")
                }
                Ok(None) => self.waiting.push_back(connection),
                // If the handler queue is full, the connection is closed.
                Ok(Some(head)) => drop(calls.try_send((connection.transport, head))),
                // The client disconnected, or its TLS failed.
                Err(_) => {}
            }
        }
    }

    /// Accepts one connection per round, so that each can be read before it is displaced.
    fn accept(&mut self) {
        if self.acceptor.deadline() == Instant::FAR {
            self.acceptor.on_ready();
        }
        let (now, is_full) = (self.clock.now(), WAITING_MAX <= self.waiting.len());
        let Some((mut stream, from)) = self.acceptor.accept(now) else { return };
        if acceptor::make_room(Port::Admin, &mut stream, is_full, |_| self.displace()) {
            self.waiting.push_back(Connection::new(stream.into(), from, now));
        }
    }

    fn displace(&mut self) -> bool {
        let index = unproven::choose(self.waiting.iter().map(|it| &it.arrival).enumerate());
        index
            .and_then(|index| self.waiting.remove(index))
            .map(|it| it.transport.abandon(&self.tls, DISPLACED))
            .is_some()
    }
}

impl Closer {
    /// Ends the response and hands the connection to the reader, without waiting for the client.
    pub(super) fn close(&self, stream: TcpStream) -> io::Result<()> {
        stream.shutdown(Shutdown::Write)?;
        stream.set_nonblocking(true)?;
        // If the queue is full, the connection is closed at once.
        drop(self.answered.try_send(stream));
        self.wake();
        Ok(())
    }

    /// Interrupts the reader's `poll`.
    pub(super) fn wake(&self) {
        // This fails only if wake-ups are already pending, or the reader has ended.
        let _ = (&self.wakeups).write(&[0]);
    }
}

/// Reads once from a non-blocking stream. Returns whether the stream is still open.
fn discard_input(mut stream: impl Read) -> bool {
    stream.read(&mut [0; 64 * 1024]).map_or_else(|error| is_transient(&error), |bytes| 0 < bytes)
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

impl Connection {
    fn new(stream: TcpStream, from: SocketAddr, now: Instant) -> Self {
        Self {
            transport: Transport::new(stream, from),
            deadline: now + CLIENT_TIME_MAX,
            arrival: Arrival::new(SourcePriority::Client, from.ip(), now),
            received: Vec::with_capacity(1024),
        }
    }

    /// Reads the available bytes. Returns `None` while the request is incomplete, and an error if it cannot complete.
    fn read(&mut self, tls: &Tls) -> io::Result<Option<Head>> {
        loop {
            match self.transport.read(tls, &mut self.received) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
            let head = match () {
                () if self.transport.lacks_tls(tls) => Head::Plaintext,
                () if REQUEST_BYTES_MAX < self.received.len() => Head::TooLong,
                () if self.received.windows(4).any(|window| window == b"\r\n\r\n") => {
                    Head::Complete(String::from_utf8_lossy(&self.received).into_owned())
                }
                () => continue,
            };
            self.transport.stream.set_nonblocking(false)?;
            return Ok(Some(head));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answered_connections_linger_up_to_a_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (mut reader, closer) =
            Reader::new(TcpListener::bind("127.0.0.1:0").unwrap(), Tls::default()).unwrap();
        let now = Instant::ZERO;
        let mut clients = Vec::new();
        for count in 1..=LINGERING_MAX + 2 {
            clients.push(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
            closer.close(listener.accept().unwrap().0).unwrap();
            reader.linger(now);
            assert_eq!(reader.lingering.len(), count.min(LINGERING_MAX));
        }
        reader.linger(now + LINGER_TIME_MAX);
        assert!(reader.lingering.is_empty());
    }
}
