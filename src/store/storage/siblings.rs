//! Siblings: the concurrent values of one key, kept apart by causality, as dotted version vector sets
//! (Preguiça et al. 2012; Almeida et al. 2014, "Scalable and accurate causality tracking for eventually
//! consistent stores").
//!
//! Each write is an event with a unique ID, a [`Dot`]: the coordinating process and a counter. A set holds a version
//! vector of the events that it has *seen*, and the values that nothing has replaced. An event that was seen but has no
//! value is superseded. A client reads the values with a [`CausalContext`], a copy of that vector, and sends it back
//! with its next write. The write replaces exactly the values that were read, and becomes a sibling of all others. Two
//! concurrent writers therefore both keep their values. A client that writes n times with an old context adds n values,
//! but resurrects none, however the writes interleave. Version vectors alone cannot do that: they identify the values
//! that a server has seen, not the one that it has just written.
//!
//! **Counters are timestamps.** A counter is the writer's hybrid clock, or the last counter plus one if that is larger.
//! A key that is written again after its tombstone was collected thus does not restart from 1, below what a stale
//! replica remembers, which would make the new value look superseded (riak_kv issue 679). The caller must ensure that a
//! writer is one process with one state per key. A running node that loses a set, by WIPEOUT or a partition handoff,
//! must write under a new ID. Otherwise its next write would supersede the earlier values that it has forgotten.
//! [`Dot::writer_after`] derives the IDs, and the engine counts the losses.
//!
//! **Every record converts to a set** ([`Siblings::of_record`]), so records can be merged in any order. A tombstone is
//! the empty set, and a plain value a set of one. Under last-write-wins, both delete every value from *before* their
//! time, and a set keeps the latest such time. Without it, a replica that missed a delete but got the next set would
//! resurrect the deleted value. [`join`] merges two records.
//!
//! **Merging** is a semilattice join, so replicas converge whatever the order and number of merges. Two limits weaken
//! that, and all replicas apply them alike. *The cap* (16 values, 60,000 bytes) refuses a write, but a merge drops the oldest values, so a
//! coordinator that misses a member [leaves room](Siblings::leaves_room_for_merges). Dropped values count as
//! superseded from then on, so a set's history only grows, and replicas that keep exchanging sets converge. *Pruning*
//! (60 writers) drops the least recently used writers from the version vector, but never the writer of a current value.
//! A replica that was offline while 60 other writers appeared can then resurrect a superseded value, and merges are no
//! longer associative. Pruning never loses a value.
//!
//! Deliberately not here: the network, and any defence against contexts that are made up or belong to another key: a
//! client that hands one in may overwrite the key anyway. A context from the far future is refused
//! ([`CONTEXT_AHEAD_NANOS_MAX`]).
//!
//! WIPEOUT filters by a set's version, which is that of its newest write, so a newer set brings its older values with
//! it.

mod encoding;

