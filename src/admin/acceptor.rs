//! Where connections wait until their request is there: outside the threads that answer.
//!
//! [`watch`] is one thread for all of them. It reads what has come without waiting for any single client, and passes a
//! connection on with its whole request. So a client that sends nothing, or a byte now and then, keeps nobody out. Of too
//! many the one that has waited longest goes.

use super::{ACCEPT_PAUSE, CLIENT_TIME_MAX, REQUEST_BYTES_MAX};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Connections that wait for the rest of their request, and as many that wait for a thread.
pub(super) const WAITING_MAX: usize = 64;

/// Longest sleep. Only the end depends on it: the connection that wakes for that cannot always be made.
pub(super) const SLEEP_MAX: Duration = Duration::from_secs(1);

/// What a client has sent.
#[derive(Debug)]
pub(super) enum Head {
    /// Everything up to the empty line.
    Complete(String),
    /// More than is allowed.
    TooLong,
}

/// A connection whose request is there.
pub(super) type Call = (TcpStream, Head);

/// A connection that has not sent its whole request.
#[derive(Debug)]
struct Visitor {
    stream: TcpStream,
    until: Instant,
    sent: Vec<u8>,
}

/// Lets connections in until told to stop; another connection wakes it for that.
pub(super) fn watch(listener: &TcpListener, calls: &flume::Sender<Call>, stop: &AtomicBool) {
    let mut visitors: VecDeque<Visitor> = VecDeque::new();
    while !stop.load(Ordering::Acquire) {
        if !await_any(listener, &visitors) {
            std::thread::sleep(ACCEPT_PAUSE);
        }
        for mut visitor in std::mem::take(&mut visitors) {
            match visitor.read() {
                Ok(None) => visitors.push_back(visitor),
                // Without room among those that wait for a thread the connection ends here.
                Ok(Some(head)) => drop(calls.try_send((visitor.stream, head))),
                // A client that went away or stalled is its own affair.
                Err(_) => {}
            }
        }
        // One at a time, so that each has a chance to send before others take its place.
        match listener.accept().and_then(|(stream, _)| Visitor::new(stream)) {
            Ok(visitor) => {
                if visitors.len() == WAITING_MAX {
                    visitors.pop_front();
                }
                visitors.push_back(visitor);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            // Out of descriptors: that would repeat at once.
            Err(_) => std::thread::sleep(ACCEPT_PAUSE),
        }
    }
}

/// Waits until somebody comes or sends, or has taken too long. `false` if the system cannot tell.
fn await_any(listener: &TcpListener, visitors: &VecDeque<Visitor>) -> bool {
    let streams = visitors.iter().map(|visitor| PollFd::new(&visitor.stream, PollFlags::IN));
    let mut sources: Vec<PollFd<'_>> = streams.chain([PollFd::new(listener, PollFlags::IN)]).collect();
    // The first has waited longest.
    let left = visitors.front().map(|visitor| visitor.until.saturating_duration_since(Instant::now()));
    let left = Timespec::try_from(left.map_or(SLEEP_MAX, |left| left.min(SLEEP_MAX))).ok();
    matches!(poll(&mut sources, left.as_ref()), Ok(_) | Err(rustix::io::Errno::INTR))
}

impl Visitor {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, until: Instant::now() + CLIENT_TIME_MAX, sent: Vec::with_capacity(1024) })
    }

    /// Takes what has come. `None` if more is to come; an error when there is no use in waiting.
    fn read(&mut self) -> io::Result<Option<Head>> {
        let mut part = [0; 1024];
        loop {
            match self.stream.read(&mut part) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.sent.extend_from_slice(&part[..bytes]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < self.until => {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
            let head = match () {
                () if REQUEST_BYTES_MAX < self.sent.len() => Head::TooLong,
                () if self.sent.windows(4).any(|window| window == b"\r\n\r\n") => {
                    Head::Complete(String::from_utf8_lossy(&self.sent).into_owned())
                }
                () => continue,
            };
            self.stream.set_nonblocking(false)?;
            return Ok(Some(head));
        }
    }
}
