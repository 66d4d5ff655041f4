//! Cluster time and the hybrid logical clock (Kulkarni et al. 2014) that assigns versions from it.
//!
//! Cluster time is the process's own clock plus an offset. It is the one time base of versions, tombstone GC, hint expiry
//! and everything persisted. It follows the fastest member clock that is within `max-clock-offset-ms` of the median
//! of all member clocks. Other clocks are ignored, this node's own included.
//!
//! Invariant: once a node has joined, its cluster time never moves back and never lags a stored version for long. So a
//! cluster whose data carries versions from the future continues from there at the normal rate.
//!
//! Down members still count for the median, so a wrong clock cannot win by outliving them.
//!
//! A process clock starts at the system time, and does not follow its later steps. TTLs do: they run on the median of the members'
//! current system clocks, from which every later process starts too.

use crate::ids::Version;
use crate::sorted::CompactSort;
use crate::sync::Mutex;
use crate::time::{Duration, Instant};
use crossbeam_utils::CachePadded;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

/// Changes of the offset that are remembered. Dropping one makes [`HybridClock::time_at`] earlier, which only delays GC.
const STEPS_MAX: usize = 64;
/// Offset changes below this many nanoseconds are recorded only once they add up to it.
const STEP_MIN: i64 = 50_000_000;
/// A change of the system clock below this many nanoseconds may be an error of measurement, and is ignored.
const SYSTEM_STEP_MIN: u64 = 100_000_000;

/// Assigns versions: later than cluster time and than every version seen, and never the same twice.
#[derive(Debug, Default)]
pub struct HybridClock {
    /// The newest version time assigned or observed. It has its own cache line, because every write changes it while
    /// all requests read the other fields.
    last: CachePadded<AtomicU64>,
    /// Cluster time minus the local clock. This and the other offsets are nanoseconds.
    offset: AtomicI64,
    /// The offset of the time that the cluster is known to have reached.
    floor: AtomicI64,
    /// Member clocks with a larger offset are ignored.
    ceiling: AtomicI64,
    /// The offset of the median member clock.
    median: AtomicI64,
    /// The offset of the median system clock.
    system_median: AtomicI64,
    /// The offset of the median system clock, taking the faster of two middle clocks.
    upper_system_median: AtomicI64,
    /// The median system clock without the links' one-way delays. Only [`Self::health`] uses it.
    undelayed_system_median: AtomicI64,
    /// Whether most members' system clocks are known.
    is_median_known: AtomicBool,
    /// A leaf lock.
    system_step: Mutex<SystemStep>,
    /// Whether some member's system clock has changed since the medians were computed.
    has_step_news: AtomicBool,
    offset_max: i64,
    /// Local times and the offset from then on, oldest first. A leaf lock.
    steps: Mutex<Vec<(Instant, i64)>>,
    writer: u64,
}

/// How far a member's system clock has been stepped since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemStep {
    /// How often it has changed.
    pub serial: u32,
    /// The system clock minus the process clock.
    pub nanos: i64,
}

/// How this node's clock compares with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockHealth {
    /// This node's system clock minus the median of the members' system clocks.
    pub offset_ms: i64,
    /// Whether `offset_ms` is within `max-clock-offset-ms`.
    pub is_within_limit: bool,
    /// Cluster time minus the median member clock.
    pub cluster_ahead_ms: i64,
}

/// Ascending versions that the clock assigns to no other caller.
#[derive(Debug)]
pub struct ReservedVersions {
    times: std::ops::Range<u64>,
    writer: u64,
}

impl ReservedVersions {
    /// Takes the next version, unless none is left or it would not supersede `replaced`.
    #[inline]
    pub fn next_after(&mut self, replaced: Option<Version>) -> Option<Version> {
        let time = self.times.next().filter(|time| replaced.is_none_or(|replaced| replaced.time < *time))?;
        Some(Version { time, writer: self.writer })
    }
}

