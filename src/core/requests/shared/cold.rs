//! Operations that wait for a value on disk (`values=disk`).
//!
//! A handler that finds its value cold parks a waiter and asks the driver for a read. When the value is in memory,
//! the handler runs again from its start, with all its checks.
//!
//! Invariant: a cold or unreadable value is never taken for a missing one.

use super::RequestContext;
use super::pending::{Disposition, Pending};
use crate::cluster::Turn;
use crate::outbox::ColdRead;
use crate::replica::Replica;
use std::sync::Arc;
use violet_base::ids::{MemberId, Token};
use violet_base::peer::Message;
use violet_base::time::{Duration, Instant};
use violet_store::storage::ColdValue;
use violet_wire::Key;

/// Limit on operations that wait for the disk.
pub const WAITERS_MAX: usize = 2_048;
/// A request or frame longer than this may wait only while fewer than [`LONG_WAITERS_MAX`] operations do.
const SHORT_BYTES_MAX: usize = 256;
/// Bounds the memory of waiters with values.
pub const LONG_WAITERS_MAX: usize = 16;
/// The timeout after which a waiter is dropped. Its sender retries.
pub const WAIT_MAX: Duration = Duration::from_secs(1);

/// The operations of one protocol that wait for a disk read, and then run again.
#[derive(Debug)]
pub(crate) struct Waiters<W> {
    replica: Arc<Replica>,
    table: Pending<Parked<W>>,
}

/// A waiter, and when it was parked.
#[derive(Debug)]
pub(crate) struct Parked<W> {
    pub(crate) at: Instant,
    pub(crate) waiter: W,
}

/// The sender of a frame, and the frame's delay beyond that sender's fastest ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) member: u16,
    pub(crate) late_by: Duration,
}

/// A member's message, and its delay before it was parked.
#[derive(Debug)]
pub(crate) struct ParkedFrame {
    pub(crate) from: MemberId,
    pub(crate) late_by: Duration,
    pub(crate) body: Vec<u8>,
}

/// Why an operation cannot wait for a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotParked {
    /// The disk has just failed to return it.
    Unreadable,
    /// Too many operations wait.
    Full,
}

impl<W: From<ParkedFrame>> Waiters<W> {
    pub(crate) fn new(shared: &RequestContext, seed: u64) -> Self {
        let table = Pending::new(WAITERS_MAX.min(shared.settings.pending_max), seed);
        Self { replica: Arc::clone(&shared.replica), table }
    }

    /// Parks a member's message. To its sender that is the same as network delay.
    #[cold]
    pub(crate) fn park_frame(
        &self,
        turn: &mut Turn<'_>,
        sender: Sender,
        message: &Message<'_>,
        key: &Key,
        cold: ColdValue,
    ) -> Result<(), NotParked> {
        let mut body = Vec::new();
        message.encode(&mut body);
        self.may_park(&cold, body.len())?;
        let frame = ParkedFrame { from: turn.view.member(sender.member).id, late_by: sender.late_by, body };
        self.park(turn, key, cold, frame.into());
        Ok(())
    }

    /// Whether a waiter with a message of this length may be parked.
    pub(crate) fn may_park(&self, cold: &ColdValue, bytes: usize) -> Result<(), NotParked> {
        if self.replica.is_unreadable(cold) {
            Err(NotParked::Unreadable)
        } else if self.table.is_full() || (SHORT_BYTES_MAX < bytes && LONG_WAITERS_MAX <= self.table.len()) {
            Err(NotParked::Full)
        } else {
            Ok(())
        }
    }

    /// Parks a waiter that [`Self::may_park`] has admitted.
    pub(crate) fn park(&self, turn: &mut Turn<'_>, key: &Key, value: ColdValue, waiter: W) {
        let token = self.table.token();
        self.table.insert(token, turn.now + WAIT_MAX, Parked { at: turn.now, waiter });
        turn.outbox.read_cold(ColdRead { waiter: Some(token), key: *key, value });
    }

    /// Removes a waiter.
    pub(crate) fn unpark(&self, token: Token) -> Option<Parked<W>> {
        self.table.update(token, |_| (Disposition::Remove, ()))?.1
    }

    /// Removes a waiter that has timed out.
    pub(crate) fn take_overdue(&self, now: Instant) -> Option<W> {
        Some(self.unpark(self.table.due(now)?)?.waiter)
    }

    pub(crate) fn count(&self, is_wanted: impl Fn(&W) -> bool) -> usize {
        self.table.count(|parked| is_wanted(&parked.waiter))
    }
}
