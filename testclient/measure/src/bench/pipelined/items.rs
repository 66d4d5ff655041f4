//! Item commands in Violet's own protocol.

use std::io;
use std::net::SocketAddr;

use violet_client::wire::batch::{self, Batch};
use violet_client::wire::decode_response;
use violet_client::wire::item::{self, Command, Expiry, Reply, Verb};
use violet_client::{Format, MessageId, Status, Value};

use super::super::codec::{Answer, Kind};
use super::super::contents::Contents;
use super::resp::TIMEOUT;
use super::{Change, Operation};
use crate::sockets;

/// Writes and checks the commands of one client.
pub struct ItemCodec {
    contents: Contents,
    format: Format,
    ttl_ms: u64,
    /// The name and value of the current command.
    scratch: Vec<u8>,
}

impl ItemCodec {
    /// `None` for plain keys.
    pub fn new(contents: &Contents, format: Format) -> Option<Self> {
        let ttl_ms = 1_000 * u64::from(contents.ttl_seconds()?);
        Some(Self { contents: contents.clone(), format, ttl_ms, scratch: Vec::new() })
    }

    pub fn write(&mut self, operation: &Operation, id: MessageId, put: u32, out: &mut Vec<u8>) {
        self.scratch.clear();
        self.contents.write_name(operation.key, &mut self.scratch);
        let (name_bytes, mut command) = (self.scratch.len(), Command::default());
        if operation.kind == Kind::Put {
            let expiry = Expiry::AfterMs(self.ttl_ms);
            command = match operation.change {
                Change::Set => Command { verb: Verb::Set, expiry, ..command },
                Change::FailedAdd | Change::Lock => Command { verb: Verb::Add, expiry, ..command },
                Change::Increment => Command { verb: Verb::Increment, delta: 1, initial: Some(1), ..command },
                Change::Unlock => Command { verb: Verb::Remove, ..command },
            };
            if matches!(command.verb, Verb::Set | Verb::Add) {
                self.contents.write_value(operation.key, put, &mut self.scratch);
            }
        }
        let (name, bytes) = self.scratch.split_at(name_bytes);
        Command { name, value: Value { bytes, version: 0 }, ..command }.encode(self.format, id, out);
    }

    pub fn check(&self, &Operation { kind, key, change, .. }: &Operation, datagram: &[u8]) -> Answer {
        let Ok(response) = decode_response(self.format, item::COMMAND, datagram) else {
            return Answer::Wrong;
        };
        let is_right = match (response.status, kind) {
            (Status::Overload, _) => return Answer::Refused,
            (Status::Success, Kind::Put) => change != Change::FailedAdd,
            (item::CONFLICT, Kind::Put) => change == Change::FailedAdd,
            (Status::Success, Kind::Get) => {
                let reply = response.value.and_then(|value| Reply::decode(value.bytes));
                reply.is_some_and(|reply| 0 < reply.ttl_ms && self.contents.is_value(key, reply.value.bytes))
            }
            (Status::NoSuchKey, Kind::Get) => Contents::is_absent(key),
            _ => false,
        };
        if is_right { Answer::Right } else { Answer::Wrong }
    }
}

/// Whether a node accepts item commands in a batch. Older ones answer such an entry with "unknown command".
///
/// # Errors
/// If the node does not answer the batch.
pub fn batches_items(node: SocketAddr) -> io::Result<bool> {
    let status = probe(node, |batch, id, out| batch.encode(Format::Raw, id, out))?;
    Ok(status != Some(Status::UnknownCommand))
}

/// Whether a node accepts a batch that is fragmented across datagrams.
pub fn takes_pieces(node: SocketAddr) -> io::Result<bool> {
    Ok(probe(node, |batch, id, out| {
        batch.cut(usize::MAX).for_each(|piece| piece.encode(Format::Raw, id, out))
    })?
    .is_some())
}

/// The status of an item read in a batch, unless the node refuses the whole batch.
fn probe(node: SocketAddr, encode: impl Fn(&Batch, MessageId, &mut Vec<u8>)) -> io::Result<Option<Status>> {
    let (mut entry, mut batch, mut request) = (Vec::new(), Batch::default(), Vec::new());
    Command { name: b"probe", ..Command::default() }.encode(
        Format::Raw,
        MessageId(*b"vben probe entry"),
        &mut entry,
    );
    batch.push(&entry);
    encode(&batch, MessageId(*b"vben probe batch"), &mut request);
    let (socket, mut reply) = (sockets::open(0)?.socket, [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send_to(&request, node)?;
    let bytes = socket.recv(&mut reply)?;
    let status = || {
        let entries = decode_response(Format::Raw, batch::COMMAND, &reply[..bytes]).ok()?.value?;
        let (_, entry) = batch::replies(entries.bytes).next()?;
        Some(decode_response(Format::Raw, item::COMMAND, entry?).ok()?.status)
    };
    Ok(status())
}

#[cfg(test)]
mod tests {
    use violet_client::Response;
    use violet_client::wire::encode_response;

    use super::super::super::contents::{ABSENT, Shape};
    use super::*;

    #[test]
    fn a_read_needs_its_value_and_a_ttl_unless_the_key_is_absent() {
        let contents = Contents::new(1, 100).with_shape(Shape::Items);
        let (codec, stored) = (ItemCodec::new(&contents, Format::Raw).unwrap(), contents.value(7, 0));
        for (key, status, ttl_ms, expected) in [
            (7, Status::Success, 5, Answer::Right),
            (7, Status::Success, 0, Answer::Wrong),
            (8, Status::Success, 5, Answer::Wrong),
            (7, Status::NoSuchKey, 0, Answer::Wrong),
            (7 | ABSENT, Status::NoSuchKey, 0, Answer::Right),
            (7 | ABSENT, Status::Success, 5, Answer::Wrong),
            (7, Status::Overload, 0, Answer::Refused),
        ] {
            let (mut reply, mut datagram) = (Vec::new(), Vec::new());
            Reply { token: 1, ttl_ms, value: Value { bytes: &stored, version: 0 } }.encode(&mut reply);
            let value = (status == Status::Success).then_some(Value { bytes: &reply, version: 0 });
            let response = Response { value, ..Response::of_status(MessageId([b'v'; 16]), status) };
            encode_response(Format::Raw, &response, &mut datagram);
            let read = Operation::new(Kind::Get, key);
            assert_eq!(codec.check(&read, &datagram), expected, "{key} {status:?}");
        }
    }
}
