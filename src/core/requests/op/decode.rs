//! Decodes a client's datagram, for all entry points.

use super::{Action, Client, Op, ReplyRoute, ReplyShape};
use crate::cluster::ClusterView;
use crate::metrics::Metric;
use violet_client::wire::item::{self, Command, Verb};
use violet_client::wire::{self, Accept, DropReason, Rejected};
use violet_client::{Format, Key, Operation, Status};

/// What a datagram asks for.
#[derive(Debug)]
pub(crate) enum Decoded<'a> {
    Op(Op<'a>),
    /// Several requests, which are still encoded.
    Batch(Client),
    /// A command without a key, which concerns the node.
    Command(Client, Operation<'a>),
    /// It must be refused with this status.
    Invalid(Client, Status),
    /// It cannot be answered, for the reason that this metric counts.
    Dropped(Metric),
}

/// Inlined, so that the operation is built in place: moving it costs as much as decoding it.
#[inline(always)]
pub(crate) fn decode<'a>(
    view: &ClusterView,
    datagram: &'a [u8],
    accept: Accept,
    route: ReplyRoute,
) -> Decoded<'a> {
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
    let mut client = Client::new(route, request.format, request.id);
    let (key, action) = match &request.operation {
        Operation::Get { key } => (key, Action::Get),
        Operation::GetSiblings { key } => (key, Action::GetSiblings),
        Operation::Locate { key } => (key, Action::Locate),
        Operation::Put { key, value } => (key, Action::Put(*value)),
        Operation::Remove { key } => (key, Action::Remove),
        Operation::PutWithContext { key, context, value } => {
            (key, Action::PutWithContext { context: context.as_bytes(), value: *value })
        }
        Operation::Unknown(item::COMMAND) => {
            client.shape = ReplyShape::Item;
            return match decode_item(request.format, datagram) {
                Ok((key, command)) => Decoded::Op(Op::of_item(view, client, key, command, datagram)),
                Err(status) => Decoded::Invalid(client, status),
            };
        }
        Operation::Unknown(wire::batch::COMMAND) => return Decoded::Batch(client),
        command => {
            client.mutates = matches!(command, Operation::Wipeout);
            return Decoded::Command(client, *command);
        }
    };
    client.mutates = action.change().is_some();
    let partition = view.partition_of(key.as_bytes());
    Decoded::Op(Op { client, key: *key, partition, action, datagram })
}

/// Decodes a datagram that is known to be an item command.
pub(crate) fn decode_item(format: Format, datagram: &[u8]) -> Result<(Key, Command<'_>), Status> {
    Command::decode(format, datagram)
}

impl<'a> Op<'a> {
    #[inline]
    pub(super) fn of_item(
        view: &ClusterView,
        client: Client,
        key: Key,
        command: Command<'a>,
        datagram: &'a [u8],
    ) -> Self {
        let client = Client { shape: ReplyShape::Item, mutates: command.verb != Verb::Get, ..client };
        Self {
            client,
            key,
            partition: view.partition_of(key.as_bytes()),
            action: Action::Item(command),
            datagram,
        }
    }
}
