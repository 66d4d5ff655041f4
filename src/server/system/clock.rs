//! A monotonic clock anchored to the wall time at startup.
//!
//! Invariant: [`Instant`] never decreases, even if the wall clock is stepped; it stays roughly equal across members.
//! Unlike the standard library's clock it counts suspended time, so a resumed node detects the pause and does not lag
//! its peers.

use rustix::time::{ClockId, clock_gettime};
use violet_base::time::Instant;

/// Yields the `now` that is handed to the core.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The wall clock minus the time since boot, at the start. It wraps.
    offset_nanos: u64,
}

impl Clock {
    /// Reads both clocks once.
    #[must_use]
    pub fn start() -> Self {
        Self { offset_nanos: wall_nanos().wrapping_sub(nanos_since_boot()) }
    }

    /// The present moment.
    #[must_use]
    pub fn now(&self) -> Instant {
        Instant::from_nanos(nanos_since_boot().wrapping_add(self.offset_nanos))
    }
}

/// The time since the machine was started, suspensions included.
#[cfg(target_os = "linux")]
fn nanos_since_boot() -> u64 {
    nanos_of(ClockId::Boottime)
}

/// Elsewhere the time since the first call, by the standard library's clock.
#[cfg(not(target_os = "linux"))]
fn nanos_since_boot() -> u64 {
    use std::sync::LazyLock;
    static FIRST: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    FIRST.elapsed().as_nanos() as u64
}

/// Reads a clock in nanoseconds. The standard library's conversions take more code than the call itself, and every wakeup
/// reads the clock several times.
#[inline(never)]
fn nanos_of(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    u64::try_from(time.tv_sec).map_or(0, |seconds| seconds * 1_000_000_000 + time.tv_nsec as u64)
}

/// Converts the kernel's wall-clock receive timestamps to [`Instant`]s.
///
/// The wall clock may be stepped while datagrams wait. Timestamps from before the step are converted with the old offset.
#[derive(Debug, Default)]
pub(crate) struct Stamps {
    /// How far the wall clock is ahead of [`Clock`], in nanoseconds.
    ahead: i64,
    ahead_before: i64,
    seen_at: Instant,
    /// The last comparison of the clocks before the wall clock was stepped.
    before_until: Instant,
}

impl Stamps {
    /// A larger change of the offset counts as a clock step. A smaller one may be the delay between the two reads, and is
    /// harmless.
    const SET_MIN_NANOS: u64 = 500_000_000;

    /// Updates the offset between the clocks. Call it before converting each batch of timestamps.
    pub(crate) fn look(&mut self, now: Instant, wall_nanos: u64) {
        let ahead = wall_nanos.wrapping_sub(now.as_nanos()) as i64;
        if Self::SET_MIN_NANOS < ahead.abs_diff(self.ahead) {
            (self.ahead_before, self.before_until) = (self.ahead, self.seen_at);
        }
        (self.ahead, self.seen_at) = (ahead, now);
    }

    /// Converts a timestamp. The result is never later than the last [`Self::look`].
    pub(crate) fn moment(&self, stamp_nanos: u64) -> Instant {
        let moment =
            |ahead: i64| Instant::from_nanos((stamp_nanos as i64).wrapping_sub(ahead).max(0).unsigned_abs());
        let stamped_at = moment(self.ahead);
        let stamped_at = if stamped_at < self.before_until { moment(self.ahead_before) } else { stamped_at };
        stamped_at.min(self.seen_at)
    }
}

/// The wall clock, in nanoseconds since the epoch: what the kernel stamps datagrams with.
pub(crate) fn wall_nanos() -> u64 {
    nanos_of(ClockId::Realtime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_while_the_wall_clock_is_set_is_as_old_as_it_is() {
        const SECOND: u64 = 1_000_000_000;
        let at = |tenths: u64| Instant::from_nanos(1_000 * SECOND + tenths * SECOND / 10);
        // What the wall clock says then, so many seconds ahead.
        let wall = |tenths: u64, ahead: u64| at(tenths).as_nanos() + ahead * SECOND;
        for (before, after) in [(5, 7), (5, 3_605), (7, 5)] {
            let mut stamps = Stamps::default();
            stamps.look(at(0), wall(0, before));
            assert_eq!(stamps.moment(wall(0, before)), at(0));
            // Set at 2; what came at 1 and 3 has waited until now, and longer.
            for now in [4, 5, 6] {
                stamps.look(at(now), wall(now, after));
                assert_eq!(stamps.moment(wall(3, after)), at(3), "{before} {after}");
                let stamped_before = stamps.moment(wall(1, before));
                let expected = if before < after { at(1) } else { at(now) };
                assert_eq!(stamped_before, expected, "{before} {after}");
            }
        }
    }
}