impl HybridClock {
    /// The clock of a process that just started; `writer` is new at every start.
    #[must_use]
    pub fn new(writer: u64, offset_max: Duration) -> Self {
        let offset_max = i64::try_from(offset_max.as_nanos()).unwrap_or(i64::MAX);
        Self {
            floor: AtomicI64::new(i64::MIN),
            ceiling: AtomicI64::new(offset_max),
            offset_max,
            writer,
            ..Self::default()
        }
    }

    /// The next version.
    #[inline]
    pub fn next(&self, now: Instant) -> Version {
        let now = self.latest(now).as_nanos();
        let step = |last: u64| (last + 1).max(now);
        Version {
            time: step(self.last.update(Ordering::Relaxed, Ordering::Relaxed, step)),
            writer: self.writer,
        }
    }

    /// The next version for a write that this node may store without leading its partition. It has a writer of its own.
    #[must_use]
    pub fn next_unordered(&self, now: Instant) -> Version {
        self.next(now).unordered()
    }

    /// Whether a version comes from this process's [`Self::next`] or [`Self::reserve`].
    #[inline]
    #[must_use]
    pub fn has_ordered(&self, version: Version) -> bool {
        version.writer == self.writer
    }

    /// Reserves versions for a batch, so that workers contend for the clock once per batch. A writer must check that each is
    /// later than the record that it replaces.
    pub fn reserve(&self, now: Instant, count: usize) -> ReservedVersions {
        let (now, count) = (self.latest(now).as_nanos(), count as u64);
        let first_after = |last: u64| (last + 1).max(now);
        let last =
            self.last.update(Ordering::Relaxed, Ordering::Relaxed, |last| first_after(last) + count - 1);
        ReservedVersions { times: first_after(last)..first_after(last) + count, writer: self.writer }
    }

    /// Cluster time.
    #[inline]
    #[must_use]
    pub fn latest(&self, now: Instant) -> Instant {
        shifted(now, self.offset.load(Ordering::Relaxed))
    }

    /// What cluster time was at an earlier local time. Ages are measured with this, so that a jump of cluster time does
    /// not make tombstones and hints expire early.
    #[inline]
    #[must_use]
    pub fn time_at(&self, then: Instant) -> Instant {
        let steps = self.steps.lock();
        let step = steps.iter().rfind(|(from, _)| *from <= then).or(steps.first());
        step.map_or_else(|| self.latest(then), |(_, offset)| shifted(then, *offset))
    }

    /// Follows a member clock that showed `theirs` at local time `ours`, if that is plausible. A fallback replica does not
    /// know the versions of a key's absent replicas, yet its writes must be newer.
    #[inline]
    pub fn follow(&self, theirs: Instant, ours: Instant) {
        let offset = offset_of(theirs, ours);
        if self.offset.load(Ordering::Relaxed) < offset && offset <= self.ceiling.load(Ordering::Relaxed) {
            self.offset.fetch_max(offset, Ordering::Relaxed);
        }
    }

    /// Cluster time had reached `time` by the local time `now`, according to a member, a version or the log.
    pub fn advance_to(&self, time: Instant, now: Instant) {
        self.floor.fetch_max(offset_of(time, now), Ordering::Relaxed);
        self.offset.fetch_max(offset_of(time, now), Ordering::Relaxed);
    }

    /// Derives cluster time from the offsets of the other members' clocks. It can move back only before the node has joined.
    pub fn synchronize(&self, now: Instant, mut offsets: Vec<i64>, has_joined: bool) {
        offsets.push(0);
        offsets.compact_sort();
        // Of two clocks the slower one wins: cluster time can be advanced later, but never set back.
        let median = offsets[(offsets.len() - 1) / 2];
        let reached = if has_joined { &self.offset } else { &self.floor };
        let reference = median.max(reached.load(Ordering::Relaxed));
        let ceiling = median.saturating_add(self.offset_max);
        let offset = offsets.into_iter().filter(|offset| *offset <= ceiling).fold(reference, i64::max);
        self.median.store(median, Ordering::Relaxed);
        self.ceiling.store(ceiling, Ordering::Relaxed);
        let mut steps = self.steps.lock();
        if !has_joined {
            steps.clear();
            self.offset.store(offset, Ordering::Relaxed);
        }
        self.offset.fetch_max(offset.max(self.floor.load(Ordering::Relaxed)), Ordering::Relaxed);
        if steps.last().is_none_or(|(_, before)| STEP_MIN <= offset.saturating_sub(*before)) {
            if steps.len() == STEPS_MAX {
                steps.remove(1);
            }
            steps.push((now, offset));
        }
    }

