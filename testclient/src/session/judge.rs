//! Verifies reads against each key's write history, for conformance stages, fault scenarios and the faults of a plan.
//!
//! Callers report the start and end of each request to the [`Judge`]. It applies the strict rule of the load
//! generator's [`Ledger`]: a read may return only the last acknowledged write, a concurrent one, or one that has timed
//! out since. [`traffic`] is a background load during faults, [`writes`] and [`reads`] make one pass over many keys,
//! and [`sweep`] reads until all keys are correct.
//!
//! Deliberately not here: order between different keys, and any allowance for late repairs. Whether a fault is
//! tolerated for a while is the scenario's to say.

mod keys;
mod observations;
#[cfg(test)]
mod planted;
pub mod reads;
pub mod sweep;
pub mod traffic;
pub mod writes;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use violet_client::{Format, Response, Status};
pub use violet_measure::workload::OperationKind;
pub use violet_measure::workload::ledger::{Fault, Found};

use crate::session::watch::Watch;

pub use self::keys::KeySet;
pub use self::observations::Observations;
use violet_measure::load::{Ask, End};
use violet_measure::workload::ledger::Ledger;

/// The clock skew that is tolerated between nodes that cannot communicate.
const CLOCK_ERROR_MAX: Duration = Duration::from_millis(5);

/// A request in flight, which must be passed to [`Judge::hear`] when it ends.
#[derive(Clone, Copy, Debug)]
#[must_use = "the judge has to hear of its end"]
pub struct Asked {
    /// The number of the key.
    pub number: u64,
    operation: OperationKind,
    place: usize,
}

impl Asked {
    /// Whether the request is a GET.
    pub fn is_read(&self) -> bool {
        self.operation == OperationKind::Get
    }
}

/// A set of keys with their write histories, shared by all threads that access them.
#[derive(Debug)]
pub struct Judge {
    /// The keys and their values.
    pub keys: KeySet,
    /// If set, passes over the keys record their requests in it and end when a server dies.
    pub watch: Option<Arc<Watch>>,
    format: Format,
    epoch: Instant,
    books: Mutex<Books>,
    seen: Mutex<Observations>,
    may_read: AtomicBool,
    /// Nobody reads keys from this number on.
    unread_from: AtomicU64,
}

impl Judge {
    /// Creates a judge for keys that have never been written, and for replies in `format`.
    pub fn new(keys: KeySet, format: Format) -> Self {
        Self {
            keys,
            watch: None,
            format,
            epoch: Instant::now(),
            books: Mutex::new(Books::new(keys.count)),
            seen: Mutex::default(),
            may_read: AtomicBool::new(true),
            unread_from: AtomicU64::new(keys.count),
        }
    }

    /// The time since this judge was created.
    pub fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        // What a panicked thread noted is still true.
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What loads have found so far.
    pub fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keys that may be read. The others are left unread, because read repair could hide that background repair fails.
    pub fn readable(&self) -> Range<u64> {
        0..self.unread_from.load(Ordering::Relaxed)
    }

    /// From now on, keys from this number on are not read.
    pub fn leave_unread(&self, from: u64) {
        self.unread_from.store(from, Ordering::Relaxed);
    }

    /// Whether loads read.
    pub fn may_read(&self) -> bool {
        self.may_read.load(Ordering::Relaxed)
    }

    /// Lets loads read, or write only.
    pub fn allow_reads(&self, allowed: bool) {
        self.may_read.store(allowed, Ordering::Relaxed);
    }

    /// Records the start of a request. Returns its handle and the request to send, and writes a PUT's value to `value`.
    pub fn ask(&self, operation: OperationKind, number: u64, value: &mut Vec<u8>) -> (Asked, Ask) {
        let key = self.keys.key(number);
        let (place, version) = self.books().begin(operation, number, self.now());
        let ask = match operation {
            OperationKind::Get => Ask::Get { key },
            OperationKind::Remove => Ask::Remove { key },
            OperationKind::Put => {
                self.keys.contents.write(number, version, value);
                Ask::Put { key, version }
            }
        };
        (Asked { number, operation, place }, ask)
    }

