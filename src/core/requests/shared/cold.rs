//! Operations that wait for a value on disk (`values=disk`).
//!
//! A handler that finds its value cold parks a [`Waiter`] and asks the driver for a read. When the value is in memory,
//! the handler runs again from its start, with all its checks.
//!
//! Invariant: a cold or unreadable value is never taken for a missing one.

use super::pending::{Next, Pending};
use super::{Arrival, Client, Shared};
use crate::cluster::Turn;
use crate::ids::{MemberId, RequestKey, Token};
use crate::metrics::Metric;
use crate::outbox::ColdRead;
use crate::peer::{Message, Write};
use crate::requests::available::front_end::read_op::ReadOp;
use crate::storage::ColdValue;
use crate::time::{Duration, Instant};
use violet_client::Key;

/// Limit on operations that wait for the disk.
pub const WAITERS_MAX: usize = 2_048;
/// A request or frame longer than this may wait only while fewer than [`LONG_WAITERS_MAX`] operations do.
const SHORT_BYTES_MAX: usize = 256;
/// Bounds the memory of waiters with values.
pub const LONG_WAITERS_MAX: usize = 16;
/// The timeout after which a waiter is dropped. Its sender retries.
pub const WAIT_MAX: Duration = Duration::from_secs(1);

/// What runs again after a read from the disk.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// A client's request.
    Request(ParkedRequest),
    /// A GET for which this node has the newest value.
    Read(Token, Box<ReadOp>),
    /// A member's message, and its delay before it was parked.
    Frame { from: MemberId, late_by: Duration, body: Vec<u8> },
    /// The retransmission of a write.
    Write(Token),
}

/// An [`Arrival`] that owns its datagram.
#[derive(Debug)]
pub(crate) struct ParkedRequest {
    client: Client,
    request: RequestKey,
    datagram: Box<[u8]>,
    waited: Duration,
    hops: u8,
}

impl ParkedRequest {
    /// The request after it has been parked for so long.
    pub(crate) fn arrival(&self, parked_for: Duration) -> Arrival<'_> {
        let Self { client, request, ref datagram, waited, hops } = *self;
        Arrival { client, request, datagram, waited: waited + parked_for, hops, fast_path: None }
    }
}

/// The waiters, each with the time at which it was parked.
pub(crate) type Waiters = Pending<(Instant, Waiter)>;

/// Why an operation cannot wait for a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotParked {
    /// The disk has just failed to return it.
    Unreadable,
    /// Too many operations wait.
    Full,
}

impl Shared {
    /// Parks a client's request until the key's value is in memory.
    #[cold]
    pub(crate) fn park_request(
        &self,
        turn: &mut Turn<'_>,
        arrival: &Arrival<'_>,
        key: &Key,
        cold: ColdValue,
    ) -> Result<(), NotParked> {
        self.may_park(&cold, arrival.datagram.len())?;
        let Arrival { client, request, datagram, waited, hops, .. } = *arrival;
        let parked = ParkedRequest { client, request, datagram: datagram.into(), waited, hops };
        self.park(turn, key, cold, Waiter::Request(parked));
        Ok(())
    }

    /// Parks a member's message. To its sender that is the same as network delay.
    #[cold]
    pub(crate) fn park_frame(
        &self,
        turn: &mut Turn<'_>,
        (from, late_by): (u16, Duration),
        message: &Message<'_>,
        key: &Key,
        cold: ColdValue,
    ) -> Result<(), NotParked> {
        let mut body = Vec::new();
        message.encode(&mut body);
        self.may_park(&cold, body.len())?;
        self.park(turn, key, cold, Waiter::Frame { from: turn.view.member(from).id, late_by, body });
        Ok(())
    }

    /// Whether the write of a sibling set must be merged with a cold value, so that its message was parked or dropped.
    #[cold]
    pub(crate) fn parks_merge(
        &self,
        turn: &mut Turn<'_>,
        sender: (u16, Duration),
        message: &Message<'_>,
        write: &Write<'_>,
    ) -> bool {
        // The engine refuses a merge with an unreadable value, and the write then replaces it.
        self.replica.cold(Self::partition_of(turn, &write.key), &write.key).is_some_and(|cold| {
            self.park_frame(turn, sender, message, &write.key, cold) != Err(NotParked::Unreadable)
        })
    }

    /// Whether a waiter with a message of this length may be parked.
    pub(crate) fn may_park(&self, cold: &ColdValue, bytes: usize) -> Result<(), NotParked> {
        if self.replica.is_unreadable(cold) {
            Err(NotParked::Unreadable)
        } else if self.waiters.is_full()
            || (SHORT_BYTES_MAX < bytes && LONG_WAITERS_MAX <= self.waiters.len())
        {
            Err(NotParked::Full)
        } else {
            Ok(())
        }
    }

    /// Parks a waiter that [`Shared::may_park`] has admitted.
    pub(crate) fn park(&self, turn: &mut Turn<'_>, key: &Key, value: ColdValue, waiter: Waiter) {
        let token = self.waiters.token();
        self.waiters.insert(token, turn.now + WAIT_MAX, (turn.now, waiter));
        turn.outbox.read_cold(ColdRead { waiter: Some(token), key: *key, value });
    }

    /// Removes a waiter.
    pub(crate) fn unpark(&self, token: Token) -> Option<(Instant, Waiter)> {
        self.waiters.update(token, |_| (Next::Remove, ()))?.1
    }

    /// Client requests that wait for the disk.
    pub(crate) fn parked_requests(&self) -> usize {
        self.waiters.count(|(_, waiter)| matches!(waiter, Waiter::Request(_) | Waiter::Read(..)))
    }

    /// Sheds a read that cannot wait for the disk.
    pub(crate) fn shed_cold_read(&self, turn: &mut Turn<'_>, client: &Client) {
        self.shed(turn, client, Metric::ShedColdReads);
    }
}
