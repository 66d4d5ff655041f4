//! Tells the node whether the kernel shrinks the window of an idle TCP connection, so that `health` can advise against it.
//!
//! No socket option controls that. See "Keep TCP streams warm" in `docs/sites.md`.

use violet_base::time::{Duration, Instant};
use violet_core::node::Node;

const SYSCTL: &str = "/proc/sys/net/ipv4/tcp_slow_start_after_idle";
/// How often the sysctl is reread. A change applies to open connections, so the advice must end without a restart.
const READ_EVERY: Duration = Duration::from_secs(5);

/// Reads the sysctl periodically.
#[derive(Debug, Default)]
pub(crate) struct SlowStartSysctl {
    read_at: Option<Instant>,
}

impl SlowStartSysctl {
    pub(crate) fn tick(&mut self, now: Instant, node: &Node) {
        if self.read_at.is_none_or(|at| READ_EVERY <= now.since(at)) {
            self.read_at = Some(now);
            node.status
                .report_slow_start(std::fs::read_to_string(SYSCTL).is_ok_and(|value| value.trim() != "0"));
        }
    }
}
