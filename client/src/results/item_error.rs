//! The errors of item calls and scans.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use super::Error;
use crate::wire::item::{LARGE_VALUE_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};

/// Why an item call failed. Only after [`Self::NumberLost`], [`Self::Closed`] and [`Self::Request`] can the item have changed.
#[derive(Debug)]
#[non_exhaustive]
pub enum ItemError {
    /// The key is empty or longer than [`NAME_BYTES_MAX`].
    KeyLength(usize),
    /// The value is longer than [`LARGE_VALUE_BYTES_MAX`].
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
    /// The stored value does not fit into a datagram, and no stream could be opened.
    TooLarge,
    /// The counter has changed, but the cluster no longer knows the result. Repeating the call would count twice.
    NumberLost,
    /// No call returns this.
    NotActivated,
    /// This server does not know item commands.
    Unsupported(SocketAddr),
    /// A failure that any request can have, such as a timeout.
    Request(Error),
    /// The value is longer than the nodes store in their mode.
    ValueLimit {
        /// The length of the value.
        bytes: usize,
        /// The nodes' limit.
        bytes_max: usize,
    },
    /// The value does not fit into a datagram, and no stream could be opened.
    NoStream {
        /// One of the servers that were tried.
        server: SocketAddr,
        /// [`io::ErrorKind::Unsupported`] if it speaks another protocol, and [`io::ErrorKind::ConnectionReset`] if it closes
        /// each connection.
        cause: io::ErrorKind,
    },
    /// The prefix of a scan is longer than [`NAME_BYTES_MAX`].
    PrefixLength(usize),
    /// The cursor is longer than that of any page.
    CursorLength(usize),
    /// This server does not know scans.
    ScanUnsupported(SocketAddr),
    /// The cluster does not have the setting `scan=on`.
    ScanDisabled,
    /// Some keys may exist on no reachable node.
    ScanIncomplete,
    /// The client was closed before the operation ended.
    Closed,
    /// Another holder had the lock until the timeout.
    LockTimeout,
    /// The lock has expired or was removed, so another holder may have had it.
    LockLost,
}

impl ItemError {
    /// Packs it for a call that returns [`Error`]. `From` reverses this.
    #[cold]
    pub(crate) fn at(self, server: SocketAddr) -> Error {
        match self {
            Self::KeyLength(bytes) => Error::KeyLength(bytes),
            Self::ValueLength(bytes) => Error::ValueLength(bytes),
            Self::Request(error) => error,
            cause => Error::Io { server, source: io::Error::other(cause) },
        }
    }

    pub(super) fn duplicate(&self) -> Self {
        match *self {
            Self::Request(ref error) => Self::Request(error.duplicate()),
            Self::KeyLength(bytes) => Self::KeyLength(bytes),
            Self::ValueLength(bytes) => Self::ValueLength(bytes),
            Self::ZeroTtl => Self::ZeroTtl,
            Self::ZeroToken => Self::ZeroToken,
            Self::NoSuchKey => Self::NoSuchKey,
            Self::Exists => Self::Exists,
            Self::Changed => Self::Changed,
            Self::NotANumber => Self::NotANumber,
            Self::TooLong => Self::TooLong,
            Self::HasSiblings => Self::HasSiblings,
            Self::TooLarge => Self::TooLarge,
            Self::NumberLost => Self::NumberLost,
            Self::NotActivated => Self::NotActivated,
            Self::Unsupported(server) => Self::Unsupported(server),
            Self::ValueLimit { bytes, bytes_max } => Self::ValueLimit { bytes, bytes_max },
            Self::NoStream { server, cause } => Self::NoStream { server, cause },
            Self::PrefixLength(bytes) => Self::PrefixLength(bytes),
            Self::CursorLength(bytes) => Self::CursorLength(bytes),
            Self::ScanUnsupported(server) => Self::ScanUnsupported(server),
            Self::ScanDisabled => Self::ScanDisabled,
            Self::ScanIncomplete => Self::ScanIncomplete,
            Self::Closed => Self::Closed,
            Self::LockTimeout => Self::LockTimeout,
            Self::LockLost => Self::LockLost,
        }
    }

