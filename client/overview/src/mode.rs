//! What kind of store a member is, in words for `top`, `health` and the web page.

/// The settings that decide what a member guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mode {
    is_strict: bool,
    pub(super) is_cache: bool,
    pub(super) has_values_on_disk: bool,
    durability: &'static str,
    pub(super) replicas: u64,
    backups: u64,
}

impl Mode {
    pub(super) fn of(mode: &violet_stats::Mode) -> Self {
        Self {
            is_strict: mode.is_strict(),
            is_cache: mode.when_full == "evict",
            has_values_on_disk: mode.values == "disk",
            durability: match mode.durability.as_str() {
                "none" => "memory only",
                "buffered" => "buffered log",
                "sync" => "fsync before reply",
                _ => "unknown durability",
            },
            replicas: mode.replicas,
            backups: mode.backups,
        }
    }

    pub(super) fn text(&self) -> String {
        let counted = |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let kind = match (self.is_strict, self.is_cache) {
            (true, _) => "strict",
            (false, true) => "cache (evicts when full)",
            (false, false) => "available",
        };
        let copies = match self.backups {
            0 => counted(self.replicas, "replica"),
            backups => format!("1 master and {}", counted(backups, "backup")),
        };
        let values = if self.has_values_on_disk { ", values on disk" } else { "" };
        format!("{kind}, {copies}, {}{values}", self.durability)
    }
}
