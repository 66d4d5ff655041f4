//! Sending by batches: [`BatchSender`] empties a lane of an [`Outbox`] with as few messages as will do.

use crate::net::moved::Sent;
use crate::net::own_addresses::OwnAddresses;
use crate::net::udp::set_option_at;
use socket2::SockAddr;
use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use violet_base::ids::OwnAddress;
use violet_core::outbox::{Lane, Outbox, SEGMENT_BYTES_MAX, Send as Outgoing};

/// Most datagrams handed to the kernel in one `sendmmsg`.
const SEND_BATCH_DATAGRAMS: usize = 64;
/// Bytes for the control messages of one message: where it leaves from (40), and a segment's length (24).
const CONTROL_BYTES: usize = 64;
/// How many of the latest groups are searched for one that a datagram can join.
const GROUPS_LOOKED_AT_MAX: usize = 8;

/// Sends batches; its headers are used again and again.
///
/// Small datagrams of one length to one client, typically the acknowledgements of one that keeps many
/// requests in flight, are handed over as one message that the kernel cuts into segments
/// (`UDP_SEGMENT`). That is one trip through its layers for all of them. Receivers see no difference.
/// The same goes for the fragments of a frame.
pub(crate) struct BatchSender {
    headers: Vec<libc::mmsghdr>,
    parts: Vec<libc::iovec>,
    /// The datagrams to send, each with the index of its group.
    assigned: Vec<(usize, libc::iovec)>,
    /// One group per entry of `headers`.
    groups: Vec<Group>,
    /// One control buffer per possible group, written only if that group needs it.
    controls: Vec<CmsgBuffer>,
    own_addresses: Arc<OwnAddresses>,
    segmentation: Segmentation,
}

/// The size limits of a GSO message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segmentation {
    /// The longest datagram that may be a segment; 0 disables GSO.
    segment_bytes_max: usize,
    group_bytes_max: usize,
}

impl Segmentation {
    /// Every datagram is a message of its own.
    pub(crate) const OFF: Self = Self { segment_bytes_max: 0, group_bytes_max: 0 };
    /// A segment must fit the path's MTU, or its group is sent one datagram at a time.
    /// A message must fit 65,535 bytes, including headers.
    pub(crate) const ON: Self = Self { segment_bytes_max: SEGMENT_BYTES_MAX, group_bytes_max: 65_000 };
    /// Puts more into a message than the kernel takes.
    #[cfg(test)]
    pub(crate) const TOO_MUCH: Self = Self { segment_bytes_max: 1_400, group_bytes_max: usize::MAX };
}

/// Equally long datagrams that go to one destination as one GSO message. The kernel allows only the last to be shorter.
struct Group {
    has_frames: bool,
    from: OwnAddress,
    to: SocketAddr,
    name: SockAddr,
    segment_bytes: usize,
    bytes: usize,
    datagrams: usize,
    /// Index of its first part.
    first_part: usize,
    /// The last segment was a shorter one, or must leave alone.
    is_closed: bool,
    /// The length of the control messages, excluding `UDP_SEGMENT`.
    control_bytes: usize,
}

/// Room for control messages, aligned as the kernel expects.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
struct CmsgBuffer([u8; CONTROL_BYTES]);

impl CmsgBuffer {
    /// Writes a message behind the first `used` bytes and returns how many are used then.
    fn put<T>(&mut self, used: usize, (level, kind): (libc::c_int, libc::c_int), value: T) -> usize {
        let bytes = mem::size_of::<T>() as u32;
        // SAFETY: the macros only add numbers.
        let (length, space) = unsafe { (libc::CMSG_LEN(bytes), libc::CMSG_SPACE(bytes) as usize) };
        let message = self.0[used..used + space].as_mut_ptr().cast::<libc::cmsghdr>();
        // SAFETY: the slice is as long as the message and its payload, and `used` is a sum of such lengths, which keep
        // it aligned.
        unsafe {
            (*message).cmsg_level = level;
            (*message).cmsg_type = kind;
            (*message).cmsg_len = length as _;
            libc::CMSG_DATA(message).cast::<T>().write_unaligned(value);
        }
        used + space
    }

