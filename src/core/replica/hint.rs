//! Hinted handoff: writes stored for replicas that were unavailable (Dynamo, section 4.6).
//!
//! There is one hint per replica and key; the newest write wins. A window of them is in flight
//! once the replica is reachable. Their total size is bounded. Invariant: only an acknowledgement of its version or a
//! newer one completes a hint, and a hint is dropped (and counted) before it outlives the tombstones that could
//! supersede it.
//!
//! If there is no fallback replica, the coordinator keeps the hint. After delivery a fallback replica drops its record,
//! which would be stale at the next outage. A full replica refuses a hint, and the sender keeps the record. For 30 s
//! after a restart, a fallback replica counts its records as hints, so their target stays fenced until it has them.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use violet_base::ids::{Form, MemberId, RequestKey, Version};
use violet_base::peer::Write;
use violet_base::sorted::VecMap;
use violet_base::sync::Mutex;
use violet_base::time::Instant;
use violet_store::storage::siblings::{self, Joined};
use violet_store::storage::{Budget, Record};
use violet_wire::bulk::item::Item;
use violet_wire::{Key, Value};

/// The memory overhead of a hint, excluding its value.
const HINT_BYTES: usize = 192;

/// A write stored for an unavailable replica.
#[derive(Clone, Debug)]
pub struct Hint {
    version: Version,
    request: RequestKey,
    /// The value and its client-supplied version; `None` for a delete.
    value: Option<(Bytes, i32)>,
    form: Form,
    /// When the hint was first sent, and when its retransmission is due.
    sent: Option<(Instant, Instant)>,
}

impl Hint {
    /// The write to deliver.
    #[must_use]
    pub fn write(&self, key: Key) -> Write<'_> {
        let value = self.value.as_ref().map(|(bytes, version)| Value { bytes, version: *version });
        Write { key, version: self.version, value, form: self.form, request: self.request }
    }

    fn of(write: &Write<'_>) -> Self {
        Self {
            version: write.version,
            request: write.request,
            value: write.value.map(|value| (Bytes::copy_from_slice(value.bytes), value.version)),
            form: write.form,
            sent: None,
        }
    }

    /// Merges a newly arrived write into this hint; `None` if the hint already includes or supersedes it.
    fn joined(&self, write: &Write<'_>) -> Option<Self> {
        if !self.form.is_siblings() && !write.form.is_siblings() {
            return (self.version < write.version).then(|| Self::of(write));
        }
        let mine = self.write(write.key);
        let mine = Record { version: mine.version, value: mine.value, form: mine.form, ..Record::default() };
        let theirs =
            Record { version: write.version, value: write.value, form: write.form, ..Record::default() };
        match siblings::join(&mine, &theirs) {
            Joined::Old => None,
            Joined::New => Some(Self::of(write)),
            Joined::Both { version, siblings } => {
                let mut set = Vec::new();
                siblings.encode(&mut set);
                let value = Some((set.into(), 0));
                Some(Self { version, value, form: Form::Set, ..Self::of(&Write { value: None, ..*write }) })
            }
        }
    }

    fn cost_bytes(&self) -> usize {
        HINT_BYTES + self.value.as_ref().map_or(0, |(bytes, _)| bytes.len())
    }
}

/// All hints of a node.
#[derive(Debug)]
pub struct Hints {
    budget: Arc<Budget>,
    bytes_max: usize,
    /// A leaf lock.
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    by_replica: VecMap<MemberId, Queue>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Queue {
    hints: BTreeMap<Key, Hint>,
    /// Where the search for unsent hints goes on.
    cursor: Option<Key>,
    /// The last key that [`Hints::next_versions`] returned.
    listed: Option<Key>,
    /// The retransmission timers of the sent hints. A timer whose hint was swept stays until it is due.
    timers: BTreeSet<(Instant, Key)>,
}

/// What becomes of a hint that is due.
#[derive(Clone, Copy, Debug)]
pub enum Delivery {
    /// Send the hint now, and retry at this time.
    Send(Instant),
    /// The last transmission is still in flight. Check again at this time.
    InFlight(Instant),
    /// There is no room to send the hint, so it stays due.
    NoRoom,
}

impl Hints {
    /// An empty store that takes at most `bytes_max` from `budget`.
    #[must_use]
    pub fn new(budget: Arc<Budget>, bytes_max: usize) -> Self {
        Self { budget, bytes_max, kept: Mutex::default() }
    }

