//! Client sessions (RIFL, section 4.2): frees completion records as soon as their client has acknowledged them.
//!
//! Each node learns a session's progress from the [IDs](SessionId) of the writes that it sees. A session that does not
//! fit is not tracked, and its records expire like any others.
//!
//! Invariant: a session outlives the reply window of every record that it has freed, and rejects those requests.

use super::OVERDRAFT_BYTES;
use ahash::RandomState;
use crossbeam_utils::CachePadded;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use std::collections::VecDeque;
use std::sync::Arc;
use violet_base::sync::{MappedMutexGuard, Mutex, MutexGuard};
use violet_base::time::Instant;
use violet_store::storage::Budget;
use violet_wire::session::SessionId;

const SHARDS: usize = 16;
/// The memory charged for a session: one map entry at the lowest load factor.
pub(super) const SESSION_BYTES: usize = 128;
const TRACKED_MIN: usize = 2;

#[derive(Debug)]
pub(super) struct Sessions {
    shards: Vec<CachePadded<Mutex<HashMap<u64, Session, RandomState>>>>,
    own_budget: Budget,
    node_budget: Arc<Budget>,
}

#[derive(Debug, Default)]
pub(super) struct Session {
    first_incomplete: u32,
    used_at: Instant,
    /// The completion records that this session will free, in order of arrival.
    tracked: VecDeque<Tracked>,
}

/// The location of a record that the session will free.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tracked {
    pub(super) sequence: u32,
    pub(super) shard: u32,
    pub(super) hash: u64,
}

impl Sessions {
    pub(super) fn new(bytes_max: usize, node_budget: Arc<Budget>, seed: u64) -> Self {
        let shard = |_| Mutex::new(HashMap::with_hasher(RandomState::with_seeds(seed, 4, 5, 6))).into();
        Self { shards: (0..SHARDS).map(shard).collect(), own_budget: Budget::new(bytes_max), node_budget }
    }

    fn shard(&self, id: SessionId) -> MutexGuard<'_, HashMap<u64, Session, RandomState>> {
        self.shards[id.session as usize % SHARDS].lock()
    }

    pub(super) fn has_retired(&self, id: SessionId) -> bool {
        self.shard(id).get(&id.session).is_some_and(|session| session.has_retired(id))
    }

    /// Locks a session and renews it. A new one is created if there is memory.
    #[inline(always)]
    pub(super) fn open(&self, now: Instant, id: SessionId) -> Option<MappedMutexGuard<'_, Session>> {
        let session = MutexGuard::try_map(self.shard(id), |shard| match shard.entry(id.session) {
            Entry::Occupied(entry) => Some(entry.into_mut()),
            Entry::Vacant(entry) => self.take(SESSION_BYTES).then(|| entry.insert(Session::default())),
        });
        let mut session = session.ok()?;
        session.used_at = session.used_at.max(now);
        Some(session)
    }

    /// Makes room for one more [`Session::track`].
    #[inline(always)]
    pub(super) fn reserve(&self, session: &mut Session) -> bool {
        let tracked = &mut session.tracked;
        let more = tracked.capacity().max(TRACKED_MIN);
        if tracked.len() == tracked.capacity() && self.take(more * size_of::<Tracked>()) {
            tracked.reserve_exact(more);
        }
        tracked.len() < tracked.capacity()
    }

    /// In every `step`-th shard, drops idle sessions and shrinks those that once had a much larger window.
    pub(super) fn expire(&self, idle_since: Instant, first: usize, step: usize) {
        for shard in self.shards.iter().skip(first).step_by(step) {
            let mut shard = shard.lock();
            shard.retain(|_, session| {
                let (bytes, is_kept) = (session.bytes(), idle_since <= session.used_at);
                session.tracked.shrink_to((4 * session.tracked.len()).max(session.tracked.capacity() / 2));
                let freed = bytes - if is_kept { session.bytes() } else { 0 };
                self.own_budget.give(freed);
                self.node_budget.give(freed);
                is_kept
            });
            shard.shrink_to_fit();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.own_budget.used_bytes()
    }

    fn take(&self, bytes: usize) -> bool {
        if !self.own_budget.take(bytes, 0) {
            return false;
        }
        let fits = self.node_budget.overdraw(bytes, OVERDRAFT_BYTES / 2);
        if !fits {
            self.own_budget.give(bytes);
        }
        fits
    }
}

impl Session {
    pub(super) fn has_retired(&self, id: SessionId) -> bool {
        id.sequence < self.first_incomplete
    }

    /// Applies the acknowledgement in an ID. If `free` declines a record, the next call offers it again.
    #[inline(always)]
    pub(super) fn acknowledge(&mut self, id: SessionId, free: impl Fn(Tracked) -> bool) {
        self.first_incomplete = self.first_incomplete.max(id.first_incomplete());
        while self
            .tracked
            .front()
            .is_some_and(|oldest| oldest.sequence < self.first_incomplete && free(*oldest))
        {
            self.tracked.pop_front();
        }
    }

    pub(super) fn track(&mut self, record: Tracked) {
        debug_assert!(
            self.tracked.len() < self.tracked.capacity(),
            "a tracked record's memory is already reserved"
        );
        self.tracked.push_back(record);
    }

    fn bytes(&self) -> usize {
        SESSION_BYTES + self.tracked.capacity() * size_of::<Tracked>()
    }
}