    /// Has the message leave from this address.
    fn put_address(&mut self, address: IpAddr) -> usize {
        match address {
            IpAddr::V4(ip) => {
                let own = libc::in_addr { s_addr: u32::from(ip).to_be() };
                let unset = libc::in_addr { s_addr: 0 };
                let info = libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: own, ipi_addr: unset };
                self.put(0, (libc::IPPROTO_IP, libc::IP_PKTINFO), info)
            }
            IpAddr::V6(ip) => {
                let own = libc::in6_addr { s6_addr: ip.octets() };
                let info = libc::in6_pktinfo { ipi6_addr: own, ipi6_ifindex: 0 };
                self.put(0, (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO), info)
            }
        }
    }
}

// SAFETY: as for `BatchReceiver`: the pointers are written anew before every use.
unsafe impl Send for BatchSender {}

impl Group {
    fn of(to: SocketAddr, send: &Outgoing) -> Self {
        Self {
            has_frames: is_frame(send),
            from: send.from,
            to,
            name: to.into(),
            segment_bytes: 0,
            bytes: 0,
            datagrams: 0,
            first_part: 0,
            is_closed: send.is_single(),
            control_bytes: 0,
        }
    }

    fn takes(&self, to: SocketAddr, send: &Outgoing, bytes: usize, limits: Segmentation) -> bool {
        if self.to != to || self.has_frames != is_frame(send) {
            return false;
        }
        // An empty datagram cannot be a segment.
        let may_follow = !self.is_closed && (1..=self.segment_bytes).contains(&bytes);
        let fits =
            self.segment_bytes <= limits.segment_bytes_max && self.bytes + bytes <= limits.group_bytes_max;
        may_follow && fits && self.from == send.from && !send.is_single()
    }

    fn add(&mut self, bytes: usize) {
        if self.datagrams == 0 {
            self.segment_bytes = bytes;
        }
        self.is_closed |= bytes < self.segment_bytes;
        self.bytes += bytes;
        self.datagrams += 1;
    }

    /// A header for the group's parts, of which `parts` is the first; good until anything is moved.
    fn header(
        &mut self,
        parts: *mut libc::iovec,
        control: &mut CmsgBuffer,
        own_addresses: &OwnAddresses,
    ) -> libc::mmsghdr {
        let mut header = header_of(&self.name, parts, self.datagrams);
        if let Some(address) = own_addresses.get(self.from) {
            self.control_bytes = control.put_address(address);
        }
        let mut control_bytes = self.control_bytes;
        if 1 < self.datagrams {
            let kind = (libc::SOL_UDP, libc::UDP_SEGMENT);
            control_bytes = control.put(control_bytes, kind, self.segment_bytes as u16);
        }
        if 0 < control_bytes {
            header.msg_hdr.msg_control = control.0.as_mut_ptr().cast();
            header.msg_hdr.msg_controllen = control_bytes as _;
        }
        header
    }
}

impl BatchSender {
    pub(crate) fn new(segmentation: Segmentation, own_addresses: Arc<OwnAddresses>) -> Self {
        let slots = SEND_BATCH_DATAGRAMS;
        Self {
            headers: Vec::with_capacity(slots),
            parts: Vec::with_capacity(slots),
            assigned: Vec::with_capacity(slots),
            groups: Vec::with_capacity(slots),
            controls: vec![CmsgBuffer([0; CONTROL_BYTES]); slots],
            own_addresses,
            segmentation,
        }
    }

    /// Whether GSO is in use.
    #[cfg(test)]
    pub(crate) fn is_segmenting(&self) -> bool {
        0 < self.segmentation.segment_bytes_max
    }

    /// Sends all datagrams of these lanes; those to one destination that have the same length stay in
    /// order.
    pub(crate) fn send(&mut self, socket: &UdpSocket, lanes: &[Lane], outbox: &Outbox) -> Sent {
        if let [only] = outbox.sends()
            && let Some(to) = only.address().filter(|_| lanes.contains(&only.lane))
            && self.own_addresses.get(only.from).is_none()
            && send_alone(socket.as_raw_fd(), to, outbox.bytes(only))
        {
            return Sent { datagrams: 1, bytes: only.bytes() as u64, ..Sent::default() };
        }
        self.send_groups(socket, lanes, outbox)
    }

