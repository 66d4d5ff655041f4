//! The baseline for cluster benchmarks: processes that exchange a cluster's datagrams and do no other work.
//!
//! Message paths and sizes are those that Violet had when this was written (`violet sim --count`). A PUT is forwarded
//! to the key's first replica, which writes to the other two and replies once both have acknowledged. A replica answers
//! a GET itself; any other node forwards it to the first replica, which replies to the client and notifies that node.
//! Nothing is stored, authenticated or retransmitted, and each node is one loop of two system calls. Datagrams that
//! Violet has saved since then show up as a gain over this baseline. Deliberately not here: optimisations beyond that
//! loop.

use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use nix::sys::socket::{MsgFlags, SockaddrIn};

use super::contents::KEY_BYTES;
use crate::sockets::{self, BATCH, Inbox, Outbox};

/// The replication factor.
const HOLDERS: usize = 3;
/// Bytes of an id, which begins every request and reply.
const ID_BYTES: usize = 16;
/// Bytes of the frames between nodes.
const FORWARD_BYTES: usize = 237;
const WRITE_BYTES: usize = 237;
const STORED_BYTES: usize = 102;
const READ_BYTES: usize = 130;
const ANSWERED_BYTES: usize = 112;
/// The length of a reply to a PUT.
pub const PUT_REPLY_BYTES: usize = 17;
/// The length of a reply to a GET of a 100-byte value.
pub const GET_REPLY_BYTES: usize = 119;
/// How often an idle server checks whether its parent process is still alive.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The size of the table of pending writes: one entry per client port, because each client has one request in flight.
const WRITES: usize = 1 << 16;

/// Options of one node.
#[derive(Clone, Copy, Debug, Args)]
pub struct RelayArguments {
    /// Loopback port of the first node; the others use consecutive ports.
    pub first_port: u16,
    /// Number of nodes.
    pub nodes: usize,
    /// Index of this node, starting at 0.
    pub own: usize,
}

/// The type of a frame between nodes. It follows the [`FRAME`] byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Forward,
    Write,
    Stored,
    Read,
    Answered,
}

/// The first byte of a frame between nodes. No request ID starts with it.
const FRAME: u8 = 0xf5;
/// The length of a frame's header: [`FRAME`], the kind, the request ID and the client's address.
const HEAD_BYTES: usize = 2 + ID_BYTES + 6;

struct Node {
    own: usize,
    addresses: Vec<SocketAddrV4>,
    /// By client port: the last bytes of the write's ID, and the number of missing acknowledgements.
    awaited: Vec<(u64, u8)>,
    /// The datagrams to send after the current receive batch, with their destinations.
    out: Vec<(SocketAddrV4, Vec<u8>)>,
    spare: Vec<Vec<u8>>,
}