    /// Records the end of a request. For a read, counts the verdict in `seen` and returns what was found, or `None`
    /// after an error or timeout.
    pub fn hear(
        &self,
        asked: Asked,
        end: &End<'_>,
        seen: &mut Observations,
        via: impl FnOnce() -> String,
    ) -> Option<Found> {
        let now = self.now();
        let mut books = self.books();
        if asked.operation != OperationKind::Get {
            let finds_nothing = end.status() == Some(Status::NoSuchKey);
            if asked.operation == OperationKind::Remove
                && finds_nothing
                && books.remove_missed_existing_key(asked.place)
            {
                seen.doubtful_removals += 1;
            }
            books.end_write(asked.place, end.status() == Some(Status::Success), now);
            return None;
        }
        let found = match end {
            End::Answered(response) if response.status == Status::NoSuchKey => Some(Found::Absent),
            End::Answered(response) if response.status == Status::Success => {
                Some(self.identify(&books, asked, response))
            }
            End::Answered(response) => {
                *seen.errors.entry(response.status).or_default() += 1;
                None
            }
            End::TimedOut => {
                seen.unanswered += 1;
                None
            }
        };
        if let Some(found) = found {
            match books.ledger.judge_read(asked.place, found) {
                Ok(Some(fault)) => {
                    let text = || {
                        self.version_mismatch(&books, asked, end)
                            .unwrap_or_else(|| books.story(asked, found, now))
                    };
                    seen.faults
                        .note(fault, asked.number, || format!("key {} {}: {}", asked.number, via(), text()));
                }
                Ok(None) => seen.right += 1,
                Err(_) => seen.faults.unjudged += 1,
            }
        }
        books.free.push(asked.place);
        found
    }

    /// Describes a reply that has the bytes of a write but not its version.
    fn version_mismatch(&self, books: &Books, asked: Asked, end: &End<'_>) -> Option<String> {
        let End::Answered(Response { value: Some(value), .. }) = end else { return None };
        let fits = |version: u32| self.keys.contents.matches(asked.number, version as i32, value.bytes);
        let Found::Version(written) = books.ledger.identify(asked.place, fits) else { return None };
        (self.format == Format::Protobuf && !fits(value.version as u32)).then(|| {
            format!("the value was written with version {written}, but is returned with {}", value.version)
        })
    }

    /// Identifies the write that produced the value in a reply.
    fn identify(&self, books: &Books, asked: Asked, response: &Response<'_>) -> Found {
        let value = response.value.unwrap_or_default();
        let fits = |version: u32| self.keys.contents.matches(asked.number, version as i32, value.bytes);
        match self.format {
            Format::Protobuf if fits(value.version as u32) => Found::Version(value.version as u32),
            Format::Protobuf => Found::Foreign,
            Format::Raw => books.ledger.identify(asked.place, fits),
        }
    }

    /// Records a wipe, as an acknowledged removal of every key.
    pub fn forget_all(&self) {
        let (mut books, now) = (self.books(), self.now());
        (0..self.keys.count).for_each(|number| books.remove_at(number, true, now));
    }

    /// Allows these keys to be missing, after more faults than the cluster promises to tolerate. Writes that are
    /// acknowledged later must be readable again.
    pub fn excuse_loss(&self, numbers: impl IntoIterator<Item = u64>) {
        let (mut books, now) = (self.books(), self.now());
        numbers.into_iter().for_each(|number| books.remove_at(number, false, now));
    }

    /// Allows writes acknowledged since `moment` to be lost, because all nodes have stopped.
    pub fn doubt_since(&self, moment: Duration) {
        self.books().doubt_since(moment);
    }

    /// Whether a write of the key was acknowledged after this moment.
    pub fn is_changed_since(&self, number: u64, moment: Duration) -> bool {
        let books = self.books();
        let later = books.acknowledged.iter().rev().take_while(|write| moment < write.at);
        later.into_iter().any(|write| write.number == number)
    }

    /// Whether a key must exist, regardless of the requests in flight.
    pub fn is_surely_present(&self, number: u64) -> bool {
        self.books().ledger.is_surely_present(number as usize)
    }

    /// Treats writes of these keys as concurrent if they are within [`CLOCK_ERROR_MAX`] of each other.
    pub fn allow_clock_error(&self, numbers: Range<u64>) {
        self.books().clock_error = numbers;
    }
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    at: Duration,
    number: u64,
    /// The key's floor in the ledger (its oldest acceptable version) before this write.
    floor: u32,
}

/// The ledger, and when its writes were acknowledged.
#[derive(Debug)]
struct Books {
    ledger: Ledger,
    /// The ledger's unused request slots. `places` counts all slots, used or not.
    free: Vec<usize>,
    places: usize,
    /// All acknowledged writes, oldest first. The list can be unbounded because a scenario lasts only minutes.
    acknowledged: Vec<Acknowledged>,
    /// The keys for which clock skew between nodes is tolerated.
    clock_error: Range<u64>,
    /// Acknowledged writes of `clock_error` keys: until when each still counts as in flight, and its ledger slot.
    lingering: VecDeque<(Duration, usize)>,
}

