//! Packet inspection for the history.
//!
//! Invariant: inspection does not change what is sent.

use super::BEGIN;
use crate::checks::history::History;
use crate::world::host::{Host, Process};
use std::borrow::Cow;
use std::net::SocketAddr;
use violet_base::ids::{Form, MemberId};
use violet_base::metrics::Metric;
use violet_base::peer::fragments::{Reassembled, Reassembly};
use violet_base::peer::message::batched::SlotEntry;
use violet_base::peer::{GroupEntry, Message, PEER_MAGIC, peek, peek_body};
use violet_core::outbox::Lane;
use violet_core::requests::strict::message::Body;

/// Records what a sealed outbox sends.
pub(super) fn inspect(sender: &Process, hosts: &[Host], history: &mut History) {
    for (metric, kind) in [(Metric::Bundles, "bundles"), (Metric::PiecedBatches, "pieces")] {
        if !history.batch_frames.contains(kind) && 0 < sender.metrics.total(metric) {
            history.batch_frames.insert(kind);
        }
    }
    let mut reassembly = Reassembly::default();
    for (to, send) in sender.outbox.datagrams(&[Lane::Replication, Lane::Forwarding]) {
        let bytes = sender.outbox.bytes(send);
        for (_, message) in peek(&sender.node.reveal(to, bytes)) {
            let Message::Fragment(fragment) = message else {
                note_sent(history, hosts, to, &message);
                continue;
            };
            if let Reassembled::Whole { bytes, .. } = reassembly.add(BEGIN, (MemberId::of(to), 0), &fragment)
            {
                peek_body(&bytes).for_each(|(_, message)| note_sent(history, hosts, to, &message));
            }
        }
    }
}

/// Records where requests are forwarded, and which versions they get.
fn note_sent(history: &mut History, hosts: &[Host], to: SocketAddr, message: &Message<'_>) {
    match message {
        Message::Forward { datagram, .. } => {
            Host::at(hosts, to).into_iter().for_each(|node| history.note_forward(datagram, node))
        }
        _ => note_message(history, message),
    }
}

pub(super) fn note_message(history: &mut History, message: &Message<'_>) {
    match message {
        Message::Write { write, .. } | Message::Chained { write, .. } | Message::Hint { write } => {
            history.note_write(write)
        }
        Message::Commit { key, version, request, .. } => history.note_commit(*key, *version, *request),
        Message::Witness { write, .. } if write.form == Form::Item => {
            _ = history.batch_frames.insert("witnessed sets")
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
        Some(Body::Validated { .. }) => _ = history.batch_frames.insert("Validated"),
        _ => {}
    }
}

/// A duplicate of a forwarded request is one more copy of it.
pub(super) fn note_duplicate(history: &mut History, bytes: &[u8]) {
    if bytes.starts_with(&PEER_MAGIC) {
        for (_, message) in peek(bytes) {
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