    /// Keeps a write for an absent member, unless a newer one for that key is kept already; sets are
    /// merged. `false` when there is no room.
    #[must_use]
    pub fn keep(&self, replica: MemberId, write: &Write<'_>) -> bool {
        let mut kept = self.kept.lock();
        let old = kept.by_replica.get(&replica).and_then(|queue| queue.hints.get(&write.key));
        let hint = match old {
            Some(old) => old.joined(write),
            None => Some(Hint::of(write)),
        };
        let Some(hint) = hint else { return true };
        let freed = old.map_or(0, Hint::cost_bytes);
        let cost = hint.cost_bytes();
        if self.bytes_max < kept.bytes - freed + cost || (freed < cost && !self.budget.take(cost - freed, 0))
        {
            return false;
        }
        self.budget.give(freed.saturating_sub(cost));
        kept.bytes = kept.bytes - freed + cost;
        debug_assert!(kept.bytes <= self.bytes_max, "the size of all hints is bounded");
        let Queue { hints, timers, .. } = kept.by_replica.entry(replica).or_default();
        if let Some((_, due)) = hints.insert(write.key, hint).and_then(|old| old.sent) {
            timers.remove(&(due, write.key));
        }
        true
    }

    /// How many hints are kept for a member.
    #[must_use]
    pub fn count_for(&self, replica: MemberId) -> usize {
        self.kept.lock().by_replica.get(&replica).map_or(0, |queue| queue.hints.len())
    }

    /// How many hints are on their way to a member, and about how many wait behind them.
    #[must_use]
    pub fn progress(&self, replica: MemberId) -> (usize, usize) {
        let counts = |it: &Queue| (it.timers.len(), it.hints.len().saturating_sub(it.timers.len()));
        self.kept.lock().by_replica.get(&replica).map(counts).unwrap_or_default()
    }

