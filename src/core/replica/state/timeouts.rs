//! Keeps the fence timeout below the peers' suspicion timeouts, even if the nodes are configured differently.
//!
//! Invariant: a node fences itself after a shorter pause than the silence after which any peer skips it. Members report
//! their `suspect-after-ms`, and each node lowers its own `fence-after-ms` as far as needed.
//!
//! `suspect-after-ms` is raised to at least 175 ms, and `fence-after-ms` is capped at 6/7 of the peers' lowest value.

use violet_base::time::Duration;

/// A client's retry bypasses a coordinator that has been silent for `suspect_after` divided by this.
pub const RETRY_BYPASS_DIVISOR: u32 = 3;

/// A lower suspicion timeout would force a fence timeout that idle workers, which tick every 100 ms, exceed.
const SUSPECT_AFTER_MIN: Duration = Duration::from_millis(175);
/// The default suspicion timeout. A node with another one reports it before it joins.
pub const SUSPECT_AFTER_ASSUMED: Duration = Duration::from_millis(350);

/// The suspicion timeout to use for this setting.
#[must_use]
pub fn suspect_after(setting_ms: u64) -> Duration {
    Duration::from_millis(setting_ms).max(SUSPECT_AFTER_MIN)
}

/// The fence timeout to use beside a peer with this suspicion timeout. The margin is that of the defaults.
#[must_use]
pub fn fence_after(setting: Duration, suspect_after: Duration) -> Duration {
    setting.min(suspect_after * 6 / 7)
}
