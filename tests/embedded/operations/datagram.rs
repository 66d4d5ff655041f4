//! Operations as datagrams, alone and in batches.

use super::operation::{Operation, Outcome, Subject, text_of};
use violet_client::wire::batch::{self, Batch};
use violet_client::wire::item::{CONFLICT, Reply, Verb, number_of};
use violet_client::wire::{self, Accept, Context, MESSAGE_ID_BYTES, Siblings};
use violet_client::{Format, MessageId, Request, Response, Status, Value};

const PUT_COMMAND: u32 = 1;

/// The request; `None` if the format cannot express it.
pub fn encode(format: Format, id: MessageId, operation: Operation, subject: &Subject) -> Option<Vec<u8>> {
    let mut datagram = Vec::new();
    if let Some(command) = subject.command(operation) {
        command.encode(format, id, &mut datagram);
        return Some(datagram);
    }
    let key = subject.key();
    let value_of = |text: &'static str| Value { bytes: text.as_bytes(), version: 0 };
    let with_context =
        |context, text| wire::Operation::PutWithContext { key, context, value: value_of(text) };
    let operation = match operation {
        Operation::PutVersion(_) | Operation::GetVersion if format == Format::Raw => return None,
        Operation::Put(text) => wire::Operation::Put { key, value: value_of(text) },
        Operation::PutVersion(version) => wire::Operation::Put { key, value: Value { bytes: b"v", version } },
        Operation::Get | Operation::GetVersion => wire::Operation::Get { key },
        Operation::Remove => wire::Operation::Remove { key },
        Operation::PutSibling(text) => with_context(Context::default(), text),
        Operation::MergeSiblings(text) => with_context(Context::parse(&subject.context).unwrap(), text),
        Operation::GetSiblings => wire::Operation::GetSiblings { key },
        Operation::Unknown => wire::Operation::Unknown(0x7e),
        Operation::Item(_) | Operation::IfUnchanged(_) | Operation::GetTtl | Operation::WaitSeconds(_) => {
            return None;
        }
    };
    wire::encode_request(&Request { format, id, operation }, &mut datagram);
    Some(datagram)
}

/// Decodes a reply, and checks that it belongs to the request.
fn response_to<'a>(request: &[u8], reply: &'a [u8]) -> Option<Response<'a>> {
    let (format, id, command) = match wire::decode_request(request, Accept::Auto) {
        Ok(request) => (request.format, request.id, request.operation.command()),
        Err(wire::Rejected::Answer { format, id, .. }) => (format, id, PUT_COMMAND),
        Err(wire::Rejected::Drop(_)) => return None,
    };
    wire::decode_response(format, command, reply).ok().filter(|response| response.id == id)
}

/// The outcome in a reply; `None` if that is invalid.
pub fn decode(operation: Operation, request: &[u8], reply: &[u8], subject: &mut Subject) -> Option<Outcome> {
    let response = response_to(request, reply)?;
    let value = match response.status {
        Status::Success => response.value.unwrap_or_default(),
        Status::NoSuchKey => return Some(Outcome::Missing),
        CONFLICT => return Some(Outcome::Conflict),
        status => return Some(Outcome::Refused(status)),
    };
    Some(match operation {
        Operation::Get => Outcome::Found(text_of(value.bytes)),
        Operation::GetVersion => Outcome::Version(value.version),
        Operation::GetSiblings => {
            let siblings = Siblings::decode(value.bytes).ok()?;
            subject.context = siblings.context.as_bytes().to_vec();
            Outcome::Siblings(siblings.values.iter().map(|value| text_of(value.bytes)).collect())
        }
        Operation::GetTtl => {
            let ttl_ms = Reply::decode(value.bytes)?.ttl_ms;
            Outcome::TtlMinutes((ttl_ms != 0).then(|| ttl_ms.div_ceil(60_000)))
        }
        Operation::Item(command) | Operation::IfUnchanged(command) => {
            decode_item(command.verb, value.bytes, subject)?
        }
        _ => Outcome::Done,
    })
}

fn decode_item(verb: Verb, payload: &[u8], subject: &mut Subject) -> Option<Outcome> {
    if matches!(verb, Verb::Remove | Verb::Touch) {
        return Some(Outcome::Done);
    }
    let Reply { token, value, .. } = Reply::decode(payload).filter(|reply| reply.token != 0)?;
    if verb == Verb::Get {
        subject.token = token;
        Some(Outcome::FoundItem { value: text_of(value.bytes), flags: value.version })
    } else if verb.counts() {
        number_of(value.bytes).map(Outcome::Number)
    } else {
        value.bytes.is_empty().then_some(Outcome::Done)
    }
}

/// A batch of a PUT of `neighbour` and the request; `None` if that does not fit.
pub fn batch(format: Format, id: MessageId, neighbour: &Subject, request: &[u8]) -> Option<Vec<u8>> {
    let (mut batch, mut datagram) = (Batch::default(), Vec::new());
    let put = encode(format, id, Operation::Put("neighbour"), neighbour)?;
    (batch.push(&put) && batch.push(request)).then(|| {
        batch.encode(format, MessageId([0x77; MESSAGE_ID_BYTES]), &mut datagram);
        datagram
    })
}

/// The reply to the request in a [`batch`], if the PUT before it has succeeded.
pub fn unbatch(format: Format, reply: &[u8]) -> Option<&[u8]> {
    let value = wire::decode_response(format, batch::COMMAND, reply).ok()?.value?;
    let mut replies: Vec<_> = batch::replies(value.bytes).collect();
    replies.sort_unstable();
    let [(0, Some(put)), (1, reply)] = replies[..] else { return None };
    reply.filter(|_| {
        wire::decode_response(format, PUT_COMMAND, put).is_ok_and(|put| put.status == Status::Success)
    })
}
