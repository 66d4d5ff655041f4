//! The commands that have no key.

use super::Requests;
use crate::cluster::Turn;
use crate::outbox::Datagram;
use crate::requests::access::{Trust, admin_command_name};
use crate::requests::op::Requester;
use crate::requests::shared::placement_queries::list_members;
use violet_base::ids::RequestKey;
use violet_base::metrics::Metric;
use violet_wire::encryption::{HELLO_COMMAND, Hello};
use violet_wire::scan;
use violet_wire::{Operation, Response, Status};

/// A request that the node answers outside the request path.
#[derive(Clone, Copy, Debug)]
pub enum NodeRequest {
    /// Report statistics.
    Stats(Requester),
    /// Hand off all data and leave the cluster.
    Leave(Requester),
}

impl Requests {
    #[inline(never)]
    pub(super) fn on_command(
        &self,
        turn: &mut Turn<'_>,
        datagram: &Datagram<'_>,
        trust: Trust,
        client: &Requester,
        command: &Operation<'_>,
    ) -> Option<NodeRequest> {
        let shared = &*self.shared;
        turn.outbox.take_up(datagram.received_at).count(Metric::RequestsOther);
        if let Some(name) = admin_command_name(command)
            && !shared.access.admit_command(
                turn.now,
                datagram,
                name,
                (trust.permission, client.reply_to),
                turn.outbox,
            )
        {
            return None;
        }
        let success = Response::of_status(client.id, Status::Success);
        match *command {
            Operation::GetStats => return Some(NodeRequest::Stats(*client)),
            Operation::Leave => return Some(NodeRequest::Leave(*client)),
            Operation::Wipeout => self.protocol.wipe(turn, client, RequestKey::of(datagram.bytes)),
            Operation::Shutdown => {
                shared.answer(turn, client, &success);
                turn.outbox.request_exit();
            }
            Operation::IsAlive => shared.answer(turn, client, &success),
            Operation::GetPid => {
                shared.answer(turn, client, &Response { pid: i32::try_from(self.pid).ok(), ..success })
            }
            Operation::GetMembershipCount => {
                let membership_count = i32::try_from(turn.view.alive_count()).ok();
                shared.answer(turn, client, &Response { membership_count, ..success });
            }
            Operation::GetMembershipList => shared.answer_text(turn, client, &list_members(turn.view)),
            Operation::GetPlacement { offset } => shared.answer_placement(turn, client, offset),
            Operation::Unknown(scan::COMMAND) => {
                let is_known = trust.is_vouched || datagram.from.ip().to_canonical().is_loopback();
                self.scanner().on_query(turn, client, datagram.bytes, is_known);
            }
            Operation::Unknown(HELLO_COMMAND) => match Hello::decode(client.format, datagram.bytes) {
                Some(hello) => shared.access.answer_hello(
                    turn.now,
                    datagram,
                    (client.format, client.id),
                    hello,
                    turn.outbox,
                ),
                None if Hello::decode_for_sealing(client.format, datagram.bytes).is_some() => {
                    shared.answer(turn, client, &success)
                }
                None => shared.answer_status(turn, client, Status::Malformed),
            },
            // Requests with a key are decoded as `Op`s, so only `Unknown` is left.
            _ => shared.answer_status(turn, client, Status::UnknownCommand),
        }
        None
    }
}
