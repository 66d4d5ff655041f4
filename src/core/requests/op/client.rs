//! Who sent a request, and where its reply goes.
//!
//! Frames name a client by its socket address, so the other destinations are encoded in the discard prefix (100::/64,
//! RFC 6666). Invariant: no request from an address in that prefix is accepted.

use std::net::{Ipv6Addr, SocketAddr};
use violet_base::ids::{MemberId, OwnAddress, Token};
use violet_wire::batch::{self, REQUESTS_MAX};
use violet_wire::encryption::REPLY_OVERHEAD_BYTES;
use violet_wire::{Format, MessageId};

/// Batch slots are encoded with ports 1 to `REQUESTS_MAX`, and connections and encrypted clients with the next two.
const CONNECTION_PORT: u16 = REQUESTS_MAX as u16 + 1;
const ENCRYPTED_PORT: u16 = CONNECTION_PORT + 1;

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    pub(crate) reply_to: ReplyTo,
    /// The front end's address to which the client sent the request.
    pub(crate) asked: OwnAddress,
    /// The front end that forwarded the request; `None` for this node.
    pub(crate) front_end: Option<MemberId>,
    /// Whether the client must get its replies from its front end.
    pub(crate) needs_proxy: bool,
    /// The front end's token for a witnessed write, or 0.
    pub(crate) fast_path: Token,
    pub(crate) format: Format,
    pub(crate) id: MessageId,
    pub(crate) shape: ReplyShape,
    /// The request is a mutation, so its acknowledgement needs a commit token.
    pub(crate) mutates: bool,
}

/// What is known of a [`Requester`] before its request is decoded. Nesting it there would pad every pending operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyRoute {
    pub(crate) to: ReplyTo,
    pub(crate) asked: OwnAddress,
    pub(crate) front_end: Option<MemberId>,
    pub(crate) needs_proxy: bool,
    pub(crate) fast_path: Token,
}

/// Where the front end delivers a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyTo {
    /// A UDP socket.
    Datagram(SocketAddr),
    /// A UDP socket of a client that encrypts: the ID of its session at the front end, and in the low 16 bits its port.
    Encrypted(u64),
    /// One entry of the reply to a batch.
    BatchSlot {
        /// The batch's token.
        batch: Token,
        /// The request's index in the batch.
        place: u8,
    },
    /// The memcached connection with this ID.
    Connection(u64),
    /// Nowhere: the node made the request itself.
    Discard,
}

/// How the reply to a read presents its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyShape {
    Plain,
    /// With its token and TTL.
    Item,
}

impl Requester {
    /// Whether the request is an item command.
    #[inline]
    pub(crate) fn is_item(&self) -> bool {
        self.shape == ReplyShape::Item
    }

    /// The sender of a request that changes nothing.
    #[inline]
    pub(crate) fn new(route: ReplyRoute, format: Format, id: MessageId) -> Self {
        let ReplyRoute { to, asked, front_end, needs_proxy, fast_path } = route;
        Self {
            reply_to: to,
            asked,
            front_end,
            needs_proxy,
            fast_path,
            format,
            id,
            shape: ReplyShape::Plain,
            mutates: false,
        }
    }

    /// The sender of a mutation.
    #[inline]
    pub(crate) fn of_mutation(route: ReplyRoute, format: Format, id: MessageId) -> Self {
        Self { mutates: true, ..Self::new(route, format, id) }
    }

    /// The longest value of a reply datagram, if the request's ID sets a limit.
    pub(crate) fn value_bytes_max(&self) -> Option<usize> {
        let envelope_bytes_max = match self.format {
            Format::Raw => 19,
            Format::Protobuf => 48,
        };
        Some(self.reply_bytes_max()? - envelope_bytes_max)
    }

    /// The longest reply datagram before encryption, if the request's ID sets a limit.
    pub(crate) fn reply_bytes_max(&self) -> Option<usize> {
        let is_encrypted = matches!(self.reply_to, ReplyTo::Encrypted(_));
        Some(batch::reply_datagram_bytes(self.id)? - if is_encrypted { REPLY_OVERHEAD_BYTES } else { 0 })
    }
}

impl ReplyRoute {
    /// The route to a client of this node, which no other member may answer directly.
    #[inline]
    pub(crate) fn proxied(to: ReplyTo) -> Self {
        Self { to, asked: OwnAddress::default(), front_end: None, needs_proxy: true, fast_path: 0 }
    }
}

impl ReplyTo {
    /// Whether the destination is inside the front end's process, unlike a client's UDP socket.
    #[inline]
    pub(crate) fn is_internal(self) -> bool {
        !matches!(self, Self::Datagram(_) | Self::Encrypted(_))
    }

    /// Its index in a batch, or 0.
    #[inline]
    pub(crate) fn place(self) -> u8 {
        if let Self::BatchSlot { place, .. } = self { place } else { 0 }
    }

    /// Another slot of the same batch. Other destinations have no slots.
    #[inline]
    pub(crate) fn at(self, place: u8) -> Self {
        if let Self::BatchSlot { batch, .. } = self { Self::BatchSlot { batch, place } } else { self }
    }

    /// Encodes the destination as a socket address, for a frame.
    #[inline]
    pub(crate) fn to_wire(self) -> SocketAddr {
        let (id, port) = match self {
            Self::Datagram(address) => return address,
            Self::BatchSlot { batch, place } => (batch, u16::from(place) + 1),
            Self::Connection(id) => (id, CONNECTION_PORT),
            Self::Encrypted(id) => (id, ENCRYPTED_PORT),
            Self::Discard => (0, 1),
        };
        SocketAddr::from((Ipv6Addr::from_bits(0x100 << 112 | u128::from(id)), port))
    }

    /// The inverse of [`Self::to_wire`].
    #[inline]
    pub(crate) fn from_wire(address: SocketAddr) -> Self {
        let id = match address {
            SocketAddr::V6(v6) if v6.ip().to_bits() >> 64 == 0x100 << 48 => v6.ip().to_bits() as u64,
            SocketAddr::V4(_) | SocketAddr::V6(_) => return Self::Datagram(address),
        };
        match address.port() {
            CONNECTION_PORT => Self::Connection(id),
            ENCRYPTED_PORT => Self::Encrypted(id),
            port @ 1..CONNECTION_PORT if id != 0 => Self::BatchSlot { batch: id, place: port as u8 - 1 },
            _ => Self::Discard,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_destinations_is_stable() {
        let internal = [
            (ReplyTo::BatchSlot { batch: 1 << 40, place: 0 }, "[100::100:0:0]:1"),
            (ReplyTo::BatchSlot { batch: u64::MAX, place: 63 }, "[100::ffff:ffff:ffff:ffff]:64"),
            (ReplyTo::Connection(0), "[100::]:65"),
            (ReplyTo::Connection(7), "[100::7]:65"),
            (ReplyTo::Discard, "[100::]:1"),
        ];
        let sockets = ["127.0.0.1:1", "[::1]:1", "[100:0:0:1::1]:1", "[2001:db8::1]:65"]
            .map(|address| (ReplyTo::Datagram(address.parse().unwrap()), address));
        for (to, address) in internal.into_iter().chain(sockets) {
            let address = address.parse().unwrap();
            assert_eq!((to.to_wire(), ReplyTo::from_wire(address)), (address, to));
        }
    }

    #[test]
    fn no_port_in_the_discard_prefix_is_a_socket() {
        for address in ["[100::7]:0", "[100::7]:67", "[100::7]:65535"] {
            assert_eq!(ReplyTo::from_wire(address.parse().unwrap()), ReplyTo::Discard);
        }
    }
}
