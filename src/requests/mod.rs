//! The request path: the three roles that every node plays, each a type of its own.
//!
//! | role | what comes to it | what it does |
//! |---|---|---|
//! | [`FrontEnd`] | datagrams of clients | answers reads, passes writes on to their coordinator |
//! | [`Coordinator`] | writes of the keys that this node leads | orders them, has them replicated, answers the client |
//! | [`Holder`] | writes and questions of the other two, from any member | keeps the data, and says what it has |
//!
//! Calls go down this table, never up: front end, coordinator, holder, and [`Shared`] below them. All have the same
//! shape: `on_…` takes a message of a client or member, `on_…_timeout` a deadline that has come, and each ends at once.
//! What must wait for another member sits in a [`pending`] table with a deadline, listed in [`Roles::tick`]. Every
//! request is settled in the loss ledger exactly once: answered, passed on, or dropped under one reason.

mod commit;
pub mod coordinator;
pub mod front_end;
pub mod holder;
pub mod shared;

pub use coordinator::Coordinator;
pub use front_end::{FrontEnd, NodeRequest};
pub use holder::Holder;
pub use shared::{Client, Parts, Settings, Shared};

use crate::cluster::Turn;
use crate::time::Instant;
use shared::Arrival;
use smallvec::SmallVec;
use std::sync::Arc;

/// As many as answer for a key, which is seldom more than four: then they need no memory of their own.
type InlineVec<T> = SmallVec<[T; 4]>;

/// The roles of one node; all workers share them.
#[derive(Debug)]
pub struct Roles {
    /// What they have in common.
    pub shared: Arc<Shared>,
    /// See [`Holder`].
    pub holder: Arc<Holder>,
    /// See [`Coordinator`].
    pub coordinator: Arc<Coordinator>,
    /// See [`FrontEnd`].
    pub front_end: FrontEnd,
}

impl Roles {
    /// The roles of a node that starts.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        let (pid, pending_max, seed) = (parts.pid, parts.pending_max, parts.seed);
        let shared = Arc::new(Shared::new(parts));
        let holder = Arc::new(Holder::new(Arc::clone(&shared)));
        let coordinator = Coordinator::new(Arc::clone(&shared), Arc::clone(&holder), pending_max, seed);
        let coordinator = Arc::new(coordinator);
        let front_end = FrontEnd::new(Arc::clone(&coordinator), pid, pending_max, seed);
        Self { shared, holder, coordinator, front_end }
    }

    /// Works off the deadlines that have come, a bounded number of them.
    pub fn tick(&self, turn: &mut Turn<'_>) {
        self.holder.flush_read_acks(turn);
        self.coordinator.tick(turn);
        self.front_end.tick(turn);
        self.holder.look_after_witnessed(turn);
        self.front_end.serve_due(turn);
    }

    /// The earliest deadline.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let ahead = self.front_end.next_deadline().min(self.coordinator.next_deadline());
        ahead.min(self.holder.next_deadline())
    }

    /// This node was away: reads and questions that were open then are given up. Writes go on; their
    /// versions are old and lose against newer ones.
    pub fn abandon(&self, turn: &mut Turn<'_>) {
        self.front_end.abandon(turn);
        self.coordinator.abandon(turn);
    }

    /// Operations in progress: writes, those that this node is a witness of included, and reads.
    #[must_use]
    pub fn in_progress(&self) -> (usize, usize) {
        let witnessed = self.shared.replica.witnesses.len();
        (self.coordinator.in_progress() + witnessed, self.front_end.in_progress())
    }

    /// Requests that entered and wait for other members: the ledger's remainder, counted by itself.
    #[must_use]
    pub fn unanswered(&self) -> usize {
        self.coordinator.unanswered() + self.front_end.in_progress()
    }
}
