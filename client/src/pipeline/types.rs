//! The options, commands and results of a pipeline.

use std::fmt;

use super::Error;
use crate::cookies::Keys;
use crate::exchange::RetryPolicy;
use crate::results::{Stored, parse_key, parse_put};
use crate::wire::{Format, batch};

/// The largest [`Options::window`]; a node's default `pending-max`.
pub const WINDOW_MAX: usize = 16_384;
/// The default datagram size off loopback: the minimum IPv6 MTU less the IP and UDP headers.
pub const NETWORK_DATAGRAM_BYTES: usize = 1_232;
/// The default datagram size on loopback. macOS limits datagrams to 9,216 bytes.
pub const LOOPBACK_DATAGRAM_BYTES: usize = if cfg!(target_os = "linux") { batch::BYTES_MAX } else { 8_192 };
/// The smallest [`Options::in_flight_bytes`], which has room for any datagram.
pub const IN_FLIGHT_BYTES_MIN: usize = 64 << 10;
/// The largest [`Options::in_flight_bytes`]; a node's default receive buffer.
pub const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;

/// Pipeline settings. Start from [`Options::default`] and assign fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// The wire format. Default: protobuf.
    pub format: Format,
    /// The retry schedule. A batch gets its first two timeouts; then each request gets all of them alone.
    pub policy: RetryPolicy,
    /// Retry on overload like [`crate::Exchange::patient`]. Default: on.
    pub patient: bool,
    /// Retry at other servers. Default: on.
    pub failover: bool,
    /// Fetch the placement and send to each key's coordinator. Default: on.
    pub routing: bool,
    /// Always retry under a new ID after an overload reply, for servers that cache it. Default: only if the server
    /// rejects batches. A delayed copy of the refused write may then execute as well.
    pub new_id_after_overload: bool,
    /// The limit on pending operations, 1 to [`WINDOW_MAX`]. Default: 1,024.
    pub window: usize,
    /// Sending pauses at this many bytes of unanswered requests or expected replies, or sooner if the socket's
    /// buffers are too small for that. Default: 256 KiB.
    pub in_flight_bytes: usize,
    /// The size limit of batches and their replies, 512 to 59,000. A larger request is sent alone. Default:
    /// [`LOOPBACK_DATAGRAM_BYTES`] or [`NETWORK_DATAGRAM_BYTES`], by destination.
    pub datagram_bytes: Option<usize>,
    /// The keys for nodes with access control. Default: none.
    pub keys: Keys,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            format: Format::Protobuf,
            policy: RetryPolicy::default(),
            patient: true,
            failover: true,
            routing: true,
            new_id_after_overload: false,
            window: 1_024,
            in_flight_bytes: 256 << 10,
            datagram_bytes: None,
            keys: Keys::default(),
        }
    }
}

impl Options {
    pub(crate) fn check(&self) -> Result<(), OptionsError> {
        for (name, value, min, max) in [
            ("window", Some(self.window), 1, WINDOW_MAX),
            ("in_flight_bytes", Some(self.in_flight_bytes), IN_FLIGHT_BYTES_MIN, IN_FLIGHT_BYTES_MAX),
            ("datagram_bytes", self.datagram_bytes, batch::REPLY_DATAGRAM_BYTES_MIN, batch::BYTES_MAX),
        ] {
            if let Some(value) = value.filter(|value| !(min..=max).contains(value)) {
                return Err(OptionsError(format!("{name} is {value}; {min} to {max} are allowed")));
            }
        }
        Ok(())
    }
}

/// An empty server list, or an option that is out of range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionsError(pub(super) String);

impl fmt::Display for OptionsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for OptionsError {}

/// An operation to submit. Its key and value are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command<'a> {
    /// Read this key.
    Get(&'a [u8]),
    /// Store a value.
    Put {
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
        /// The application-defined version, which the raw format cannot carry.
        version: i32,
    },
    /// Remove this key.
    Remove(&'a [u8]),
}

impl<'a> Command<'a> {
    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        let (Self::Get(key) | Self::Put { key, .. } | Self::Remove(key)) = self;
        key
    }

    #[inline]
    pub(crate) fn check(self, format: Format) -> Result<(), Error> {
        match self {
            Self::Get(key) | Self::Remove(key) => parse_key(key).map(drop),
            Self::Put { key, value, version } => parse_put(format, key, value, version).map(drop),
        }
    }
}

/// Identifies a submitted operation. A pipeline numbers them consecutively from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Why an operation was not accepted.
#[derive(Debug)]
pub enum SubmitError {
    /// The window is full. Take completions, then submit again.
    Full,
    /// The key or value has an invalid length.
    Invalid(Error),
}

impl fmt::Display for SubmitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => f.write_str("the pipeline's window is full"),
            Self::Invalid(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for SubmitError {}

/// A finished operation.
#[derive(Debug)]
#[non_exhaustive]
pub struct Completion {
    /// The ticket returned on submission.
    pub ticket: Ticket,
    /// The result, with the errors of the blocking [`crate::Client`].
    pub result: Result<Output, Error>,
}

/// The result of a successful [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// A GET found this value.
    Value(Stored),
    /// A PUT stored its value, or a REMOVE deleted its key.
    Done,
    /// The key of a GET or REMOVE does not exist.
    NoSuchKey,
}

impl Output {
    /// The value that a GET found, if any.
    #[must_use]
    pub fn into_value(self) -> Option<Stored> {
        match self {
            Self::Value(stored) => Some(stored),
            Self::Done | Self::NoSuchKey => None,
        }
    }
}

/// A reusable buffer of outgoing datagrams for one server.
#[derive(Debug, Default)]
pub struct Datagrams {
    /// Contiguous, as GSO needs them.
    pub(super) bytes: Vec<u8>,
    pub(super) lengths: Vec<usize>,
}

impl Datagrams {
    /// The datagrams, in sending order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().filter_map(move |&length| rest.split_off(..length))
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.lengths.clear();
    }

    pub(super) fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        write(&mut self.bytes);
        self.lengths.push(self.bytes.len() - start);
    }
}