impl Books {
    fn new(count: u64) -> Self {
        Self {
            ledger: Ledger::strict(count as usize),
            free: Vec::new(),
            places: 0,
            acknowledged: Vec::new(),
            clock_error: 0..0,
            lingering: VecDeque::new(),
        }
    }

    /// Records the start of a request. Returns its ledger slot and the write's version, or 0 for a read.
    fn begin(&mut self, operation: OperationKind, number: u64, now: Duration) -> (usize, i32) {
        while let Some((_, place)) = self.lingering.pop_front_if(|(until, _)| *until < now) {
            self.acknowledge(place, now);
        }
        let place = self.free.pop().unwrap_or_else(|| {
            self.places += 1;
            self.places - 1
        });
        let index = number as usize;
        let version = match operation {
            OperationKind::Put => self.ledger.begin_put(place, index),
            OperationKind::Remove => self.ledger.begin_remove(place, index),
            OperationKind::Get => {
                self.ledger.begin_read(place, index);
                0
            }
        };
        (place, version as i32)
    }

    fn end_write(&mut self, place: usize, is_acknowledged: bool, now: Duration) {
        if !is_acknowledged {
            self.ledger.end_write(place, false);
            self.free.push(place);
        } else if self.clock_error.contains(&(self.ledger.at(place).0 as u64)) {
            self.lingering.push_back((now + CLOCK_ERROR_MAX, place));
        } else {
            self.acknowledge(place, now);
        }
    }

    fn acknowledge(&mut self, place: usize, now: Duration) {
        let (index, _) = self.ledger.at(place);
        self.acknowledged.push(Acknowledged {
            at: now,
            number: index as u64,
            floor: self.ledger.floor(index),
        });
        self.ledger.end_write(place, true);
        self.free.push(place);
    }

    /// Whether a REMOVE that found no key should have found one.
    fn remove_missed_existing_key(&self, place: usize) -> bool {
        matches!(self.ledger.judge_remove(place, true), Ok(Some(Fault::Missing)))
    }

    fn remove_at(&mut self, number: u64, is_acknowledged: bool, now: Duration) {
        let (place, _) = self.begin(OperationKind::Remove, number, now);
        self.end_write(place, is_acknowledged, now);
    }

    fn doubt_since(&mut self, moment: Duration) {
        while let Some(write) = self.acknowledged.pop_if(|write| moment <= write.at) {
            self.ledger.lower_floor(write.number as usize, write.floor);
        }
    }

