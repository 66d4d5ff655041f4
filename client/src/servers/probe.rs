//! Finds out on which address family a cluster listens, if its host names have both.
//!
//! Invariant: a name stands for one family at a time, and keeps the family on which a server has answered. So no node is
//! listed twice.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::{Family, Host};
use crate::wire::encode_request;
use crate::{Format, MessageIds, Operation, Request, udp};

/// The most addresses of each family that are probed.
const ADDRESSES_MAX: usize = 8;
/// The longest wait for an answer. It exceeds the round trip between continents.
const WAIT_MAX: Duration = Duration::from_millis(500);
const RESEND_EVERY: Duration = Duration::from_millis(100);
const POLL_EVERY: Duration = Duration::from_millis(1);
/// The byte of an envelope's ID that is in the place of a raw request's command.
const RAW_COMMAND_AT: usize = 14;

/// Sets the family of the names that have both and have none yet: IPv4 if a server answers on it, or else IPv6 if one does.
pub(super) fn choose_family(hosts: &mut [Host]) {
    let is_undecided = |host: &&mut Host| {
        let has = |is_family: fn(&SocketAddr) -> bool| host.addresses.iter().any(is_family);
        host.family.is_none() && has(SocketAddr::is_ipv4) && has(SocketAddr::is_ipv6)
    };
    let undecided: Vec<_> = hosts.iter_mut().filter(is_undecided).collect();
    if undecided.is_empty() {
        return;
    }
    let addresses = || undecided.iter().flat_map(|host| &host.addresses).copied();
    let family = answering_family(
        Probes::open(addresses().filter(SocketAddr::is_ipv4)),
        Probes::open(addresses().filter(SocketAddr::is_ipv6)),
    );
    undecided.into_iter().for_each(|host| host.family = family);
}

fn answering_family(mut ipv4: Probes, mut ipv6: Probes) -> Option<Family> {
    let (request, start) = (is_alive_request(), Instant::now());
    let mut send_at = Duration::ZERO;
    while start.elapsed() < WAIT_MAX {
        let due = (send_at <= start.elapsed()).then_some(&request[..]);
        if due.is_some() {
            send_at += RESEND_EVERY;
        }
        ipv6.step(due);
        if ipv6.has_failed() {
            return None;
        }
        ipv4.step(due);
        if ipv4.has_answer {
            return Some(Family::V4);
        }
        if ipv6.has_answer && ipv4.has_failed() {
            break;
        }
        std::thread::sleep(POLL_EVERY);
    }
    ipv6.has_answer.then_some(Family::V6)
}

/// An IS_ALIVE request in both formats, because a server of the raw format reads its command from the envelope's ID.
fn is_alive_request() -> Vec<u8> {
    let (mut request, mut id, operation) = (Vec::new(), MessageIds::new().draw(), Operation::IsAlive);
    id.0[RAW_COMMAND_AT] = operation.command() as u8;
    encode_request(&Request { format: Format::Protobuf, id, operation }, &mut request);
    request
}

/// The probes of one family.
struct Probes {
    /// Connected, so that they report ICMP errors. A socket is dropped at its first error.
    sockets: Vec<UdpSocket>,
    has_answer: bool,
}

impl Probes {
    fn open(addresses: impl Iterator<Item = SocketAddr>) -> Self {
        let connect = |address| {
            let socket = udp::open(address).ok()?;
            socket.connect(address).and_then(|()| socket.set_nonblocking(true)).ok().map(|()| socket)
        };
        Self { sockets: addresses.take(ADDRESSES_MAX).filter_map(connect).collect(), has_answer: false }
    }

    /// Sends the request if there is one, and looks for an answer. A refusal is one too.
    fn step(&mut self, request: Option<&[u8]>) {
        self.sockets.retain(|socket| {
            let sent = request.map_or(Ok(0), |request| socket.send(request));
            let received = sent.and_then(|_| socket.recv(&mut [0; 512]));
            self.has_answer |= received.is_ok();
            received.err().is_none_or(|error| error.kind() == io::ErrorKind::WouldBlock)
        });
    }

    fn has_failed(&self) -> bool {
        !self.has_answer && self.sockets.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServerList;
    use crate::wire::{Accept, decode_request};

    /// The probes of a server that has answered already, or of one that is silent.
    fn probes(server: &UdpSocket, answers: bool) -> Probes {
        let probes = Probes::open(std::iter::once(server.local_addr().unwrap()));
        if answers {
            server.send_to(b"answer", probes.sockets[0].local_addr().unwrap()).unwrap();
        }
        probes
    }

    #[test]
    fn ipv6_is_chosen_only_if_it_alone_answers() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let family = |ipv4, ipv6| answering_family(probes(&server, ipv4), probes(&server, ipv6));
        assert_eq!([family(true, true), family(true, false)], [Some(Family::V4); 2]);
        assert_eq!([family(false, true), family(false, false)], [Some(Family::V6), None]);
        assert_eq!(
            answering_family(Probes::open(std::iter::empty()), probes(&server, true)),
            Some(Family::V6)
        );
    }

    #[test]
    fn the_probe_is_harmless_in_both_formats() {
        for accept in [Accept::Raw, Accept::Protobuf] {
            assert_eq!(decode_request(&is_alive_request(), accept).unwrap().operation, Operation::IsAlive);
        }
    }

    #[test]
    fn few_addresses_are_probed() {
        let addresses = std::iter::repeat_n(SocketAddr::from(([127, 0, 0, 1], 1)), ADDRESSES_MAX + 1);
        assert_eq!(Probes::open(addresses).sockets.len(), ADDRESSES_MAX);
    }

    #[test]
    fn a_list_stands_for_the_family_that_answers() {
        // The host may have no IPv6.
        let Ok(server) = UdpSocket::bind("[::1]:0") else { return };
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let addresses = [&silent, &server].map(|socket| socket.local_addr().unwrap());
        std::thread::spawn(move || {
            while let Ok((1.., client)) = server.recv_from(&mut [0; 512]) {
                server.send_to(b"answer", client).unwrap();
            }
        });
        // A busy host can delay the answer beyond the wait.
        let find = || ServerList::find_with("violet:1", move |_, _| Ok(addresses.to_vec())).unwrap().0;
        assert!((0..20).any(|_| find().addresses() == [addresses[1]]));
        udp::open(addresses[1]).unwrap().send_to(&[], addresses[1]).unwrap();
    }
}