    #[inline(never)]
    fn send_groups(&mut self, socket: &UdpSocket, lanes: &[Lane], outbox: &Outbox) -> Sent {
        let mut sent = Sent::default();
        let mut waiting = outbox.datagrams(lanes);
        loop {
            self.group(outbox, waiting.by_ref().take(SEND_BATCH_DATAGRAMS));
            if self.groups.is_empty() {
                return sent;
            }
            self.write_headers();
            self.transmit(socket.as_raw_fd(), &mut sent);
        }
    }

    fn group<'a>(&mut self, outbox: &Outbox, sends: impl Iterator<Item = (SocketAddr, &'a Outgoing)>) {
        self.assigned.clear();
        self.groups.clear();
        for (to, send) in sends {
            let bytes = outbox.bytes(send);
            let first_looked_at = self.groups.len().saturating_sub(GROUPS_LOOKED_AT_MAX);
            let limits = self.segmentation;
            let takes = |group: &Group| group.takes(to, send, bytes.len(), limits);
            // Frames keep their order.
            let last = self.groups[first_looked_at..]
                .iter()
                .rposition(|group| if is_frame(send) { group.to == to } else { takes(group) });
            let index = match last.filter(|found| takes(&self.groups[first_looked_at + found])) {
                Some(found) => first_looked_at + found,
                None => {
                    self.groups.push(Group::of(to, send));
                    self.groups.len() - 1
                }
            };
            self.groups[index].add(bytes.len());
            // `sendmmsg` never writes to it; the C structure just does not say so.
            let part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() as _ };
            self.assigned.push((index, part));
        }
    }

    /// Lays the datagrams out group by group and points the headers at them. From here until they are
    /// sent, nothing moves.
    fn write_headers(&mut self) {
        let mut next = 0;
        for group in &mut self.groups {
            group.first_part = next;
            next += group.datagrams;
        }
        self.parts.clear();
        self.parts.extend(self.assigned.iter().map(|(_, part)| *part));
        // The next free place of each group moves on with every part that is placed.
        for (index, part) in &self.assigned {
            let group = &mut self.groups[*index];
            self.parts[group.first_part] = *part;
            group.first_part += 1;
        }
        self.headers.clear();
        let parts = self.parts.as_mut_ptr();
        for (group, control) in self.groups.iter_mut().zip(&mut self.controls) {
            group.first_part -= group.datagrams;
            let parts = parts.wrapping_add(group.first_part);
            self.headers.push(group.header(parts, control, &self.own_addresses));
        }
    }

    /// Hands the headers to the kernel. One that it refuses is counted and skipped: it must not take
    /// the ones behind it down.
    fn transmit(&mut self, socket: RawFd, sent: &mut Sent) {
        let (mut next, mut retried) = (0, false);
        while next < self.headers.len() {
            match hand_over(socket, &mut self.headers[next..]) {
                Ok(count) => {
                    for group in &self.groups[next..next + count] {
                        sent.datagrams += group.datagrams as u64;
                        sent.bytes += group.bytes as u64;
                    }
                    next += count;
                    retried = false;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if !retried && deserves_retry(&error) => retried = true,
                Err(error) => {
                    let datagrams = sent.datagrams;
                    self.send_singly(socket, next, sent);
                    // If the single sends fail too, GSO is not the cause: the source address may be gone.
                    if datagrams < sent.datagrams && cannot_segment(socket, &error) {
                        self.segmentation = Segmentation::OFF;
                    }
                    next += 1;
                    retried = false;
                }
            }
        }
    }

    /// Retries a refused group one datagram at a time. A segment may exceed the path MTU, or the device cannot segment.
    #[cold]
    fn send_singly(&mut self, socket: RawFd, index: usize, sent: &mut Sent) {
        let group = &self.groups[index];
        if group.datagrams == 1 {
            sent.failed += 1;
            return;
        }
        let mut header = self.headers[index];
        // This cuts off `UDP_SEGMENT`, which is the last control message.
        header.msg_hdr.msg_controllen = group.control_bytes as _;
        header.msg_hdr.msg_iovlen = 1 as _;
        for part in &mut self.parts[group.first_part..group.first_part + group.datagrams] {
            header.msg_hdr.msg_iov = part;
            if hand_over(socket, std::slice::from_mut(&mut header)).is_ok() {
                sent.datagrams += 1;
                sent.bytes += part.iov_len as u64;
            } else {
                sent.failed += 1;
            }
        }
    }
}