    /// The keys and versions of up to `count` hints for a member. Each call continues where the last one ended, and wraps around.
    pub fn next_versions(&self, replica: MemberId, count: usize) -> Vec<(Key, Version)> {
        let mut kept = self.kept.lock();
        let Some(Queue { hints, listed, .. }) = kept.by_replica.get_mut(&replica) else { return Vec::new() };
        let rest = hints.range((listed.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let page: Vec<_> = rest
            .chain(&*hints)
            .take(count.min(hints.len()))
            .map(|(key, hint)| (*key, hint.version))
            .collect();
        *listed = page.last().map(|(key, _)| *key);
        page
    }

    /// The number of hints and their bytes, over all members.
    #[must_use]
    pub fn usage(&self) -> (usize, usize) {
        let kept = self.kept.lock();
        (kept.by_replica.values().map(|queue| queue.hints.len()).sum(), kept.bytes)
    }

    /// The members that hints are kept for.
    #[must_use]
    pub fn replicas(&self) -> Vec<MemberId> {
        self.kept.lock().by_replica.keys().copied().collect()
    }

    /// The hints to send to a member now. `plan` sees all overdue ones with the time at which they were first sent, and then
    /// new ones until one has no room.
    pub fn take_due(
        &self,
        replica: MemberId,
        now: Instant,
        mut plan: impl FnMut(&Write<'_>, Option<Instant>) -> Delivery,
    ) -> Vec<(Key, Hint)> {
        let (mut kept, mut due) = (self.kept.lock(), Vec::new());
        let Some(Queue { hints, cursor, timers, .. }) = kept.by_replica.get_mut(&replica) else { return due };
        let mut offer = |key: Key, hint: &mut Hint| {
            let first_sent_at = hint.sent.map(|(first, _)| first);
            let delivery = plan(&hint.write(key), first_sent_at);
            let (Delivery::Send(at) | Delivery::InFlight(at)) = delivery else { return None };
            hint.sent = Some((first_sent_at.unwrap_or(now), at));
            due.extend(matches!(delivery, Delivery::Send(_)).then(|| (key, hint.clone())));
            Some(at)
        };
        for (at, key) in timers.iter().take_while(|(at, _)| *at <= now).copied().collect::<Vec<_>>() {
            timers.remove(&(at, key));
            if let Some(hint) = hints.get_mut(&key).filter(|hint| hint.sent.is_some_and(|(_, due)| due == at))
            {
                timers.insert((offer(key, hint).unwrap_or(at), key));
            }
        }
        let start = cursor.take().map_or(Bound::Unbounded, Bound::Included);
        for (key, hint) in hints.range_mut((start, Bound::Unbounded)).filter(|(_, hint)| hint.sent.is_none())
        {
            let Some(at) = offer(*key, hint) else {
                *cursor = Some(*key);
                break;
            };
            timers.insert((at, *key));
        }
        debug_assert!(
            due.iter().all(|(key, _)| hints[key].sent.is_some_and(|(_, at)| timers.contains(&(at, *key)))),
            "a hint that is sent gets a retransmission timer"
        );
        due
    }

    /// Whether a write may be sent as soon as it was kept, with this limit in flight. If so, it is due again at `due`.
    pub fn try_send(
        &self,
        replica: MemberId,
        write: &Write<'_>,
        (now, due): (Instant, Instant),
        in_flight_max: usize,
    ) -> bool {
        let mut kept = self.kept.lock();
        let Some(Queue { hints, timers, .. }) = kept.by_replica.get_mut(&replica) else { return true };
        let has_room = timers.len() < in_flight_max;
        if let Some(hint) = hints
            .get_mut(&write.key)
            .filter(|hint| has_room && hint.version == write.version && !hint.form.is_siblings())
        {
            hint.sent = Some((now, due));
            timers.insert((due, write.key));
        }
        has_room
    }

    /// Handles a replica's acknowledgement of `version`: drops the key's hint unless it is newer. Returns whether it did.
    pub fn on_stored(&self, replica: MemberId, key: &Key, version: Version) -> bool {
        let mut kept = self.kept.lock();
        let Some(Queue { hints, timers, .. }) = kept.by_replica.get_mut(&replica) else {
            return false;
        };
        if hints.get(key).is_none_or(|hint| version < hint.version) {
            return false;
        }
        let (cost, sent) = hints.remove(key).map_or((0, None), |hint| (hint.cost_bytes(), hint.sent));
        if let Some((_, due)) = sent {
            debug_assert!(
                timers.contains(&(due, *key)),
                "a sent hint keeps its timer until it is acknowledged"
            );
            timers.remove(&(due, *key));
        }
        if hints.is_empty() {
            kept.by_replica.remove(&replica);
        }
        kept.bytes -= cost;
        debug_assert_eq!(
            kept.by_replica.is_empty(),
            kept.bytes == 0,
            "a member has a queue only while it has hints"
        );
        self.budget.give(cost);
        true
    }

    /// Drops a key's hints up to `version` for all members, so that an undone or pruned write is not delivered.
    pub fn roll_back(&self, key: &Key, version: Version) {
        for replica in self.replicas() {
            self.on_stored(replica, key, version);
        }
    }

    /// Forgets all hints for a member that is not coming back; returns how many.
    pub fn forget_replica(&self, replica: MemberId) -> usize {
        let mut kept = self.kept.lock();
        let Some(queue) = kept.by_replica.remove(&replica) else { return 0 };
        let bytes: usize = queue.hints.values().map(Hint::cost_bytes).sum();
        kept.bytes -= bytes;
        self.budget.give(bytes);
        queue.hints.len()
    }

    /// Whether a write of this key is kept for any member.
    #[must_use]
    pub fn has_key(&self, key: &Key) -> bool {
        self.kept.lock().by_replica.values().any(|queue| queue.hints.contains_key(key))
    }

    /// Drops all hints.
    pub fn wipe(&self) {
        let mut kept = self.kept.lock();
        self.budget.give(kept.bytes);
        *kept = Kept::default();
    }

    /// Forgets hints whose version is older than this time; returns how many.
    pub fn sweep(&self, older_than: u64) -> usize {
        self.retain(|hint| older_than <= hint.version.time)
    }

    /// Forgets the hints of items whose expiry satisfies the predicate; returns how many.
    pub fn sweep_expired(&self, has_expired: impl Fn(u64) -> bool) -> usize {
        self.retain(|hint| {
            let bytes = hint.value.as_ref().filter(|_| hint.form == Form::Item);
            !bytes.and_then(|(bytes, _)| Item::decode(bytes)).is_some_and(|item| has_expired(item.expires_at))
        })
    }

    fn retain(&self, keeps: impl Fn(&Hint) -> bool) -> usize {
        let mut kept = self.kept.lock();
        let mut bytes = 0;
        let mut swept = 0;
        for queue in kept.by_replica.values_mut() {
            queue.hints.retain(|_, hint| {
                let keep = keeps(hint);
                if !keep {
                    bytes += hint.cost_bytes();
                    swept += 1;
                }
                keep
            });
        }
        kept.by_replica.retain(|_, queue| !queue.hints.is_empty());
        kept.bytes -= bytes;
        debug_assert_eq!(
            kept.bytes,
            kept.by_replica
                .values()
                .flat_map(|queue| queue.hints.values())
                .map(Hint::cost_bytes)
                .sum::<usize>(),
            "each hint is counted once"
        );
        self.budget.give(bytes);
        swept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: MemberId = MemberId(1);

    fn hints() -> (Hints, Arc<Budget>) {
        let budget = Arc::new(Budget::new(1_000_000));
        (Hints::new(Arc::clone(&budget), 1_000), budget)
    }

    fn keep(hints: &Hints, key: &[u8], time: u64, bytes: &[u8]) -> bool {
        let write = Write {
            key: Key::parse(key).expect("short enough"),
            version: Version { time, writer: 0 },
            value: Some(Value { bytes, version: 0 }),
            form: Form::Plain,
            request: RequestKey(0),
        };
        hints.keep(REPLICA, &write)
    }

    fn due(hints: &Hints, millis: u64, count: usize) -> Vec<(String, u64)> {
        let now = Instant::from_nanos(millis * 1_000_000);
        let mut room =
            (0..count).map(|_| Delivery::Send(now + violet_base::time::Duration::from_millis(100)));
        let due = hints.take_due(REPLICA, now, |_, _| room.next().unwrap_or(Delivery::NoRoom));
        due.iter().map(|(key, hint)| (format!("{key:?}"), hint.version.time)).collect()
    }

    #[test]
    fn the_newest_write_is_kept_until_its_replica_has_it() {
        let (hints, budget) = hints();
        assert!(keep(&hints, b"k", 5, b"five") && keep(&hints, b"k", 4, b"four"));
        assert_eq!(due(&hints, 1_000, 9), [("k".to_owned(), 5)]);
        assert_eq!(due(&hints, 1_050, 9), [], "not again so soon");
        assert!(keep(&hints, b"k", 6, b"six"));
        let key = Key::parse(b"k").expect("short enough");
        assert!(!hints.on_stored(REPLICA, &key, Version { time: 5, writer: 0 }), "six is still missing");
        assert_eq!(due(&hints, 1_051, 9), [("k".to_owned(), 6)]);
        assert!(hints.on_stored(REPLICA, &key, Version { time: 6, writer: 0 }));
        assert_eq!((hints.usage(), budget.used_bytes()), ((0, 0), 0));
    }

    #[test]
    fn sets_are_kept_together() {
        let (hints, _) = hints();
        let key = Key::parse(b"k").expect("short enough");
        let keep_siblings = |writer: u64, time: u64| {
            let value = Value { bytes: &writer.to_le_bytes(), version: 0 };
            let context = siblings::CausalContext::default();
            let updated = siblings::Siblings::default().update(&context, value, writer, time);
            let mut set = Vec::new();
            updated.expect("a possible context").siblings.encode(&mut set);
            let version = Version { time, writer };
            let value = Some(Value { bytes: &set, version: 0 });
            assert!(
                hints.keep(REPLICA, &Write { key, version, value, form: Form::Set, request: RequestKey(0) })
            );
        };
        keep_siblings(2, 20);
        keep_siblings(1, 10);
        assert_eq!(hints.usage().0, 1);
        let (_, hint) = hints.take_due(REPLICA, Instant::FAR, |_, _| Delivery::Send(Instant::FAR)).remove(0);
        let write = hint.write(key);
        assert_eq!((write.version, write.form.is_siblings()), (Version { time: 20, writer: 2 }, true));
        let set = siblings::Siblings::decode(write.value.expect("a value").bytes).expect("a set");
        assert_eq!(set.len(), 2);
        assert!(keep(&hints, b"k", 30, b"plain"), "a newer value takes the set's place");
        let (_, hint) = hints.take_due(REPLICA, Instant::FAR, |_, _| Delivery::Send(Instant::FAR)).remove(0);
        assert!(!hint.write(key).form.is_siblings());
    }

    #[test]
    fn deliveries_go_round_in_bounded_steps() {
        let (hints, _) = hints();
        for key in [b"a", b"b", b"c"] {
            assert!(keep(&hints, key, 1, b""));
        }
        let names = |due: Vec<(String, u64)>| due.into_iter().map(|(key, _)| key).collect::<String>();
        assert_eq!(names(due(&hints, 1_000, 2)), "ab");
        assert_eq!(names(due(&hints, 1_001, 2)), "c");
        assert_eq!(names(due(&hints, 1_002, 2)), "");
        assert_eq!(names(due(&hints, 1_100, 2)), "ab");
    }

    #[test]
    fn bytes_are_bounded_and_old_hints_go() {
        let (hints, budget) = hints();
        assert!(keep(&hints, b"a", 1, &[0; 300]) && !keep(&hints, b"b", 2, &[0; 600]));
        assert!(keep(&hints, b"b", 2, &[0; 100]));
        assert_eq!(hints.sweep(2), 1);
        assert_eq!((hints.usage(), budget.used_bytes()), ((1, HINT_BYTES + 100), HINT_BYTES + 100));
        hints.wipe();
        assert_eq!((hints.usage(), budget.used_bytes()), ((0, 0), 0));
    }
}
