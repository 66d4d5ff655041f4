//! Progress lines for a long log replay.

use violet_base::time::{Duration, Instant};
use violet_store::log::ReplayProgress;

/// The interval between progress lines. A shorter replay prints none.
const REPORT_EVERY: Duration = Duration::from_secs(3);

/// Limits the rate of progress lines.
pub(super) struct ProgressLines {
    reported_at: Instant,
}

impl ProgressLines {
    pub(super) fn new(now: Instant) -> Self {
        Self { reported_at: now }
    }

    /// The line to log, if one is due.
    pub(super) fn line(&mut self, now: Instant, progress: ReplayProgress) -> Option<String> {
        if now.since(self.reported_at) < REPORT_EVERY {
            return None;
        }
        self.reported_at = now;
        let ReplayProgress { done_bytes, total_bytes } = progress;
        let (done, total, percent) = (done_bytes >> 20, total_bytes >> 20, 100 * done_bytes / total_bytes);
        Some(format!("violet: data: replaying the log: {done} of {total} MiB ({percent}%)\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_reported_every_three_seconds() {
        let mut lines = ProgressLines::new(Instant::ZERO);
        let line = |second: u64| {
            let progress = ReplayProgress { done_bytes: second << 27, total_bytes: 1 << 30 };
            lines.line(Instant::ZERO + Duration::from_secs(second), progress)
        };
        assert_eq!(
            (0..=8).filter_map(line).collect::<String>(),
            "violet: data: replaying the log: 384 of 1024 MiB (37%)\n\
             violet: data: replaying the log: 768 of 1024 MiB (75%)\n"
        );
    }
}