use super::Record;
use violet_base::ids::Form;
use violet_base::ids::Version;
use violet_base::sorted::{CompactSort, VecMap, VecSet};
use violet_wire::siblings::{CONTEXT_BYTES_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use violet_wire::{self as wire, Context, VALUE_BYTES_MAX, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The most writers in a set's version vector, and therefore in a context.
pub const WRITERS_MAX: usize = 60;
/// The most superseded dots that a set keeps outside its version vector.
pub const SUPERSEDED_MAX: usize = 16;
/// Longest encoding of a set.
pub const SET_BYTES_MAX: usize = SIBLINGS_BYTES_MAX;
/// How far a context's counters may be ahead of the write's time: one day, which exceeds any plausible clock drift.
/// Without this limit, a forged context could exhaust a writer's counter.
pub const CONTEXT_AHEAD_NANOS_MAX: u64 = 24 * 60 * 60 * 1_000_000_000;

/// The encoded length of a dot: a writer and a counter.
const DOT_BYTES: usize = 16;
/// The encoded length of a dot and the time of its last use.
const SEEN_BYTES: usize = DOT_BYTES + 8;
/// The encoded bytes that precede each value: writer index, counter, time, client version and length.
const VALUE_OVERHEAD_BYTES: usize = 1 + 8 + 8 + 4 + 2;
/// The longest encoding of a set without its values: the layout byte, `gone_before`, three counts, the version vector
/// and the superseded dots.
const HEAD_BYTES_MAX: usize = 12 + WRITERS_MAX * SEEN_BYTES + SUPERSEDED_MAX * DOT_BYTES;
/// The encoded bytes available for values, including their overhead. The limit ignores the actual number of writers, so
/// that replicas that know more writers do not drop values earlier.
const VALUES_BYTES_MAX: usize = SET_BYTES_MAX - HEAD_BYTES_MAX;
/// A value stays while all newer ones together take no more than this. Its own length does not count: if
/// it did, a long value could go and leave room for older ones that another replica, which cut later, has
/// dropped. So there is room for one more value of any length.
const NEWER_BYTES_MAX: usize = VALUES_BYTES_MAX - VALUE_OVERHEAD_BYTES - VALUE_BYTES_MAX;

/// The most sides of a network partition whose sets merge without loss.
const SIDES_MAX: usize = 3;
/// What several values may take on one side, because each other side may have one of the largest size.
const SIDE_BYTES_MAX: usize = NEWER_BYTES_MAX - (SIDES_MAX - 1) * (VALUE_OVERHEAD_BYTES + VALUE_BYTES_MAX);

const _: () = assert!(SIDES_MAX * SIDE_BYTES_MAX <= NEWER_BYTES_MAX);
const _: () = assert!(1 + DOT_BYTES + WRITERS_MAX * DOT_BYTES <= CONTEXT_BYTES_MAX);
const _: () = assert!(SIBLINGS_MAX <= WRITERS_MAX && WRITERS_MAX <= u8::MAX as usize);

/// The unique ID of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The process that coordinated it; a random number drawn at its start.
    pub writer: u64,
    /// Increases with each write by the same process to the same key.
    pub counter: u64,
}

impl Dot {
    /// The writer ID that a process uses after it has dropped sibling sets `losses` times.
    #[must_use]
    pub fn writer_after(process: u64, losses: u64) -> u64 {
        if losses == 0 { process } else { xxh3_64_with_seed(&process.to_le_bytes(), losses) }
    }
}

/// One writer's entry in a version vector: the set has seen all of its events up to `counter`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    counter: u64,
    /// When the writer's latest event arrived or was replaced. A replica may still have what was replaced recently, so
    /// that is forgotten last.
    used_at: u64,
}

/// A set's version vector, by writer ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Writers(VecMap<u64, Seen>);

impl Writers {
    fn covers(&self, dot: Dot) -> bool {
        self.0.get(&dot.writer).is_some_and(|seen| dot.counter <= seen.counter)
    }

    /// Advances the writer's counter to at least `dot`, and its last use to at least `used_at`.
    fn raise(&mut self, dot: Dot, used_at: u64) {
        let seen = self.0.entry(dot.writer).or_insert(Seen { counter: dot.counter, used_at });
        seen.counter = dot.counter.max(seen.counter);
        seen.used_at = used_at.max(seen.used_at);
    }

    /// The last event seen of each writer, in the order of the writers.
    fn dots(&self) -> impl Iterator<Item = Dot> {
        self.0.iter().map(|(&writer, seen)| Dot { writer, counter: seen.counter })
    }

    /// Drops the least recently used writers beyond [`WRITERS_MAX`], except those for which `is_needed` holds.
    fn prune(&mut self, is_needed: impl Fn(u64) -> bool) {
        let excess = self.0.len().saturating_sub(WRITERS_MAX);
        if excess == 0 {
            return;
        }
        let idle = self.0.iter().filter(|(writer, _)| !is_needed(**writer));
        let mut idle: Vec<_> = idle.map(|(&writer, seen)| (seen.used_at, seen.counter, writer)).collect();
        idle.compact_sort();
        for (_, _, writer) in &idle[..excess.min(idle.len())] {
            self.0.remove(writer);
        }
    }
}

/// What a client has seen of a key: the version vector of the set that it read, and optionally the dot of its own last
/// write. That dot is separate, because the client may not have seen the same writer's earlier events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CausalContext {
    /// The last event seen of each writer, in the order of the writers.
    seen: Vec<Dot>,
    own: Option<Dot>,
}

