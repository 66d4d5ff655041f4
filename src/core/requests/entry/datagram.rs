//! A client's datagram. A single request is a slice of one operation, without an allocation or a table entry.

use super::{NodeRequest, Requests};
use crate::cluster::Turn;
use crate::config::ReplyMode;
use crate::metrics::Metric;
use crate::outbox::Datagram;
use crate::requests::access::Trust;
use crate::requests::op::{Action, Decoded, ReplyRoute, ReplyTo, decode};
use violet_client::Status;
use violet_client::wire::batch::pieces;

impl Requests {
    /// Handles a client datagram. Returns a request that concerns the whole node, which the caller must answer.
    pub fn on_datagram(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>) -> Option<NodeRequest> {
        if self.shared.settings.patience < turn.now.since(datagram.received_at) {
            turn.outbox.count(Metric::DroppedOld);
            return None;
        }
        if ReplyTo::from_wire(datagram.from).is_internal() {
            // Another member's reply to this source address would end up in another client's batch.
            turn.outbox.count(Metric::DroppedAddress);
            return None;
        }
        let admitted;
        let mut trust = Trust::Client;
        let datagram = if self.shared.access.is_restricted() {
            (admitted, trust) = self.shared.access.admit(turn.now, datagram, turn.outbox)?;
            &admitted
        } else {
            datagram
        };
        self.on_admitted(turn, datagram, trust)
    }

    #[inline(always)]
    fn on_admitted(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>, trust: Trust) -> Option<NodeRequest> {
        let shared = &*self.shared;
        let needs_proxy = match shared.settings.reply_mode {
            // Only this node knows the size limit of the reply.
            _ if trust == Trust::Unverified => true,
            ReplyMode::Direct => false,
            ReplyMode::Proxy => true,
            ReplyMode::Auto => shared.clients.needs_proxy(turn.now, datagram.from),
        };
        let to = ReplyTo::Datagram(datagram.from);
        let route = ReplyRoute { to, asked: datagram.to, front_end: None, needs_proxy, fast_path: 0 };
        match &decode(turn.view, datagram.bytes, shared.settings.accept, route) {
            Decoded::Op(op) => {
                shared.note_received(turn, op, &op.client.reply_to, datagram.received_at);
                if matches!(op.action, Action::Item(ref command) if shared.item_bytes_max(&op.client) < command.value.bytes.len())
                {
                    shared.answer_status(turn, &op.client, Status::InvalidValue);
                } else if pieces::batch_id_of(op.client.id).is_some() && !op.client.mutates {
                    self.on_limited_read(turn, op, datagram.received_at);
                } else {
                    self.protocol.submit(turn, std::slice::from_ref(op), datagram.received_at, None);
                }
            }
            Decoded::Batch(client) => self.on_batch(turn, datagram, client),
            Decoded::Command(client, command) => {
                return self.on_command(turn, datagram, trust, client, command);
            }
            Decoded::Invalid(client, status) => shared.answer_status(turn, client, *status),
            Decoded::Dropped(reason) => turn.outbox.count(*reason),
        }
        None
    }
}
