//! Liveness probes that work on any server of the course.
//!
//! Any reply proves life, whatever its status, and even if it is invalid. Probes are repeated often, so that packet loss is not
//! taken for silence. A server that ignores the health check is also sent a GET. An ICMP "port unreachable" ends the wait.
//!
//! Invariant: no ID leaves from two sockets or goes to two servers. A server may cache the client's address with its reply, and share that cache
//! with other servers.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use violet_client::wire::batch::split_reply_id;
use violet_client::wire::protobuf::Envelope;
use violet_client::wire::{DATAGRAM_BYTES_MAX, decode_response, encode_request};
use violet_client::{Format, Key, MessageId, Operation, Request, Status};

use super::{Awaited, BadReply};
use violet_measure::values::Random;

/// Time between two rounds of probes.
const INTERVAL: Duration = Duration::from_millis(100);
/// Unanswered rounds after which the GET is added.
const ROUNDS_WITHOUT_GET: u32 = 3;
/// Invalid replies after which a server is no longer probed for a valid one. The last two rounds include the GET.
const BAD_REPLIES_MAX: u32 = ROUNDS_WITHOUT_GET + 2;
/// Servers that are probed at once. Each takes up to two sockets, of the usual 1,024 descriptors.
const CONCURRENT_MAX: usize = 256;

/// The outcome of probing one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Life {
    /// It replied with this status.
    Answers(Status),
    /// It sent only invalid replies, such as this one.
    Garbles(Box<BadReply>),
    /// Nothing came back.
    Silent,
    /// Its host reports that nothing listens on the port.
    Closed {
        /// Whether the first probe is known to have reached a listener.
        was_open: bool,
    },
}

impl Life {
    /// Whether another probe may still get a valid reply.
    fn is_inconclusive(&self) -> bool {
        matches!(self, Self::Silent | Self::Garbles(_))
    }
}

/// One server to probe.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Where it listens.
    pub address: SocketAddr,
    /// Whether it has never replied. Its port is then tested from the first round.
    pub is_new: bool,
}

/// Probes servers in one format.
#[derive(Debug)]
pub struct Probe {
    format: Format,
}

/// One request of a probe.
#[derive(Clone, Debug)]
pub struct ProbeRequest {
    id: MessageId,
    /// Its datagram.
    pub bytes: Vec<u8>,
}

impl Probe {
    /// A probe in this format.
    pub fn new(format: Format) -> Self {
        Self { format }
    }

    /// A health check with a fresh ID.
    pub fn health_check(&self) -> ProbeRequest {
        self.request(health_check(self.format))
    }

    fn get(&self) -> ProbeRequest {
        self.request(Operation::Get {
            key: Key::parse(b"violet-testclient probe").expect("the length is legal"),
        })
    }

    fn request(&self, operation: Operation<'_>) -> ProbeRequest {
        loop {
            let (id, mut bytes) = (fresh_id(), Vec::new());
            encode_request(&Request { format: self.format, id, operation }, &mut bytes);
            if !has_high_checksum(&bytes) {
                return ProbeRequest { id, bytes };
            }
        }
    }

    /// Probes the targets until each has an outcome or `patience` has passed.
    ///
    /// # Errors
    /// A socket cannot be opened.
    pub fn run(&self, targets: &[Target], patience: Duration) -> io::Result<Vec<Life>> {
        let mut lives = Vec::new();
        for group in targets.chunks(CONCURRENT_MAX) {
            lives.extend(self.run_group(group, patience)?);
        }
        Ok(lives)
    }