    /// Derives the time of TTLs from the offsets of the other members' system clocks. `is_known` if those are most members'.
    pub fn synchronize_system_time(&self, mut offsets: Vec<i64>, is_known: bool) {
        offsets.push(self.system_step().nanos);
        offsets.compact_sort();
        self.upper_system_median.store(offsets[offsets.len() / 2], Ordering::Relaxed);
        self.system_median.store(offsets[(offsets.len() - 1) / 2], Ordering::Relaxed);
        self.is_median_known.store(is_known, Ordering::Relaxed);
    }

    /// Records the same offsets, each corrected for its link's one-way delay.
    pub fn note_undelayed_offsets(&self, mut offsets: Vec<i64>) {
        offsets.push(self.system_step().nanos);
        offsets.compact_sort();
        self.undelayed_system_median.store(offsets[(offsets.len() - 1) / 2], Ordering::Relaxed);
    }

    /// The time from which a TTL counts: the median system clock. Cluster time may be far from it.
    #[inline]
    #[must_use]
    pub fn time_for_ttl(&self, now: Instant) -> Instant {
        shifted(now, self.upper_system_median.load(Ordering::Relaxed))
    }

    /// The time against which expiry is checked, which is no later than [`Self::time_for_ttl`]; `None` while too few
    /// clocks are known.
    #[inline]
    #[must_use]
    pub fn time_for_expiry(&self, now: Instant) -> Option<Instant> {
        self.is_median_known
            .load(Ordering::Relaxed)
            .then(|| shifted(now, self.system_median.load(Ordering::Relaxed)))
    }

    /// How far a system clock with this offset is from the median, in milliseconds, if that exceeds `max-clock-offset-ms`.
    #[must_use]
    pub fn excess_ms(&self, offset: i64) -> Option<i64> {
        let from_median = offset.saturating_sub(self.system_median.load(Ordering::Relaxed));
        (self.offset_max < from_median.saturating_abs()).then_some(from_median / 1_000_000)
    }

    /// Records what the system clock showed at the local time `now`.
    pub fn note_system_time(&self, system: Instant, now: Instant) {
        let (nanos, mut step) = (offset_of(system, now), self.system_step.lock());
        if SYSTEM_STEP_MIN <= nanos.abs_diff(step.nanos) {
            *step = SystemStep { serial: step.serial.saturating_add(1), nanos };
            self.note_step_news();
        }
    }

    /// The latest step of this node's system clock.
    #[must_use]
    pub fn system_step(&self) -> SystemStep {
        *self.system_step.lock()
    }

    /// What this node's system clock shows at the local time `now`.
    #[must_use]
    pub fn system_time(&self, now: Instant) -> Instant {
        shifted(now, self.system_step().nanos)
    }

    /// Records that the system clock of some member has changed.
    pub fn note_step_news(&self) {
        self.has_step_news.store(true, Ordering::Release);
    }

    /// Whether [`Self::note_step_news`] was called since the last call of this.
    pub fn take_step_news(&self) -> bool {
        self.has_step_news.load(Ordering::Relaxed) && self.has_step_news.swap(false, Ordering::Acquire)
    }

    /// How this node's clock compares with the others.
    #[must_use]
    pub fn health(&self) -> ClockHealth {
        let median_ms = self.median.load(Ordering::Relaxed) / 1_000_000;
        let step = self.system_step().nanos;
        ClockHealth {
            offset_ms: step.saturating_sub(self.undelayed_system_median.load(Ordering::Relaxed)) / 1_000_000,
            is_within_limit: self.excess_ms(step).is_none(),
            cluster_ahead_ms: self.offset.load(Ordering::Relaxed) / 1_000_000 - median_ms,
        }
    }

