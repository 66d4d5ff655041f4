//! Timer precision and CPU time accounting for a generator thread.

use std::time::Duration;

use super::Nanos;

/// Sets this thread's timer slack to 1 ns on Linux.
pub fn minimize_timer_slack() {
    #[cfg(target_os = "linux")]
    if let Some(slack) = std::num::NonZeroU64::new(1) {
        // On failure, the thread wakes tens of microseconds later, which shows in the reported send delay.
        let _ = rustix::thread::set_current_timer_slack(Some(slack));
    }
}

/// This thread's CPU time since [`Self::start`], minus the time reported as busy-waiting.
#[derive(Debug, Default)]
pub struct ProcessorTime {
    started: Option<Duration>,
    idle_nanos: Nanos,
}

impl ProcessorTime {
    /// Whether [`Self::start`] has been called.
    pub fn is_started(&self) -> bool {
        self.started.is_some()
    }

    /// Starts measuring from zero.
    pub fn start(&mut self) {
        *self = Self { started: Some(thread_time()), idle_nanos: 0 };
    }

    /// Records time spent busy-waiting.
    pub fn idle(&mut self, nanos: Nanos) {
        self.idle_nanos += nanos;
    }

    /// The CPU time used, minus the recorded busy-waiting.
    pub fn busy(&self) -> Duration {
        let used = self.started.map_or(Duration::ZERO, |started| thread_time().saturating_sub(started));
        used.saturating_sub(Duration::from_nanos(self.idle_nanos))
    }
}

fn thread_time() -> Duration {
    #[cfg(target_os = "linux")]
    {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
    }
    #[cfg(not(target_os = "linux"))]
    Duration::ZERO
}