impl CausalContext {
    /// Whether a server of this cluster could have issued the context by `time`, in nanoseconds since the Unix epoch:
    /// none of its counters is more than [`CONTEXT_AHEAD_NANOS_MAX`] ahead.
    #[must_use]
    pub fn is_possible_at(&self, time: u64) -> bool {
        self.largest_counter() <= time.saturating_add(CONTEXT_AHEAD_NANOS_MAX)
    }

    /// The context to return for a write that carried this context and was assigned `dot`. It covers no concurrent
    /// sibling, because the client has not read those. The client's previous dot is omitted: any set that has the new
    /// write has already replaced that one.
    #[must_use]
    pub fn after(&self, dot: Dot) -> Self {
        Self { seen: self.seen.clone(), own: Some(dot) }
    }

    /// Appends the value field of a reply that carries this context and no values.
    pub fn encode_reply(&self, out: &mut Vec<u8>) {
        push_reply(self, Vec::new(), out);
    }

    fn covers(&self, dot: Dot) -> bool {
        self.has_seen(dot) || self.own == Some(dot)
    }

    fn has_seen(&self, dot: Dot) -> bool {
        self.seen.iter().any(|seen| seen.writer == dot.writer && dot.counter <= seen.counter)
    }

    fn largest_counter(&self) -> u64 {
        self.seen.iter().copied().chain(self.own).map(|dot| dot.counter).max().unwrap_or_default()
    }
}

/// A value with its write time. `Ord` only breaks the tie between two values with the same dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Written {
    time: u64,
    client_version: i32,
    bytes: Box<[u8]>,
}

impl Written {
    fn of(value: Value<'_>, time: u64) -> Self {
        // A longer value could not be decoded again. The wire format rejects such values.
        assert!(value.bytes.len() <= VALUE_BYTES_MAX, "a value of {} bytes", value.bytes.len());
        Self { time, client_version: value.version, bytes: value.bytes.into() }
    }

    fn value(&self) -> Value<'_> {
        Value { bytes: &self.bytes, version: self.client_version }
    }

    fn encoded_bytes(&self) -> usize {
        VALUE_OVERHEAD_BYTES + self.bytes.len()
    }
}

/// The concurrent values of a key, and what they have replaced.
///
/// Invariants: the version vector `seen` covers the dot (writer and counter) of every value, and no dot in
/// `superseded`. [`Self::bound`] enforces the size limits after every change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Siblings {
    seen: Writers,
    /// Dots that a client has replaced before they reached this replica. Nearly always empty: a dot is removed as soon
    /// as `seen` covers it.
    superseded: VecSet<Dot>,
    values: VecMap<Dot, Written>,
    /// Values from before this time are gone: the key was removed, or overwritten by a plain PUT.
    gone_before: u64,
}

/// The result of [`Siblings::update`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Updated {
    /// The set with the new value.
    pub siblings: Siblings,
    /// The write's ID. [`CausalContext::after`] derives the reply's context from it and the request's context, so the
    /// reply to a retry needs nothing else.
    pub dot: Dot,
}

/// Why [`Siblings::update`] refuses a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// No server of this cluster can have given out the context, because it is too far in the future.
    Context,
    /// The cap would drop a value that the context does not cover.
    Full,
}

/// The result of merging two records of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// Keep the existing record: the incoming one adds nothing.
    Old,
    /// Store the incoming record: it includes or replaces the existing one.
    New,
    /// Store a new set that merges both records.
    Both {
        /// The newer of the two versions.
        version: Version,
        /// The merged set.
        siblings: Siblings,
    },
}

/// Merges two records of one key. If the newer one is a sibling set, it absorbs the older; otherwise it replaces it.
/// Commutative, except that `Old` and `New` swap. Two sets may differ even if their versions are equal.
#[must_use]
pub fn join(old: &Record<'_>, new: &Record<'_>) -> Joined {
    let new_is_newer = old.version < new.version;
    let (newer, older) = if new_is_newer { (new, old) } else { (old, new) };
    let as_is = if new_is_newer { Joined::New } else { Joined::Old };
    if !newer.form.is_siblings() {
        return as_is;
    }
    let Some(of_newer) = Siblings::of_record(newer) else {
        return if new_is_newer { Joined::Old } else { Joined::New };
    };
    let Some(of_older) = Siblings::of_record(older) else { return as_is };
    let siblings = of_newer.merge(&of_older);
    if siblings == of_newer {
        return as_is;
    }
    Joined::Both { version: newer.version, siblings }
}

