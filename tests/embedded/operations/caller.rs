//! A client that takes one key through a case, at one entry point.

use super::cluster::{Cluster, Transmission, Transport};
use super::entry::{Delivery, Protocol, Role};
use super::operation::{Operation, Outcome, Subject};
use super::{datagram, memcached};
use violet_client::MessageId;
use violet_client::wire::KEY_BYTES_MAX;
use violet_client::wire::session::{NOT_PROTOBUF, SessionId};
use xxhash_rust::xxh3::xxh3_64;

pub struct Caller {
    pub protocol: Protocol,
    pub role: Role,
    pub subject: Subject,
    node: usize,
    /// The other key in its batches.
    neighbour: Subject,
    sequence: u32,
}

/// An encoded operation.
#[derive(Clone)]
pub struct Call {
    pub protocol: Protocol,
    pub transmission: Transmission,
    operation: Operation,
    /// The request without a batch around it.
    request: Vec<u8>,
}

impl Caller {
    /// `None` if no node has that role.
    pub fn new(cluster: &mut Cluster, protocol: Protocol, role: Role, key_bytes: usize) -> Option<Self> {
        let subject = cluster.new_subject(key_bytes);
        let node = cluster.node(role, &subject.key())?;
        let coordinator = cluster.node(Role::Coordinator, &subject.key());
        let mut neighbour = cluster.new_subject(KEY_BYTES_MAX);
        while cluster.node(Role::Coordinator, &neighbour.key()) != coordinator {
            neighbour = cluster.new_subject(KEY_BYTES_MAX);
        }
        Some(Self { protocol, role, subject, node, neighbour, sequence: 0 })
    }

    fn next_id(&mut self, delivery: Delivery) -> MessageId {
        self.sequence += 1;
        let session = xxh3_64(self.subject.name.as_bytes()) | NOT_PROTOBUF;
        let mut id = SessionId { session, sequence: self.sequence, lag: 0 }.encode();
        if delivery != Delivery::DuplicatedInSession {
            // A course client's ID starts with its IP address.
            id.0[..3].copy_from_slice(&[127, 0, 0]);
        }
        id
    }

    /// `None` if the protocol cannot express the operation.
    pub fn encode(&mut self, protocol: Protocol, operation: Operation) -> Option<Call> {
        let (request, transport) = match protocol {
            Protocol::Memcached(dialect) => {
                (memcached::encode(dialect, operation, &self.subject)?, Transport::Tcp)
            }
            Protocol::Datagram(format, delivery) => {
                let copies = if delivery == Delivery::DuplicatedInSession { 2 } else { 1 };
                (
                    datagram::encode(format, self.next_id(delivery), operation, &self.subject)?,
                    Transport::Udp { copies },
                )
            }
        };
        let bytes = match protocol {
            Protocol::Datagram(format, delivery @ Delivery::Batched) => {
                datagram::batch(format, self.next_id(delivery), &self.neighbour, &request)?
            }
            _ => request.clone(),
        };
        Some(Call {
            protocol,
            transmission: Transmission { node: self.node, bytes, transport },
            operation,
            request,
        })
    }

    pub fn decode(&mut self, call: &Call, reply: &[u8]) -> Outcome {
        let subject = &mut self.subject;
        let outcome = match call.protocol {
            Protocol::Memcached(dialect) => memcached::decode(dialect, call.operation, reply, subject),
            Protocol::Datagram(format, Delivery::Batched) => datagram::unbatch(format, reply)
                .and_then(|reply| datagram::decode(call.operation, &call.request, reply, subject)),
            Protocol::Datagram(..) => datagram::decode(call.operation, &call.request, reply, subject),
        };
        outcome.unwrap_or_else(|| Outcome::Invalid(reply.escape_ascii().to_string()))
    }
}

impl Call {
    /// The same request alone, for the next of so many nodes. A memcached client cannot retry.
    pub fn retry(&self, nodes: usize) -> Option<Self> {
        let Protocol::Datagram(format, _) = self.protocol else { return None };
        let node = (self.transmission.node + 1) % nodes;
        let transmission =
            Transmission { node, bytes: self.request.clone(), transport: Transport::Udp { copies: 1 } };
        Some(Self { protocol: Protocol::Datagram(format, Delivery::Alone), transmission, ..self.clone() })
    }
}
