//! The load generator. Each thread keeps many requests in flight, either on a fixed schedule (*open* loop) or for
//! logical clients that wait for a reply before their next request (*closed* loop).
//!
//! An in-flight request occupies a *slot* in its thread's table and has a unique sequence number. Its ID encodes both
//! ([`ids`]), so a reply is matched by indexing. Each thread runs the event loop in [`engine`]: it receives replies,
//! handles expired [`deadlines`], starts the requests that the [`schedule`] makes due, optionally packs them into batch
//! datagrams ([`sent_batches`]), sends them ([`ports`]), and sleeps only when idle. A [`Workload`] chooses the requests
//! and checks the replies, and a [`crate::tally::Tally`] holds the counters and latencies. [`phase`] runs several
//! threads and merges their results into a [`violet_results::result::Phase`].
//!
//! Deliberately not here: the expected values (see `workload`), and pass/fail thresholds.

mod by_start;
mod deadlines;
mod engine;
mod ids;
mod memcached;
pub mod phase;
mod plan;
mod ports;
mod punctual;
mod schedule;
mod sent_batches;
mod sessions;
mod sheet;
mod slot;
pub mod steady;
mod transport;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use violet_client::wire::encode_request;
use violet_client::wire::item::{self, Command, Expiry, Verb};
use violet_client::{Format, Key, MessageId, Operation, Request, Response, Status, Value};

pub use engine::run;
pub use memcached::answers_memcached;
pub use phase::{Observer, PhaseProgress, run_phase};
pub use plan::{EngineConfig, Pace, PhasePlan, Plan, Work, course_policy, waits};
pub use sessions::{IdKind, Sessions};

/// The size requested for each socket's receive buffer. The kernel may grant less.
pub const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// A request to send, with its destination.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// Index of the server to ask.
    pub server: usize,
    /// The operation to request.
    pub ask: Ask,
}

/// An operation without the bytes of its value.
#[derive(Clone, Copy, Debug)]
pub enum Ask {
    /// A PUT of the value that [`Workload::next`] wrote to its buffer.
    Put {
        /// The key to write.
        key: Key,
        /// The number stored with the value; not sent in the raw format.
        version: i32,
    },
    /// A GET.
    Get {
        /// The key to read.
        key: Key,
    },
    /// A REMOVE.
    Remove {
        /// The key to remove.
        key: Key,
    },
    /// An item command. [`Workload::next`] wrote its value and then its name to the buffer.
    Item {
        /// A get, set or remove.
        verb: Verb,
        /// The length of the value.
        value_bytes: usize,
        /// The number stored with the value.
        version: i32,
        /// The TTL of a set.
        ttl_ms: u64,
    },
    /// A WIPEOUT, which deletes all the server's keys.
    Wipeout,
    /// A liveness check: ISALIVE, or command 99 in the raw format.
    IsAlive,
}

impl Ask {
    /// The course's operation, or `None` for an item command.
    pub fn operation(self, format: Format, value: &[u8]) -> Option<Operation<'_>> {
        Some(match self {
            Self::Put { key, version } => Operation::Put { key, value: Value { bytes: value, version } },
            Self::Get { key } => Operation::Get { key },
            Self::Remove { key } => Operation::Remove { key },
            Self::Wipeout => Operation::Wipeout,
            Self::IsAlive if format == Format::Raw => Operation::Unknown(99),
            Self::IsAlive => Operation::IsAlive,
            Self::Item { .. } => return None,
        })
    }

    /// Appends the request. Returns its command code and the length of its value.
    #[inline]
    fn encode(self, format: Format, id: MessageId, buffer: &[u8], out: &mut Vec<u8>) -> (u32, u32) {
        if let Self::Item { verb, value_bytes, version, ttl_ms } = self {
            let (bytes, name) = buffer.split_at(value_bytes);
            let expiry = if verb == Verb::Set { Expiry::AfterMs(ttl_ms) } else { Expiry::Never };
            Command { verb, name, value: Value { bytes, version }, expiry, ..Command::default() }
                .encode(format, id, out);
            return (item::COMMAND, value_bytes as u32);
        }
        let operation = self.operation(format, buffer).expect("it is no item command");
        encode_request(&Request { format, id, operation }, out);
        (operation.command(), buffer.len() as u32)
    }
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug)]
pub enum End<'a> {
    /// This reply arrived.
    Answered(Response<'a>),
    /// All attempts timed out.
    TimedOut,
}

impl End<'_> {
    /// The status of the reply, if there was one.
    pub fn status(&self) -> Option<Status> {
        match self {
            Self::Answered(response) => Some(response.status),
            Self::TimedOut => None,
        }
    }

    /// The verdict from the status alone: success and "no such key" are good, and anything else is refused.
    pub fn verdict(&self) -> Verdict {
        match self.status() {
            Some(Status::Success | Status::NoSuchKey) => Verdict::Good,
            Some(_) | None => Verdict::Refused,
        }
    }
}

/// A workload's classification of a reply. It is ignored for a request that timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The reply is correct.
    Good,
    /// The value is correct, but its version is wrong or missing. Servers from the course's early years store none.
    GoodButVersion,
    /// The server replied with an error, such as overload.
    Refused,
    /// The reply is incorrect, such as a wrong or missing value.
    Wrong,
}

impl Verdict {
    /// Whether the reply is correct, ignoring the value's version.
    pub fn is_good(self) -> bool {
        matches!(self, Self::Good | Self::GoodButVersion)
    }
}

/// Generates one thread's requests and checks their replies. In a closed loop, `client` is the logical client. In an
/// open loop, it is the slot of an in-flight request, and slots are reused in LIFO order.
pub trait Workload {
    /// The next request; a PUT's value goes into `value`, which comes empty. `None` ends the client, and an open loop.
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call>;
    /// Receives the outcome of `client`'s request and classifies it.
    fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict;
    /// A datagram has arrived that answers no request.
    fn on_unmatched(&mut self, _unmatched: Unmatched<'_>) {}
}

/// A datagram that cannot be decoded, or whose ID no request of the load had.
#[derive(Clone, Copy, Debug)]
pub struct Unmatched<'a> {
    /// Its bytes.
    pub datagram: &'a [u8],
    /// Its source, if known.
    pub from: Option<SocketAddr>,
    /// In the raw format, the command of the request whose ID it starts with. Otherwise 0.
    pub command: u32,
}

/// State that a generator thread shares with other threads: its progress and a stop flag.
#[derive(Debug, Default)]
pub struct Signals {
    /// The replies received in the measurement window so far.
    pub answers: AtomicU64,
    /// When set, the generator starts no more requests.
    pub stop: AtomicBool,
}

/// Nanoseconds; as a timestamp, counted from the start of the run.
pub(crate) type Nanos = u64;

/// The timestamp that means "no deadline" or "not yet".
pub(crate) const NEVER: Nanos = Nanos::MAX;

/// Converts a duration to nanoseconds, saturating at 584 years.
pub(crate) fn nanos(duration: Duration) -> Nanos {
    Nanos::try_from(duration.as_nanos()).unwrap_or(NEVER)
}