    /// Like [`Self::at`], for an error that involves no server.
    pub(crate) fn local(self) -> Error {
        self.at((Ipv4Addr::UNSPECIFIED, 0).into())
    }
}

impl From<Error> for ItemError {
    fn from(error: Error) -> Self {
        match error {
            Error::KeyLength(bytes) if !(1..=NAME_BYTES_MAX).contains(&bytes) => Self::KeyLength(bytes),
            Error::ValueLength(bytes) if LARGE_VALUE_BYTES_MAX < bytes => Self::ValueLength(bytes),
            Error::Io { server, source } => {
                source.downcast().unwrap_or_else(|source| Self::Request(Error::Io { server, source }))
            }
            error => Self::Request(error),
        }
    }
}

impl fmt::Display for ItemError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NEEDS: &str = "TTLs, conditional writes, counters, long keys and large values need";
        const UNFOUNDED: &str = "If the cluster is new, too few of its seeds have started: start a majority, or set bootstrap-expect";
        match self {
            Self::KeyLength(bytes) => {
                write!(f, "the key has {bytes} bytes; 1 to {NAME_BYTES_MAX} are allowed")
            }
            Self::ValueLength(bytes) => {
                write!(f, "the value has {bytes} bytes; at most {LARGE_VALUE_BYTES_MAX} are allowed")
            }
            Self::ZeroTtl => f.write_str("the TTL is zero; omit it for an item that does not expire"),
            Self::ZeroToken => f.write_str("the token is 0, which no item has"),
            Self::NoSuchKey => f.write_str("no such key"),
            Self::Exists => f.write_str("the key exists"),
            Self::LockTimeout => f.write_str("the lock was not free within the timeout"),
            Self::LockLost => f.write_str("the lock has expired or was removed"),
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
                "the value has more than {VALUE_BYTES_MAX} bytes and needs a TCP stream, but none could be opened; check the nodes' TCP port and logs"
            ),
            Self::NumberLost => f.write_str(
                "the counter was changed, but the result was lost; read the key instead of retrying",
            ),
            Self::NotActivated => f.write_str("the cluster takes no items"),
            Self::Unsupported(server) => write!(f, "{NEEDS} items, which {server} does not support"),
            Self::Request(error) => error.fmt(f),
            Self::ValueLimit { bytes, bytes_max } => {
                write!(f, "the value has {bytes} bytes; at most {bytes_max} are allowed in the nodes' mode")
            }
            Self::NoStream { server, cause } => {
                write!(f, "values above {VALUE_BYTES_MAX} bytes need a TCP stream, ")?;
                match cause {
                    io::ErrorKind::Unsupported => write!(f, "but another program answers on {server}"),
                    io::ErrorKind::ConnectionReset => {
                        write!(f, "but {server} closed each connection; see its log")
                    }
                    cause => write!(f, "but none could be opened to {server}: {cause}"),
                }
            }
            Self::PrefixLength(bytes) => {
                write!(f, "the prefix has {bytes} bytes; at most {NAME_BYTES_MAX} are allowed")
            }
            Self::CursorLength(bytes) => {
                write!(f, "the cursor has {bytes} bytes; pass that of the previous page")
            }
            Self::ScanUnsupported(server) => write!(f, "{server} does not support scans"),
            Self::ScanDisabled => {
                write!(f, "the cluster does not allow scans; its nodes need the setting scan=on. {UNFOUNDED}")
            }
            Self::ScanIncomplete => {
                f.write_str("the scan cannot be completed, because some keys may be on no reachable node")
            }
            Self::Closed => f.write_str("the client is closed"),
        }
    }
}

impl std::error::Error for ItemError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        if let Self::Request(error) = self { error.source() } else { None }
    }
}
