//! Socket setup and error classification for all clients.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::SockRef;

use crate::results::duplicate_io;

/// The size requested for each socket buffer. The system uses the memory only while datagrams are queued.
const BUFFER_BYTES_MAX: usize = 4 << 20;
/// The smallest request. It holds any datagram, which the 9,216-byte default send buffer of macOS does not.
const BUFFER_BYTES_MIN: usize = 64 << 10;

/// A socket is replaced after this many attempts in a row without any reply. A NAT or load balancer may have tied it to a dead node.
pub(crate) const SILENT_ATTEMPTS_MAX: u32 = 3;

#[cfg(unix)]
pub(crate) use libc::{EMSGSIZE, ENOBUFS, EPERM};
/// No socket call returns this on Windows.
#[cfg(windows)]
pub(crate) const EPERM: i32 = 1;
/// `WSAEMSGSIZE`.
#[cfg(windows)]
pub(crate) const EMSGSIZE: i32 = 10_040;
/// `WSAENOBUFS`.
#[cfg(windows)]
const ENOBUFS: i32 = 10_055;

/// Opens an unconnected socket in the server's address family, because any member may reply.
pub(crate) fn open(server: SocketAddr) -> io::Result<UdpSocket> {
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }?;
    let options = SockRef::from(&socket);
    request_buffer(|bytes| options.set_recv_buffer_size(bytes));
    request_buffer(|bytes| options.set_send_buffer_size(bytes));
    Ok(socket)
}

/// Halves the request until it is accepted. Linux caps it silently, but macOS and the BSDs return an error.
fn request_buffer(mut set: impl FnMut(usize) -> io::Result<()>) {
    let mut bytes = BUFFER_BYTES_MAX;
    while BUFFER_BYTES_MIN <= bytes && set(bytes).is_err() {
        bytes /= 2;
    }
}

/// Whether an error is transient: a timeout, a signal, a full buffer, or an ICMP error for an earlier datagram.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    error.raw_os_error() == Some(ENOBUFS)
        || matches!(
            error.kind(),
            ErrorKind::WouldBlock
                | ErrorKind::TimedOut
                | ErrorKind::Interrupted
                | ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
        )
}

/// Whether a local firewall dropped the datagram. It may pass the next one.
pub(crate) fn is_filtered(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EPERM)
}

/// The error to report for a request that ran out of time after its last attempt could not be sent.
pub(crate) fn unsent(error: &io::Error) -> io::Error {
    match is_filtered(error) {
        true => {
            io::Error::new(error.kind(), "timed out, and a local firewall dropped the last attempt (EPERM)")
        }
        false => duplicate_io(error),
    }
}

/// Whether the system rejected a datagram for its size. Neither a retry nor another server can help.
pub(crate) fn is_too_large(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EMSGSIZE)
}

/// The error to report for a request that [is too large](is_too_large).
pub(crate) fn too_large(bytes: usize) -> io::Error {
    let message = format!(
        "a request of {bytes} bytes exceeds this system's UDP datagram limit (EMSGSIZE); \
         use a smaller value or raise the limit"
    );
    io::Error::new(ErrorKind::InvalidInput, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_buffer_size_is_halved_down_to_the_minimum() {
        for (allowed, last) in [(usize::MAX, BUFFER_BYTES_MAX), (1_000_000, 512 << 10), (0, BUFFER_BYTES_MIN)]
        {
            let mut requested = 0;
            request_buffer(|bytes| {
                requested = bytes;
                if bytes <= allowed { Ok(()) } else { Err(io::Error::from_raw_os_error(ENOBUFS)) }
            });
            assert_eq!(requested, last);
        }
    }

    #[test]
    fn a_socket_gets_the_largest_buffers_that_the_system_grants() {
        let sizes =
            |socket: SockRef<'_>| (socket.recv_buffer_size().unwrap(), socket.send_buffer_size().unwrap());
        let reference = UdpSocket::bind("127.0.0.1:0").unwrap();
        request_buffer(|bytes| SockRef::from(&reference).set_recv_buffer_size(bytes));
        request_buffer(|bytes| SockRef::from(&reference).set_send_buffer_size(bytes));
        let socket = open(reference.local_addr().unwrap()).unwrap();
        assert_eq!(sizes((&socket).into()), sizes((&reference).into()));
    }
}
