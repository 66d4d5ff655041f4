//! Accepts the connections of all TCP ports, each on its own thread, and makes room for them.
//!
//! Invariant: a new connection is refused only if its port has none that is worth less. [Unproven](unproven) connections go first,
//! and then idle ones whose clients reconnect by themselves.

pub(crate) mod unproven;

use crate::system::descriptors::Port;
use mio::net::{TcpListener, TcpStream};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use violet_base::time::{Duration, Instant};

/// Connections that the kernel keeps until they are accepted.
pub(crate) const BACKLOG: usize = 1_024;
/// Connections accepted before the thread's other work gets its turn.
pub(crate) const ACCEPTS_A_ROUND_MAX: usize = 16;
/// How long nothing is accepted after the system had no file descriptor or memory for it.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// What the log says about a connection that has made room.
pub(crate) const DISPLACED: &str = "a newer connection needed its place";
/// The TCP MSS. With IPv6 and TCP headers a packet has 1,280 bytes, like a datagram. A path that drops larger packets and
/// filters ICMP would otherwise stall every transfer. The SYN announces the limit, so it holds in both directions.
const SEGMENT_BYTES_MAX: u32 = 1_220;

/// Limits the MSS of a socket that connects to this address or listens on it, unless that is loopback.
pub(crate) fn limit_segments(socket: &Socket, address: SocketAddr) {
    if !address.ip().is_loopback() {
        // If the system refuses, the connection depends on path MTU discovery.
        let _ = socket.set_tcp_mss(SEGMENT_BYTES_MAX);
    }
}

/// A non-blocking listening socket.
#[derive(Debug)]
pub(crate) struct Acceptor {
    pub(crate) listener: TcpListener,
    /// When to call `accept` again; `Instant::FAR` while waiting for a poll event.
    accept_at: Instant,
}

/// What a new connection lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    Place,
    Descriptor,
}

impl Acceptor {
    /// Takes the TCP port of this address.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        // Connections of this node's last start may linger; this option does not share the port with another process.
        #[cfg(unix)]
        socket.set_reuse_address(true)?;
        limit_segments(&socket, address);
        socket.bind(&address.into())?;
        socket.listen(BACKLOG as i32)?;
        Self::new(socket.into())
    }

    pub(crate) fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener: TcpListener::from_std(listener), accept_at: Instant::ZERO })
    }

    /// The poll has reported a connection.
    pub(crate) fn on_ready(&mut self) {
        self.accept_at = Instant::ZERO;
    }

    /// When to call [`Self::accept`] even without a poll event.
    pub(crate) fn deadline(&self) -> Instant {
        self.accept_at
    }

    /// The next connection that waits.
    #[inline]
    pub(crate) fn accept(&mut self, now: Instant) -> Option<(TcpStream, SocketAddr)> {
        if now < self.accept_at {
            return None;
        }
        match self.listener.accept().map_err(|error| error.kind()) {
            Ok(accepted) => return Some(accepted),
            Err(ErrorKind::WouldBlock) => self.accept_at = Instant::FAR,
            Err(ErrorKind::ConnectionAborted | ErrorKind::Interrupted) => {}
            Err(_) => self.accept_at = now + ACCEPT_PAUSE,
        }
        None
    }
}

/// Returns whether a new connection may stay. If its port is full or short of descriptors, `displace` closes another one, and
/// returns whether it could.
pub(crate) fn make_room(
    port: Port,
    stream: &mut TcpStream,
    is_full: bool,
    displace: impl FnOnce(Shortage) -> bool,
) -> bool {
    if is_full {
        displace(Shortage::Place) && find_descriptor(port, stream)
    } else {
        find_descriptor(port, stream) || (displace(Shortage::Descriptor) && find_descriptor(port, stream))
    }
}

fn find_descriptor(port: Port, stream: &mut TcpStream) -> bool {
    // A duplicate gets the lowest descriptor that is free by now.
    if !port.admits(stream)
        && let Ok(duplicate) = SockRef::from(&*stream).try_clone()
    {
        *stream = TcpStream::from_std(duplicate.into());
    }
    port.admits(stream)
}
