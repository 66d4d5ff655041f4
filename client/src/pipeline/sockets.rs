//! The pipeline's non-blocking UDP sockets, one per address family, with GSO and GRO on Linux.
//!
//! GSO takes a run of datagrams through the network stack once. `sendmmsg` would save only the system call.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use mio::net::UdpSocket;
use mio::{Events, Interest, Poll, Token};
use socket2::SockRef;

use super::Datagrams;
use super::tcp::Tcp;
use crate::udp::{self, is_filtered, is_too_large, is_transient};
use crate::wire::DATAGRAM_BYTES_MAX;

/// The limit of older kernels on the segments in one send.
const SEGMENTS_MAX: usize = 64;
/// Room for any datagram or GRO train.
const RECEIVE_BYTES: usize = 1 << 16;

/// The most replaced sockets that stay open for late replies.
const RETIRED_MAX: usize = 4;
/// How long a replaced socket stays open, unless all operations end sooner. No attempt waits longer by default.
const RETIRED_FOR: Duration = Duration::from_secs(10);

/// The most readiness events per wait. Events serve only as wake-ups, and any excess wakes the next wait.
const EVENTS_MAX: usize = 16;
/// The token of all streams, after those of the two sockets and the waker.
const STREAMS: Token = Token(3);

/// The longest single wait. The system's timeouts are 32-bit milliseconds.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
pub(super) struct Sockets {
    /// IPv4 and IPv6.
    sockets: [Option<UdpSocket>; 2],
    /// Replaced sockets, oldest first, and when to close them.
    retired: VecDeque<(UdpSocket, Duration)>,
    poll: Option<Poll>,
    events: Events,
    /// The last receive emptied the sockets. Readiness is edge-triggered, so only then may `wait` block.
    is_drained: bool,
    buffer: Vec<u8>,
    /// GSO failed for segments of this size: they exceed the MTU, or the system has no support.
    refused_segment_bytes: usize,
}

impl Sockets {
    pub(super) fn new() -> Self {
        Self {
            sockets: [None, None],
            retired: VecDeque::new(),
            poll: None,
            events: Events::with_capacity(EVENTS_MAX),
            is_drained: true,
            buffer: vec![0; RECEIVE_BYTES],
            refused_segment_bytes: usize::MAX,
        }
    }

    fn poll(&mut self) -> io::Result<&Poll> {
        match &mut self.poll {
            Some(poll) => Ok(poll),
            unopened => Ok(unopened.insert(Poll::new()?)),
        }
    }

    /// Creates the handle with which another thread interrupts [`Self::wait`].
    #[cfg(any(feature = "async", test))]
    pub(super) fn waker(&mut self) -> io::Result<mio::Waker> {
        let token = Token(self.sockets.len());
        mio::Waker::new(self.poll()?.registry(), token)
    }

    /// The socket for a destination, opened if necessary.
    fn socket(&mut self, to: SocketAddr) -> io::Result<&UdpSocket> {
        let family = usize::from(to.is_ipv6());
        if self.sockets[family].is_none() {
            let socket = udp::open(to)?;
            socket.set_nonblocking(true)?;
            let mut socket = UdpSocket::from_std(socket);
            offload::enable(&socket);
            self.poll()?.registry().register(&mut socket, Token(family), Interest::READABLE)?;
            self.sockets[family] = Some(socket);
        }
        Ok(self.sockets[family].as_ref().expect("it was just opened"))
    }

    /// Makes later datagrams leave from new ports. The old sockets still receive.
    #[cold]
    pub(super) fn replace(&mut self, now: Duration) {
        for family in 0..self.sockets.len() {
            let Some(old) = self.sockets[family].take() else { continue };
            match old.local_addr().and_then(|address| self.socket(address)) {
                Ok(_) => self.retired.push_back((old, now + RETIRED_FOR)),
                // The process may be out of descriptors.
                Err(_) => self.sockets[family] = Some(old),
            }
        }
        self.retired.drain(..self.retired.len().saturating_sub(RETIRED_MAX));
    }

    /// Closes the replaced sockets that are due by this time.
    pub(super) fn close_retired(&mut self, time: Duration) {
        while self.retired.pop_front_if(|(_, until)| *until <= time).is_some() {}
    }

