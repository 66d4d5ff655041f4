//! Fits the default retry schedule to the measured RTT (RFC 6298) and to a deadline. No I/O.
//!
//! Invariant: the timeouts always add up to those of [`RetryPolicy::default`].

use std::time::Duration;

use crate::exchange::RetryPolicy;

/// The floor of a measured timeout. A busy host delays replies by tens of milliseconds.
const FIRST_WAIT_MIN: Duration = Duration::from_millis(100);
/// The ceiling of the first attempt's timeout, and of each RTT sample.
const FIRST_WAIT_MAX: Duration = Duration::from_millis(600);
/// The shortest timeout, however short the deadline is.
const WAIT_MIN: Duration = Duration::from_millis(10);
/// The attempts that fit a deadline: two for each of three nodes, and two to spare.
const ATTEMPTS_PER_DEADLINE: u32 = 8;
/// The fewest attempts per deadline on a slow path, still enough to reach a third node.
const ATTEMPTS_PER_DEADLINE_MIN: u32 = 5;

/// A reply is attributed to the last retry if it follows it by less than the total elapsed time divided by this.
const PROMPT_DIVISOR: u32 = 8;
/// The samples in an [`RttFloor`].
const FLOOR_SAMPLES: usize = 4;
/// The limit of an [`RttFloor`].
const FLOOR_MAX: Duration = Duration::from_millis(1_200);

/// The minimum of the recent unambiguous RTT samples. An earlier retry is pointless, because no reply is due yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RttFloor(Option<[Duration; FLOOR_SAMPLES]>);

impl RttFloor {
    pub(crate) fn record(&mut self, sample: Duration) {
        let samples = self.0.get_or_insert([FLOOR_MAX; FLOOR_SAMPLES]);
        samples.copy_within(..FLOOR_SAMPLES - 1, 1);
        samples[0] = sample.min(FLOOR_MAX);
    }

    pub(crate) fn get(&self) -> Option<Duration> {
        self.0.as_ref()?.iter().copied().min()
    }
}

/// An estimate of the round-trip time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rtt {
    smoothed_micros: Option<u32>,
    deviation_micros: u32,
}

/// What a schedule is derived from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pace {
    /// The timeout of the first attempt, once the RTT is known.
    first_wait: Option<Duration>,
    /// The limit on each timeout before the deadline, if there is one.
    pub(crate) wait_max: Option<Duration>,
}

impl Rtt {
    /// Adds the time from a request's first attempt to its reply. Retried requests count if the first server replied: otherwise
    /// an RTT above the timeout would never be measured.
    pub(crate) fn record(&mut self, sample: Duration) {
        let sample = sample.min(FIRST_WAIT_MAX).as_micros() as u32;
        self.deviation_micros = match self.smoothed_micros {
            Some(smoothed) => (3 * self.deviation_micros + smoothed.abs_diff(sample)) / 4,
            None => sample / 2,
        };
        self.smoothed_micros = Some((7 * self.smoothed_micros.unwrap_or(sample) + sample) / 8);
    }

    pub(crate) fn pace(self, deadline: Option<Duration>) -> Pace {
        let micros =
            self.smoothed_micros.map(|smoothed| smoothed + (4 * self.deviation_micros).max(smoothed / 2));
        let timeout = micros.map(|micros| Duration::from_micros(micros.into()));
        let wait_max = deadline.map(|deadline| {
            let (short, long) = (deadline / ATTEMPTS_PER_DEADLINE, deadline / ATTEMPTS_PER_DEADLINE_MIN);
            timeout.unwrap_or(short).clamp(short, long).max(WAIT_MIN)
        });
        Pace { first_wait: timeout.map(|timeout| timeout.clamp(FIRST_WAIT_MIN, FIRST_WAIT_MAX)), wait_max }
    }
}

impl Pace {
    pub(crate) fn policy(self) -> RetryPolicy {
        let mut policy = RetryPolicy::default();
        let total = policy.total();
        if let Some(first) = self.first_wait {
            // The third attempt goes to another server.
            policy.waits[..2].copy_from_slice(&[first, 2 * first]);
        }
        if let Some(wait_max) = self.wait_max {
            policy.waits.resize(ATTEMPTS_PER_DEADLINE as usize, total);
            policy.waits.iter_mut().for_each(|wait| *wait = wait_max.min(*wait));
            // A starting node must not use up the deadline either.
            policy.overload_wait_max = policy.overload_wait_max.min(wait_max);
        }
        policy.lasting(total)
    }
}

/// Whether a reply came so soon after the last retry that the time since the first attempt is no RTT. Behind a firewall every
/// forwarded request is like that.
pub(crate) fn answers_retry(since_first: Duration, since_last: Duration) -> bool {
    since_last < since_first / PROMPT_DIVISOR
}

/// Raises the timeout of an attempt to `wait_min`. A deadline must leave time for failover, so it allows that only once.
pub(crate) fn stretch(
    wait: Duration,
    wait_min: Duration,
    attempt: usize,
    deadline: Option<Duration>,
) -> Duration {
    match deadline {
        None => wait.max(wait_min),
        Some(deadline) if attempt == 0 => wait.max(wait_min.min(deadline / 5 * 2)),
        Some(_) => wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rtt_ms: Option<u64>, deadline_ms: Option<u64>, expected: &[u128]) {
        let mut rtt = Rtt::default();
        rtt_ms.iter().cycle().take(50).for_each(|&ms| rtt.record(Duration::from_millis(ms)));
        let policy = rtt.pace(deadline_ms.map(Duration::from_millis)).policy();
        assert_eq!(Vec::from_iter(policy.waits.iter().map(Duration::as_millis)), expected);
        assert_eq!(policy.total(), RetryPolicy::default().total());
    }

    #[test]
    fn timeouts_follow_the_rtt_and_the_deadline_within_limits() {
        check(None, None, &[150, 450, 1_350, 2_500, 2_000]);
        check(None, Some(u64::MAX), &[150, 450, 1_350, 2_500, 2_000]);
        check(Some(1), None, &[100, 200, 1_350, 2_500, 2_300]);
        check(Some(200), None, &[300, 600, 1_350, 2_500, 1_700]);
        check(Some(9_000), None, &[600, 1_200, 1_350, 2_500, 800]);
        check(None, Some(400), &[50, 50, 50, 50, 50, 50, 50, 6_100]);
        check(Some(200), Some(400), &[80, 80, 80, 80, 80, 80, 80, 5_890]);
        check(Some(1), Some(0), &[10, 10, 10, 10, 10, 10, 10, 6_380]);
    }
}
