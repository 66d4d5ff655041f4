//! What a traced run prints: one line for each datagram.

use crate::world::network::Place;
use std::fmt::Write;
use std::net::SocketAddr;
use violet_base::peer::message::batched::{OutcomeEntry, ReadEntry, ReadResult, SlotEntry};
use violet_base::peer::{GOSSIP_MAGIC, GroupEntry, Message, PEER_MAGIC, peek};
use violet_client::wire::{self, Accept};

/// What a datagram is there for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A client's request.
    Request,
    /// A request that a front end passes on.
    Forward,
    /// A write for a holder.
    Write,
    /// A holder's word on a write.
    Stored,
    /// A question for a replica.
    Read,
    /// A replica's word on a read, if it has the key.
    ReadHit,
    /// The word that a read was answered, when nothing else went there.
    Answered,
    /// A reply to a client.
    Reply,
    /// Anything else.
    Other,
}

impl Kind {
    /// What it is called in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Forward => "forward",
            Self::Write => "write",
            Self::Stored => "stored",
            Self::Read => "read",
            Self::ReadHit => "hit",
            Self::Answered => "answered",
            Self::Reply => "reply",
            Self::Other => "other",
        }
    }
}

/// What a datagram is there for.
#[must_use]
pub fn kind(to: SocketAddr, bytes: &[u8]) -> Kind {
    if matches!(Place::of(to), Some(Place::Client(_))) {
        return Kind::Reply;
    }
    if bytes.starts_with(&GOSSIP_MAGIC) {
        return Kind::Other;
    }
    if !bytes.starts_with(&PEER_MAGIC) {
        return Kind::Request;
    }
    match peek(bytes).next() {
        Some((_, Message::Forward { .. } | Message::Forwards { .. })) => Kind::Forward,
        Some((
            _,
            Message::Write { .. } | Message::Commit { .. } | Message::Writes { .. } | Message::Chained { .. },
        )) => Kind::Write,
        Some((_, Message::Stored { .. } | Message::WritesStored { .. })) => Kind::Stored,
        Some((_, Message::Read { .. } | Message::Reads { .. })) => Kind::Read,
        Some((_, Message::ReadHit { .. } | Message::ReadTooLong { .. })) => Kind::ReadHit,
        Some((1.., Message::Pong)) => Kind::Answered,
        _ => Kind::Other,
    }
}

/// The number of a place in the trace's hash.
#[must_use]
pub fn number(place: Option<Place>) -> u64 {
    match place {
        Some(Place::Node(number)) => number as u64,
        Some(Place::Client(number)) => 1 << 32 | number as u64,
        None => u64::MAX,
    }
}

/// A place by its short name: `n0` or `c0`.
#[must_use]
pub fn name(address: SocketAddr) -> String {
    match Place::of(address) {
        Some(Place::Node(number)) => format!("n{number}"),
        Some(Place::Client(number)) => format!("c{number}:{}", address.port()),
        None => address.to_string(),
    }
}

/// One datagram in words.
#[must_use]
pub fn datagram(from: SocketAddr, to: SocketAddr, bytes: &[u8]) -> String {
    let mut line = format!("{} -> {}: ", name(from), name(to));
    let to_client = matches!(Place::of(to), Some(Place::Client(_)));
    let result = if bytes.starts_with(&GOSSIP_MAGIC) {
        write!(line, "gossip, {} bytes", bytes.len())
    } else if bytes.starts_with(&PEER_MAGIC) {
        line += if peek(bytes).next().is_none() { "damaged frame" } else { "" };
        peek(bytes).enumerate().try_for_each(|(number, message)| {
            line += if number == 0 { "" } else { " + " };
            describe(&mut line, message)
        })
    } else if to_client {
        write!(line, "answer, {} bytes, {}", bytes.len(), bytes.escape_ascii())
    } else {
        write!(line, "{}", request(bytes))
    };
    result.expect("writing to a string cannot fail");
    line.truncate(line.char_indices().nth(400).map_or(line.len(), |(at, _)| at));
    line
}

fn describe(line: &mut String, (answered, message): (usize, Message<'_>)) -> std::fmt::Result {
    if 0 < answered {
        write!(line, "{answered} answered; ")?;
    }
    match message {
        Message::Forward { client, hops, datagram, .. } => {
            write!(line, "forward (hop {hops}) for {}: {}", name(client.address), request(datagram))
        }
        Message::Reply { client, datagram, .. } => {
            write!(line, "reply for {}, {} bytes", name(client), datagram.len())
        }
        Message::Writes { token, entries } => {
            write!(line, "group {token}: {:?}", GroupEntry::decode_all(entries).collect::<Vec<_>>())
        }
        Message::Forwards { entries, .. } => {
            let requests: Vec<_> = SlotEntry::decode_all(entries).map(|it| request(it.datagram)).collect();
            write!(line, "forwards: {}", requests.join("; "))
        }
        Message::Replies { entries, .. } => {
            write!(line, "{} replies", SlotEntry::decode_all(entries).count())
        }
        Message::Reads { token, entries } => {
            write!(line, "reads {token}: {:?}", ReadEntry::decode_all(entries).collect::<Vec<_>>())
        }
        Message::ReadResults { token, entries } => {
            write!(line, "results {token}: {:?}", ReadResult::decode_all(entries).collect::<Vec<_>>())
        }
        Message::Outcomes { entries } => {
            write!(line, "{:?}", OutcomeEntry::decode_all(entries).collect::<Vec<_>>())
        }
        message => write!(line, "{message:?}"),
    }
}

fn request(bytes: &[u8]) -> String {
    match wire::decode_request(bytes, Accept::Auto) {
        Ok(request) => format!("{:?} {:?}", request.id, request.operation),
        Err(rejected) => format!("{rejected:?}"),
    }
}
