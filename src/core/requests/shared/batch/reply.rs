//! Sends the reply to a batch, split into MTU-sized datagrams if its [ID](batch::split_reply_id) asks for that.
//!
//! Invariant: each datagram is a valid batch reply, and exceeds the limit only if it has a single entry.

use super::Batch;
use crate::cluster::Turn;
use crate::metrics::Metric;
use crate::requests::shared::{PerRequest, Shared};
use violet_client::wire::batch::{self, PADDING, REPLY_HEAD_BYTES};
use violet_client::{Response, Status, Value};

impl Shared {
    pub(super) fn end_batch(&self, turn: &mut Turn<'_>, Batch { client, replies, required, .. }: &Batch) {
        turn.outbox.require(*required);
        let send = |turn: &mut Turn<'_>, bytes: &[u8]| {
            let value = Some(Value { bytes, version: 0 });
            self.reply(turn, client, &Response { value, ..Response::of_status(client.id, Status::Success) });
        };
        turn.outbox.count(Metric::Answered);
        let Some(room) = client.value_bytes_max().filter(|room| *room < replies.len()) else {
            return send(turn, replies);
        };
        let mut padded = turn.outbox.lend();
        for part in split(replies, room) {
            // Datagrams of equal length leave together, with GSO.
            if (room - room / 4..room).contains(&part.len()) {
                padded.clear();
                padded.extend_from_slice(part);
                padded.resize(room, PADDING);
                send(turn, &padded);
            } else {
                send(turn, part);
            }
        }
        turn.outbox.give_back(padded);
    }
}

fn split(replies: &[u8], room: usize) -> PerRequest<&[u8]> {
    let (mut parts, mut start, mut end) = (PerRequest::new(), 0, 0);
    for (_, reply) in batch::replies(replies) {
        let next = end + REPLY_HEAD_BYTES + reply.map_or(0, <[u8]>::len);
        if start < end && room < next - start {
            parts.push(&replies[start..end]);
            start = end;
        }
        end = next;
    }
    parts.push(&replies[start..]);
    parts
}
