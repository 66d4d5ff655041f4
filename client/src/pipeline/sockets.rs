//! The pipeline's non-blocking UDP sockets, one per address family, with GSO and GRO on Linux.
//!
//! GSO takes a run of datagrams through the network stack once. `sendmmsg` would save only the system call.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};

use super::{Datagrams, IN_FLIGHT_BYTES_MAX};
use crate::udp::{is_passing, open};
use crate::wire::DATAGRAM_BYTES_MAX;

/// The limit of older kernels on the segments in one send.
const SEGMENTS_MAX: usize = 64;
/// Room for any datagram or GRO train.
const RECEIVE_BYTES: usize = 1 << 16;

#[derive(Debug)]
pub(super) struct Sockets {
    /// IPv4 and IPv6.
    sockets: [Option<UdpSocket>; 2],
    buffer: Vec<u8>,
    /// GSO failed for segments of this size: they exceed the MTU, or the system has no support.
    refused_segment_bytes: usize,
}

impl Sockets {
    pub(super) fn new() -> Self {
        Self { sockets: [None, None], buffer: vec![0; RECEIVE_BYTES], refused_segment_bytes: usize::MAX }
    }

    pub(super) fn send(&mut self, to: SocketAddr, datagrams: &Datagrams) -> io::Result<()> {
        let socket = match &mut self.sockets[usize::from(to.is_ipv6())] {
            Some(socket) => socket,
            unopened => unopened.insert(open_tuned(to)?),
        };
        let (mut bytes, mut lengths) = (&datagrams.bytes[..], &datagrams.lengths[..]);
        while let Some(&segment) = lengths.first() {
            let count = if segment < self.refused_segment_bytes { run_length(lengths) } else { 1 };
            let run = &bytes[..lengths[..count].iter().sum()];
            (bytes, lengths) = (&bytes[run.len()..], &lengths[count..]);
            if 1 < count && ignore_loss(offload::send(socket, to, run, segment as u16)).is_ok() {
                continue;
            }
            run.chunks(segment).try_for_each(|datagram| ignore_loss(socket.send_to(datagram, to)))?;
            if 1 < count {
                self.refused_segment_bytes = segment;
            }
        }
        Ok(())
    }

    /// Reads each socket once. Returns whether anything arrived. Errors count as packet loss.
    pub(super) fn receive(&mut self, handle: &mut impl FnMut(SocketAddr, &[u8])) -> bool {
        let mut has_received = false;
        for socket in self.sockets.iter().flatten() {
            if let Some((from, length, segment)) = offload::receive(socket, &mut self.buffer) {
                self.buffer[..length].chunks(segment.max(1)).for_each(|datagram| handle(from, datagram));
                has_received = true;
            }
        }
        has_received
    }

    /// Blocks until a socket or `interrupt` is readable. It may return early.
    pub(super) fn wait(&self, timeout: Duration, interrupt: Option<BorrowedFd<'_>>) {
        let all = self.sockets.iter().flatten().map(AsFd::as_fd).chain(interrupt);
        let mut all: Vec<PollFd<'_>> = all.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let timeout = PollTimeout::try_from(timeout.as_nanos().div_ceil(1_000_000));
        let _ = poll(&mut all, timeout.unwrap_or(PollTimeout::MAX));
    }
}

fn open_tuned(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = open(to)?;
    socket.set_nonblocking(true)?;
    // These only affect speed.
    let _ = setsockopt(&socket, sockopt::RcvBuf, &IN_FLIGHT_BYTES_MAX);
    let _ = setsockopt(&socket, sockopt::SndBuf, &IN_FLIGHT_BYTES_MAX);
    #[cfg(target_os = "linux")]
    let _ = setsockopt(&socket, sockopt::UdpGroSegment, &true);
    Ok(socket)
}

/// How many datagrams one GSO send can take: equal ones, and then one that is shorter.
fn run_length(lengths: &[usize]) -> usize {
    let segment = lengths[0];
    let lengths = &lengths[..lengths.len().min(SEGMENTS_MAX).min(DATAGRAM_BYTES_MAX / segment)];
    let equal = lengths.iter().take_while(|&&length| length == segment).count();
    equal + usize::from(lengths.get(equal).is_some_and(|&length| length < segment))
}

/// Treats a transient send error as packet loss, which retries repair.
fn ignore_loss(result: io::Result<usize>) -> io::Result<()> {
    match result {
        Err(error) if !is_passing(&error) && error.raw_os_error() != Some(Errno::ENOBUFS as i32) => {
            Err(error)
        }
        _ => Ok(()),
    }
}

#[cfg(target_os = "linux")]
mod offload {
    use std::io::{self, IoSlice, IoSliceMut};
    use std::net::{SocketAddr, UdpSocket};
    use std::os::fd::AsRawFd;

    use nix::sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg,
    };

    /// Room for the GRO control message, aligned like its header.
    #[repr(align(8))]
    struct Control([u8; 32]);

    pub(super) fn send(socket: &UdpSocket, to: SocketAddr, run: &[u8], segment: u16) -> io::Result<usize> {
        let (control, to) = ([ControlMessage::UdpGsoSegments(&segment)], SockaddrStorage::from(to));
        Ok(sendmsg(socket.as_raw_fd(), &[IoSlice::new(run)], &control, MsgFlags::empty(), Some(&to))?)
    }

    /// Returns the sender, the total length and the length of each datagram.
    pub(super) fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> Option<(SocketAddr, usize, usize)> {
        let (mut buffers, mut control) = ([IoSliceMut::new(buffer)], Control([0; 32]));
        let message =
            recvmsg(socket.as_raw_fd(), &mut buffers, Some(&mut control.0), MsgFlags::empty()).ok()?;
        let from: SockaddrStorage = message.address?;
        let from = match from.as_sockaddr_in() {
            Some(&from) => from.into(),
            None => (*from.as_sockaddr_in6()?).into(),
        };
        let segment = message.cmsgs().ok()?.find_map(|control| match control {
            ControlMessageOwned::UdpGroSegments(bytes) => usize::try_from(bytes).ok(),
            _ => None,
        });
        Some((from, message.bytes, segment.unwrap_or(message.bytes)))
    }
}

#[cfg(not(target_os = "linux"))]
mod offload {
    use std::io;
    use std::net::{SocketAddr, UdpSocket};

    pub(super) fn send(_: &UdpSocket, _: SocketAddr, _: &[u8], _: u16) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> Option<(SocketAddr, usize, usize)> {
        socket.recv_from(buffer).ok().map(|(length, from)| (from, length, length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagram_boundaries_survive_gso_and_gro() {
        let mut sockets = Sockets::new();
        let mut to = SocketAddr::from(([127, 0, 0, 1], 0));
        to.set_port(sockets.sockets[0].insert(open_tuned(to).unwrap()).local_addr().unwrap().port());
        let mut datagrams = Datagrams::default();
        let lengths = [&[100; SEGMENTS_MAX + 1][..], &[40, 40, 700], &[8_000; 9]].concat();
        for (byte, length) in (0..).zip(lengths) {
            datagrams.push(|out| out.resize(out.len() + length, byte));
        }
        sockets.send(to, &datagrams).unwrap();
        let mut received = Vec::new();
        while received.len() < datagrams.lengths.len() {
            sockets.wait(Duration::from_secs(30), None);
            assert!(sockets.receive(&mut |_, bytes| received.push(bytes.to_vec())));
        }
        received.sort();
        assert!(datagrams.iter().eq(received));
    }
}
