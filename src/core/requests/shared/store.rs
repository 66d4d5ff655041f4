//! Applies a client's change to the local copy: [`RequestContext::decide`] evaluates it, and [`RequestContext::store`]
//! versions and stores the result.
//!
//! Invariant: checking the current record, assigning the version, validating the turn and storing the write are one atomic
//! engine call. See "Stalled threads" in docs/internals/replication.md.

use super::RequestContext;
use super::evaluate::{Decision, ItemInputs, evaluate, needs_value};
use crate::cluster::Turn;
use crate::requests::op::{Change, Extension, is_conditional};
use std::sync::atomic::{Ordering, fence};
use violet_base::ids::{Form, RequestKey, Version};
use violet_base::peer::{Write, WriteOutcome};
use violet_base::time::Instant;
use violet_store::storage::{ColdValue, Meta};
use violet_wire::item::{Expiry, Verb};
use violet_wire::{Key, Value};

/// A change that this node orders.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Update<'a> {
    pub(crate) partition: u16,
    pub(crate) key: &'a Key,
    pub(crate) change: &'a Change<'a>,
    /// What the log records with the write, or 0.
    pub(crate) request: RequestKey,
    /// The compare-and-set token of a new item.
    pub(crate) token: u64,
}

/// A decision, and the record that it depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decided {
    pub(crate) decision: Decision,
    pub(crate) seen: Option<Meta>,
}

/// Which version a write gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Versioning {
    /// A new version, later than the record's and than any that this node has seen.
    Next,
    /// A version slightly in the past, for a cache refresh; see [`backdated`].
    Backdated,
    /// A version that the caller supplies, such as a front end's proposal.
    Given(Version),
}

/// The result of [`RequestContext::store`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stored {
    Applied,
    /// The check declined it.
    Declined,
    /// A concurrent wipeout has a later version.
    Wiped,
    NoSpace,
    /// The turn has expired, so the result of the check means nothing.
    Expired,
}

impl<'a> Update<'a> {
    /// The write of a plain PUT or of a deletion. It has no version yet.
    #[inline]
    pub(crate) fn plain_write(&self) -> Write<'a> {
        let (key, request) = (*self.key, self.request);
        Write { key, version: Version::default(), value: self.change.value(), form: Form::Plain, request }
    }

    /// The write of any decision that changes the key, given the `item` that its evaluation has encoded.
    #[inline]
    pub(crate) fn write(&self, decision: Decision, item: &'a [u8]) -> Write<'a> {
        let mut write = self.plain_write();
        if let (Change::Item(_), Decision::Store { client_version }) = (self.change, decision) {
            (write.value, write.form) = (Some(Value { bytes: item, version: client_version }), Form::Item);
        }
        write
    }
}

impl RequestContext {
    /// Reads as much of the record as a change needs, and evaluates it. A new item is appended to `out`.
    #[inline]
    pub(crate) fn decide(
        &self,
        now: Instant,
        update: &Update<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Decided, ColdValue> {
        let Update { partition, key, change, token, .. } = *update;
        let mut stored = Vec::new();
        let seen = match change {
            Change::Item(command) if !is_conditional(command) => None,
            Change::Item(command) if needs_value(command) => {
                self.replica.read_stored(partition, key, &mut stored)?
            }
            _ => self.replica.meta(partition, key),
        };
        let live = seen.as_ref().filter(|meta| !meta.removed && !self.replica.expiry.has_expired(meta));
        let mut inputs = ItemInputs {
            stored: &stored,
            token,
            bytes_max: self.settings.item_bytes_max,
            ..ItemInputs::default()
        };
        if let Change::Item(command) = change {
            inputs.expires_at = self.expiry_of(now, command.expiry);
            if command.verb == Verb::ExtendedCount
                && let Some((_, Extension { renewal: Some(renewal), .. })) = Extension::split(command)
            {
                inputs.renewed_until = self.expiry_of(now, renewal);
            }
        }
        Ok(Decided { decision: evaluate(change, live, &inputs, out), seen })
    }

    fn expiry_of(&self, now: Instant, expiry: Expiry) -> u64 {
        match expiry {
            Expiry::Never | Expiry::Keep => 0,
            Expiry::AfterMs(ms) => {
                self.clock.time_for_ttl(now).as_millis().saturating_add(ms).saturating_add(1)
            }
            Expiry::AtMs(ms) => ms.max(1),
        }
    }

    /// Whether a turn's time and view are too old to act on: its thread has stalled, the node was fenced, or there is a new view.
    /// Ask after choosing a version or reading a record, and under the lock of what is to change. An expired turn stays expired.
    #[inline(always)]
    pub(crate) fn has_expired(&self, turn: &Turn<'_>) -> bool {
        // A thread expires old turns before it advances the clock, so these loads must follow that of the clock.
        fence(Ordering::Acquire);
        (turn.now < self.states.turns_valid_from() || turn.view.is_superseded())
            && !inject!(self.replica, turns_never_expire)
    }

    /// Sets a write's version and stores it, unless `check` declines the current record or the turn `has_expired`. Both run under
    /// the key's lock, and again if memory had to be freed.
    #[inline(always)]
    pub(crate) fn store(
        &self,
        now: Instant,
        partition: u16,
        write: &mut Write<'_>,
        has_expired: impl Fn() -> bool,
        mut check: impl FnMut(Option<&Meta>) -> Option<Versioning>,
    ) -> Stored {
        let mut assigned = Err(Stored::Declined);
        let outcome = self.replica.apply_if(partition, write, |held| {
            let replaced = held.as_ref().map(|meta| meta.version);
            let version = check(held.as_ref()).map(|versioning| self.version(now, replaced, versioning));
            assigned = if has_expired() { Err(Stored::Expired) } else { version.ok_or(Stored::Declined) };
            assigned.ok()
        });
        write.version = match assigned {
            Ok(version) => version,
            Err(unstored) => return unstored,
        };
        match outcome {
            Some(WriteOutcome::Applied) => Stored::Applied,
            Some(WriteOutcome::NoSpace) => Stored::NoSpace,
            Some(WriteOutcome::BelowWipe(_)) | None => Stored::Wiped,
        }
    }

    /// The version of a write over the `replaced` one. Call it under the key's lock.
    #[inline]
    pub(crate) fn version(&self, now: Instant, replaced: Option<Version>, versioning: Versioning) -> Version {
        self.clock.observe(replaced.map_or(0, |version| version.time));
        match (versioning, replaced) {
            (Versioning::Given(version), _) => version,
            (Versioning::Backdated, Some(replaced)) => backdated(self.clock.next(now), replaced),
            (Versioning::Next | Versioning::Backdated, _) => self.clock.next(now),
        }
    }
}

/// The version for a refresh, which changes nothing. It lies in the past, so that a concurrent write wins even if a failover or
/// layout change has given that another coordinator.
fn backdated(next: Version, held: Version) -> Version {
    /// The limit on backdating, which covers a failover. An eighth of the record's age costs it little of its place in
    /// the eviction order.
    const NANOS_MAX: u64 = 2_000_000_000;
    Version { time: next.time - (next.time.saturating_sub(held.time) / 8).min(NANOS_MAX), ..next }
}
