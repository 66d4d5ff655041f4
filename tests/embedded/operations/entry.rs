//! The entry points: every protocol, at every role that a node can have for a key.

use violet_client::Format;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Protocol {
    Datagram(Format, Delivery),
    Memcached(Dialect),
}

/// How a datagram is sent. Whichever it is, it is later retried alone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Delivery {
    Alone,
    /// With a session ID, and twice, so that the copy arrives while the request is in progress.
    DuplicatedInSession,
    /// After a PUT of another key with the same coordinator.
    Batched,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Dialect {
    Text,
    Meta,
    Binary,
}

/// The node that receives the request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    Coordinator,
    LastReplica,
    NonReplica,
}

pub const PROTOCOLS: [Protocol; 8] = [
    Protocol::Datagram(Format::Protobuf, Delivery::Alone),
    Protocol::Datagram(Format::Raw, Delivery::Alone),
    Protocol::Datagram(Format::Raw, Delivery::DuplicatedInSession),
    Protocol::Datagram(Format::Protobuf, Delivery::Batched),
    Protocol::Datagram(Format::Raw, Delivery::Batched),
    Protocol::Memcached(Dialect::Text),
    Protocol::Memcached(Dialect::Meta),
    Protocol::Memcached(Dialect::Binary),
];

pub const ROLES: [Role; 3] = [Role::Coordinator, Role::LastReplica, Role::NonReplica];
