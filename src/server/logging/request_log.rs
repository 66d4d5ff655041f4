//! Request tracing on stderr (`log-requests`): arrival, forwarding, replica reads and reply, correlated by request
//! ID.
//!
//! Invariant: tracing only inspects datagrams, and the plaintexts that the outbox keeps. It therefore omits a coordinator's direct
//! writes to replicas, which carry only the request's hash, and fragmented frames ([`violet_base::peer::fragments`]): a
//! large value forwarded to a distant member shows only its arrival and reply. It omits the key of an encrypted request.
//! When disabled, it costs one comparison per datagram.

use super::stderr;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use violet_base::config::Switch;
use violet_base::peer::{Message, peek, peek_body};
use violet_base::time::Instant;
use violet_client::wire::{self, Accept, Format, MessageId, Operation, Status};
use violet_core::cluster::link::{staged_body, streamed_message};
use violet_core::node::Node;
use violet_core::outbox::Destination;
use violet_core::outbox::{Datagram, Lane, Outbox, Plaintext};
use violet_wire::access::Sealed;
use violet_wire::cluster::ClusterTag;
use violet_wire::encryption::{EncryptedRequest, Received};

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Whether request logging is enabled.
pub(crate) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// Enables or disables request logging.
pub fn set(switch: Switch) {
    IS_ON.store(switch == Switch::On, Ordering::Relaxed);
}

/// Logs a client's request.
pub(crate) fn note_request(now: Instant, datagram: &Datagram<'_>) {
    if crate::is_peer(datagram.bytes) {
        return;
    }
    let waited_ms = now.since(datagram.received_at).as_secs_f64() * 1_000.0;
    let untagged = ClusterTag::split(datagram.bytes).map_or(datagram.bytes, |(_, rest)| rest);
    let request = Sealed::decode(untagged).map_or(untagged, |sealed| sealed.request);
    let what = match wire::decode_request(request, Accept::Auto) {
        _ if EncryptedRequest::claims(untagged) => "encrypted".into(),
        Ok(request) => format!("{:?} {}", request.id, name_of(&request.operation)),
        Err(_) => "malformed".into(),
    };
    stderr::write(format!("request {what} from {}, waited {waited_ms:.3} ms\n", datagram.from));
}

/// Logs the datagrams of an outbox that belong to requests.
pub(crate) fn note_sends(outbox: &mut Outbox, node: Option<&Node>) {
    let plaintexts = outbox.take_plaintexts().into_iter().filter_map(|(kind, client, bytes)| match kind {
        Plaintext::Request => wire::decode_request(&bytes, Accept::Auto).ok().map(|it| {
            format!("request {:?} command {:#x} decrypted from {client}\n", it.id, it.operation.command())
        }),
        Plaintext::Reply => decode_reply(&bytes)
            .map(|(id, status)| format!("request {id:?} answered to {client}: {status:?}\n")),
    });
    let mut lines = String::from_iter(plaintexts);
    for send in outbox.sends() {
        let bytes = outbox.bytes(send);
        let to = match send.to {
            Destination::Address(to) => to.to_string(),
            Destination::Connection(_) => "a memcached client".to_owned(),
            Destination::Stream(member) => format!("member {member}"),
            Destination::Bundle(member) => {
                let address =
                    node.map(Node::view).and_then(|view| Some(view.member(view.index_of(member)?).address));
                address.map_or_else(|| format!("member {member}"), |address| address.to_string())
            }
        };
        if send.lane == Lane::Client {
            if let Some((id, status)) = decode_reply(bytes).filter(|_| !is_encrypted_reply(bytes)) {
                writeln!(lines, "request {id:?} answered to {to}: {status:?}")
                    .expect("a string takes any text");
            }
            continue;
        }
        let revealed = node.zip(send.address()).map(|(node, to)| node.reveal(to, bytes));
        let messages: Vec<_> = match send.to {
            Destination::Stream(_) => streamed_message(bytes).into_iter().collect(),
            Destination::Bundle(_) => peek_body(staged_body(bytes)).map(|(_, message)| message).collect(),
            _ => peek(revealed.as_deref().unwrap_or(bytes)).map(|(_, message)| message).collect(),
        };
        for message in messages {
            let (id, what) = match message {
                Message::Forward { datagram, .. } => match wire::decode_request(datagram, Accept::Auto) {
                    Ok(request) => (request.id, "forwarded to"),
                    Err(_) => continue,
                },
                Message::Read { id, .. } => (id, "asked of"),
                Message::Chained { id, .. } => (id, "stored and forwarded to"),
                _ => continue,
            };
            writeln!(lines, "request {id:?} {what} {to}").expect("a string takes any text");
        }
    }
    stderr::write(lines);
}

fn name_of(operation: &Operation<'_>) -> String {
    let name = match operation {
        Operation::Put { .. } => "put",
        Operation::Get { .. } => "get",
        Operation::Remove { .. } => "remove",
        other => return format!("command {:#x}", other.command()),
    };
    format!("{name} {}", operation.key().map_or(&[][..], |key| key.as_bytes()).escape_ascii())
}

fn is_encrypted_reply(reply: &[u8]) -> bool {
    !matches!(Received::decode(reply), Received::Plaintext)
}

/// The ID and status of a reply in either wire format.
fn decode_reply(reply: &[u8]) -> Option<(MessageId, Status)> {
    const PUT: u32 = 1;
    let response = wire::decode_response(Format::Protobuf, PUT, reply);
    // Decoding a raw reply as a PUT reply ignores the bytes after its status.
    let response = response.or_else(|_| wire::decode_response(Format::Raw, PUT, reply)).ok()?;
    Some((response.id, response.status))
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_wire::Response;

    #[test]
    fn replies_decode_in_both_wire_formats() {
        let id = MessageId([7; 16]);
        for format in [Format::Raw, Format::Protobuf] {
            let mut reply = Vec::new();
            wire::encode_response(format, &Response::of_status(id, Status::NoSuchKey), &mut reply);
            assert_eq!(decode_reply(&reply), Some((id, Status::NoSuchKey)), "{format:?}");
        }
        assert_eq!(decode_reply(b"short"), None);
    }
}
