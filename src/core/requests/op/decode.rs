//! Decodes a client's datagram, for all entry points.

use super::{Action, Op, ReplyRoute, ReplyShape, ReplyTo, Requester, is_extended};
use crate::cluster::ClusterView;
use violet_base::metrics::Metric;
use violet_wire::item::{self, Command};
use violet_wire::protobuf::Envelope;
use violet_wire::{self as wire, Accept, DropReason, KEY_BYTES_MAX, MESSAGE_ID_BYTES, Rejected};
use violet_wire::{Format, Key, MessageId, Operation, Status};

/// What a datagram asks for.
#[derive(Debug)]
pub(crate) enum Decoded<'a, T = Op<'a>> {
    Op(T),
    /// Several requests, which are still encoded.
    Batch(Requester),
    /// A command without a key, which concerns the node.
    Command(Requester, Operation<'a>),
    /// It must be refused with this status.
    Invalid(Requester, Status),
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
            return Decoded::Invalid(Requester::new(route, *format, *id), *status);
        }
        Err(Rejected::Drop(DropReason::TooShort)) => return Decoded::Dropped(Metric::DroppedTooShort),
        Err(Rejected::Drop(DropReason::Checksum)) => return Decoded::Dropped(Metric::DroppedChecksum),
        Err(Rejected::Drop(DropReason::NotProtobuf)) => return Decoded::Dropped(Metric::DroppedNotProtobuf),
    };
    let client = Requester::new(route, request.format, request.id);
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
                    Requester { shape: ReplyShape::Item, ..client },
                    Status::UnknownCommand,
                );
            }
            Ok((key, command)) => take(Op::new(view, client, key, Action::Item(*command), datagram)),
            Err(status) => return Decoded::Invalid(Requester { shape: ReplyShape::Item, ..client }, *status),
        },
        Operation::Unknown(wire::batch::COMMAND) => return Decoded::Batch(client),
        command => {
            return Decoded::Command(
                Requester { mutates: matches!(command, Operation::Wipeout), ..client },
                *command,
            );
        }
    })
}

/// Decodes a datagram that is known to be an item command.
pub(crate) fn decode_item(format: Format, datagram: &[u8]) -> Result<(Key, Command<'_>), Status> {
    Command::decode(format, datagram)
}

/// The key of a datagram that looks like a PUT, GET or REMOVE, and whether it mutates. It verifies nothing, so the result is
/// good only for prefetching.
#[inline]
pub(crate) fn peek_key(datagram: &[u8]) -> Option<(Key, bool)> {
    let (command, key) = match datagram {
        // Protobuf libraries write the fields in order: the ID of 16 bytes, and in the payload the command and the key.
        [0x0a, 16, ..] => match Envelope::parse(datagram)?.payload {
            [0x08, command, 0x12, bytes, rest @ ..] => (*command, rest.get(..usize::from(*bytes))?),
            _ => return None,
        },
        _ => {
            let (command, rest) = datagram.get(MESSAGE_ID_BYTES..)?.split_first()?;
            (*command, rest.get(..KEY_BYTES_MAX)?)
        }
    };
    match command {
        1 | 3 => Some((Key::parse(key).ok()?, true)),
        2 => Some((Key::parse(key).ok()?, false)),
        _ => None,
    }
}

impl<'a> Op<'a> {
    /// The command of a client in this process. `datagram` is its request in the raw format.
    #[inline(always)]
    pub(crate) fn of_local_item(
        view: &ClusterView,
        to: ReplyTo,
        id: MessageId,
        key: &Key,
        command: Command<'a>,
        datagram: &'a [u8],
    ) -> Self {
        let client = Requester::new(ReplyRoute::proxied(to), Format::Raw, id);
        Self::new(view, client, key, Action::Item(command), datagram)
    }

    #[inline(always)]
    fn new(view: &ClusterView, client: Requester, key: &Key, action: Action<'a>, datagram: &'a [u8]) -> Self {
        let partition = view.partition_of(key.as_bytes());
        let shape = if matches!(action, Action::Item(_)) { ReplyShape::Item } else { ReplyShape::Plain };
        let client = Requester { shape, mutates: action.change().is_some(), ..client };
        Self { client, key: *key, partition, action, datagram }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_wire::{Request, Value};

    #[test]
    fn a_peek_finds_the_key_in_both_formats_and_survives_truncation() {
        let (key, value) = (Key::parse(&[7; 32]).unwrap(), Value { bytes: &[1; 200], version: 0 });
        for format in [Format::Raw, Format::Protobuf] {
            for (operation, expected) in [
                (Operation::Put { key, value }, Some((key, true))),
                (Operation::Get { key }, Some((key, false))),
                (Operation::Remove { key }, Some((key, true))),
                (Operation::Locate { key }, None),
            ] {
                let mut datagram = Vec::new();
                wire::encode_request(&Request { format, id: MessageId([9; 16]), operation }, &mut datagram);
                assert_eq!(peek_key(&datagram), expected);
                (0..49).for_each(|bytes| assert_eq!(peek_key(&datagram[..bytes]), None));
            }
        }
    }
}
