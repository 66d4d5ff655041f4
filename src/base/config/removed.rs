//! Settings that no longer exist. Giving one is an error, because ignoring it could expose key names or silence alerts.

/// A former setting. Its message names the replacement.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("this setting was removed; {remedy}")]
pub struct RemovedSetting {
    pub(super) name: &'static str,
    remedy: &'static str,
}

pub(super) const REMOVED: &[RemovedSetting] = &[
    RemovedSetting {
        name: "format",
        remedy: "delete it; if it was 1, set scan=off to keep key names private",
    },
    RemovedSetting {
        name: "legacy-metrics",
        remedy: "delete it, and query the counters by their names with labels and _total, which /metrics lists",
    },
];

impl RemovedSetting {
    /// The former setting of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        REMOVED.iter().find(|removed| removed.name == name)
    }
}
