//! CURP witnesses (Park and Ousterhout, NSDI 2019): writes received from a front end, kept in case their coordinator
//! fails to replicate them.
//!
//! Such a write may already be acknowledged. Invariant: this node serves no read of the key while the coordinator's
//! message is in flight. [`crate::requests::available::front_end::fast_path`] resolves witnessed writes.

use ahash::RandomState;
use smallvec::SmallVec;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use violet_base::ids::{Form, Generation, MemberId, RequestKey, Version};
use violet_base::peer::{PartitionSet, Write};
use violet_base::sorted::CompactSort;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_store::storage::Budget;
use violet_wire::{Key, Value};

/// The memory overhead of a witnessed write, excluding its value.
const RECORD_BYTES: usize = 256;
/// A node witnesses writes only while this fraction (1/n) of its memory is free, because it must store them later.
const FREE_SHARE: usize = 16;
/// The minimum interval between rescans for writes whose coordinator is late.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A write, and the coordinator that is to send it.
#[derive(Clone, Debug)]
pub struct Witnessed {
    key: Key,
    /// The write's version, which is the same on all replicas.
    pub version: Version,
    /// The client's request.
    pub request: RequestKey,
    value: Box<[u8]>,
    client_version: i32,
    form: Form,
    /// The coordinator's ID and process generation.
    pub coordinator: (MemberId, Generation),
    /// By this time the request has reached its coordinator, or will be rejected there as too old.
    pub arrives_by: Instant,
    /// The replicas that have been asked for a later write, and have answered.
    pub answered_by: Vec<MemberId>,
    /// When [`Witnesses::take_due`] next returns this write.
    due: Instant,
}

impl Witnessed {
    /// A write that its coordinator should have sent by `due`; removals and sets of siblings are not witnessed.
    #[must_use]
    pub fn new(
        write: &Write<'_>,
        coordinator: (MemberId, Generation),
        due: Instant,
        arrives_by: Instant,
    ) -> Option<Self> {
        let Write { key, version, value, form: form @ (Form::Plain | Form::Item), request } = *write else {
            return None;
        };
        let value = value?;
        let client_version = value.version;
        let value = value.bytes.into();
        Some(Self {
            key,
            version,
            request,
            value,
            client_version,
            form,
            coordinator,
            arrives_by,
            answered_by: Vec::new(),
            due,
        })
    }

    /// The write in the form that members send to each other.
    #[must_use]
    pub fn write(&self) -> Write<'_> {
        let value = Some(Value { bytes: &self.value, version: self.client_version });
        Write { key: self.key, version: self.version, value, form: self.form, request: self.request }
    }

    fn bytes(&self) -> usize {
        self.value.len() + RECORD_BYTES
    }
}

/// All writes that this node is a witness of.
#[derive(Debug)]
pub struct Witnesses {
    budget: Arc<Budget>,
    len: AtomicUsize,
    look_at: AtomicU64,
    /// Until when a request is declined, indexed by its hash. A collision only costs a write its fast path.
    declined_until: Box<[AtomicU64; 1_024]>,
    by_key: Mutex<HashMap<Key, SmallVec<[Witnessed; 1]>, RandomState>>,
}

impl Witnesses {
    /// An empty table that takes its memory from `budget`.
    #[must_use]
    pub fn new(budget: Arc<Budget>, seed: u64) -> Self {
        let by_key = Mutex::new(HashMap::with_hasher(RandomState::with_seeds(seed, 10, 11, 12)));
        Self {
            budget,
            len: AtomicUsize::new(0),
            look_at: AtomicU64::new(u64::MAX),
            declined_until: Box::new([const { AtomicU64::new(0) }; _]),
            by_key,
        }
    }

    /// The number of witnessed writes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Whether no write is witnessed, which always holds if no member is far away.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a write of this key is still to come from its coordinator.
    #[must_use]
    #[inline]
    pub fn awaits(&self, key: &Key) -> bool {
        !self.is_empty() && self.by_key.lock().contains_key(key)
    }

    /// The partitions that have a witnessed write.
    pub fn partitions(&self, partition_of: impl Fn(&Key) -> u16) -> PartitionSet {
        self.by_key.lock().keys().map(partition_of).collect()
    }

