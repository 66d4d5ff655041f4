//! Judges the listener's load by how long it sleeps. This file does no I/O.

use violet_base::time::{Duration, Instant};

/// The node is busy while work outweighs idle time by more than this factor, which is 87% of one core.
const WORK_PER_IDLE: u32 = 7;
/// The surplus of work from which the node counts as busy. The surplus is capped at twice this, so a short idle time
/// clears it.
const BUSY_FROM: Duration = Duration::from_millis(2);
/// The period over which a bottleneck is judged.
const WINDOW: Duration = Duration::from_secs(2);
/// A saturated listener spends under this fraction (1/n) of its time in the poll, including the cost of that call.
const POLL_SHARE: u32 = 4;

/// The recent load of the listener.
#[derive(Debug, Default)]
pub(crate) struct Load {
    surplus: Duration,
    woke_at: Instant,
    window: Window,
}

#[derive(Debug, Default)]
struct Window {
    began_at: Instant,
    slept: Duration,
    /// The jobs of datagrams that found an idle worker, and all other jobs.
    promptly_served: usize,
    others: usize,
}

impl Load {
    /// Records a sleep in the poll. It is idle time only if the workers had nothing to do either.
    pub(super) fn on_sleep(&mut self, since: Instant, until: Instant, is_idle: bool) {
        let slept = until.since(since);
        self.surplus = self.surplus_at(since).saturating_sub(if is_idle {
            slept * WORK_PER_IDLE
        } else {
            Duration::ZERO
        });
        self.woke_at = until;
        self.window.slept += slept;
    }

    /// Whether the load needs more than one thread.
    pub(super) fn is_busy(&self, now: Instant) -> bool {
        BUSY_FROM <= self.surplus_at(now)
    }

    fn surplus_at(&self, now: Instant) -> Duration {
        (self.surplus + now.since(self.woke_at)).min(2 * BUSY_FROM)
    }

    /// Counts a job, and whether an idle worker could have received it instead of the listener.
    pub(super) fn on_job(&mut self, could_be_received: bool) {
        *(if could_be_received { &mut self.window.promptly_served } else { &mut self.window.others }) += 1;
    }

    /// At the end of each window, whether the listener was saturated with datagrams while workers were idle.
    pub(super) fn verdict(&mut self, now: Instant) -> Option<bool> {
        let length = Some(now.since(self.window.began_at)).filter(|length| WINDOW <= *length)?;
        let ended = std::mem::replace(&mut self.window, Window { began_at: now, ..Window::default() });
        Some(
            ended.began_at != Instant::ZERO
                && ended.slept < length / POLL_SHARE
                && ended.others < ended.promptly_served,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the listener ends up busy and the bottleneck, after phases in which it sleeps for so many of each 100 µs.
    fn after(phases: &[u64], is_idle: bool, has_idle_worker: bool) -> (bool, bool) {
        let (mut load, mut now, mut verdict) = (Load::default(), Instant::ZERO, false);
        for asleep in phases.iter().flat_map(|it| std::iter::repeat_n(Duration::from_micros(*it), 50_000)) {
            load.on_sleep(now, now + asleep, is_idle);
            load.on_job(has_idle_worker);
            now = now + Duration::from_micros(100);
            verdict = load.verdict(now).unwrap_or(verdict);
        }
        (load.is_busy(now), verdict)
    }

    #[test]
    fn a_saturated_listener_is_busy_until_the_node_has_idle_time() {
        assert!(!after(&[15], true, true).0 && after(&[10], true, true).0);
        assert!(!after(&[0, 50], true, true).0 && after(&[0, 50], false, true).0);
    }

    #[test]
    fn it_is_the_bottleneck_only_beside_idle_workers() {
        assert!(after(&[20], false, true).1);
        assert!(!after(&[20], false, false).1 && !after(&[20, 30], false, true).1);
    }
}
