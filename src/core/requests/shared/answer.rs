//! Client replies and load shedding.
//!
//! Invariant: each call counts its request in the loss ledger exactly once.

use super::mutation::Change;
use crate::ids::RequestKey;
use crate::metrics::Metric;
use crate::requests::available::coordinator::siblings;
use crate::requests::available::front_end::batch;
use crate::requests::shared::commit::Evidence;
use crate::requests::{Client, Shared, Turn};
use violet_client::wire::{self, Format, text_parts};
use violet_client::{Response, Status, Value};

/// The backoff that an overloaded node suggests to a protobuf client.
const OVERLOAD_WAIT_MS: i32 = 100;

impl Shared {
    /// Replies with a status.
    pub fn answer_status(&self, turn: &mut Turn<'_>, client: &Client, status: Status) {
        let response = Response::of_status(client.id, status);
        if matches!(status, Status::InternalFailure | Status::UnknownCommand) {
            let mut reply = turn.outbox.lend();
            wire::encode_response(client.format, &response, &mut reply);
            self.access.note_ambiguous_reply(turn.now, &reply);
            turn.outbox.give_back(reply);
        }
        self.answer(turn, client, &response);
    }

    /// Replies with success and a text, truncated to the maximum value size and split if the request's ID asks for that.
    pub fn answer_text(&self, turn: &mut Turn<'_>, client: &Client, text: &str) {
        self.answer_with_text(turn, client, Status::Success, text);
    }

    /// Like [`Self::answer_text`], with any status.
    pub fn answer_with_text(&self, turn: &mut Turn<'_>, client: &Client, status: Status, text: &str) {
        let bytes = &text.as_bytes()[..text.len().min(client.format.value_bytes_max())];
        turn.outbox.count(Metric::Answered);
        let mut send = |bytes: &[u8]| {
            let value = Some(Value { bytes, version: 0 });
            self.reply(turn, client, &Response { value, ..Response::of_status(client.id, status) });
        };
        match client.value_bytes_max().filter(|limit| *limit < bytes.len() && status == Status::Success) {
            Some(limit) => text_parts::split(bytes, limit).for_each(|part| send(&part)),
            None => send(bytes),
        }
    }

    /// Sends a reply and counts the request as answered.
    pub(crate) fn answer(&self, turn: &mut Turn<'_>, client: &Client, response: &Response<'_>) {
        turn.outbox.count(Metric::Answered);
        self.reply(turn, client, response);
    }

    /// Sheds a request. Protobuf clients get "overloaded", and so do batched requests, which would otherwise delay
    /// their batch. Other raw requests get no reply, because an error code aborts a raw client's run.
    pub(crate) fn shed(&self, turn: &mut Turn<'_>, client: &Client, reason: Metric) {
        turn.outbox.count(reason);
        if client.format == Format::Protobuf || batch::place_of(client.address).is_some() {
            let response = Response::of_status(client.id, Status::Overload);
            let response = Response { overload_wait_ms: Some(OVERLOAD_WAIT_MS), ..response };
            self.reply(turn, client, &response);
        }
    }

    /// Drops the delayed duplicate of a request that its client has acknowledged. A batch does not wait for it.
    pub(crate) fn drop_retired(&self, turn: &mut Turn<'_>, client: &Client) {
        turn.outbox.count(Metric::DroppedDuplicate);
        if client.front_end.is_none() && batch::place_of(client.address).is_some() {
            self.send_reply(turn, client.asked, client.address, |_| {});
        }
    }

    /// Answers a retried mutation from its cached status.
    pub(crate) fn answer_again(&self, turn: &mut Turn<'_>, client: &Client, datagram: &[u8], status: Status) {
        turn.outbox.count(Metric::RepliesRepeated);
        let Some(committed) = self.commit(turn, Evidence::Recorded(status)) else {
            return self.answer_status(turn, client, status);
        };
        turn.outbox.count(Metric::Answered);
        let payload = self.retry_payload(turn, datagram);
        self.acknowledge(turn, client, committed, payload.as_deref());
    }

    /// The value of the reply to a mutation that has succeeded earlier.
    pub(crate) fn retry_payload(&self, turn: &Turn<'_>, datagram: &[u8]) -> Option<Box<[u8]>> {
        let request = wire::decode_request(datagram, wire::Accept::Auto).ok()?;
        match Change::decode(&request, datagram, &mut None)? {
            (key, Change::Item(command)) => self.reply_to_retry(
                turn.now,
                (Self::partition_of(turn, &key), &key),
                command.verb,
                RequestKey::of(datagram).short(),
            ),
            (_, change) => siblings::default_payload(&change),
        }
    }
}
