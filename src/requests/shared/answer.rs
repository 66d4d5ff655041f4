//! Answers: how a reply gets to its client, and what shed requests are told.

use crate::metrics::Metric;
use crate::requests::commit::Evidence;
use crate::requests::coordinator::siblings;
use crate::requests::front_end::batch;
use crate::requests::{Client, Shared, Turn};
use violet_client::wire::Format;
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
        let Some(committed) = self.commit(turn, Evidence::Recorded(status)) else {
            return self.answer_status(turn, client, status);
        };
        turn.outbox.count(Metric::Answered);
        self.acknowledge(turn, client, committed, siblings::forgotten_reply(datagram).as_deref());
    }
}