    /// The keys that have a witnessed write, ordered by the version of each key's first one.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        let mut all: Vec<_> =
            self.by_key.lock().iter().map(|(key, of_key)| (of_key[0].version, *key)).collect();
        all.compact_sort_by_key(|(version, _)| *version);
        all.into_iter().map(|(_, key)| key).collect()
    }

    /// Stores a witnessed write. Returns `false` if memory is short, the request was declined, or it is already stored
    /// under another version. A stored write is never replaced.
    pub fn keep(&self, now: Instant, witnessed: Witnessed) -> bool {
        let mut by_key = self.by_key.lock();
        if self.is_declined(now, witnessed.request) {
            return false;
        }
        let of_key = by_key.get(&witnessed.key);
        let known = of_key.and_then(|of_key| of_key.iter().find(|one| one.request == witnessed.request));
        if let Some(known) = known {
            return known.version == witnessed.version;
        }
        if !self.budget.take(witnessed.bytes(), self.budget.limit_bytes() / FREE_SHARE) {
            return false;
        }
        self.look_at.fetch_min(witnessed.due.as_nanos(), Ordering::Relaxed);
        by_key.entry(witnessed.key).or_default().push(witnessed);
        self.len.fetch_add(1, Ordering::Release);
        true
    }

    /// Adds a member to [`Witnessed::answered_by`] of the request with this short key, and returns that write.
    pub fn note_answer(&self, key: &Key, request: u64, member: MemberId) -> Option<Witnessed> {
        let mut by_key = self.by_key.lock();
        let witnessed = by_key.get_mut(key)?.iter_mut().find(|one| one.request.short() == request)?;
        if !witnessed.answered_by.contains(&member) {
            witnessed.answered_by.push(member);
        }
        Some(witnessed.clone())
    }

    /// Refuses to witness a request before `until`, so that no delayed copy is accepted of a request that may be refused.
    pub fn decline(&self, request: RequestKey, until: Instant) {
        let _lock = self.by_key.lock();
        self.declined_until(request).store(until.as_nanos(), Ordering::Relaxed);
    }

    /// See [`Self::decline`].
    #[must_use]
    pub fn is_declined(&self, now: Instant, request: RequestKey) -> bool {
        now.as_nanos() < self.declined_until(request).load(Ordering::Relaxed)
    }

    fn declined_until(&self, request: RequestKey) -> &AtomicU64 {
        &self.declined_until[request.short() as usize % self.declined_until.len()]
    }

    /// The witnessed writes of a key, the oldest first.
    #[must_use]
    pub fn of_key(&self, key: &Key) -> Vec<Witnessed> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut all = self.by_key.lock().get(key).map(|of_key| of_key.to_vec()).unwrap_or_default();
        all.compact_sort_by_key(|witnessed| witnessed.version);
        all
    }

    /// The write of this request, for callers that do not know its key.
    #[must_use]
    pub fn of_request(&self, request: impl Fn(RequestKey) -> bool) -> Option<Witnessed> {
        if self.is_empty() {
            return None;
        }
        let by_key = self.by_key.lock();
        by_key.values().flatten().find(|witnessed| request(witnessed.request)).cloned()
    }

    /// Forgets a witnessed write that has been stored or never will be. Store it first, or a read in between would find
    /// the old value.
    pub fn release(&self, key: &Key, request: RequestKey) {
        if self.is_empty() {
            return;
        }
        let mut by_key = self.by_key.lock();
        let Some(of_key) = by_key.get_mut(key) else { return };
        of_key.retain(|witnessed| {
            let is_over = witnessed.request == request;
            if is_over {
                self.budget.give(witnessed.bytes());
                self.len.fetch_sub(1, Ordering::Release);
            }
            !is_over
        });
        if of_key.is_empty() {
            by_key.remove(key);
        }
        // `len` changes only under the lock.
        debug_assert_eq!(by_key.is_empty(), self.is_empty(), "reads skip the table only while it is empty");
    }

    /// When to call [`Self::take_due`] next.
    #[must_use]
    pub fn due_at(&self) -> Instant {
        Instant::from_nanos(self.look_at.load(Ordering::Relaxed))
    }

    /// The writes whose coordinator is late, the oldest first. Each is due again after `patience` for its coordinator.
    pub fn take_due(&self, now: Instant, patience: impl Fn(MemberId) -> Duration) -> Vec<Witnessed> {
        if now < self.due_at() {
            return Vec::new();
        }
        let mut by_key = self.by_key.lock();
        let mut due = Vec::new();
        debug_assert!(
            by_key.values().all(|of_key| !of_key.is_empty()),
            "a key without a witnessed write blocks no read"
        );
        debug_assert_eq!(
            by_key.values().flatten().count(),
            self.len(),
            "each witnessed write is counted once"
        );
        let mut earliest = Instant::FAR;
        for witnessed in by_key.values_mut().flatten() {
            if witnessed.due <= now {
                witnessed.due = now + patience(witnessed.coordinator.0);
                due.push(witnessed.clone());
            }
            earliest = earliest.min(witnessed.due);
        }
        let look_at = if earliest == Instant::FAR { earliest } else { earliest.max(now + LOOK_EVERY) };
        self.look_at.store(look_at.as_nanos(), Ordering::Relaxed);
        due.compact_sort_by_key(|witnessed| witnessed.version);
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_witnessed_writes_are_refused() {
        let witnesses = Witnesses::new(Arc::new(Budget::new(FREE_SHARE * RECORD_BYTES)), 1);
        let (key, value) = (Key::parse(b"k").unwrap(), Some(Value::default()));
        let keep = |number: usize| {
            let request = RequestKey(number as u128);
            let write = Write { key, version: Version::default(), value, form: Form::Plain, request };
            witnesses.keep(
                Instant::ZERO,
                Witnessed::new(&write, (MemberId(1), 1), Instant::FAR, Instant::FAR).unwrap(),
            )
        };
        assert!((1..FREE_SHARE).all(keep) && !keep(FREE_SHARE));
        assert_eq!(witnesses.len(), FREE_SHARE - 1);
        witnesses.release(&key, RequestKey(1));
        assert!(keep(FREE_SHARE));
    }
}
