//! Sends the reply to a batch, split into MTU-sized datagrams if its [ID](violet_wire::batch::split_reply_id) asks for that.
//!
//! Invariant: each datagram is a valid batch reply, and exceeds the limit only for a single entry that may not be cut.

use super::Batch;
use crate::cluster::Turn;
use crate::requests::op::Requester;
use crate::requests::shared::RequestContext;
use violet_base::metrics::Metric;
use violet_wire::batch::{self, pieces};
use violet_wire::{Response, Status, Value};

impl RequestContext {
    pub(super) fn end_batch(&self, turn: &mut Turn<'_>, ended: Batch) {
        self.answer_batch(turn, &ended);
        // The retry of a batch may have a new ID, but its requests keep theirs.
        let first_reply = || batch::replies(&ended.replies).find(|(place, _)| *place == 0)?.1;
        self.link.watch_reply(turn.now, turn.outbox, first_reply);
        turn.outbox.recycle_replies(ended.replies);
    }

    fn answer_batch(&self, turn: &mut Turn<'_>, ended: &Batch) {
        let Batch { client, replies, required, .. } = ended;
        turn.outbox.require(*required);
        turn.outbox.count(Metric::Answered);
        let Some(id) = pieces::batch_id_of(client.id) else {
            return self.send_batch_reply(turn, client, ended);
        };
        // It is a single read, whose reply is wrapped only if it must be split.
        match batch::replies(replies).find_map(|(_, reply)| reply) {
            Some(reply) if Some(reply.len()) <= Requester { id, ..*client }.reply_bytes_max() => {
                self.deliver(turn, &client.reply_to, client.asked, |out| out.extend_from_slice(reply));
            }
            Some(_) => self.send_batch_reply(turn, &Requester { id, ..*client }, ended),
            None => self.reply(turn, client, &Response::of_status(client.id, Status::InvalidValue)),
        }
    }

    fn send_batch_reply(
        &self,
        turn: &mut Turn<'_>,
        client: &Requester,
        Batch { replies, overflow, .. }: &Batch,
    ) {
        let send = |turn: &mut Turn<'_>, bytes: &[u8]| {
            let value = Some(Value { bytes, version: 0 });
            self.reply(turn, client, &Response { value, ..Response::of_status(client.id, Status::Success) });
        };
        let Some(room) = client.value_bytes_max().filter(|room| *room < replies.len()) else {
            return send(turn, replies);
        };
        let mut buffer = turn.outbox.lend();
        pieces::split(replies, room, *overflow, &mut buffer, |part| send(turn, part));
        turn.outbox.give_back(buffer);
    }
}
