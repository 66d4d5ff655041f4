//! At-most-once execution with completion records (RIFL, section 3).
//!
//! Records live at a key's holders, not at the front end, and are created before execution. They store only the status;
//! GET is never cached. A record takes 16 bytes and is keyed by 64 bits of a digest of the whole datagram, including
//! the request ID ([`RequestKey`]). With a million records, one new request in 10^13 is a false match.
//!
//! Expiry drops whole time buckets. It runs on the GET path and the node's tick, at most every five seconds, and
//! whenever a bucket is opened, so that a write-only node does not fill up. Lookups also check a record's age.
//!
//! Invariant: no record is evicted within the reply window. A full cache refuses new mutations instead.

use crate::ids::{RequestKey, Token};
use crate::storage::Budget;
use crate::time::{Duration, Instant};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_client::Status;
use violet_client::wire::Format;

/// Many shards keep each rehash short.
const SHARDS: usize = 64;
/// A window is this many buckets: a record lives for the window and at most one bucket more.
const BUCKETS_PER_WINDOW: u32 = 4;
/// The cost of a record, including its control byte and the slack of a table that is at least half full.
const RECORD_BYTES: usize = 36;
const _: () = assert!(size_of::<Record>() == 16);
/// How far records may exceed the node's budget: a full node still needs them for removes and overwrites. The process
/// limit leaves this much headroom.
const OVERDRAFT_BYTES: usize = 1024 * 1024;
/// The minimum interval of periodic expiry.
pub const EXPIRE_EVERY: Duration = Duration::from_secs(5);

/// The state of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// This node is executing it.
    Running(Token),
    /// A [completion check](crate::requests::coordinator::completion) is running. Any other state overrides this one.
    Asking(Token),
    /// It finished with this status.
    Done(Status),
    /// Another coordinator's write reached this replica; whether it was finished is not known.
    Replicated,
}

/// Whether a mutation may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It is new, and now recorded as running.
    New,
    /// It is a duplicate.
    Known(Progress),
    /// There is no memory for its record.
    Full,
}

/// All records of a node.
#[derive(Debug)]
pub struct ReplyCache {
    window: Duration,
    /// How long a bucket accepts records.
    bucket_span: Duration,
    /// The resolution of record timestamps.
    step_nanos: u64,
    bytes_max: usize,
    is_nearly_full: AtomicBool,
    budget: Arc<Budget>,
    expired_at: AtomicU64,
    /// Locked one at a time.
    shards: Vec<Mutex<VecDeque<Bucket>>>,
}

#[derive(Debug)]
struct Bucket {
    opened: Instant,
    records: HashTable<Record>,
}

/// `packed` holds, from the low bits up: the kind, the creation time in steps since the bucket opened, and the token or
/// protobuf status code.
#[derive(Clone, Copy, Debug)]
struct Record {
    request: u64,
    packed: u64,
}

const KIND_BITS: u32 = 2;
const STEP_BITS: u32 = 10;
const STEPS: u32 = 1 << STEP_BITS;
const RUNNING: u64 = 0;
const DONE: u64 = 1;
const REPLICATED: u64 = 2;
const ASKING: u64 = 3;

impl Record {
    fn new(request: RequestKey, progress: Progress, after_nanos: u64, step_nanos: u64) -> Self {
        let step = (after_nanos / step_nanos).min(u64::from(STEPS - 1));
        let mut record = Self { request: request.short(), packed: step << KIND_BITS };
        record.set(progress);
        record
    }

    fn set(&mut self, progress: Progress) {
        let (kind, what) = match progress {
            Progress::Running(token) => (RUNNING, token),
            Progress::Done(status) => (DONE, status.code(Format::Protobuf).into()),
            Progress::Replicated => (REPLICATED, 0),
            Progress::Asking(token) => (ASKING, token),
        };
        let step = self.packed & (u64::from(STEPS - 1) << KIND_BITS);
        self.packed = what << (KIND_BITS + STEP_BITS) | step | kind;
    }

    fn kind(&self) -> u64 {
        self.packed & ((1 << KIND_BITS) - 1)
    }

    /// The creation time, relative to the opening of its bucket.
    fn after(&self, step_nanos: u64) -> Duration {
        Duration::from_nanos(step_nanos * (self.packed >> KIND_BITS & u64::from(STEPS - 1)))
    }

    fn progress(&self) -> Progress {
        let what = self.packed >> (KIND_BITS + STEP_BITS);
        match self.kind() {
            RUNNING => Progress::Running(what),
            DONE => Progress::Done(Status::from_code(what as u32, Format::Protobuf)),
            ASKING => Progress::Asking(what),
            _ => Progress::Replicated,
        }
    }
}

impl Bucket {
    fn find(&self, request: RequestKey) -> Option<&Record> {
        self.records.find(request.short(), |record| record.request == request.short())
    }