    /// Starts to open a stream, whose readiness ends [`Self::wait`].
    pub(super) fn connect(&mut self, to: SocketAddr) -> io::Result<Tcp> {
        let mut tcp = Tcp::connect(to)?;
        // `TCP_NODELAY` only affects speed, and some systems refuse it while connecting.
        let _ = tcp.stream.set_nodelay(true);
        self.poll()?.registry().register(
            &mut tcp.stream,
            STREAMS,
            Interest::READABLE | Interest::WRITABLE,
        )?;
        Ok(tcp)
    }

    /// The receive and send buffer sizes that the system granted.
    pub(super) fn buffer_bytes(&mut self, to: SocketAddr) -> io::Result<(usize, usize)> {
        let socket = SockRef::from(self.socket(to)?);
        Ok((socket.recv_buffer_size()?, socket.send_buffer_size()?))
    }

    /// Sends datagrams and returns how many were too large. A firewall error is returned after all have been tried; any
    /// other non-transient error is returned at once.
    pub(super) fn send(
        &mut self,
        to: SocketAddr,
        datagrams: &Datagrams,
        may_segment: bool,
    ) -> io::Result<usize> {
        let mut filtered = None;
        let (mut bytes, mut lengths, mut too_large) = (&datagrams.bytes[..], &datagrams.lengths[..], 0);
        while let Some(&segment) = lengths.first() {
            let count =
                if may_segment && segment < self.refused_segment_bytes { run_length(lengths) } else { 1 };
            let run = &bytes[..lengths[..count].iter().sum()];
            (bytes, lengths) = (&bytes[run.len()..], &lengths[count..]);
            let socket = self.socket(to)?;
            match (1 < count).then(|| ignore_loss(offload::send(socket, to, run, segment as u16))) {
                Some(Ok(())) => continue,
                Some(Err(error)) if is_filtered(&error) => {
                    filtered = Some(error);
                    continue;
                }
                Some(Err(_)) | None => {}
            }
            for datagram in run.chunks(segment) {
                match ignore_loss(socket.send_to(datagram, to)) {
                    Err(error) if is_too_large(&error) => too_large += 1,
                    Err(error) if is_filtered(&error) => filtered = Some(error),
                    result => result?,
                }
            }
            if 1 < count {
                self.refused_segment_bytes = segment;
            }
        }
        filtered.map_or(Ok(too_large), Err)
    }

    /// Reads each socket once. Returns whether more may be queued. Errors count as packet loss.
    pub(super) fn receive(&mut self, handle: &mut impl FnMut(SocketAddr, &[u8])) -> bool {
        self.is_drained = true;
        for socket in self.sockets.iter().flatten().chain(self.retired.iter().map(|(socket, _)| socket)) {
            match offload::receive(socket, &mut self.buffer) {
                Ok((from, length, segment)) => {
                    self.buffer[..length].chunks(segment.max(1)).for_each(|datagram| handle(from, datagram));
                    self.is_drained = false;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Windows reports ICMP errors here, with datagrams queued behind them.
                Err(error) => self.is_drained &= !is_transient(&error),
            }
        }
        !self.is_drained
    }

    /// Blocks until a socket is readable or the waker is used. It may return early.
    pub(super) fn wait(&mut self, timeout: Duration) {
        match &mut self.poll {
            Some(poll) if self.is_drained => _ = poll.poll(&mut self.events, Some(timeout.min(WAIT_MAX))),
            Some(_) => {}
            None => std::thread::sleep(timeout.min(WAIT_MAX)),
        }
    }
}

/// How many datagrams one GSO send can take: equal ones, and then one that is shorter.
fn run_length(lengths: &[usize]) -> usize {
    let segment = lengths[0];
    let lengths = &lengths[..lengths.len().min(SEGMENTS_MAX).min(DATAGRAM_BYTES_MAX / segment).max(1)];
    let equal = lengths.iter().take_while(|&&length| length == segment).count();
    equal + usize::from(lengths.get(equal).is_some_and(|&length| length < segment))
}

/// Treats a transient send error as packet loss, which retries repair.
fn ignore_loss(result: io::Result<usize>) -> io::Result<()> {
    match result {
        Err(error) if !is_transient(&error) => Err(error),
        _ => Ok(()),
    }
}

#[cfg(target_os = "linux")]
mod offload {
    use std::io::{self, IoSlice, IoSliceMut};
    use std::net::SocketAddr;
    use std::os::fd::AsRawFd;

    use mio::net::UdpSocket;
    use nix::sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
    };

