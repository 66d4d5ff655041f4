//! A client's datagram. A single request is a list of one operation, without an allocation or a table entry.

use super::{NodeRequest, Requests};
use crate::cluster::Turn;
use crate::outbox::Datagram;
use crate::requests::access::Trust;
use crate::requests::op::Op;
use crate::requests::op::{Action, Decoded, ReplyRoute, ReplyTo, decode};
use crate::requests::shared::queue_delay::FLOODERS_AGE_MAX;
use violet_base::config::ReplyMode;
use violet_base::metrics::Metric;
use violet_wire::batch::{pieces, request_pieces};
use violet_wire::cluster::ClusterTag;
use violet_wire::encryption::EncryptedRequest;
use violet_wire::{Operation, Status};

const PIECE: Operation<'_> = Operation::Unknown(request_pieces::COMMAND);

impl Requests {
    /// Handles a client datagram. Returns a request that concerns the whole node, which the caller must answer.
    pub fn on_datagram(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>) -> Option<NodeRequest> {
        if self.shared.settings.patience < turn.now.since(datagram.received_at) {
            turn.outbox.count(Metric::DroppedOld);
            return None;
        }
        if !matches!(ReplyTo::from_wire(datagram.from), ReplyTo::Datagram(_)) {
            // Another member's reply to this source address would end up in another client's batch.
            turn.outbox.count(Metric::DroppedAddress);
            return None;
        }
        let untagged;
        let datagram = match ClusterTag::split(datagram.bytes) {
            None => datagram,
            Some((tag, bytes))
                if self.shared.cluster_tags.accepts(tag)
                    || inject!(self.shared.replica, cluster_tags_are_ignored) =>
            {
                untagged = Datagram { bytes, ..*datagram };
                &untagged
            }
            Some((tag, _)) => {
                Self::refuse_tag(turn, datagram, tag);
                return None;
            }
        };
        if EncryptedRequest::claims(datagram.bytes) {
            return self.on_encrypted(turn, datagram);
        }
        match self.shared.access.unrestricted(datagram) {
            Some(trust) => self.on_admitted(turn, datagram, trust, ReplyTo::Datagram(datagram.from)),
            None => self.on_restricted(turn, datagram),
        }
    }

    #[inline(never)]
    fn on_restricted(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>) -> Option<NodeRequest> {
        let (request, trust) = self.shared.access.admit(turn.now, datagram, turn.outbox)?;
        self.on_admitted(turn, &request, trust, ReplyTo::Datagram(request.from))
    }

    /// Refuses a request with another cluster's tag. The refusal only echoes the header, so it needs no access check.
    #[cold]
    fn refuse_tag(turn: &mut Turn<'_>, datagram: &Datagram<'_>, tag: ClusterTag) {
        turn.outbox.count(Metric::RefusedWrongCluster);
        turn.outbox.reply(datagram.to, datagram.from, |out| out.extend(tag.refusal()));
    }

    #[inline(never)]
    fn on_encrypted(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>) -> Option<NodeRequest> {
        let Turn { now, view, suspect_after, .. } = *turn;
        turn.outbox.with_plaintext_buffer(|outbox, buffer| {
            let (request, trust, to) = self.shared.access.admit_encrypted(now, datagram, buffer, outbox)?;
            self.on_admitted(&mut Turn { now, view, suspect_after, outbox }, &request, trust, to)
        })
    }

    #[inline(always)]
    fn on_admitted(
        &self,
        turn: &mut Turn<'_>,
        datagram: &Datagram<'_>,
        trust: Trust,
        to: ReplyTo,
    ) -> Option<NodeRequest> {
        let shared = &*self.shared;
        let needs_proxy = match shared.settings.reply_mode {
            // Only this node knows the size limit or the key of the reply.
            _ if trust.is_unverified || matches!(to, ReplyTo::Encrypted(_)) => true,
            ReplyMode::Direct => false,
            ReplyMode::Proxy => true,
            ReplyMode::Auto => shared.clients.needs_proxy(turn.now, datagram.from),
        };
        let route = ReplyRoute { to, asked: datagram.to, front_end: None, needs_proxy, fast_path: 0 };
        let queue = &shared.client_queue;
        let is_overdue = match turn.outbox.serves_flooders() {
            // It may have aged in the job channel.
            true => FLOODERS_AGE_MAX < turn.now.since(datagram.received_at),
            false => queue.is_overdue(turn.now, datagram.received_at),
        };
        match &decode(turn.view, datagram.bytes, shared.settings.accept, route) {
            Decoded::Op(op) if is_overdue && queue.take_reply() => self.refuse_overdue(turn, op),
            // Commands such as STATS are needed most in an overload.
            Decoded::Op(_) | Decoded::Batch(_) | Decoded::Command(_, PIECE) if is_overdue => {
                turn.outbox.count(Metric::ShedDelay)
            }
            Decoded::Op(op) => {
                shared.note_received(turn, op, Some(&datagram.from), datagram.received_at);
                if matches!(op.action, Action::Item(ref command) if shared.item_bytes_max(&op.client) < command.value.bytes.len())
                {
                    shared.answer_status(turn, &op.client, Status::InvalidValue);
                } else if pieces::batch_id_of(op.client.id).is_some() && !op.client.mutates {
                    self.on_size_capped_read(turn, op, datagram, trust);
                } else {
                    self.start(
                        turn,
                        (trust.permission, &datagram.from),
                        std::slice::from_ref(op),
                        datagram.received_at,
                        None,
                    );
                }
            }
            Decoded::Batch(client) => self.on_batch(turn, datagram, trust, client),
            Decoded::Command(client, PIECE) => self.on_piece(turn, datagram, trust, client),
            Decoded::Command(client, command) => {
                return self.on_command(turn, datagram, trust, client, command);
            }
            Decoded::Invalid(client, status) => shared.answer_status(turn, client, *status),
            Decoded::Dropped(reason) => turn.outbox.count(*reason),
        }
        None
    }

    #[cold]
    fn refuse_overdue(&self, turn: &mut Turn<'_>, op: &Op<'_>) {
        match self.protocol.available() {
            _ if !op.client.mutates => self.shared.shed(turn, &op.client, Metric::ShedDelay),
            Some(available) => available.front_end.shed_write(turn, op, Metric::ShedDelay),
            None => turn.outbox.count(Metric::ShedDelay),
        }
    }
}