    /// The time of the newest version that was assigned here or observed.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Observes the time of a version that another process assigned.
    #[inline]
    pub fn observe(&self, time: u64) {
        // Most versions are older, and a load does not take the cache line from other workers.
        if self.last() < time {
            self.last.fetch_max(time, Ordering::Relaxed);
        }
    }
}

#[inline]
fn shifted(time: Instant, offset: i64) -> Instant {
    Instant::from_nanos(time.as_nanos().saturating_add_signed(offset))
}

#[inline]
fn offset_of(theirs: Instant, ours: Instant) -> i64 {
    theirs.as_nanos().wrapping_sub(ours.as_nanos()) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;
    const NOW: Instant = Instant::from_nanos(1_000_000 * SECOND as u64);

    fn clock() -> HybridClock {
        HybridClock::new(1, Duration::from_secs(30))
    }

    #[test]
    fn cluster_time_follows_the_fastest_plausible_clock() {
        for (others, expected) in [
            (&[][..], 0),
            (&[0, 30], 30),
            (&[0, 31], 0),
            (&[9_000], 0),
            (&[-9_000, -9_002], -9_000),
            (&[9_000, 9_002], 9_002),
            (&[1, -9_000], 1),
        ] {
            let clock = clock();
            clock.synchronize(NOW, others.iter().map(|seconds| seconds * SECOND).collect(), false);
            others.iter().for_each(|seconds| clock.follow(shifted(NOW, seconds * SECOND), NOW));
            assert_eq!(offset_of(clock.latest(NOW), NOW) / SECOND, expected, "{others:?}");
        }
    }

    #[test]
    fn a_reserved_version_is_unique_and_never_precedes_the_record_that_it_replaces() {
        let clock = clock();
        let (before, mut reserved, after) = (clock.next(NOW), clock.reserve(NOW, 3), clock.next(NOW));
        let first = reserved.next_after(Some(before)).unwrap();
        assert_eq!(reserved.next_after(Some(after)), None);
        let last = reserved.next_after(None).unwrap();
        assert!(before < first && first < last && last < after);
        assert_eq!(reserved.next_after(None), None);
    }

    #[test]
    fn jumps_never_make_the_past_look_later() {
        let clock = clock();
        clock.synchronize(NOW, Vec::new(), false);
        let local = |step: i64| shifted(NOW, step * SECOND);
        let cluster = |step: i64| shifted(NOW, step * 1_000 * SECOND);
        let last = 2 * STEPS_MAX as i64;
        for step in 1..=last {
            clock.advance_to(cluster(step), local(step));
            clock.synchronize(local(step), vec![0, 0], true);
        }
        assert!((0..=last).all(|step| clock.time_at(local(step)) <= cluster(step)));
        assert_eq!(clock.time_at(local(last - 1)), cluster(last - 1));
        assert_eq!(clock.steps.lock().len(), STEPS_MAX);
    }

    #[test]
    fn ttls_follow_the_steps_of_most_system_clocks_and_versions_follow_none() {
        for (own, others, median) in [(3_600, [3_600, 0], 3_600), (3_600, [0, 0], 0), (0, [-60, -60], -60)] {
            let clock = clock();
            clock.note_system_time(shifted(NOW, own * SECOND), NOW);
            clock.synchronize(NOW, vec![0, 0], true);
            clock.synchronize_system_time(others.map(|seconds| seconds * SECOND).into(), true);
            let expected = shifted(NOW, median * SECOND);
            assert_eq!((clock.time_for_ttl(NOW), clock.time_for_expiry(NOW)), (expected, Some(expected)));
            assert_eq!(clock.health().is_within_limit, own == median);
            assert_eq!(clock.latest(NOW), NOW);
        }
    }
}
