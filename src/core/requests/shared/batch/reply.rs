//! Sends the reply to a batch, split into MTU-sized datagrams if its [ID](violet_client::wire::batch::split_reply_id) asks for that.
//!
//! Invariant: each datagram is a valid batch reply, and exceeds the limit only for a single entry that may not be cut.

use super::Batch;
use crate::cluster::Turn;
use crate::metrics::Metric;
use crate::requests::shared::Shared;
use violet_client::wire::batch::pieces;
use violet_client::{Response, Status, Value};

impl Shared {
    pub(super) fn end_batch(
        &self,
        turn: &mut Turn<'_>,
        Batch { client, replies, required, overflow, .. }: &Batch,
    ) {
        turn.outbox.require(*required);
        let send = |turn: &mut Turn<'_>, bytes: &[u8]| {
            let value = Some(Value { bytes, version: 0 });
            self.reply(turn, client, &Response { value, ..Response::of_status(client.id, Status::Success) });
        };
        turn.outbox.count(Metric::Answered);
        let Some(room) = client.value_bytes_max().filter(|room| *room < replies.len()) else {
            return send(turn, replies);
        };
        let mut buffer = turn.outbox.lend();
        pieces::split(replies, room, *overflow, &mut buffer, |part| send(turn, part));
        turn.outbox.give_back(buffer);
    }
}