    fn find_mut(&mut self, request: RequestKey) -> Option<&mut Record> {
        self.records.find_mut(request.short(), |record| record.request == request.short())
    }
}

impl ReplyCache {
    /// The capacity in records.
    #[must_use]
    pub fn records_max(&self) -> usize {
        self.bytes_max / RECORD_BYTES
    }

    /// An empty cache: records live for `window` and take at most `bytes_max` of `budget`.
    #[must_use]
    pub fn new(window: Duration, bytes_max: usize, budget: Arc<Budget>) -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        let bucket_span = window / BUCKETS_PER_WINDOW;
        let step = bucket_span / STEPS;
        let step_nanos = u64::try_from(step.as_nanos()).unwrap_or(u64::MAX / u64::from(STEPS)).max(1);
        Self {
            window,
            bucket_span,
            step_nanos,
            bytes_max,
            is_nearly_full: AtomicBool::new(false),
            budget,
            expired_at: AtomicU64::new(0),
            shards,
        }
    }

    fn shard(&self, request: RequestKey) -> &Mutex<VecDeque<Bucket>> {
        &self.shards[(request.0 >> 64) as usize % SHARDS]
    }

    /// Looks a mutation up and, when it is new, records it as running.
    pub fn begin(&self, now: Instant, request: RequestKey, token: Token) -> Admission {
        let mut shard = self.shard(request).lock();
        if let Some(progress) = self.find(&shard, now, request) {
            return Admission::Known(progress);
        }
        if self.insert(&mut shard, now, request, Progress::Running(token)) {
            Admission::New
        } else {
            Admission::Full
        }
    }

    /// Records a mutation's progress; `Done` is final. A full cache adds no record, and relies on the coordinator's.
    pub fn record(&self, now: Instant, request: RequestKey, progress: Progress) {
        let mut shard = self.shard(request).lock();
        for bucket in shard.iter_mut().rev() {
            let opened = bucket.opened;
            if let Some(record) = bucket.find_mut(request) {
                if self.window < now.since(opened + record.after(self.step_nanos)) {
                    // The record has expired, so this is a new execution.
                    break;
                }
                let weaker =
                    progress == Progress::Replicated && !matches!(record.kind(), REPLICATED | ASKING);
                if record.kind() != DONE && !weaker {
                    record.set(progress);
                }
                return;
            }
        }
        let _ = self.insert(&mut shard, now, request, progress);
    }

    /// The state of a mutation, if it is recorded.
    #[must_use]
    pub fn look_up(&self, now: Instant, request: RequestKey) -> Option<Progress> {
        self.find(&self.shard(request).lock(), now, request)
    }

    /// Forgets a mutation that did not happen.
    pub fn forget(&self, request: RequestKey) {
        self.forget_if(request, |_| true);
    }

    /// Removes a record only if it is still `Asking`.
    pub fn forget_asking(&self, request: RequestKey) {
        self.forget_if(request, |record| record.kind() == ASKING);
    }

    fn forget_if(&self, request: RequestKey, condition: impl Fn(&Record) -> bool) {
        for bucket in self.shard(request).lock().iter_mut() {
            let is_it = |record: &Record| record.request == request.short() && condition(record);
            if let Ok(entry) = bucket.records.find_entry(request.short(), is_it) {
                entry.remove();
                self.budget.give(RECORD_BYTES);
            }
        }
    }

    /// Records "out of space", so that a delayed retry does not execute once memory is free. If memory for records is
    /// also low, drops the record instead, to keep capacity for removes.
    pub fn refuse(&self, now: Instant, request: RequestKey) {
        let is_short = self.budget.limit_bytes() + OVERDRAFT_BYTES / 2 < self.budget.used_bytes();
        if is_short || self.is_nearly_full() {
            self.forget(request);
        } else {
            self.record(now, request, Progress::Done(Status::OutOfSpace));
        }
    }

    /// Drops expired buckets, at most every [`EXPIRE_EVERY`].
    pub fn expire(&self, now: Instant) {
        let last = self.expired_at.load(Ordering::Relaxed);
        if now.since(Instant::from_nanos(last)) < EXPIRE_EVERY {
            return;
        }
        let claimed =
            self.expired_at.compare_exchange(last, now.as_nanos(), Ordering::Relaxed, Ordering::Relaxed);
        if claimed.is_ok() {
            for shard in &self.shards {
                self.drop_old(&mut shard.lock(), now);
            }
        }
    }

    fn drop_old(&self, shard: &mut VecDeque<Bucket>, now: Instant) {
        while shard.front().is_some_and(|bucket| self.lifetime() < now.since(bucket.opened)) {
            let bucket = shard.pop_front().expect("the front was just looked at");
            self.budget.give(bucket.records.len() * RECORD_BYTES);
        }
    }

    /// Whether the remaining capacity is reserved for low-rate clients, as of the last [`ReplyCache::look_for_room`].
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.is_nearly_full.load(Ordering::Relaxed)
    }

    /// Refreshes [`ReplyCache::is_nearly_full`].
    pub fn look_for_room(&self) {
        const KEPT_FREE: usize = 8;
        let is_nearly_full = self.bytes_max - self.bytes_max / KEPT_FREE < self.bytes();
        self.is_nearly_full.store(is_nearly_full, Ordering::Relaxed);
    }

    /// Bytes taken by records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let records = |shard: &Mutex<VecDeque<Bucket>>| -> usize {
            shard.lock().iter().map(|bucket| bucket.records.len()).sum()
        };
        self.shards.iter().map(records).sum::<usize>() * RECORD_BYTES
    }

    /// The time from the opening of a bucket until its last record expires.
    fn lifetime(&self) -> Duration {
        self.window + self.bucket_span
    }

    fn find(&self, shard: &VecDeque<Bucket>, now: Instant, request: RequestKey) -> Option<Progress> {
        let (bucket, record) = shard.iter().rev().find_map(|bucket| Some((bucket, bucket.find(request)?)))?;
        let recorded = bucket.opened + record.after(self.step_nanos);
        (now.since(recorded) <= self.window).then(|| record.progress())
    }

    fn insert(
        &self,
        shard: &mut VecDeque<Bucket>,
        now: Instant,
        request: RequestKey,
        progress: Progress,
    ) -> bool {
        if shard.back().is_none_or(|bucket| self.bucket_span < now.since(bucket.opened)) {
            // Size it like the previous bucket to avoid rehashing.
            let expected = shard.back().map_or(0, |bucket| bucket.records.len());
            self.drop_old(shard, now);
            shard.push_back(Bucket { opened: now, records: HashTable::with_capacity(expected) });
        }
        let has_room = |shard: &VecDeque<Bucket>| {
            let held: usize = shard.iter().map(|bucket| bucket.records.len()).sum();
            (held + 1) * RECORD_BYTES <= self.bytes_max / SHARDS
        };
        if !has_room(shard) {
            // Expired records must not block new ones until the next periodic expiry.
            self.drop_old(shard, now);
        }
        if !has_room(shard) || !self.budget.overdraw(RECORD_BYTES, OVERDRAFT_BYTES) {
            return false;
        }
        let bucket = shard.back_mut().expect("a bucket was just made sure of");
        let record = Record::new(
            request,
            progress,
            now.as_nanos().saturating_sub(bucket.opened.as_nanos()),
            self.step_nanos,
        );
        let is_it = |record: &Record| record.request == request.short();
        match bucket.records.entry(request.short(), is_it, |record| record.request) {
            Entry::Occupied(mut entry) => {
                *entry.get_mut() = record;
                self.budget.give(RECORD_BYTES);
            }
            Entry::Vacant(entry) => {
                entry.insert(record);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(1_000_000_000_000 + millis * 1_000_000)
    }

    fn request(number: u64) -> RequestKey {
        RequestKey(u128::from(number) << 64 | u128::from(number))
    }

    fn cache(bytes_max: usize) -> (ReplyCache, Arc<Budget>) {
        let budget = Arc::new(Budget::new(1 << 20));
        (ReplyCache::new(Duration::from_secs(10), bytes_max, Arc::clone(&budget)), budget)
    }

    #[test]
    fn a_request_is_known_from_before_it_runs_until_the_window_ends() {
        let (cache, budget) = cache(1 << 20);
        assert_eq!(cache.begin(at(0), request(1), 7), Admission::New);
        assert_eq!(cache.begin(at(1), request(1), 8), Admission::Known(Progress::Running(7)));
        cache.record(at(2), request(1), Progress::Replicated);
        assert_eq!(cache.begin(at(3), request(1), 8), Admission::Known(Progress::Running(7)));
        cache.record(at(4), request(1), Progress::Done(Status::Success));
        cache.record(at(5), request(1), Progress::Done(Status::NoSuchKey));
        let done = Admission::Known(Progress::Done(Status::Success));
        assert_eq!(cache.begin(at(10_000), request(1), 8), done);
        assert_eq!(cache.begin(at(10_001), request(1), 8), Admission::New);
        assert_eq!(cache.begin(at(10_002), request(2), 9), Admission::New);
        cache.forget(request(2));
        assert_eq!(cache.begin(at(10_003), request(2), 10), Admission::New);
        cache.expire(at(40_000));
        assert_eq!((cache.bytes(), budget.used_bytes()), (0, 0));
    }

    #[test]
    fn an_expired_request_gets_a_new_record() {
        let (cache, _) = cache(1 << 20);
        let done = Progress::Done(Status::Success);
        assert_eq!(cache.begin(at(0), request(1), 1), Admission::New);
        cache.record(at(1), request(1), done);
        assert_eq!(cache.begin(at(10_600), request(1), 2), Admission::New);
        cache.record(at(10_601), request(1), done);
        assert_eq!(cache.begin(at(11_000), request(1), 3), Admission::Known(done));
        // The same at a holder, which does not call `begin`.
        cache.record(at(0), request(2), Progress::Replicated);
        cache.record(at(10_600), request(2), Progress::Replicated);
        assert_eq!(cache.look_up(at(11_000), request(2)), Some(Progress::Replicated));
    }

    #[test]
    fn a_refusal_is_remembered_while_there_is_memory_for_it() {
        let (cache, budget) = cache(1 << 20);
        assert_eq!(cache.begin(at(0), request(1), 1), Admission::New);
        cache.refuse(at(1), request(1));
        let refused = Admission::Known(Progress::Done(Status::OutOfSpace));
        assert_eq!(cache.begin(at(2), request(1), 2), refused);
        budget.charge(budget.limit_bytes() + OVERDRAFT_BYTES / 2);
        assert_eq!(cache.begin(at(3), request(2), 3), Admission::New);
        cache.refuse(at(4), request(2));
        assert_eq!(cache.begin(at(5), request(2), 4), Admission::New);
    }

    #[test]
    fn a_replicated_write_overrides_a_completion_check() {
        let (cache, _) = cache(1 << 20);
        let ask = |number| {
            assert_eq!(cache.begin(at(0), request(number), 1), Admission::New);
            cache.record(at(1), request(number), Progress::Asking(2));
            assert_eq!(cache.look_up(at(1), request(number)), Some(Progress::Asking(2)));
        };
        ask(1);
        cache.forget_asking(request(1));
        assert_eq!(cache.look_up(at(2), request(1)), None);
        ask(2);
        cache.record(at(2), request(2), Progress::Replicated);
        cache.forget_asking(request(2));
        assert_eq!(cache.look_up(at(3), request(2)), Some(Progress::Replicated));
    }

    #[test]
    fn a_full_cache_refuses_new_requests_and_evicts_nothing() {
        let (cache, budget) = cache(SHARDS * 2 * RECORD_BYTES);
        let admitted: Vec<u64> = (0..200)
            .filter(|number| cache.begin(at(*number), request(*number), 1) == Admission::New)
            .collect();
        assert_eq!(admitted.len(), SHARDS * 2);
        for number in admitted {
            assert_eq!(cache.begin(at(300), request(number), 2), Admission::Known(Progress::Running(1)));
        }
        assert_eq!(cache.begin(at(301), request(199), 2), Admission::Full);
        assert_eq!(budget.used_bytes(), cache.bytes());
        cache.expire(at(20_000));
        assert_eq!(cache.begin(at(20_000), request(199), 2), Admission::New);
    }

    #[test]
    fn expired_records_do_not_block_new_ones() {
        // Two buckets of one shard. The second opens just before the first expires.
        let (cache, _) = cache(2 * RECORD_BYTES * SHARDS);
        let of_one_shard = |number: u64| request(number * SHARDS as u64);
        assert_eq!(cache.begin(at(0), of_one_shard(1), 1), Admission::New);
        assert_eq!(cache.begin(at(12_400), of_one_shard(2), 2), Admission::New);
        assert_eq!(cache.begin(at(12_600), of_one_shard(3), 3), Admission::New);
        assert_eq!(cache.begin(at(12_700), of_one_shard(4), 4), Admission::Full);
    }

    #[test]
    fn a_node_that_only_takes_writes_does_not_fill_up() {
        let (cache, _) = cache(SHARDS * 4 * RECORD_BYTES);
        for number in 0..10_000 {
            // At ten records per second, 125 to 150 are live. The capacity is 256.
            let admission = cache.begin(at(number * 100), request(number), 1);
            assert_eq!(admission, Admission::New, "record {number}");
        }
    }

    #[test]
    fn expiry_is_rate_limited_and_keeps_live_records() {
        let (cache, _) = cache(1 << 20);
        cache.begin(at(0), request(0), 1);
        cache.begin(at(8_000), request(8), 1);
        cache.expire(at(13_000));
        assert_eq!(cache.bytes(), RECORD_BYTES, "the first bucket is gone, the second is not");
        cache.begin(at(13_001), request(16), 1);
        cache.expire(at(17_999));
        assert_eq!(cache.bytes(), 2 * RECORD_BYTES);
        let known = Admission::Known(Progress::Running(1));
        assert_eq!(cache.begin(at(17_999), request(8), 2), known);
    }
}
