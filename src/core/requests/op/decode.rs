//! Decodes a client's datagram, for all entry points.

use super::{Action, Client, Op, ReplyRoute, ReplyShape, ReplyTo, is_extended};
use crate::cluster::ClusterView;
use crate::metrics::Metric;
use violet_client::wire::item::{self, Command};
use violet_client::wire::{self, Accept, DropReason, Rejected};
use violet_client::{Format, Key, Operation, Status};

/// What a datagram asks for.
#[derive(Debug)]
pub(crate) enum Decoded<'a, T = Op<'a>> {
    Op(T),
    /// Several requests, which are still encoded.
    Batch(Client),
    /// A command without a key, which concerns the node.
    Command(Client, Operation<'a>),
    /// It must be refused with this status.
    Invalid(Client, Status),
    /// It cannot be answered, for the reason that this metric counts.
    Dropped(Metric),
}

#[inline(always)]
pub(crate) fn decode<'a>(
    view: &ClusterView,
    datagram: &'a [u8],
    accept: Accept,
    route: ReplyRoute,
) -> Decoded<'a> {
    decode_into(view, datagram, accept, route, std::convert::identity)
}

/// Passes an operation to `take`. That is inlined for each action, so that the operation is built where it is kept: moving
/// it costs as much as decoding it.
#[inline(always)]
pub(crate) fn decode_into<'a, T>(
    view: &ClusterView,
    datagram: &'a [u8],
    accept: Accept,
    route: ReplyRoute,
    take: impl FnOnce(Op<'a>) -> T,
) -> Decoded<'a, T> {
    let request = wire::decode_request(datagram, accept);
    let request = match &request {
        Ok(request) => request,
        Err(Rejected::Answer { format, id, status }) => {
            return Decoded::Invalid(Client::new(route, *format, *id), *status);
        }
        Err(Rejected::Drop(DropReason::TooShort)) => return Decoded::Dropped(Metric::DroppedTooShort),
        Err(Rejected::Drop(DropReason::Checksum)) => return Decoded::Dropped(Metric::DroppedChecksum),
        Err(Rejected::Drop(DropReason::NotProtobuf)) => return Decoded::Dropped(Metric::DroppedNotProtobuf),
    };
    let client = Client::new(route, request.format, request.id);
    Decoded::Op(match &request.operation {
        Operation::Get { key } => take(Op::new(view, client, key, Action::Get, datagram)),
        Operation::GetSiblings { key } => take(Op::new(view, client, key, Action::GetSiblings, datagram)),
        Operation::Locate { key } => take(Op::new(view, client, key, Action::Locate, datagram)),
        Operation::Put { key, value } => take(Op::new(view, client, key, Action::Put(*value), datagram)),
        Operation::Remove { key } => take(Op::new(view, client, key, Action::Remove, datagram)),
        Operation::PutWithContext { key, context, value } => {
            let action = Action::PutWithContext { context: context.as_bytes(), value: *value };
            take(Op::new(view, client, key, action, datagram))
        }
        Operation::Unknown(item::COMMAND) => match &decode_item(request.format, datagram) {
            Ok((_, command))
                if is_extended(command.verb) && !matches!(client.reply_to, ReplyTo::Connection(_)) =>
            {
                return Decoded::Invalid(
                    Client { shape: ReplyShape::Item, ..client },
                    Status::UnknownCommand,
                );
            }
            Ok((key, command)) => take(Op::new(view, client, key, Action::Item(*command), datagram)),
            Err(status) => return Decoded::Invalid(Client { shape: ReplyShape::Item, ..client }, *status),
        },
        Operation::Unknown(wire::batch::COMMAND) => return Decoded::Batch(client),
        command => {
            return Decoded::Command(
                Client { mutates: matches!(command, Operation::Wipeout), ..client },
                *command,
            );
        }
    })
}

/// Decodes a datagram that is known to be an item command.
pub(crate) fn decode_item(format: Format, datagram: &[u8]) -> Result<(Key, Command<'_>), Status> {
    Command::decode(format, datagram)
}

impl<'a> Op<'a> {
    #[inline(always)]
    pub(super) fn new(
        view: &ClusterView,
        client: Client,
        key: &Key,
        action: Action<'a>,
        datagram: &'a [u8],
    ) -> Self {
        let partition = view.partition_of(key.as_bytes());
        let shape = if matches!(action, Action::Item(_)) { ReplyShape::Item } else { ReplyShape::Plain };
        let client = Client { shape, mutates: action.change().is_some(), ..client };
        Self { client, key: *key, partition, action, datagram }
    }
}
