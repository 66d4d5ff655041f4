//! The state machine of one write at its coordinator.
//!
//! Invariant: `Ack` only advances, so the coordinator commits a write at most once.

use super::leadership::Permit;
use crate::cluster::HOLDERS_MAX;
use crate::requests::op::Requester;
use crate::requests::shared::InlineVec;
use crate::requests::shared::commit::Copies;
use crate::requests::shared::targets::Target;
use violet_base::config::WriteRule;
use violet_base::ids::{Form, RequestKey, Version};
use violet_base::peer::Write;
use violet_base::time::Instant;
use violet_wire::{Key, Status};

/// The most members that one write may be sent to: the holders, and fallbacks for late ones.
pub(super) const TARGETS_MAX: usize = HOLDERS_MAX + 4;

/// A mutation that waits for replicas.
#[derive(Clone, Debug)]
pub(crate) struct WriteOp {
    /// When the front end received the request.
    pub(super) began: Instant,
    /// When this node executed it.
    pub(super) executed_at: Instant,
    pub(super) request: RequestKey,
    pub(super) client: Requester,
    pub(crate) key: Key,
    pub(super) partition: u16,
    pub(super) version: Version,
    pub(crate) kind: Kind,
    /// Whether the client asked for a removal, for traces. After a failed condition, `kind` no longer says.
    pub(super) asks_removal: bool,
    /// It only writes the stored record again, so a wipeout after that record erases it too.
    pub(super) is_refresh: bool,
    pub(crate) rule: WriteRule,
    pub(super) found: Found,
    pub(super) ack: Ack,
    pub(super) route: Route,
    /// When the open targets count as late. An earlier timeout only [resends](super::early_resend) the write.
    pub(super) late_at: Instant,
    /// How often it got a new version because a replica was wiped.
    pub(super) restarts: u8,
    /// The newer write of the key that delays retransmissions of this one.
    pub(super) waits_for: Option<Version>,
    /// The coordinator's previous record was a tombstone.
    pub(super) had_tombstone: bool,
    /// Delays a handover of the partition. A resumed write has none, because it is ordered already.
    pub(super) permit: Option<Permit>,
    /// The value of a success reply.
    pub(super) payload: Option<Box<[u8]>>,
    /// What a counter command has stored. Its replicas need the result even if it is overwritten.
    pub(super) counted: Option<Box<Counted>>,
    pub(crate) targets: InlineVec<Target>,
}

#[derive(Clone, Debug)]
pub(super) struct Counted {
    pub(super) item: Vec<u8>,
    pub(super) client_version: i32,
}

/// What the holders are asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    /// Store a tombstone.
    Remove,
    /// Store a tombstone for a key that has no value at the coordinator.
    RemoveAbsent,
    /// The coordinator has no record. Only holders that have a value store a tombstone.
    RemoveIfPresent,
    /// The coordinator has a tombstone that may still be in flight, so a value at another holder was already removed.
    RemoveAgain,
    /// Store the coordinator's record, against which an item command has failed with "no such key" (`Conflict`: with
    /// "conflict").
    Absent,
    Conflict,
}

/// Where the key had a value before the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// Not at the coordinator, and no other holder has answered.
    Unknown,
    Nowhere,
    Somewhere,
    /// At every other holder that has answered.
    Everywhere,
}

/// Whether the write has been acknowledged to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ack {
    Pending,
    /// The front end or the tail of the chain may have acknowledged it.
    Delegated,
    Sent,
}

/// How the write reaches the holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    FanOut,
    Chain,
    /// The client retried a chained write, so it may be unable to receive the tail's reply.
    FanOutAfterRetry,
}

impl Kind {
    /// The reply, given whether any holder had a value.
    #[inline]
    pub(super) fn status(self, existed: bool) -> Status {
        match self {
            Self::Put => Status::Success,
            Self::Conflict => violet_wire::item::CONFLICT,
            Self::Remove | Self::RemoveAbsent | Self::RemoveIfPresent if existed => Status::Success,
            Self::Remove | Self::RemoveAbsent | Self::RemoveIfPresent | Self::RemoveAgain | Self::Absent => {
                Status::NoSuchKey
            }
        }
    }

    /// Whether the holders are asked to remove the key.
    pub(super) fn removes(self) -> bool {
        self != Self::Put && !self.has_failed()
    }

    /// The kind of an item command that has failed with this status.
    pub(super) fn of_failure(status: Status) -> Self {
        if status == Status::NoSuchKey { Self::Absent } else { Self::Conflict }
    }

    /// Whether holders record the request with its write. A retry of a recorded request succeeds after a failover, so a
    /// mutation that found nothing leaves its record only when it is finished.
    #[inline]
    pub(super) fn carries_request(self) -> bool {
        !matches!(self, Self::RemoveAbsent | Self::RemoveAgain) && !self.has_failed()
    }

    /// Whether it is an item command that has changed nothing.
    pub(crate) fn has_failed(self) -> bool {
        matches!(self, Self::Absent | Self::Conflict)
    }

    /// Whether the status depends on what the other holders find.
    pub(crate) fn polls_holders(self) -> bool {
        matches!(self, Self::RemoveAbsent | Self::RemoveIfPresent)
    }
}

impl Found {
    pub(super) fn at_coordinator(existed: bool) -> Self {
        if existed { Self::Everywhere } else { Self::Unknown }
    }

    /// Adds the answer of another holder.
    pub(super) fn with(self, existed: bool) -> Self {
        match (self, existed) {
            (Self::Unknown | Self::Everywhere, true) => Self::Everywhere,
            (Self::Unknown | Self::Nowhere, false) => Self::Nowhere,
            (Self::Nowhere, true) | (Self::Everywhere, false) | (Self::Somewhere, _) => Self::Somewhere,
        }
    }
}

impl WriteOp {
    /// The reply if the write commits now.
    pub(crate) fn status(&self) -> Status {
        self.kind.status(self.existed())
    }

    /// The evidence for the commit point.
    #[inline]
    pub(super) fn copies(&self) -> Copies<'_> {
        Copies {
            key: &self.key,
            targets: &self.targets,
            rule: self.rule,
            status: self.status(),
            polls_holders: self.kind.polls_holders(),
        }
    }

    pub(super) fn existed(&self) -> bool {
        matches!(self.found, Found::Somewhere | Found::Everywhere)
    }

    /// Whether it replaces or removes a value, and so may use reserved memory.
    pub(super) fn replaces(&self) -> bool {
        self.existed() || self.kind != Kind::Put
    }

    /// Whether no answer is outstanding.
    pub(super) fn is_complete(&self) -> bool {
        !self.targets.iter().any(|target| target.state.is_open())
    }

    /// A bit for each open target.
    pub(super) fn open_mask(&self) -> u32 {
        const { assert!(TARGETS_MAX <= u32::BITS as usize) };
        let bit = |target: &Target| u32::from(target.state.is_open());
        self.targets.iter().enumerate().fold(0, |mask, (place, target)| mask | bit(target) << place)
    }

    /// The request that holders record with the write, or 0.
    pub(super) fn recorded_request(&self) -> RequestKey {
        if self.kind.carries_request() { self.request } else { RequestKey(0) }
    }

    /// A tombstone with this write's version.
    pub(super) fn tombstone(&self) -> Write<'static> {
        Write {
            key: self.key,
            version: self.version,
            value: None,
            form: Form::Plain,
            request: self.recorded_request(),
        }
    }
}
