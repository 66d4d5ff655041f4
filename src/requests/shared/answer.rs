//! Answers: how a reply gets to its client, and what shed requests are told.

use crate::ids::OwnAddress;
use crate::metrics::Metric;
use crate::peer::Message;
use crate::requests::front_end::batch;
use crate::requests::front_end::siblings;
use crate::requests::{Client, Shared, Turn};
use violet_client::wire::{self, Format};
use violet_client::{Response, Status, Value};

/// What an overloaded node tells a protobuf client to wait.
const OVERLOAD_WAIT_MS: i32 = 100;

impl Shared {
    /// Answers a client of this front end with a status.
    pub fn answer_status(&self, turn: &mut Turn<'_>, client: &Client, status: Status) {
        self.answer(turn, client, &Response::of_status(client.id, status));
    }

    /// Answers a client of this front end with text, cut to what a value may hold.
    pub fn answer_text(&self, turn: &mut Turn<'_>, client: &Client, text: &str) {
        self.answer_with_text(turn, client, Status::Success, text);
    }

    /// The same with any status.
    pub fn answer_with_text(&self, turn: &mut Turn<'_>, client: &Client, status: Status, text: &str) {
        let bytes = &text.as_bytes()[..text.len().min(client.format.value_bytes_max())];
        let value = Some(Value { bytes, version: 0 });
        let response = Response { value, ..Response::of_status(client.id, status) };
        self.answer(turn, client, &response);
    }

    /// Sends the reply of a request, the way its client can take it, and settles it in the ledger.
    pub(crate) fn answer(&self, turn: &mut Turn<'_>, client: &Client, response: &Response<'_>) {
        turn.outbox.count(Metric::Answered);
        self.reply(turn, client, response);
    }

    pub(crate) fn reply(&self, turn: &mut Turn<'_>, client: &Client, response: &Response<'_>) {
        let front_end = client.front_end.filter(|_| client.needs_proxy || client.fast_path != 0);
        if let Some(front_end) = front_end.and_then(|member| turn.view.index_of(member)) {
            turn.outbox.count(Metric::RepliesProxied);
            let mut datagram = turn.outbox.lend();
            wire::encode_response(client.format, response, &mut datagram);
            let Client { address, asked, fast_path, .. } = *client;
            let message = Message::Reply { client: address, asked, token: fast_path, datagram: &datagram };
            self.link.send(turn.now, turn.view, front_end, &message, turn.outbox);
            turn.outbox.give_back(datagram);
        } else {
            // A node that is not the front end was not asked at any address of its own.
            let asked = if client.front_end.is_none() { client.asked } else { OwnAddress::default() };
            let write = |out: &mut Vec<u8>| wire::encode_response(client.format, response, out);
            if client.front_end.is_none() {
                self.send_reply(turn, asked, client.address, write);
            } else if batch::place_of(client.address).is_none() {
                turn.outbox.reply(asked, client.address, write);
            }
        }
    }

    /// A request that cannot be taken now: protobuf clients are told to wait, raw clients are not
    /// told anything, because an error code ends their run. A request of a batch must not keep the others waiting.
    pub(crate) fn shed(&self, turn: &mut Turn<'_>, client: &Client, reason: Metric) {
        turn.outbox.count(reason);
        if client.format == Format::Protobuf || batch::place_of(client.address).is_some() {
            let response = Response::of_status(client.id, Status::Overload);
            let response = Response { overload_wait_ms: Some(OVERLOAD_WAIT_MS), ..response };
            self.reply(turn, client, &response);
        }
    }

    /// Answers a repeat of a mutation of which only the status is remembered.
    pub(crate) fn answer_again(&self, turn: &mut Turn<'_>, client: &Client, datagram: &[u8], status: Status) {
        turn.outbox.count(Metric::RepliesRepeated);
        self.answer_mutation(turn, client, status, siblings::forgotten_reply(datagram).as_deref());
    }

    /// Answers a mutation; `reply` is what a success carries beside its status.
    pub(crate) fn answer_mutation(
        &self,
        turn: &mut Turn<'_>,
        client: &Client,
        status: Status,
        reply: Option<&[u8]>,
    ) {
        let reply = reply.filter(|_| status == Status::Success);
        let value = reply.map(|bytes| Value { bytes, version: 0 });
        self.answer(turn, client, &Response { value, ..Response::of_status(client.id, status) });
    }
}
