//! Coalescing of peer frames into datagrams, and packet inspection for the history.
//!
//! Invariant: inspection does not change what is sent.

use super::BEGIN;
use crate::ids::MemberId;
use crate::outbox::Lane;
use crate::peer::fragments::{Reassembled, Reassembly};
use crate::peer::message::batched::SlotEntry;
use crate::peer::{
    GroupEntry, JOINED_BYTES_MAX, Message, PEER_MAGIC, frames, glance, glance_body, is_encrypted,
};
use crate::requests::strict::message::Body;
use crate::sim::history::History;
use crate::sim::host::{Host, Process};
use std::borrow::Cow;
use std::net::SocketAddr;

/// The datagrams of an outbox: frames in a row to one member are joined, as a real node does.
pub(super) fn joined(sender: &Process, hosts: &[Host], history: &mut History) -> Vec<(SocketAddr, Vec<u8>)> {
    let mut datagrams: Vec<(SocketAddr, Vec<u8>)> = Vec::new();
    let mut reassembly = Reassembly::default();
    for (address, send) in sender.outbox.datagrams(&Lane::ALL) {
        let bytes = sender.outbox.bytes(send);
        let revealed = sender.node.reveal(address, bytes);
        note_frame(history, hosts, (&mut reassembly, is_encrypted(bytes)), address, &revealed);
        let joins = |(to, before): &&mut (SocketAddr, Vec<u8>)| {
            let are_frames = before.starts_with(&PEER_MAGIC) && bytes.starts_with(&PEER_MAGIC);
            *to == address && are_frames && before.len() + bytes.len() <= JOINED_BYTES_MAX
        };
        match datagrams.last_mut().filter(joins) {
            Some((_, before)) => before.extend_from_slice(bytes),
            None => datagrams.push((address, bytes.to_vec())),
        }
    }
    datagrams
}

/// Records where requests are forwarded, and which versions they get.
fn note_frame(
    history: &mut History,
    hosts: &[Host],
    (reassembly, was_encrypted): (&mut Reassembly, bool),
    to: SocketAddr,
    bytes: &[u8],
) {
    if !bytes.starts_with(&PEER_MAGIC) {
        return;
    }
    match glance(bytes) {
        Some((_, Message::Fragment(piece))) => {
            if let Reassembled::Whole { bytes, .. } =
                reassembly.add(BEGIN, (MemberId::of(to), 0), &piece, was_encrypted)
                && let Some((_, message)) = glance_body(&bytes)
            {
                note_message(history, &message);
            }
        }
        Some((_, Message::Forward { datagram, .. })) => {
            if let Some(node) = Host::at(hosts, to) {
                history.note_forward(datagram, node);
            }
        }
        Some((_, message)) => note_message(history, &message),
        None => {}
    }
}

pub(super) fn note_message(history: &mut History, message: &Message<'_>) {
    match message {
        Message::Write { write, .. } | Message::Chained { write, .. } | Message::Hint { write } => {
            history.note_write(write)
        }
        Message::Writes { entries, .. } => {
            history.batch_frames.insert("Writes");
            GroupEntry::decode_all(entries).for_each(|entry| history.note_write(&entry.write))
        }
        Message::Forwards { .. } => _ = history.batch_frames.insert("Forwards"),
        Message::Replies { .. } => _ = history.batch_frames.insert("Replies"),
        Message::Reads { .. } => _ = history.batch_frames.insert("Reads"),
        Message::ReadResults { .. } => _ = history.batch_frames.insert("ReadResults"),
        Message::Strict(body) => note_strict(history, body),
        Message::Outcomes { .. } => _ = history.batch_frames.insert("Outcomes"),
        _ => {}
    }
}

fn note_strict(history: &mut History, body: &[u8]) {
    match Body::decode(body) {
        Some(Body::Bundle(bodies)) => {
            history.batch_frames.insert("Bundle");
            bodies.for_each(|body| note_strict(history, body));
        }
        Some(Body::Check(_)) => _ = history.batch_frames.insert("Check"),
        Some(Body::Vouch { .. }) => _ = history.batch_frames.insert("Vouch"),
        _ => {}
    }
}

/// A duplicate of a forwarded request is one more copy of it.
pub(super) fn note_duplicate(history: &mut History, bytes: &[u8]) {
    if bytes.starts_with(&PEER_MAGIC) {
        for (_, message) in frames(bytes).filter_map(glance) {
            match message {
                Message::Forward { datagram, .. } => history.note_duplicate(datagram),
                Message::Forwards { entries, .. } => {
                    SlotEntry::decode_all(entries).for_each(|entry| history.note_duplicate(entry.datagram))
                }
                _ => {}
            }
        }
    }
}

/// A datagram as its receiver decrypts it.
pub(super) fn revealed<'a>(hosts: &[Host], to: SocketAddr, bytes: &'a [u8]) -> Cow<'a, [u8]> {
    let receiver = Host::at(hosts, to).and_then(|node| hosts[node].process.as_ref());
    receiver.map_or(bytes.into(), |process| process.node.reveal(to, bytes))
}

pub(super) fn damaged(bytes: &[u8], bit: Option<usize>) -> Box<[u8]> {
    let mut bytes: Box<[u8]> = bytes.into();
    if let Some(bit) = bit {
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    bytes
}
