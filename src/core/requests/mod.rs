//! The request path: Dynamo-style request coordination, split into three roles that every node has.
//!
//! | Role | Input | Job |
//! |---|---|---|
//! | [`FrontEnd`] | client datagrams | runs reads, forwards writes to their coordinator |
//! | [`Coordinator`] | writes of the keys that this node leads | orders, replicates and acknowledges them |
//! | [`Holder`] | messages from the other two roles, on any member | stores and serves the data |
//!
//! With `consistency=strict`, the front end hands all requests for keys to [`strict`] instead.
//!
//! Calls go only down this table, and to [`Shared`]. `on_…` handles a message and `on_…_timeout` a deadline. Neither
//! blocks: an operation that needs another member waits in a [`shared::pending`] table, driven by [`Roles::tick`].
//!
//! Invariant: the loss ledger counts each request exactly once, as answered, forwarded, or dropped for one reason.

pub mod access;
pub mod available;
pub mod shared;
pub mod strict;

pub use available::coordinator::Coordinator;
pub use available::front_end::{FrontEnd, NodeRequest};
pub use available::holder::Holder;
pub use shared::{Client, Parts, Settings, Shared};

use crate::cluster::Turn;
use crate::time::Instant;
use shared::Arrival;
use smallvec::SmallVec;
use std::sync::Arc;
use strict::Strict;

/// One item per holder of a key. There are rarely more than four, so it rarely allocates.
type InlineVec<T> = SmallVec<[T; 4]>;
/// One item per request of a batch, on the stack.
type PerRequest<T> = SmallVec<[T; violet_client::wire::batch::REQUESTS_MAX]>;

/// The roles of one node; all workers share them.
#[derive(Debug)]
pub struct Roles {
    /// State common to all roles.
    pub shared: Arc<Shared>,
    /// See [`Holder`].
    pub holder: Arc<Holder>,
    /// See [`Coordinator`].
    pub coordinator: Arc<Coordinator>,
    /// See [`FrontEnd`].
    pub front_end: FrontEnd,
    /// With `consistency=strict` it takes all requests for keys from the front end.
    pub strict: Option<Arc<Strict>>,
}

impl Roles {
    /// Creates the roles of a starting node.
    #[must_use]
    pub fn new(parts: Parts, strict: impl FnOnce(Arc<Shared>) -> Option<Strict>) -> Self {
        let (pid, pending_max, seed) = (parts.pid, parts.pending_max, parts.seed);
        let shared = Arc::new(Shared::new(parts));
        let holder = Arc::new(Holder::new(Arc::clone(&shared)));
        let coordinator = Coordinator::new(Arc::clone(&shared), Arc::clone(&holder), pending_max, seed);
        let coordinator = Arc::new(coordinator);
        let strict = strict(Arc::clone(&shared)).map(Arc::new);
        let front_end = FrontEnd::new(Arc::clone(&coordinator), strict.clone(), pid, pending_max, seed);
        Self { shared, holder, coordinator, front_end, strict }
    }

    /// Handles a bounded number of expired deadlines.
    pub fn tick(&self, turn: &mut Turn<'_>) {
        self.holder.flush_read_acks(turn);
        self.coordinator.tick(turn);
        self.front_end.tick(turn);
        self.holder.check_overdue_witnessed(turn);
        self.front_end.serve_due(turn);
        if let Some(strict) = &self.strict {
            strict.tick(turn);
        }
    }

    /// The earliest deadline.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let ahead = self.front_end.next_deadline().min(self.coordinator.next_deadline());
        let ahead = ahead.min(self.holder.next_deadline());
        self.strict.as_ref().map_or(ahead, |strict| ahead.min(strict.next_deadline()))
    }

    /// Drops the reads and completion checks that began before this node was fenced. Writes continue: their old
    /// versions lose against newer ones.
    pub fn abandon(&self, turn: &mut Turn<'_>) {
        self.front_end.abandon(turn);
        self.coordinator.abandon(turn);
    }

    /// The number of writes (including witnessed ones) and reads in progress.
    #[must_use]
    pub fn in_progress(&self) -> (usize, usize) {
        let witnessed = self.shared.replica.witnesses.len();
        (self.coordinator.in_progress() + witnessed, self.front_end.in_progress())
    }

    /// Requests that wait for other members. Counted from the tables, so that the ledger can be checked against it.
    #[must_use]
    pub fn unanswered(&self) -> usize {
        let held = self.strict.as_ref().map_or(0, |strict| strict.unanswered());
        self.coordinator.unanswered() + self.front_end.in_progress() + held
    }
}
