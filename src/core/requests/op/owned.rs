//! An operation that outlives its receive buffer. It keeps the positions of its fields, so it is not decoded again.

use super::{Action, Op, ReplyTo, Requester};
use crate::cluster::ClusterView;
use std::ops::Range;
use violet_wire::item::Command;
use violet_wire::{Format, Key, MessageId, Value};

/// An [`Op`] that owns its datagram.
#[derive(Clone, Debug)]
pub(crate) struct OwnedOp {
    /// The operation, with all its byte strings empty.
    fields: Op<'static>,
    datagram: Vec<u8>,
    /// The range of the item's name or the causal context in `datagram`.
    qualifier: Range<usize>,
    value: Range<usize>,
}

impl OwnedOp {
    pub(crate) fn new(op: &Op<'_>) -> Self {
        let (qualifier, value): (&[u8], &[u8]) = match op.action {
            Action::Get | Action::GetSiblings | Action::Locate | Action::Remove => (&[], &[]),
            Action::Put(value) => (&[], value.bytes),
            Action::PutWithContext { context, value } => (context, value.bytes),
            Action::Item(command) => (command.name, command.value.bytes),
        };
        Self {
            fields: with_bytes(op, &[], &[], &[]),
            datagram: op.datagram.to_vec(),
            qualifier: range_in(op.datagram, qualifier),
            value: range_in(op.datagram, value),
        }
    }

    /// Encodes the command of a client in this process.
    pub(crate) fn of_item(
        view: &ClusterView,
        to: ReplyTo,
        id: MessageId,
        key: Key,
        command: &Command<'_>,
    ) -> Self {
        let mut datagram = Vec::with_capacity(command.raw_bytes());
        command.encode(Format::Raw, id, &mut datagram);
        // The raw format ends with the name and the value.
        let value = datagram.len() - command.value.bytes.len()..datagram.len();
        let qualifier = value.start - command.name.len()..value.start;
        let fields = with_bytes(&Op::of_local_item(view, to, id, &key, *command, &[]), &[], &[], &[]);
        Self { fields, datagram, qualifier, value }
    }

    #[inline]
    pub(crate) fn as_op(&self) -> Op<'_> {
        let datagram = &self.datagram;
        with_bytes(&self.fields, datagram, &datagram[self.qualifier.clone()], &datagram[self.value.clone()])
    }

    pub(crate) fn client(&self) -> &Requester {
        &self.fields.client
    }
}

/// Copies an operation, replacing its datagram, its name or context (`qualifier`), and its value (`bytes`).
#[inline]
fn with_bytes<'a>(op: &Op<'_>, datagram: &'a [u8], qualifier: &'a [u8], bytes: &'a [u8]) -> Op<'a> {
    let moved = |value: Value<'_>| Value { bytes, version: value.version };
    let action = match op.action {
        Action::Get => Action::Get,
        Action::GetSiblings => Action::GetSiblings,
        Action::Locate => Action::Locate,
        Action::Remove => Action::Remove,
        Action::Put(value) => Action::Put(moved(value)),
        Action::PutWithContext { value, .. } => {
            Action::PutWithContext { context: qualifier, value: moved(value) }
        }
        Action::Item(Command { verb, name: _, value, expiry, token, delta, initial }) => {
            Action::Item(Command {
                verb,
                name: qualifier,
                value: moved(value),
                expiry,
                token,
                delta,
                initial,
            })
        }
    };
    Op { client: op.client, key: op.key, partition: op.partition, action, datagram }
}

/// The range of `field` in the datagram that it borrows from. An empty field may be absent from the datagram, and gets
/// `0..0`.
fn range_in(datagram: &[u8], field: &[u8]) -> Range<usize> {
    let Some(first) = field.first() else { return 0..0 };
    let start = datagram.element_offset(first).expect("an action borrows from its datagram");
    start..start + field.len()
}

#[cfg(test)]
mod tests {
    use super::super::{Decoded, ReplyRoute, decode};
    use super::*;
    use crate::cluster::layout::{Layout, Layouts};
    use crate::cluster::{Member, MemberState};
    use violet_base::ids::MemberId;
    use violet_wire::item::{Expiry, LARGE_VALUE_BYTES_MAX, Verb, key_of};
    use violet_wire::{self as wire, Accept, Context};
    use violet_wire::{Operation, Request};

    const ID: MessageId = MessageId([0xff; 16]);

    fn view() -> ClusterView {
        let address = ([127, 0, 0, 1], 1).into();
        let id = MemberId::of(address);
        let member = Member { id, address, state: MemberState::Alive, peer: <_>::default() };
        ClusterView::new(vec![member], id, &Layouts::new(Layout::new([id].into(), 1, 6)))
    }

    fn decoded(datagram: &[u8]) -> Op<'_> {
        match decode(&view(), datagram, Accept::Auto, ReplyRoute::proxied(ReplyTo::Discard)) {
            Decoded::Op(op) => op,
            other => panic!("{other:?}"),
        }
    }

    fn assert_equals_its_datagram(owned: &OwnedOp) {
        let (op, expected) = (owned.as_op(), decoded(&owned.datagram));
        assert_eq!((op.action, op.key, op.partition), (expected.action, expected.key, expected.partition));
        assert_eq!(format!("{:?}", op.client), format!("{:?}", expected.client));
    }

    #[test]
    fn a_copy_equals_the_decoded_request() {
        let key = Key::parse(b"key").unwrap();
        for (format, bytes) in [(Format::Raw, "value"), (Format::Protobuf, "value"), (Format::Protobuf, "")] {
            let value = Value { bytes: bytes.as_bytes(), version: 3 };
            let context = Context::parse(b"context").unwrap();
            for operation in [
                Operation::Get { key },
                Operation::GetSiblings { key },
                Operation::Locate { key },
                Operation::Remove { key },
                Operation::Put { key, value },
                Operation::PutWithContext { key, context, value },
            ] {
                let mut datagram = Vec::new();
                wire::encode_request(&Request { format, id: ID, operation }, &mut datagram);
                assert_equals_its_datagram(&OwnedOp::new(&decoded(&datagram)));
            }
            let mut datagram = Vec::new();
            Command { verb: Verb::Add, name: b"name", value, ..Command::default() }.encode(
                format,
                ID,
                &mut datagram,
            );
            assert_equals_its_datagram(&OwnedOp::new(&decoded(&datagram)));
        }
    }

    #[test]
    fn a_local_command_equals_what_another_member_decodes() {
        for (verb, name_bytes, value_bytes) in
            [(Verb::Get, 1, 0), (Verb::Set, 250, 9), (Verb::Append, 33, LARGE_VALUE_BYTES_MAX)]
        {
            let (name, bytes) = (&vec![b'n'; name_bytes], &vec![b'v'; value_bytes]);
            let value = Value { bytes, version: 1 };
            let command = Command {
                verb,
                name,
                value,
                expiry: Expiry::AfterMs(2),
                token: 3,
                delta: 4,
                initial: Some(5),
            };
            assert_equals_its_datagram(&OwnedOp::of_item(
                &view(),
                ReplyTo::Discard,
                ID,
                key_of(name).unwrap(),
                &command,
            ));
        }
    }
}
