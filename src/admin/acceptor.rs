//! A `poll` loop that accepts admin connections and buffers their requests, as a defence against slow clients.
//!
//! Invariant: a handler thread gets a connection only once its request is complete or too long, so an idle or
//! trickling client blocks no other. When the table is full, the oldest connection is closed.

use super::{ACCEPT_PAUSE, CLIENT_TIME_MAX, REQUEST_BYTES_MAX};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Most connections with an incomplete request, and most that wait for a handler thread.
pub(super) const WAITING_MAX: usize = 64;

/// Longest poll. It only bounds shutdown, whose wake-up connection may fail.
pub(super) const SLEEP_MAX: Duration = Duration::from_secs(1);

/// What a client has sent.
#[derive(Debug)]
pub(super) enum Head {
    /// Everything up to the empty line.
    Complete(String),
    /// More than is allowed.
    TooLong,
}

/// A connection that is ready for a handler thread.
pub(super) type Call = (TcpStream, Head);

/// A connection that has not sent its whole request.
#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    deadline: Instant,
    received: Vec<u8>,
}

/// Accepts connections until `stop` is set; a new connection wakes it to check.
pub(super) fn watch(listener: &TcpListener, calls: &flume::Sender<Call>, stop: &AtomicBool) {
    let mut connections: VecDeque<Connection> = VecDeque::new();
    while !stop.load(Ordering::Acquire) {
        if !await_any(listener, &connections) {
            std::thread::sleep(ACCEPT_PAUSE);
        }
        for mut connection in std::mem::take(&mut connections) {
            match connection.read() {
                Ok(None) => connections.push_back(connection),
                // If the handler queue is full, the connection is closed.
                Ok(Some(head)) => drop(calls.try_send((connection.stream, head))),
                // The client disconnected or timed out.
                Err(_) => {}
            }
        }
        // Accept one per round, so that each can be read before it is evicted.
        match listener.accept().and_then(|(stream, _)| Connection::new(stream)) {
            Ok(connection) => {
                if connections.len() == WAITING_MAX {
                    connections.pop_front();
                }
                connections.push_back(connection);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            // Out of file descriptors: an immediate retry would fail too.
            Err(_) => std::thread::sleep(ACCEPT_PAUSE),
        }
    }
}

/// Waits for a connection, data or a timeout. Returns `false` if `poll` fails.
fn await_any(listener: &TcpListener, connections: &VecDeque<Connection>) -> bool {
    let streams = connections.iter().map(|connection| PollFd::new(&connection.stream, PollFlags::IN));
    let mut sources: Vec<PollFd<'_>> = streams.chain([PollFd::new(listener, PollFlags::IN)]).collect();
    // The first has waited longest.
    let left =
        connections.front().map(|connection| connection.deadline.saturating_duration_since(Instant::now()));
    let left = Timespec::try_from(left.map_or(SLEEP_MAX, |left| left.min(SLEEP_MAX))).ok();
    matches!(poll(&mut sources, left.as_ref()), Ok(_) | Err(rustix::io::Errno::INTR))
}

impl Connection {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, deadline: Instant::now() + CLIENT_TIME_MAX, received: Vec::with_capacity(1024) })
    }

    /// Reads the available bytes. Returns `None` while the request is incomplete, and an error if it cannot complete.
    fn read(&mut self) -> io::Result<Option<Head>> {
        let mut part = [0; 1024];
        loop {
            match self.stream.read(&mut part) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.received.extend_from_slice(&part[..bytes]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < self.deadline => {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
            let head = match () {
                () if REQUEST_BYTES_MAX < self.received.len() => Head::TooLong,
                () if self.received.windows(4).any(|window| window == b"\r\n\r\n") => {
                    Head::Complete(String::from_utf8_lossy(&self.received).into_owned())
                }
                () => continue,
            };
            self.stream.set_nonblocking(false)?;
            return Ok(Some(head));
        }
    }
}
