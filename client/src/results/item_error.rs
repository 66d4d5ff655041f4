//! The errors of item calls, and the statuses that they stand for.

use std::fmt;
use std::net::SocketAddr;

use crate::results::Error;
use crate::wire::Status;
use crate::wire::item::{CONFLICT, Command, NAME_BYTES_MAX, NOT_ACTIVATED, VALUE_BYTES_MAX, Verb};

/// Why an item call failed. Only after [`Self::NumberLost`] and [`Self::Request`] can the item have changed.
#[derive(Debug)]
#[non_exhaustive]
pub enum ItemError {
    /// The key is empty or longer than [`NAME_BYTES_MAX`].
    KeyLength(usize),
    /// The value is longer than [`VALUE_BYTES_MAX`].
    ValueLength(usize),
    /// The TTL is zero.
    ZeroTtl,
    /// The token is 0, which no item has.
    ZeroToken,
    /// The command needs an item, and there is none.
    NoSuchKey,
    /// The key of an add exists.
    Exists,
    /// The item has another token, or the key has siblings.
    Changed,
    /// The value of a counter is not an unsigned 64-bit decimal number, or the key has siblings.
    NotANumber,
    /// An append or prepend would exceed the nodes' size limit, or the key has siblings.
    TooLong,
    /// The key has siblings, which conditional commands do not change.
    HasSiblings,
    /// The stored value does not fit into a datagram.
    TooLarge,
    /// The counter has changed, but the cluster no longer knows the result. Repeating the call would count twice.
    NumberLost,
    /// The cluster has not activated record format 2.
    NotActivated,
    /// This server does not know item commands.
    Unsupported(SocketAddr),
    /// The request failed as any other can.
    Request(Error),
}

impl ItemError {
    pub(crate) fn of_status(server: SocketAddr, command: &Command<'_>, status: Status) -> Self {
        match (status, command.verb) {
            (Status::NoSuchKey, _) => Self::NoSuchKey,
            (Status::UnknownCommand, _) => Self::Unsupported(server),
            (Status::InvalidValue, Verb::Get) => Self::TooLarge,
            (NOT_ACTIVATED, _) => Self::NotActivated,
            (CONFLICT, Verb::Add) => Self::Exists,
            (CONFLICT, _) if command.token != 0 => Self::Changed,
            (CONFLICT, Verb::Increment | Verb::Decrement) => Self::NotANumber,
            (CONFLICT, Verb::Append | Verb::Prepend) => Self::TooLong,
            (CONFLICT, _) => Self::HasSiblings,
            _ => Self::Request(Error::Refused { server, status }),
        }
    }
}

impl From<Error> for ItemError {
    fn from(error: Error) -> Self {
        Self::Request(error)
    }
}

impl fmt::Display for ItemError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NEEDS: &str = "TTLs, conditional writes, counters, long keys and large values need";
        match self {
            Self::KeyLength(bytes) => {
                write!(f, "the key has {bytes} bytes; 1 to {NAME_BYTES_MAX} are allowed")
            }
            Self::ValueLength(bytes) => {
                write!(f, "the value has {bytes} bytes; at most {VALUE_BYTES_MAX} are allowed")
            }
            Self::ZeroTtl => f.write_str("the TTL is zero; omit it for an item that does not expire"),
            Self::ZeroToken => f.write_str("the token is 0, which no item has"),
            Self::NoSuchKey => f.write_str("no such key"),
            Self::Exists => f.write_str("the key exists"),
            Self::Changed => f.write_str(
                "the token does not match; the key was written since it was read, or has siblings",
            ),
            Self::NotANumber => {
                f.write_str("the value is not an unsigned 64-bit decimal number, or the key has siblings")
            }
            Self::TooLong => f.write_str("the value would exceed the size limit, or the key has siblings"),
            Self::HasSiblings => f.write_str("the key has siblings; put one value first"),
            Self::TooLarge => write!(
                f,
                "the value has more than {VALUE_BYTES_MAX} bytes; read it through the memcached port or with 'violet-client dump'"
            ),
            Self::NumberLost => f.write_str(
                "the counter was changed, but the result was lost; read the key instead of retrying",
            ),
            Self::NotActivated => write!(f, "{NEEDS} record format 2; run 'violet-client activate'"),
            Self::Unsupported(server) => write!(f, "{NEEDS} a newer release than {server} runs"),
            Self::Request(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ItemError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        if let Self::Request(error) = self { error.source() } else { None }
    }
}