    /// Describes a wrong read: what was found and expected, and how long ago the key's last write was acknowledged.
    fn story(&self, asked: Asked, found: Found, now: Duration) -> String {
        let text = self.ledger.fault_text(asked.place, found);
        let last = self.acknowledged.iter().rev().find(|write| write.number == asked.number);
        last.map_or(text.clone(), |write| {
            let milliseconds = now.saturating_sub(write.at).as_secs_f64() * 1e3;
            format!("{text}; last acknowledged {milliseconds:.1} ms before, at {:.1} s", now.as_secs_f64())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_client::{MessageId, Value};
    use violet_measure::values::{Random, Sizes};

    fn judge(format: Format) -> Judge {
        Judge::new(KeySet::drawn(&mut Random::new(1), 3, Sizes::Fixed(20)), format)
    }

    fn at(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    /// A write of key 0 at one moment; its version.
    fn write(books: &mut Books, operation: OperationKind, when: u64) -> u32 {
        let (place, version) = books.begin(operation, 0, at(when));
        books.end_write(place, true, at(when));
        version as u32
    }

    fn read(books: &mut Books, found: Found, when: u64) -> Option<Fault> {
        let (place, _) = books.begin(OperationKind::Get, 0, at(when));
        books.free.push(place);
        books.ledger.judge_read(place, found).unwrap()
    }

    #[test]
    fn what_was_acknowledged_just_before_the_end_of_all_nodes_may_be_lost() {
        let mut books = Books::new(3);
        let [first, second, third] = [10, 20, 30].map(|when| write(&mut books, OperationKind::Put, when));
        assert_eq!(read(&mut books, Found::Version(second), 40), Some(Fault::Stale));
        books.doubt_since(at(20));
        for version in [first, second, third] {
            assert_eq!(read(&mut books, Found::Version(version), 40), None, "{version}");
        }
        assert_eq!(read(&mut books, Found::Absent, 40), Some(Fault::Missing), "the first is safe");
        let fourth = write(&mut books, OperationKind::Put, 50);
        assert_eq!(read(&mut books, Found::Version(third), 60), Some(Fault::Stale));
        assert_eq!(read(&mut books, Found::Version(fourth), 60), None);
    }

    #[test]
    fn writes_as_close_as_clocks_differ_are_simultaneous_where_that_is_allowed() {
        for (clock_error, expected) in [(0..0, Some(Fault::Stale)), (0..1, None)] {
            let mut books = Books { clock_error, ..Books::new(3) };
            let first = write(&mut books, OperationKind::Put, 10);
            write(&mut books, OperationKind::Put, 14);
            assert_eq!(read(&mut books, Found::Version(first), 30), expected);
            write(&mut books, OperationKind::Put, 40);
            assert_eq!(read(&mut books, Found::Version(first), 60), Some(Fault::Stale));
        }
    }

    #[test]
    fn after_the_memory_has_gone_old_values_must_not_return() {
        let judge = judge(Format::Protobuf);
        let write = |operation| {
            let mut value = Vec::new();
            let (asked, ask) = judge.ask(operation, 0, &mut value);
            judge.books().end_write(asked.place, true, judge.now());
            match ask {
                Ask::Put { version, .. } => Found::Version(version as u32),
                _ => Found::Absent,
            }
        };
        let read = |found| read(&mut judge.books(), found, 1_000_000);
        let old = write(OperationKind::Put);
        judge.forget_all();
        assert_eq!((read(old), read(Found::Absent)), (Some(Fault::Revived), None));
        let new = write(OperationKind::Put);
        assert_eq!((read(new), read(Found::Absent)), (None, Some(Fault::Missing)));
        assert!(judge.is_surely_present(0) && !judge.is_surely_present(1));
        let lost_at = judge.now();
        judge.excuse_loss([0]);
        assert_eq!((read(new), read(Found::Absent), read(old)), (None, None, Some(Fault::Stale)));
        assert!(!judge.is_changed_since(0, lost_at));
        let last = write(OperationKind::Put);
        assert!(judge.is_changed_since(0, lost_at) && !judge.is_changed_since(1, lost_at));
        assert_eq!((read(last), read(Found::Absent)), (None, Some(Fault::Missing)), "not excused for ever");
    }

    #[test]
    fn replies_are_told_apart_and_counted() {
        for format in [Format::Protobuf, Format::Raw] {
            let judge = judge(format);
            let mut seen = Observations::default();
            let mut hear = |operation, status, bytes: Option<&[u8]>, version| {
                let (asked, _) = judge.ask(operation, 0, &mut Vec::new());
                let mut response = Response::of_status(MessageId([0; 16]), status);
                response.value = bytes.map(|bytes| Value { bytes, version });
                judge.hear(asked, &End::Answered(response), &mut seen, || "via node 2".to_owned())
            };
            assert_eq!(hear(OperationKind::Put, Status::Success, None, 0), None);
            assert_eq!(hear(OperationKind::Put, Status::Success, None, 0), None);
            let mut get =
                |status, bytes: Option<&[u8]>, version| hear(OperationKind::Get, status, bytes, version);
            let value = |version| judge.keys.contents.make(0, version);
            assert_eq!(get(Status::Success, Some(&value(4)), 4), Some(Found::Version(4)));
            assert_eq!(get(Status::Success, Some(&value(2)), 2), Some(Found::Version(2)));
            assert_eq!(get(Status::Success, Some(b"other"), 4), Some(Found::Foreign));
            assert_eq!(get(Status::NoSuchKey, None, 0), Some(Found::Absent));
            assert_eq!(get(Status::Overload, None, 0), None);
            assert_eq!(hear(OperationKind::Remove, Status::NoSuchKey, None, 0), None);
            assert_eq!((seen.right, seen.errors[&Status::Overload], seen.doubtful_removals), (1, 1, 1));
            let faults = [Fault::Missing, Fault::Stale, Fault::Wrong];
            assert!(seen.faults.counts.iter().eq(faults.iter().zip(&[1; 3])), "{:?}", seen.faults);
            let first = &seen.faults.first[&Fault::Stale];
            assert!(
                first.starts_with("key 0 via node 2: found version 2, expected version 4; last"),
                "{first}"
            );
        }
    }
}