    fn run_group(&self, targets: &[Target], patience: Duration) -> io::Result<Vec<Life>> {
        // One socket per target, because a reply may come from another address than the one asked.
        let sockets: Vec<UdpSocket> =
            targets.iter().map(|target| socket_for(target.address)).collect::<Result<_, _>>()?;
        // Only a connected socket reports ICMP errors.
        let mut connected: Vec<Option<UdpSocket>> = targets.iter().map(|_| None).collect();
        let mut lives = vec![Life::Silent; targets.len()];
        let mut bad_replies = vec![0; targets.len()];
        let requests: Vec<[ProbeRequest; 2]> =
            targets.iter().map(|_| [self.health_check(), self.get()]).collect();
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        // Counting rounds, not time, gives the servers their full chance if this process is paused.
        for round in 0..patience.div_duration_f64(INTERVAL).ceil() as u32 {
            let is_pending =
                |&index: &usize| lives[index].is_inconclusive() && bad_replies[index] < BAD_REPLIES_MAX;
            let pending: Vec<usize> = (0..targets.len()).filter(is_pending).collect();
            for &index in &pending {
                let Target { address, is_new } = targets[index];
                if (is_new || 0 < round) && self.is_port_closed(&mut connected[index], address) {
                    // Off loopback, the ICMP error for the first probe may take several rounds to arrive.
                    lives[index] = Life::Closed {
                        was_open: 0 < bad_replies[index] || 1 < round && address.ip().is_loopback(),
                    };
                    continue;
                }
                for request in &requests[index][..if round < ROUNDS_WITHOUT_GET { 1 } else { 2 }] {
                    let _ = sockets[index].send_to(&request.bytes, address);
                }
            }
            let deadline = Instant::now() + INTERVAL;
            for index in pending {
                if !lives[index].is_inconclusive() {
                    continue;
                }
                match self.reply(&sockets[index], &requests[index], deadline, &mut buffer) {
                    // The first reply is kept, because it answers the health check and not the GET.
                    Some(life @ Life::Garbles(_)) => {
                        bad_replies[index] += 1;
                        if lives[index] == Life::Silent {
                            lives[index] = life;
                        }
                    }
                    Some(life) => lives[index] = life,
                    None => {}
                }
            }
        }
        Ok(lives)
    }

    /// Whether an earlier datagram from this socket drew "port unreachable". If not, sends another.
    fn is_port_closed(&self, socket: &mut Option<UdpSocket>, address: SocketAddr) -> bool {
        if socket.is_none() {
            *socket = socket_for(address).ok().filter(|socket| socket.connect(address).is_ok());
        }
        let sent = socket.as_ref().map(|socket| socket.send(&self.health_check().bytes));
        matches!(sent, Some(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }

    /// Judges one datagram that is queued or arrives before the deadline. `sent` has the requests of this socket.
    fn reply(
        &self,
        socket: &UdpSocket,
        sent: &[ProbeRequest],
        deadline: Instant,
        buffer: &mut [u8],
    ) -> Option<Life> {
        let left = deadline.saturating_duration_since(Instant::now());
        socket.set_nonblocking(left.is_zero()).ok()?;
        socket.set_read_timeout((!left.is_zero()).then_some(left)).ok()?;
        let (bytes, from) = socket.recv_from(buffer).ok()?;
        let (format, datagram) = (self.format, &buffer[..bytes]);
        let command = health_check(format).command();
        Some(match decode_response(format, command, datagram) {
            Ok(response) if sent.iter().any(|request| request.id == response.id) => {
                Life::Answers(response.status)
            }
            _ => {
                let request =
                    sent.iter().find(|it| datagram.windows(size_of::<MessageId>()).any(|id| id == it.id.0));
                // A reply without an intact ID is probably the one to the first request.
                let request = request.or(sent.first())?;
                let awaited = Awaited { format, command, id: Some(request.id), request: &request.bytes };
                Life::Garbles(Box::new(BadReply::new(&awaited, Some(from), datagram)))
            }
        })
    }
}

/// Whether a request has a checksum that is negative as a signed 32-bit number. A server that compares it as such drops
/// the request, so probes avoid these.
pub fn has_high_checksum(request: &[u8]) -> bool {
    Envelope::parse(request).is_some_and(|envelope| i32::try_from(envelope.checksum).is_err())
}

/// The course's health check. The raw graders send an unknown command.
pub fn health_check(format: Format) -> Operation<'static> {
    match format {
        Format::Raw => Operation::Unknown(99),
        Format::Protobuf => Operation::IsAlive,
    }
}

/// An ID that a node with `verify-source` refuses from an unverified source, so that a probe reveals that setting too. To
/// other servers it is an ordinary ID.
fn fresh_id() -> MessageId {
    let mut id = split_reply_id(u16::MAX, Random::fresh_seed() << 32 ^ Random::fresh_seed());
    // A raw server reads this byte of a protobuf envelope as the command, so it must be a harmless one.
    id.0[14] = 0x63;
    id
}

/// An unconnected socket that can reach this address.
pub fn socket_for(address: SocketAddr) -> io::Result<UdpSocket> {
    match address {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_of_a_long_list_gets_an_outcome() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let target = Target { address: silent.local_addr().unwrap(), is_new: false };
        let lives = Probe::new(Format::Raw).run(&[target; CONCURRENT_MAX + 1], INTERVAL).unwrap();
        assert_eq!(lives, vec![Life::Silent; CONCURRENT_MAX + 1]);
    }
}
