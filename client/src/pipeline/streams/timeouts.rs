//! How long commands wait for streams, given the retry policy, the deadline and the state of the path.

use std::time::Duration;

use crate::exchange::RetryPolicy;

/// The longest [`Timeouts::stall`] on a fast path.
pub(super) const STALL_MAX: Duration = Duration::from_secs(1);
/// The longest [`Timeouts::stall`] on a slow path. A write must still have time to start elsewhere.
const SLOW_STALL_MAX: Duration = Duration::from_secs(2);
/// On a lossy path a stream may be silent for this many retry schedules, because TCP backs off exponentially.
const LOSSY_SILENCES: u32 = 3;
/// The stall timeout is limited to the deadline divided by this, which leaves the rest for failover.
const STALLS_PER_DEADLINE: u32 = 3;
/// [`Timeouts::tcp_attempt`] in steps, which covers one TCP retransmission.
const TCP_ATTEMPT_STEPS: u32 = 3;
/// The shortest [`Timeouts::step`], so that retries cannot spin.
const STEP_MIN: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
pub(in crate::pipeline) struct Timeouts {
    /// The head start of each stream that is being opened, and the pause between retries.
    pub(super) step: Duration,
    /// After this much silence, a read that tries TCP also goes in datagrams.
    pub(super) tcp_attempt: Duration,
    /// After this much silence, a command also goes to the next server, or falls back to a datagram.
    pub(super) stall: Duration,
    /// The limit of `stall` while replies are slow.
    stall_max: Duration,
    /// How long a TCP attempt waits for a working stream.
    pub(super) patience: Duration,
    /// After this much silence, a stream is closed.
    pub(super) silence: Duration,
    /// A command without an attempt under way fails after this long.
    pub(super) total: Duration,
}

impl Timeouts {
    pub(in crate::pipeline) fn new(policy: &RetryPolicy, deadline: Option<Duration>) -> Self {
        let total = policy.total();
        let stall_max =
            SLOW_STALL_MAX.min(deadline.map_or(total, |limit| limit.min(total)) / STALLS_PER_DEADLINE);
        let stall = STALL_MAX.min(stall_max);
        let step = policy.waits.first().map_or(STEP_MIN, |&wait| wait.min(stall / 2).max(STEP_MIN));
        Self {
            step,
            tcp_attempt: stall.min(TCP_ATTEMPT_STEPS * step),
            stall,
            stall_max,
            patience: Duration::ZERO,
            silence: total,
            total,
        }
    }

    /// Adjusts the timeouts to the measured RTT. A lossy path lengthens them, because datagrams would do no better there.
    pub(in crate::pipeline) fn on_path(self, rtt: Duration, is_lossy: bool) -> Self {
        let [tcp_attempt, stall] = [self.tcp_attempt, self.stall].map(|time| time.max(rtt * 5 / 4));
        match is_lossy {
            true => Self {
                tcp_attempt: stall.max(self.stall_max * 3 / 2),
                stall: stall.max(self.stall_max),
                patience: self.stall,
                silence: self.total.saturating_mul(LOSSY_SILENCES),
                ..self
            },
            false => Self { tcp_attempt, stall, ..self },
        }
    }

    /// Lengthens the timeouts to suit the reply latency. Slow replies indicate congestion, which a retry would add to.
    pub(super) fn after(self, latency: Duration) -> Self {
        let [tcp_attempt, stall] =
            [self.tcp_attempt, self.stall].map(|time| time.max(self.stall_max.min(latency * 4)));
        let silence = self
            .silence
            .max(self.total.saturating_mul(LOSSY_SILENCES).min(self.total.saturating_add(latency * 8)));
        Self { tcp_attempt, stall, silence, ..self }
    }
}
