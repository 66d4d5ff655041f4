//! The metadata of one setting: lookup by name, environment variable and help heading.

use super::{Config, RemovedSetting, SETTINGS};
use violet_cli_support::words::nearest;

/// One row of the table, for help and for loading.
#[derive(Clone, Copy)]
pub struct Setting {
    /// Name of the flag and the key in the file, with dashes.
    pub name: &'static str,
    /// Unit of the value.
    pub unit: &'static str,
    /// The value in [`Config::default`], as text. Help shows [`Self::described_default`].
    pub default: &'static str,
    /// The description in `--help` and the settings reference: one or two sentences.
    pub doc: &'static str,
    pub(super) allowed: fn() -> String,
    pub(super) set: fn(&mut Config, &str) -> bool,
}

impl Setting {
    /// The setting of this name.
    ///
    /// # Errors
    /// [`UnknownSetting`], with the replacement of a removed setting, or the closest name if one is similar.
    pub fn named(name: &str) -> Result<&'static Self, UnknownSetting> {
        SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| {
            match RemovedSetting::named(name) {
                Some(removed) => UnknownSetting::Removed(removed),
                None => UnknownSetting::Misspelt(nearest(name, SETTINGS.iter().map(|setting| setting.name))),
            }
        })
    }

    /// The default as a user gets it, which may depend on other settings.
    #[must_use]
    pub fn described_default(&self) -> &'static str {
        match self.name {
            "durability" => "sync, or buffered with backups",
            "consistency" => "available, or strict with backups",
            "minority-items" => "refuse, or serve in a cache",
            _ => self.default,
        }
    }

    /// What is allowed, as text.
    #[must_use]
    pub fn allowed(&self) -> String {
        // The seeds have the type of a path, which is read as a list if it looks like one.
        if self.name == "servers" {
            return "a path, a list of HOST:PORT, or empty".into();
        }
        (self.allowed)()
    }

    /// The setting's heading and position in `--help`.
    #[must_use]
    pub fn group(&self) -> (&'static str, usize) {
        let mut places =
            GROUPS.iter().flat_map(|(group, names)| names.iter().map(move |name| (*group, name)));
        let place = places.position(|(_, name)| *name == self.name);
        let group = GROUPS.iter().find(|(_, names)| names.contains(&self.name));
        (group.map_or("Tuning", |(group, _)| group), place.unwrap_or(usize::MAX))
    }

    /// Its one-line description if it is among the settings that `violet serve -h` shows.
    #[must_use]
    pub fn summary(&self) -> Option<&'static str> {
        COMMON.iter().find(|(name, _)| *name == self.name).map(|(_, summary)| *summary)
    }

    /// Parses `value` and stores it in `config`; `false` if the value is not allowed.
    pub fn apply(&self, config: &mut super::Config, value: &str) -> bool {
        (self.set)(config, value)
    }

    /// The environment variable of this setting.
    #[must_use]
    pub fn env(&self) -> String {
        variable_of(self.name)
    }
}

/// The environment variable for the name of a setting.
pub(super) fn variable_of(name: &str) -> String {
    format!("VIOLET_{}", name.replace('-', "_").to_uppercase())
}

/// No setting has the given name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownSetting {
    /// It never existed. This has the closest name, if one is similar.
    #[error("there is no such setting{}", .0.map_or(String::new(), |name| format!("; did you mean {name}?")))]
    Misspelt(Option<&'static str>),
    /// An earlier release had it.
    #[error("{0}")]
    Removed(&'static RemovedSetting),
}

/// The settings that most deployments need.
const COMMON: [(&str, &str); 18] = [
    ("listen", "Address for clients and members, UDP and TCP"),
    ("advertise", "Address that others use, if it differs"),
    ("servers", "Seed members: a file, or HOST:PORT,..."),
    ("cluster-key-file", "Secret that all members share"),
    ("admin", "Address for metrics and the status page"),
    ("admin-token-file", "Secret for that port"),
    ("admin-commands", "Who may wipe or stop the node: open|key|off"),
    ("allow-clients", "Networks that may send requests, or any"),
    ("client-key-file", "Secret that clients must have"),
    ("verify-source", "Prevent UDP amplification: on|off"),
    ("data", "Data directory; without it, memory only"),
    ("consistency", "available|strict"),
    ("durability", "sync|buffered"),
    ("replicas", "Copies of each key"),
    ("site", "This node's failure domain"),
    ("memcached", "Address for memcached clients"),
    ("memory-mib", "Memory for data and buffers"),
    ("when-full", "refuse|evict"),
];

/// Help headings and their settings, in display order. All other settings appear under "Tuning".
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    (
        "General",
        &[
            "listen",
            "advertise",
            "servers",
            "cluster-key-file",
            "accepted-key-file",
            "admin",
            "admin-token-file",
            "metrics-token-file",
            "log",
            "log-level",
            "log-requests",
        ],
    ),
    ("Membership", &["node-id", "bootstrap-expect", "separate-cluster", "merge-clusters", "after-leave"]),
    (
        "Access control",
        &[
            "admin-commands",
            "allow-clients",
            "client-key-file",
            "accepted-client-key-file",
            "read-only-key-file",
            "accepted-read-only-key-file",
            "backup-key-file",
            "accepted-backup-key-file",
            "client-encryption",
            "peer-encryption",
            "verify-source",
            "scan",
        ],
    ),
    (
        "Storage and replication",
        &[
            "data",
            "values",
            "consistency",
            "backups",
            "durability",
            "flush-ms",
            "await-members-s",
            "replicas",
            "site",
            "write-rule",
            "read-rule",
            "fan-out",
            "reply-mode",
            "protocol",
            "partitions-log2",
        ],
    ),
    (
        "Memcached port",
        &[
            "memcached",
            "memcached-connections",
            "memcached-flush",
            "memcached-order",
            "memcached-auth-file",
            "memcached-read-only-auth-file",
        ],
    ),
    ("TLS", &["memcached-tls", "admin-tls", "tls-cert-file", "tls-key-file", "tls-client-ca-file"]),
    (
        "Limits",
        &[
            "memory-mib",
            "disk-mib",
            "scrub-mib-per-s",
            "when-full",
            "reply-cache-mib",
            "hints-mib",
            "hint-keep-s",
            "reply-window-ms",
            "pending-max",
        ],
    ),
    (
        "Timeouts",
        &[
            "forget-after-ms",
            "suspect-after-ms",
            "hint-after-ms",
            "hedge-after-ms",
            "fence-after-ms",
            "stale-after-ms",
            "max-clock-offset-ms",
            "patience-ms",
            "gossip",
        ],
    ),
];