impl Siblings {
    /// Converts a record of any form to a set; `None` for a malformed set or an oversized value.
    ///
    /// # Panics
    /// As [`Self::from_plain`].
    #[must_use]
    pub fn of_record(record: &Record<'_>) -> Option<Self> {
        let Record { version, value, form, .. } = *record;
        Some(match value {
            Some(value) if form.is_siblings() => Self::decode(value.bytes)?,
            // A set cannot expire, so it replaces an item.
            Some(_) if form == Form::Item => {
                Self { gone_before: version.time.saturating_add(1), ..Self::default() }
            }
            Some(value) if VALUE_BYTES_MAX < value.bytes.len() => return None,
            Some(value) => Self { gone_before: version.time, ..Self::from_plain(version, value) },
            None => Self { gone_before: version.time.saturating_add(1), ..Self::default() },
        })
    }

    /// A plain PUT as a set of one value, which has seen what its writer wrote before.
    ///
    /// # Panics
    /// If the value is longer than [`VALUE_BYTES_MAX`]. The wire format rejects such values.
    #[must_use]
    pub fn from_plain(version: Version, value: Value<'_>) -> Self {
        Self::default().replaced_by(version, value)
    }

    /// Applies a plain PUT, which replaces all values. `version` must be newer than its writer's earlier writes, which
    /// a hybrid clock ensures.
    ///
    /// # Panics
    /// As [`Self::from_plain`].
    #[must_use]
    pub fn replaced_by(&self, version: Version, value: Value<'_>) -> Self {
        let dot = Dot { writer: version.writer, counter: version.time };
        let mut next = self.clone();
        next.discard(|_| true, version.time);
        next.insert(dot, Written::of(value, version.time));
        next
    }

    /// Applies a client's write: `value` replaces the values that `context` covers. `writer` is this process, `time`
    /// the next reading of its hybrid clock.
    ///
    /// # Errors
    /// See [`Refused`].
    ///
    /// # Panics
    /// As [`Self::from_plain`].
    pub fn update(
        &self,
        context: &CausalContext,
        value: Value<'_>,
        writer: u64,
        time: u64,
    ) -> Result<Updated, Refused> {
        if !context.is_possible_at(time) {
            return Err(Refused::Context);
        }
        let updated = self.add(context, value, writer, time);
        let is_kept = |dot: &Dot| context.covers(*dot) || updated.siblings.values.contains_key(dot);
        if self.values.keys().all(is_kept) { Ok(updated) } else { Err(Refused::Full) }
    }

    /// Whether this set stays within the cap when it is merged with two others for which that holds too.
    #[must_use]
    pub fn leaves_room_for_merges(&self) -> bool {
        let bytes: usize = self.values.values().map(Written::encoded_bytes).sum();
        self.len() <= 1 || (self.len() <= SIBLINGS_MAX / SIDES_MAX && bytes <= SIDE_BYTES_MAX)
    }

    /// [`Self::update`] without its checks.
    fn add(&self, context: &CausalContext, value: Value<'_>, writer: u64, time: u64) -> Updated {
        let mut siblings = self.clone();
        siblings.discard(|dot| context.covers(dot), time);
        for &dot in context.seen.iter().filter(|dot| !self.seen.covers(**dot)) {
            siblings.seen.raise(dot, time);
        }
        siblings.superseded.extend(context.own);
        let own_events = siblings.seen.dots().chain(siblings.superseded.iter().copied());
        let last = own_events.filter(|dot| dot.writer == writer).map(|dot| dot.counter).max();
        let dot = Dot { writer, counter: last.map_or(time, |last| time.max(last.saturating_add(1))) };
        // The new value must be the newest even if this clock is behind, or the cap could drop it at once.
        let newest = siblings.values.values().map(|written| written.time).max();
        let time = newest.map_or(time, |newest| time.max(newest.saturating_add(1))).max(self.gone_before);
        siblings.insert(dot, Written::of(value, time));
        Updated { siblings, dot }
    }

