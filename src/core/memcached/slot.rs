//! One command in a connection's pipeline.

use super::Style;
use super::merge::Merged;
use super::order::Access;
use crate::requests::op::OwnedOp;
use crate::time::{Duration, Instant};
use violet_client::wire::item::Verb;
use violet_client::{MessageId, Status};

/// How much of its timeout a command has used.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    /// Counts the connection's commands.
    pub(super) command: u64,
    pub(super) delay: Duration,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) style: Style,
    pub(super) echo: Box<[u8]>,
    pub(super) state: State,
}

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) id: MessageId,
    pub(super) sequence: u64,
    pub(super) request: Request,
    /// The later commands that the request includes.
    pub(super) merged: Vec<Merged>,
    /// That of its command before `started`.
    pub(super) budget: Budget,
    pub(super) tries: u32,
    pub(super) retry_at: Instant,
    /// `None` while it waits for room.
    pub(super) started: Option<Instant>,
    /// The expected length of a large reply, or 0. It counts as held from `started` on.
    pub(super) large_bytes: usize,
    /// What a timeout is reported as.
    pub(super) refusal: Status,
}

#[derive(Debug)]
pub(super) enum State {
    Waiting(Waiting),
    /// An earlier slot's request includes it.
    Merged,
    /// It has its status and encoded reply, and waits for earlier commands.
    Done {
        status: Status,
        reply: Box<[u8]>,
    },
}

/// What a command asks of the cluster.
#[derive(Debug)]
pub(super) enum Request {
    Item { access: Access, op: Box<OwnedOp> },
    Flush,
}

impl Slot {
    pub(super) fn waiting(&self) -> Option<&Waiting> {
        match &self.state {
            State::Waiting(waiting) => Some(waiting),
            State::Merged | State::Done { .. } => None,
        }
    }

    pub(super) fn waiting_mut(&mut self) -> Option<&mut Waiting> {
        match &mut self.state {
            State::Waiting(waiting) => Some(waiting),
            State::Merged | State::Done { .. } => None,
        }
    }

    /// Its memory, including that of an expected large reply.
    pub(super) fn held_bytes(&self) -> usize {
        let state_bytes = match &self.state {
            State::Merged => size_of::<Merged>(),
            State::Done { reply, .. } => reply.len(),
            State::Waiting(waiting) => {
                waiting.request.op().map_or(0, OwnedOp::held_bytes)
                    + waiting.started.map_or(0, |_| waiting.large_bytes)
            }
        };
        size_of::<Self>() + self.echo.len() + state_bytes
    }
}

impl Request {
    pub(super) fn verb(&self) -> Verb {
        match self {
            Self::Item { access, .. } => access.verb,
            Self::Flush => Verb::Remove,
        }
    }

    pub(super) fn op(&self) -> Option<&OwnedOp> {
        match self {
            Self::Item { op, .. } => Some(op),
            Self::Flush => None,
        }
    }
}
