//! The way of each request, as lines on standard error, for users who want to follow one through a cluster
//! (`log-requests`).
//!
//! A node writes down what clients ask it, what it passes on, which members it asks for a value, and what it answers,
//! each with the request's id. Ids are in the datagrams, so this looks at what comes and goes, and the core knows
//! nothing of it. Writes that a coordinator sends to each replica itself are left out, because they name a request by its
//! hash. So is what leaves in
//! pieces ([`crate::peer::fragments`]): of a long value that is passed on to a distant member, only the ends are written
//! down. Off, it costs a comparison for each datagram.

use super::stderr;
use crate::config::Switch;
use crate::outbox::{Datagram, Lane, Outbox};
use crate::peer::{Message, frames, glance};
use crate::time::Instant;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use violet_client::wire::{self, Accept, Format, MessageId, Operation, Status};

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Whether requests are written down.
pub(crate) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// Has requests written down from now on, or no more.
pub fn set(switch: Switch) {
    IS_ON.store(switch == Switch::On, Ordering::Relaxed);
}

/// Writes down a client's request.
pub(crate) fn note_request(now: Instant, datagram: &Datagram<'_>) {
    if crate::server::is_peer(datagram.bytes) {
        return;
    }
    let waited_ms = now.since(datagram.received_at).as_secs_f64() * 1_000.0;
    let what = match wire::decode_request(datagram.bytes, Accept::Auto) {
        Ok(request) => format!("{:?} {}", request.id, name_of(&request.operation)),
        Err(_) => "malformed".into(),
    };
    stderr::write(format!("request {what} from {}, waited {waited_ms:.3} ms\n", datagram.from));
}

/// Writes down what of an outbox concerns requests.
pub(crate) fn note_sends(outbox: &Outbox) {
    let mut lines = String::new();
    for send in outbox.sends() {
        let (bytes, to) = (outbox.bytes(send), send.to);
        if send.lane == Lane::Client {
            if let Some((id, status)) = answer_of(bytes) {
                writeln!(lines, "request {id:?} answered to {to}: {status:?}")
                    .expect("a string takes any text");
            }
            continue;
        }
        for (_, message) in frames(bytes).filter_map(glance) {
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

/// The id and the status in a reply of either layout.
fn answer_of(reply: &[u8]) -> Option<(MessageId, Status)> {
    const PUT: u32 = 1;
    let response = wire::decode_response(Format::Protobuf, PUT, reply);
    // Read as the answer to a PUT, a raw reply may have anything behind its status.
    let response = response.or_else(|_| wire::decode_response(Format::Raw, PUT, reply)).ok()?;
    Some((response.id, response.status))
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_client::wire::Response;

    #[test]
    fn replies_of_both_layouts_are_known_by_their_ids() {
        let id = MessageId([7; 16]);
        for format in [Format::Raw, Format::Protobuf] {
            let mut reply = Vec::new();
            wire::encode_response(format, &Response::of_status(id, Status::NoSuchKey), &mut reply);
            assert_eq!(answer_of(&reply), Some((id, Status::NoSuchKey)), "{format:?}");
        }
        assert_eq!(answer_of(b"short"), None);
    }
}