    /// Removes the replaced values, and marks their writers as used at `now`.
    fn discard(&mut self, is_replaced: impl Fn(Dot) -> bool, now: u64) {
        let replaced: Vec<Dot> = self.values.keys().copied().filter(|dot| is_replaced(*dot)).collect();
        for dot in replaced {
            self.values.remove(&dot);
            self.seen.raise(dot, now);
        }
    }

    fn insert(&mut self, dot: Dot, written: Written) {
        self.seen.raise(dot, written.time);
        self.values.insert(dot, written);
        self.bound();
    }

    /// Merges the histories of two sets, and keeps the values that neither has superseded. Commutative and idempotent;
    /// associative as long as no limit is reached, and always convergent.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        merged.values.retain(|&dot, _| other.values.contains_key(&dot) || !other.has_seen(dot));
        for (&dot, written) in &other.values {
            match merged.values.get_mut(&dot) {
                Some(known) if *known < *written => *known = written.clone(),
                Some(_) => {}
                None if self.has_seen(dot) => {}
                None => {
                    merged.values.insert(dot, written.clone());
                }
            }
        }
        for (dot, seen) in other.seen.dots().zip(other.seen.0.values()) {
            merged.seen.raise(dot, seen.used_at);
        }
        merged.superseded.extend(&other.superseded);
        merged.gone_before = self.gone_before.max(other.gone_before);
        merged.bound();
        merged
    }

    fn has_seen(&self, dot: Dot) -> bool {
        self.seen.covers(dot) || self.superseded.contains(&dot)
    }

    /// Enforces `gone_before` and the size limits. The result depends only on the set's contents, so replicas agree.
    fn bound(&mut self) {
        let gone_before = self.gone_before;
        self.values.retain(|_, written| gone_before <= written.time);
        let mut newest_first: Vec<(u64, Dot, usize)> =
            self.values.iter().map(|(&dot, written)| (written.time, dot, written.encoded_bytes())).collect();
        newest_first.compact_sort_by(|left, right| right.cmp(left));
        let mut newer_bytes = 0;
        for (place, (_, dot, bytes)) in newest_first.into_iter().enumerate() {
            if SIBLINGS_MAX <= place || NEWER_BYTES_MAX < newer_bytes {
                self.values.remove(&dot);
            }
            newer_bytes += bytes;
        }
        let seen = &self.seen;
        self.superseded.retain(|&dot| !seen.covers(dot));
        while SUPERSEDED_MAX < self.superseded.len() {
            let oldest = self.superseded.iter().copied().min_by_key(|dot| (dot.counter, dot.writer));
            self.superseded.remove(&oldest.expect("there are more than the limit"));
        }
        let needed: VecSet<u64> = self.values.keys().map(|dot| dot.writer).collect();
        self.seen.prune(|writer| needed.contains(&writer));
    }

    /// The context that covers all values of this set.
    #[must_use]
    pub fn context(&self) -> CausalContext {
        CausalContext { seen: self.seen.dots().collect(), own: None }
    }

    /// The values, newest first.
    #[must_use]
    pub fn values(&self) -> Vec<Value<'_>> {
        let mut newest_first: Vec<(&Dot, &Written)> = self.values.iter().collect();
        newest_first.compact_sort_by_key(|(dot, written)| std::cmp::Reverse((written.time, **dot)));
        newest_first.into_iter().map(|(_, written)| written.value()).collect()
    }

    /// How many values there are, at most [`SIBLINGS_MAX`].
    #[must_use]
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether there is no value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The newest value: what a plain GET returns.
    #[must_use]
    pub fn newest(&self) -> Option<Value<'_>> {
        let newest = self.values.iter().max_by_key(|(dot, written)| (written.time, **dot));
        newest.map(|(_, written)| written.value())
    }

    /// Appends the value field of the reply to GetSiblings.
    pub fn encode_reply(&self, out: &mut Vec<u8>) {
        push_reply(&self.context(), self.values(), out);
    }
}

fn push_reply(context: &CausalContext, values: Vec<Value<'_>>, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    context.encode(&mut bytes);
    let context = Context::parse(&bytes).expect("a context of at most 60 writers fits");
    let reply = wire::Siblings { context, values };
    reply.encode(out).expect("a reply says less about each value than a set, and a set fits");
}

#[cfg(test)]
mod tests;
