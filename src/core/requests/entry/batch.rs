//! Request batching by scatter-gather: many requests in one datagram, and their replies in another.
//!
//! Invariant: each request is executed and deduplicated as if it had arrived alone.

use super::Requests;
use crate::cluster::Turn;
use crate::outbox::{Bundling, Datagram};
use crate::requests::access::Trust;
use crate::requests::op::{Decoded, Op, ReplyRoute, ReplyTo, Requester, decode_into};
use crate::requests::shared::PerRequest;
use crate::requests::shared::batch::Batch;
use violet_base::ids::RequestKey;
use violet_base::metrics::Metric;
use violet_wire as wire;
use violet_wire::Status;
use violet_wire::batch::pieces::{self, Overflow};
use violet_wire::batch::request_pieces::Piece;

impl Requests {
    /// Runs a read with a [size-capped ID](pieces::limited_read_id) as a batch of one, so that this node can split its reply.
    #[inline(never)]
    pub(super) fn on_size_capped_read(
        &self,
        turn: &mut Turn<'_>,
        op: &Op<'_>,
        datagram: &Datagram<'_>,
        trust: Trust,
    ) {
        if self.shared.batches.is_full() {
            return self.shared.shed(turn, &op.client, Metric::ShedPending);
        }
        let token = RequestKey::of(op.datagram).short();
        // A retry runs again once the first attempt is overdue, and the batch of that attempt takes its reply.
        if let Some(since) = self.shared.batch_waits_since(token)
            && (turn.now.since(since) < self.network_time(turn, op, 0) / 2
                || self.delay_of(turn, op, since).is_some())
        {
            return turn.outbox.count(Metric::DroppedDuplicate);
        }
        let reply_to = ReplyTo::BatchSlot { batch: token, place: 0 };
        let read = Op { client: Requester { reply_to, needs_proxy: true, ..op.client }, ..*op };
        turn.outbox.count(Metric::BatchedRequests);
        let batch = Batch::new(token, op.client, Overflow::Cut, 1, turn.outbox.reply_buffer());
        self.start(turn, (trust.permission, &datagram.from), &[read], datagram.received_at, Some(batch));
    }

    #[inline(never)]
    pub(super) fn on_batch(
        &self,
        turn: &mut Turn<'_>,
        datagram: &Datagram<'_>,
        trust: Trust,
        sender: &Requester,
    ) {
        let value = wire::batch::value_of(sender.format, datagram.bytes).unwrap_or_default();
        self.run_batch(turn, (datagram, trust), sender, value, Overflow::of(sender.format, datagram.bytes));
    }

    #[inline(never)]
    pub(super) fn on_piece(
        &self,
        turn: &mut Turn<'_>,
        datagram: &Datagram<'_>,
        trust: Trust,
        sender: &Requester,
    ) {
        let Some(piece) = Piece::decode(sender.format, datagram.bytes) else {
            return self.shared.answer_status(turn, sender, Status::Malformed);
        };
        let joined = self.pieces.lock().add(turn.now, (datagram.from.ip(), (sender.reply_to, trust)), &piece);
        match joined {
            None => turn.outbox.count(Metric::RequestPieces),
            Some(value) if piece.whole.matches(&value) => {
                turn.outbox.count(Metric::PiecedBatches);
                self.run_batch(turn, (datagram, trust), sender, &value, Overflow::Cut);
            }
            Some(_) => turn.outbox.count(Metric::DroppedChecksum),
        }
    }

    /// Runs the requests in the value of a batch. `datagram` is the batch or its last piece.
    fn run_batch(
        &self,
        turn: &mut Turn<'_>,
        (datagram, trust): (&Datagram<'_>, Trust),
        sender: &Requester,
        value: &[u8],
        overflow: Overflow,
    ) {
        let (shared, received_at) = (&*self.shared, datagram.received_at);
        turn.outbox.take_up(received_at).count(Metric::RequestsOther);
        turn.outbox.set_bundling(Bundling::Bursts);
        let requests = match wire::batch::requests_in(value) {
            Ok(_) if pieces::batch_id_of(sender.id).is_some() => {
                return shared.answer_status(turn, sender, Status::Malformed);
            }
            Ok(requests) => requests,
            Err(status) => return shared.answer_status(turn, sender, status),
        };
        if shared.batches.is_full() {
            return shared.shed(turn, sender, Metric::ShedPending);
        }
        let token = RequestKey::of(datagram.bytes).short();
        if shared.batches.contains(token) {
            return turn.outbox.count(Metric::DroppedDuplicate);
        }
        let mut ops = PerRequest::new();
        let (mut refused, mut count) = (Vec::new(), 0);
        for request in requests {
            let to = ReplyTo::BatchSlot { batch: token, place: count };
            let route = ReplyRoute { asked: datagram.to, ..ReplyRoute::proxied(to) };
            count += 1;
            let decoded = decode_into(
                turn.view,
                request,
                shared.settings.accept,
                route,
                #[inline(always)]
                |op| {
                    if !op.action.is_batchable() {
                        return Err(op.client);
                    }
                    ops.push(op);
                    Ok(())
                },
            );
            match decoded {
                Decoded::Op(Ok(())) => {}
                Decoded::Invalid(client, status) => refused.push((client, status)),
                Decoded::Op(Err(client)) | Decoded::Batch(client) | Decoded::Command(client, _) => {
                    turn.outbox.take_up(received_at).count(Metric::RequestsOther);
                    refused.push((client, Status::UnknownCommand));
                }
                Decoded::Dropped(reason) => turn.outbox.count(reason),
            }
        }
        turn.outbox.count_many(Metric::BatchedRequests, count.into());
        for op in &ops {
            shared.note_received(turn, op, Some(&datagram.from), received_at);
        }
        let batch = Batch::new(token, *sender, overflow, count.into(), turn.outbox.reply_buffer());
        self.start(turn, (trust.permission, &datagram.from), &ops, received_at, Some(batch));
        for (client, status) in refused {
            shared.answer_status(turn, &client, status);
        }
    }
}