/// Sends a single datagram, the usual output of a wakeup. Returns whether the kernel has taken it.
#[inline]
fn send_alone(socket: RawFd, to: SocketAddr, bytes: &[u8]) -> bool {
    let name = SockAddr::from(to);
    let mut part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() as _ };
    hand_over(socket, &mut [header_of(&name, &raw mut part, 1)]).is_ok()
}

#[inline]
fn header_of(name: &SockAddr, parts: *mut libc::iovec, count: usize) -> libc::mmsghdr {
    // SAFETY: a plain C structure for which all zeros is a value.
    let mut header: libc::mmsghdr = unsafe { mem::zeroed() };
    header.msg_hdr.msg_name = name.as_ptr().cast_mut().cast();
    header.msg_hdr.msg_namelen = name.len();
    header.msg_hdr.msg_iov = parts;
    header.msg_hdr.msg_iovlen = count as _;
    header
}

/// Whether it goes to the peer lane. The kernel steers a message by its first segment, so it must not mix the lanes.
fn is_frame(send: &Outgoing) -> bool {
    matches!(send.lane, Lane::Replication | Lane::Forwarding)
}

/// Sends what the headers point at; returns how many of them were taken, at least one.
fn hand_over(socket: RawFd, headers: &mut [libc::mmsghdr]) -> io::Result<usize> {
    // SAFETY: the callers have pointed the headers at names, parts, control messages and outbox bytes,
    // all of which they borrow, and none of which has moved since.
    let count = unsafe {
        let flags = libc::MSG_DONTWAIT;
        libc::sendmmsg(socket, headers.as_mut_ptr(), headers.len() as _, flags as _)
    };
    usize::try_from(count).map_err(|_| io::Error::last_os_error())
}

/// Whether a refusal says that segments cannot be sent here at all: without checksums made by the device (EIO), or
/// before Linux 4.18, which does not know the option. EMSGSIZE is about one destination, whose path takes shorter datagrams
/// than others. Before Linux 6.14 that is EINVAL, too.
#[cold]
fn cannot_segment(socket: RawFd, error: &io::Error) -> bool {
    match error.raw_os_error() {
        Some(libc::EIO) => true,
        Some(libc::EINVAL) => {
            // Setting 0 probes for the option and changes nothing, because each message carries its own segment size.
            let none: libc::c_int = 0;
            set_option_at(socket, libc::SOL_UDP, libc::UDP_SEGMENT, &none).is_err()
        }
        _ => false,
    }
}

/// Whether a send error is transient. A full buffer may drain, and `ECONNREFUSED` is the ICMP error of an *earlier*
/// datagram.
#[cold]
fn deserves_retry(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOBUFS)
        || matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fragments_of_a_frame_leave_as_one_message_unless_marked() {
        let mut outbox = Outbox::new(violet_base::metrics::Metrics::default().sheet());
        for bytes in [900, 900, 900, 700, 100] {
            outbox
                .send(Lane::Replication, ([127, 0, 0, 1], 1).into(), |out| out.resize(out.len() + bytes, 0));
        }
        let mut sender = BatchSender::new(Segmentation::ON, Arc::default());
        sender.group(&outbox, outbox.datagrams(&Lane::ALL));
        assert!(sender.groups.iter().map(|group| group.datagrams).eq([4, 1]));
        outbox.send_singly(2);
        outbox.send(Lane::Replication, ([127, 0, 0, 1], 1).into(), |out| out.push(0));
        sender.group(&outbox, outbox.datagrams(&Lane::ALL));
        assert!(sender.groups.iter().map(|group| group.datagrams).eq([2, 1, 1, 1, 1]));
    }

    #[test]
    fn only_what_the_device_cannot_do_ends_the_putting_together() {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        let ends = |code| cannot_segment(socket.as_raw_fd(), &io::Error::from_raw_os_error(code));
        assert!(ends(libc::EIO));
        // The last is what kernels before 6.14 say of a path that takes only shorter datagrams.
        for code in
            [libc::EAGAIN, libc::ENOBUFS, libc::EMSGSIZE, libc::EPERM, libc::ENETUNREACH, libc::EINVAL]
        {
            assert!(!ends(code), "{code}");
        }
    }
}