/// Serves until the parent process is gone.
///
/// # Errors
/// If the arguments are invalid, the port cannot be bound, or the socket fails.
pub fn serve(arguments: &RelayArguments) -> Result<bool> {
    let RelayArguments { first_port, nodes, own } = *arguments;
    if nodes < HOLDERS || nodes <= own {
        bail!("relay: invalid node {own} of {nodes}; use at least {HOLDERS} nodes, numbered from 0");
    }
    let address = |node: usize| {
        let port = u16::try_from(usize::from(first_port) + node).map_err(|_| {
            anyhow!("relay: port {first_port} + {node} exceeds 65535; use a lower first port")
        })?;
        anyhow::Ok(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
    };
    let addresses = (0..nodes).map(address).collect::<Result<Vec<_>, _>>()?;
    let opened =
        sockets::open(addresses[own].port()).with_context(|| format!("relay: {}", addresses[own]))?;
    let socket = opened.socket;
    socket.set_read_timeout(Some(PARENT_CHECK_INTERVAL)).context("relay")?;
    let parent = std::os::unix::process::parent_id();
    let mut inbox = Inbox::new(2_048);
    let mut outbox = Outbox::allocate();
    let mut node = Node { own, addresses, awaited: vec![(0, 0); WRITES], out: Vec::new(), spare: Vec::new() };
    loop {
        match turn(&socket, &mut node, &mut inbox, &mut outbox) {
            Ok(0) if std::os::unix::process::parent_id() != parent => return Ok(true),
            Ok(_) => {}
            // A client that has gone makes its last replies fail; that is no reason to stop.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(error) => return Err(error).context("relay"),
        }
    }
}

fn turn(
    socket: &UdpSocket,
    node: &mut Node,
    inbox: &mut Inbox<SockaddrIn>,
    outbox: &mut Outbox<SockaddrIn>,
) -> io::Result<usize> {
    let count = inbox.receive(socket.as_raw_fd(), MsgFlags::MSG_WAITFORONE)?;
    for (datagram, from) in inbox.datagrams() {
        if let Some(from) = from {
            node.on_datagram(datagram, SocketAddrV4::new(from.ip(), from.port()));
        }
    }
    for batch in node.out.chunks(BATCH) {
        let parts: Vec<[IoSlice<'_>; 1]> = batch.iter().map(|(_, bytes)| [IoSlice::new(bytes)]).collect();
        let addresses: Vec<_> = batch.iter().map(|(to, _)| Some(SockaddrIn::from(*to))).collect();
        outbox.send_all(socket.as_raw_fd(), &parts, &addresses)?;
    }
    node.spare.extend(node.out.drain(..).map(|(_, bytes)| bytes));
    Ok(count)
}

impl Node {
    fn on_datagram(&mut self, datagram: &[u8], from: SocketAddrV4) {
        if datagram.first() == Some(&FRAME) && HEAD_BYTES <= datagram.len() {
            self.on_frame(datagram, from);
        } else if ID_BYTES + 1 + KEY_BYTES <= datagram.len() {
            self.on_request(datagram, from);
        }
    }

    fn on_request(&mut self, request: &[u8], client: SocketAddrV4) {
        let id = &request[..ID_BYTES];
        let key = &request[ID_BYTES + 1..][..KEY_BYTES];
        let hash = u64::from_le_bytes(key[..8].try_into().expect("eight bytes"));
        let first = (hash % self.addresses.len() as u64) as usize;
        let place = (self.own + self.addresses.len() - first) % self.addresses.len();
        match (request[ID_BYTES], place) {
            (1, 0) => self.coordinate(id, client),
            (1, _) => self.send(Kind::Forward, first, id, client, FORWARD_BYTES),
            (_, place) if place < HOLDERS => self.reply(id, client, GET_REPLY_BYTES),
            _ => self.send(Kind::Read, first, id, client, READ_BYTES),
        }
    }

    fn on_frame(&mut self, frame: &[u8], from: SocketAddrV4) {
        let id = &frame[2..][..ID_BYTES];
        let tail = &frame[2 + ID_BYTES..];
        let client = SocketAddrV4::new(
            Ipv4Addr::new(tail[0], tail[1], tail[2], tail[3]),
            u16::from_le_bytes([tail[4], tail[5]]),
        );
        let sender = usize::from(from.port().wrapping_sub(self.addresses[0].port()));
        match frame[1] {
            kind if kind == Kind::Forward as u8 => self.coordinate(id, client),
            kind if kind == Kind::Write as u8 => self.send(Kind::Stored, sender, id, client, STORED_BYTES),
            kind if kind == Kind::Stored as u8 => self.on_stored(id, client),
            kind if kind == Kind::Read as u8 => {
                self.reply(id, client, GET_REPLY_BYTES);
                self.send(Kind::Answered, sender, id, client, ANSWERED_BYTES);
            }
            _ => {}
        }
    }

    fn coordinate(&mut self, id: &[u8], client: SocketAddrV4) {
        let number = number_of(id);
        self.awaited[usize::from(client.port())] = (number, HOLDERS as u8 - 1);
        for place in 1..HOLDERS {
            self.send(Kind::Write, (self.own + place) % self.addresses.len(), id, client, WRITE_BYTES);
        }
    }

    fn on_stored(&mut self, id: &[u8], client: SocketAddrV4) {
        let number = number_of(id);
        let (of, left) = &mut self.awaited[usize::from(client.port())];
        if *of == number && 0 < *left {
            *left -= 1;
            if *left == 0 {
                self.reply(id, client, PUT_REPLY_BYTES);
            }
        }
    }

    fn buffer(&mut self, bytes: usize) -> Vec<u8> {
        let mut buffer = self.spare.pop().unwrap_or_default();
        buffer.clear();
        buffer.resize(bytes, 0);
        buffer
    }

    fn send(&mut self, kind: Kind, to: usize, id: &[u8], client: SocketAddrV4, bytes: usize) {
        let Some(&to) = self.addresses.get(to) else { return };
        let mut frame = self.buffer(bytes);
        (frame[0], frame[1]) = (FRAME, kind as u8);
        frame[2..][..ID_BYTES].copy_from_slice(id);
        frame[2 + ID_BYTES..][..4].copy_from_slice(&client.ip().octets());
        frame[6 + ID_BYTES..][..2].copy_from_slice(&client.port().to_le_bytes());
        self.out.push((to, frame));
    }

    fn reply(&mut self, id: &[u8], client: SocketAddrV4, bytes: usize) {
        let mut reply = self.buffer(bytes);
        reply[..ID_BYTES].copy_from_slice(id);
        self.out.push((client, reply));
    }
}

/// The running number at the end of an id.
fn number_of(id: &[u8]) -> u64 {
    u64::from_le_bytes(id[8..ID_BYTES].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets nodes talk until nobody has anything to say; the datagrams between them, and those to clients.
    fn relayed(own: usize, request: &[u8]) -> (usize, Vec<Vec<u8>>) {
        let addresses: Vec<_> =
            (0..15).map(|node| SocketAddrV4::new(Ipv4Addr::LOCALHOST, 100 + node)).collect();
        let client = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9);
        let node = |own| Node {
            own,
            addresses: addresses.clone(),
            awaited: vec![(0, 0); WRITES],
            out: Vec::new(),
            spare: Vec::new(),
        };
        let mut nodes: Vec<Node> = (0..15).map(node).collect();
        nodes[own].on_datagram(request, client);
        let (mut between, mut replies) = (0, Vec::new());
        while let Some(sender) = nodes.iter().position(|node| !node.out.is_empty()) {
            let (to, bytes) = nodes[sender].out.remove(0);
            match addresses.iter().position(|address| *address == to) {
                None => replies.push(bytes),
                Some(receiver) => {
                    between += 1;
                    nodes[receiver].on_datagram(&bytes, addresses[sender]);
                }
            }
        }
        (between, replies)
    }

    #[test]
    fn requests_take_the_ways_of_violet_and_are_answered_once() {
        let request = |command: u8| {
            let mut request = vec![7; ID_BYTES];
            request.push(command);
            // The first holder is node 0.
            request.extend([0; KEY_BYTES]);
            request
        };
        for (command, own, between, bytes) in [
            (1, 0, 4, PUT_REPLY_BYTES),
            (1, 1, 5, PUT_REPLY_BYTES),
            (1, 9, 5, PUT_REPLY_BYTES),
            (2, 0, 0, GET_REPLY_BYTES),
            (2, 2, 0, GET_REPLY_BYTES),
            (2, 9, 2, GET_REPLY_BYTES),
        ] {
            let (seen, replies) = relayed(own, &request(command));
            assert_eq!(seen, between, "{command} via {own}");
            assert_eq!(replies.len(), 1);
            assert_eq!((replies[0].len(), &replies[0][..ID_BYTES]), (bytes, &[7; ID_BYTES][..]));
        }
    }
}
