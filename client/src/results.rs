//! The results and errors that all clients share, and the argument checks that produce errors.

mod item_error;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::wire::item::{LARGE_VALUE_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use crate::wire::siblings::{CONTEXT_BYTES_MAX, PUT_WITH_CONTEXT_BYTES_MAX};
use crate::wire::{Key, Status, scan};
pub use item_error::ItemError;

/// Why an operation failed.
#[derive(Debug)]
pub enum Error {
    /// The client was given no servers.
    NoServers,
    /// The key is empty or longer than 250 bytes; for siblings, 32.
    KeyLength(usize),
    /// The value is longer than the protocol allows.
    ValueLength(usize),
    /// The causal context exceeds [`CONTEXT_BYTES_MAX`].
    ContextLength(usize),
    /// The value, context and two-byte length prefix together exceed [`PUT_WITH_CONTEXT_BYTES_MAX`].
    ValueWithContextLength(usize),
    /// No reply to any attempt. The operation may have been executed.
    TimedOut {
        /// The last server contacted.
        server: SocketAddr,
        /// The number of datagrams sent.
        attempts: u32,
    },
    /// The server stayed overloaded through all retries, or its reply ruled out a retry. It may also lack the members that an
    /// item needs, which [`crate::Client::item_refusal`] names.
    Overloaded(SocketAddr),
    /// The server returned an error status.
    Refused {
        /// The server contacted.
        server: SocketAddr,
        /// The status it returned.
        status: Status,
    },
    /// The server reported success, but the requested data is missing or malformed.
    Incomplete(SocketAddr),
    /// A socket operation failed. This enum cannot grow, so `source` also carries the causes that only [`ItemError`] has a
    /// variant for; `ItemError::from` unpacks them.
    Io {
        /// The destination server.
        server: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
}

impl Error {
    /// A copy, for operations that shared a request.
    pub(crate) fn duplicate(&self) -> Self {
        match *self {
            Self::NoServers => Self::NoServers,
            Self::KeyLength(bytes) => Self::KeyLength(bytes),
            Self::ValueLength(bytes) => Self::ValueLength(bytes),
            Self::ContextLength(bytes) => Self::ContextLength(bytes),
            Self::ValueWithContextLength(bytes) => Self::ValueWithContextLength(bytes),
            Self::TimedOut { server, attempts } => Self::TimedOut { server, attempts },
            Self::Overloaded(server) => Self::Overloaded(server),
            Self::Refused { server, status } => Self::Refused { server, status },
            Self::Incomplete(server) => Self::Incomplete(server),
            Self::Io { server, ref source } => match self.item_error() {
                Some(cause) => cause.duplicate().at(server),
                None => Self::Io { server, source: duplicate_io(source) },
            },
        }
    }

    /// Whether the attempt that got this error changed nothing.
    pub(crate) fn is_rejection(&self) -> bool {
        if let Self::Refused { status, .. } = self {
            return !matches!(status, Status::InternalFailure | Status::Overload);
        }
        self.item_error().is_some_and(|cause| !matches!(cause, ItemError::NumberLost | ItemError::Closed))
    }

    fn item_error(&self) -> Option<&ItemError> {
        let Self::Io { source, .. } = self else { return None };
        source.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoServers => f.write_str("the server list is empty"),
            Self::KeyLength(bytes @ 1..=NAME_BYTES_MAX) => {
                write!(f, "the key has {bytes} bytes; 1 to 32 are allowed")
            }
            Self::KeyLength(bytes) => ItemError::KeyLength(*bytes).fmt(f),
            Self::ValueLength(bytes @ ..=LARGE_VALUE_BYTES_MAX) => {
                write!(f, "the value has {bytes} bytes; at most {VALUE_BYTES_MAX} fit a datagram")
            }
            Self::ValueLength(bytes) => ItemError::ValueLength(*bytes).fmt(f),
            Self::ContextLength(bytes) => {
                write!(f, "the context has {bytes} bytes; at most {CONTEXT_BYTES_MAX} are allowed")
            }
            Self::ValueWithContextLength(bytes) => {
                let max = PUT_WITH_CONTEXT_BYTES_MAX;
                write!(f, "the value and its context take {bytes} bytes; at most {max} are allowed")
            }
            Self::TimedOut { server, attempts: 0 } => {
                write!(f, "no reply from {server}; all servers are down, so the request was not sent")
            }
            Self::TimedOut { server, attempts: 1 } => write!(f, "no reply from {server}"),
            Self::TimedOut { server, attempts } => {
                write!(f, "no reply from {server} after {attempts} attempts")
            }
            Self::Overloaded(server) => write!(f, "{server} is overloaded, is not ready yet, or lacks members; `violet-client health` shows which"),
            // Item commands report their conflicts as an `ItemError`.
            Self::Refused { status: crate::wire::item::CONFLICT, .. } => f.write_str(
                "the key has no room for another sibling; read its siblings, and write their merge with that context",
            ),
            Self::Refused { server, status } => write!(f, "{server} answered: {status}"),
            Self::Incomplete(server) => write!(f, "{server} sent an incomplete or malformed reply"),
            Self::Io { source, .. } if self.item_error().is_some() => source.fmt(f),
            Self::Io { server, source } => write!(f, "cannot reach {server}: {source}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            Self::NoServers
            | Self::KeyLength(_)
            | Self::ValueLength(_)
            | Self::ContextLength(_)
            | Self::ValueWithContextLength(_)
            | Self::TimedOut { .. }
            | Self::Overloaded(_)
            | Self::Refused { .. }
            | Self::Incomplete(_) => None,
        }
    }
}

/// A value returned by GET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The bytes.
    pub bytes: Vec<u8>,
    /// The application-defined version; 0 in the raw format.
    pub version: i32,
}

/// A value with its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// The bytes.
    pub value: Vec<u8>,
    /// Application-defined: memcached's flags, and the same 32 bits as the `version` of [`crate::Client::put`].
    pub flags: u32,
    /// Changes with every new value; see [`crate::Client::cas`].
    pub token: u64,
    /// The time until it expires, if it does.
    pub ttl: Option<Duration>,
}

/// The result of a compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the value may not have been stored"]
pub enum Cas {
    /// The value was stored, and has this token.
    Stored(u64),
    /// The item has another token, or the key has siblings.
    Changed,
    /// The key does not exist.
    Missing,
}

/// One page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanPage {
    /// In no particular order. Any page can be empty.
    pub keys: Vec<Vec<u8>>,
    /// Where to continue; empty after the last page.
    pub cursor: Vec<u8>,
    /// Only for [`crate::Command::ScanWithReport`].
    pub report: Option<scan::Report>,
}

#[inline]
pub(crate) fn parse_key(key: &[u8]) -> Result<Key, Error> {
    Key::parse(key).map_err(|_| Error::KeyLength(key.len()))
}

pub(crate) fn duplicate_io(error: &io::Error) -> io::Error {
    let from_text = || io::Error::new(error.kind(), error.to_string());
    error.raw_os_error().map_or_else(from_text, io::Error::from_raw_os_error)
}