    /// Room for the GRO control message, aligned like its header.
    #[repr(align(8))]
    struct CmsgBuffer([u8; 32]);

    /// Turns on GRO, which only affects speed.
    pub(super) fn enable(socket: &UdpSocket) {
        let _ = setsockopt(socket, sockopt::UdpGroSegment, &true);
    }

    pub(super) fn send(socket: &UdpSocket, to: SocketAddr, run: &[u8], segment: u16) -> io::Result<usize> {
        let (control, to) = ([ControlMessage::UdpGsoSegments(&segment)], SockaddrStorage::from(to));
        Ok(sendmsg(socket.as_raw_fd(), &[IoSlice::new(run)], &control, MsgFlags::empty(), Some(&to))?)
    }

    /// Returns the sender, the total length and the length of each datagram.
    pub(super) fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(SocketAddr, usize, usize)> {
        let (mut buffers, mut control) = ([IoSliceMut::new(buffer)], CmsgBuffer([0; 32]));
        let message = recvmsg(socket.as_raw_fd(), &mut buffers, Some(&mut control.0), MsgFlags::empty())?;
        let from: SockaddrStorage = message.address.ok_or(io::ErrorKind::InvalidData)?;
        let from = match from.as_sockaddr_in() {
            Some(&from) => from.into(),
            None => (*from.as_sockaddr_in6().ok_or(io::ErrorKind::InvalidData)?).into(),
        };
        let segment = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::UdpGroSegments(bytes) => usize::try_from(bytes).ok(),
            _ => None,
        });
        Ok((from, message.bytes, segment.unwrap_or(message.bytes)))
    }
}

#[cfg(not(target_os = "linux"))]
mod offload {
    use std::io;
    use std::net::SocketAddr;

    use mio::net::UdpSocket;

    pub(super) fn enable(_: &UdpSocket) {}

    pub(super) fn send(_: &UdpSocket, _: SocketAddr, _: &[u8], _: u16) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(SocketAddr, usize, usize)> {
        socket.recv_from(buffer).map(|(length, from)| (from, length, length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagram_boundaries_survive_gso_and_gro() {
        let mut sockets = Sockets::new();
        let mut to = SocketAddr::from(([127, 0, 0, 1], 0));
        to.set_port(sockets.socket(to).unwrap().local_addr().unwrap().port());
        let mut datagrams = Datagrams::default();
        let lengths = [&[100; SEGMENTS_MAX + 1][..], &[40, 40, 700], &[8_000; 9]].concat();
        for (byte, length) in (0..).zip(lengths) {
            datagrams.push(|out| out.resize(out.len() + length, byte));
        }
        assert_eq!(sockets.send(to, &datagrams, true).unwrap(), 0);
        let mut received = Vec::new();
        while received.len() < datagrams.lengths.len() {
            sockets.wait(Duration::from_secs(30));
            assert!(sockets.receive(&mut |_, bytes| received.push(bytes.to_vec())));
        }
        received.sort();
        assert!(datagrams.iter().eq(received));
    }

    #[test]
    fn replaced_sockets_still_receive_up_to_a_limit() {
        let (mut sockets, mut last) = (Sockets::new(), SocketAddr::from(([127, 0, 0, 1], 0)));
        for _ in 0..=RETIRED_MAX {
            let port = sockets.socket(last).unwrap().local_addr().unwrap().port();
            assert_ne!(port, last.port());
            last.set_port(port);
            sockets.replace(Duration::ZERO);
        }
        assert_eq!(sockets.retired.len(), RETIRED_MAX);
        sockets.socket(last).unwrap().send_to(b"late", last).unwrap();
        sockets.wait(Duration::from_secs(30));
        assert!(sockets.receive(&mut |_, bytes| assert_eq!(bytes, b"late")));
        sockets.close_retired(RETIRED_FOR);
        assert!(sockets.retired.is_empty());
    }

    #[test]
    fn a_datagram_that_is_too_large_does_not_hold_back_the_others() {
        let (mut sockets, mut datagrams) = (Sockets::new(), Datagrams::default());
        let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        server.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        for length in [70_000, 5] {
            datagrams.push(|out| out.resize(out.len() + length, 0));
        }
        assert_eq!(sockets.send(server.local_addr().unwrap(), &datagrams, true).unwrap(), 1);
        assert_eq!(server.recv(&mut [0; 64]).unwrap(), 5);
    }
}
