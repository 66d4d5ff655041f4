//! Every setting of a node, one entry each: field, type, unit, default, allowed range, sentence.
//!
//! Flags, environment variables, the TOML file and `--help` are all derived from the table below.
//! Layers, later ones win: default, file, environment (`VIOLET_NAME`), flag (`--name`). A value that
//! is not allowed stops the start with its source, the value and the allowed range; nothing is
//! silently clamped.

use crate::events::Level;
use crate::ids::Site;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use violet_cli_support::words::nearest;

macro_rules! choices {
    ($( $(#[doc = $doc:literal])+ $name:ident { $( $(#[doc = $variant_doc:literal])+ $variant:ident $text:literal )* } )*) => { $(
        $(#[doc = $doc])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $( $(#[doc = $variant_doc])+ $variant, )* }

        impl SettingValue for $name {
            fn parse(text: &str, _: Limits) -> Option<Self> {
                match text { $( $text => Some(Self::$variant), )* _ => None }
            }
            fn allowed(_: Limits) -> String {
                [$( $text ),*].join("|")
            }
        }
    )* };
}

choices! {
    /// When a PUT or REMOVE is acknowledged.
    WriteRule {
        /// All live members of the preference list have applied it.
        AllLive "all-live"
        /// A majority of the replicas has applied it.
        Quorum "quorum"
        /// The coordinator has applied it.
        One "one"
    }
    /// How a GET decides which version it returns.
    ReadRule {
        /// The first replica that has the key answers.
        First "first"
        /// A majority of the replicas is asked for versions first; the newest one's body is sent.
        Quorum "quorum"
    }
    /// How many replicas a GET asks at once.
    FanOut {
        /// All live replicas send the value; the client takes the first.
        All "all"
        /// All are asked while the node is idle, but only the best sends the value; under load only
        /// the best is asked, and a second one when it is late.
        Adaptive "adaptive"
        /// The best one; others only after a miss.
        One "1"
    }
    /// Who sends the reply to the client.
    ReplyMode {
        /// The member that has the answer.
        Direct "direct"
        /// The front end that the client asked.
        Proxy "proxy"
        /// Directly, until a client shows that it cannot take replies from another address.
        Auto "auto"
    }
    /// Which layouts of the course protocol the port takes.
    Protocol {
        /// Both.
        Auto "auto"
        /// Only the raw format of 2015 and 2016.
        Raw "raw"
        /// Only the envelope of 2017 to 2025.
        Protobuf "protobuf"
    }
    /// How the kernel spreads one port over sockets.
    Lanes {
        /// Separate sockets for clients, members and gossip, steered in the kernel (Linux).
        Steered "steered"
        /// One socket; the listener sorts. For systems without steering.
        Shared "shared"
    }
    /// Whether something is done.
    Switch {
        /// Yes.
        On "on"
        /// No.
        Off "off"
    }
    /// By which sockets replies leave.
    ReplySockets {
        /// The one that clients' requests come in by, which all threads share.
        Shared "shared"
        /// The same, one thread at a time.
        Locked "locked"
        /// One for every thread that sends.
        PerWorker "per-worker"
    }
    /// By which sockets frames between replicas leave.
    ReplicationSockets {
        /// A new one for every datagram, closed behind it.
        PerRequest "per-request"
        /// One for every thread that sends.
        PerWorker "per-worker"
    }
    /// By which sockets requests are passed on to other members.
    ForwardingSockets {
        /// One of its own for every thread that sends.
        Own "own"
        /// That thread's socket for replication.
        SharedPerWorker "shared-per-worker"
        /// One for forwarding and replication of all threads.
        SharedAll "shared-all"
    }
    /// How events are written.
    LogFormat {
        /// Time, level and a sentence.
        Text "text"
        /// An object of JSON a line.
        Json "json"
    }
    /// Which long frames leave in pieces.
    CutFrames {
        /// Those to members that are 2 ms or more away, there and back.
        Far "far"
        /// All of them.
        Always "always"
        /// None: the network cuts them, and loses them with any of their fragments.
        Never "never"
    }
    /// Time-outs of the failure detector.
    GossipPreset {
        /// One machine or one site: a crash is noticed in 3 to 6 s.
        Lan "lan"
        /// Long links: a crash is noticed in about 40 s.
        Wan "wan"
    }
}

/// What a number may be.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Smallest allowed number.
    pub min: u64,
    /// Largest allowed number.
    pub max: u64,
}

/// A type that a setting can have.
pub trait SettingValue: Sized {
    /// Reads the text; `None` when it is not allowed.
    fn parse(text: &str, limits: Limits) -> Option<Self>;
    /// What is allowed, for messages and help.
    fn allowed(limits: Limits) -> String;
}

macro_rules! numbers {
    ($( $type:ty )*) => { $(
        impl SettingValue for $type {
            fn parse(text: &str, limits: Limits) -> Option<Self> {
                let number: u64 = text.parse().ok()?;
                let fits = limits.min <= number && number <= limits.max;
                if fits { Self::try_from(number).ok() } else { None }
            }
            fn allowed(limits: Limits) -> String {
                format!("{} to {}", limits.min, limits.max)
            }
        }
    )* };
}
numbers! { u8 u32 u64 usize }

/// A number, or whatever suits the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrAuto {
    /// What suits the machine.
    Auto,
    /// So many.
    Number(usize),
}

impl SettingValue for OrAuto {
    fn parse(text: &str, limits: Limits) -> Option<Self> {
        if text == "auto" { Some(Self::Auto) } else { usize::parse(text, limits).map(Self::Number) }
    }
    fn allowed(limits: Limits) -> String {
        format!("auto, or {}", usize::allowed(limits))
    }
}

impl SettingValue for SocketAddr {
    fn parse(text: &str, _: Limits) -> Option<Self> {
        text.parse().ok()
    }
    fn allowed(_: Limits) -> String {
        "IP:PORT".into()
    }
}

impl SettingValue for Option<SocketAddr> {
    fn parse(text: &str, limits: Limits) -> Option<Self> {
        if text.is_empty() { Some(None) } else { SocketAddr::parse(text, limits).map(Some) }
    }
    fn allowed(_: Limits) -> String {
        "IP:PORT, or empty".into()
    }
}

impl SettingValue for Level {
    fn parse(text: &str, _: Limits) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name() == text)
    }
    fn allowed(_: Limits) -> String {
        Self::ALL.map(Self::name).join("|")
    }
}

impl SettingValue for Site {
    fn parse(text: &str, _: Limits) -> Option<Self> {
        Self::parse(text)
    }
    fn allowed(_: Limits) -> String {
        "a name of up to 32 bytes without whitespace, or empty".into()
    }
}

impl SettingValue for Option<PathBuf> {
    fn parse(text: &str, _: Limits) -> Option<Self> {
        Some(if text.is_empty() { None } else { Some(PathBuf::from(text)) })
    }
    fn allowed(_: Limits) -> String {
        "a path, or empty".into()
    }
}

/// One row of the table, for help and for loading.
#[derive(Clone, Copy)]
pub struct Setting {
    /// Name of the flag and the key in the file, with dashes.
    pub name: &'static str,
    /// Unit of the value.
    pub unit: &'static str,
    /// Default, as text.
    pub default: &'static str,
    /// One or two sentences.
    pub doc: &'static str,
    allowed: fn() -> String,
    set: fn(&mut Config, &str) -> bool,
}

impl Setting {
    /// The setting of this name.
    ///
    /// # Errors
    /// There is none; the message has the one that may be meant.
    pub fn named(name: &str) -> Result<&'static Self, String> {
        SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| {
            let near = nearest(name, SETTINGS.iter().map(|setting| setting.name));
            let near = near.map_or(String::new(), |near| format!("; did you mean {near}?"));
            format!("there is no such setting{near}")
        })
    }

    /// What is allowed, as text.
    #[must_use]
    pub fn allowed(&self) -> String {
        (self.allowed)()
    }

    /// Under which heading help shows it, and at which place.
    #[must_use]
    pub fn group(&self) -> (&'static str, usize) {
        let mut places =
            GROUPS.iter().flat_map(|(group, names)| names.iter().map(move |name| (*group, name)));
        let place = places.position(|(_, name)| *name == self.name);
        let group = GROUPS.iter().find(|(_, names)| names.contains(&self.name));
        (group.map_or("Tuning", |(group, _)| group), place.unwrap_or(usize::MAX))
    }

    /// The environment variable of this setting.
    #[must_use]
    pub fn env(&self) -> String {
        format!("VIOLET_{}", self.name.replace('-', "_").to_uppercase())
    }
}

/// Settings by what people look for, in the order in which help shows them. All others are for tuning.
const GROUPS: &[(&str, &[&str])] = &[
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
            "log",
            "log-level",
            "log-requests",
        ],
    ),
    (
        "Storage and replication",
        &[
            "data",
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
        "Limits",
        &["memory-mib", "reply-cache-mib", "hints-mib", "hint-keep-s", "reply-window-ms", "pending-max"],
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

const fn range(min: u64, max: u64) -> Limits {
    Limits { min, max }
}
const ANY: Limits = range(0, u64::MAX);

macro_rules! settings {
    ($( $field:ident $name:literal : $type:ty, $unit:literal, $default:literal, $limits:expr, $doc:literal; )*) => {
        /// All settings of a node.
        #[derive(Clone, Debug)]
        pub struct Config { $( #[doc = $doc] pub $field: $type, )* }

        /// The table of settings.
        pub const SETTINGS: &[Setting] = &[ $( Setting {
            name: $name,
            unit: $unit,
            default: $default,
            doc: $doc,
            allowed: || <$type as SettingValue>::allowed($limits),
            set: |config, text| {
                <$type as SettingValue>::parse(text, $limits).map(|value| config.$field = value).is_some()
            },
        }, )* ];

        impl Default for Config {
            fn default() -> Self {
                Self { $( $field: <$type as SettingValue>::parse($default, $limits)
                    .expect("every default is allowed; a test reads them all"), )* }
            }
        }
    };
}

settings! {
    listen "listen": SocketAddr, "address", "127.0.0.1:4410", ANY,
        "UDP address of this node; clients, members and gossip share the port.";
    advertise "advertise": Option<SocketAddr>, "address", "", ANY,
        "Address that members and clients use to reach this node, if it differs from listen.";
    servers "servers": Option<PathBuf>, "file", "", ANY,
        "Seed members: a file with one HOST:PORT per line, or an inline HOST:PORT[,HOST:PORT...] list. \
         Host names are resolved again while a member is missing.";
    site "site": Site, "name", "", ANY,
        "Failure domain of this node, such as a rack or data center. Replicas of a key go to different \
         sites if there are enough. Defaults to the second column of this node's line in servers.";
    cluster_key_file "cluster-key-file": Option<PathBuf>, "file", "", ANY,
        "File with the shared key (16 to 4,096 bytes) that authenticates members. A trailing newline in a \
         text key is ignored. Required on non-loopback addresses.";
    accepted_key_file "accepted-key-file": Option<PathBuf>, "file", "", ANY,
        "File with a second cluster key to accept from peers, for rolling key rotation.";
    protocol "protocol": Protocol, "layout", "auto", ANY,
        "Client wire formats to accept: raw (2015 and 2016), protobuf (since 2017) or auto (both).";
    replicas "replicas": usize, "members", "3", range(1, 7),
        "Replication factor. Must match either the cluster's initial or its current replica count.";
    partitions_log2 "partitions-log2": u8, "log2", "11", range(6, 14),
        "Base-2 logarithm of the partition count; 11 balances 3 replicas over up to 100 members. Must \
         match on all members.";
    write_rule "write-rule": WriteRule, "rule", "all-live", ANY,
        "Replicas that must apply a PUT or REMOVE before it is acknowledged: all-live (every live \
         replica), quorum (a sloppy majority) or one (the coordinator).";
    read_rule "read-rule": ReadRule, "rule", "first", ANY,
        "Version that a GET returns: first (from the first replica that has the key) or quorum (the \
         newest among a majority).";
    fan_out "fan-out": FanOut, "width", "adaptive", ANY,
        "Replicas that a GET queries at once: all, 1, or adaptive (all when idle; one, with hedging, \
         under load).";
    reply_mode "reply-mode": ReplyMode, "mode", "auto", ANY,
        "Reply path: direct (from the member with the result), proxy (through the node that the client \
         contacted) or auto (direct, with a fallback to proxy per client).";
    data "data": Option<PathBuf>, "directory", "", ANY,
        "Directory for the on-disk log, which is replayed at startup. If empty, data is kept in memory \
         only.";
    flush_ms "flush-ms": u64, "ms", "100", range(1, 1_000),
        "Log fsync interval. A power failure can lose the writes acknowledged within this interval plus \
         the duration of one fsync.";
    await_members_s "await-members-s": u64, "s", "60", range(0, 86_400),
        "Time that a node with a data directory waits for the previous members when the whole cluster \
         restarts. It then serves without them, possibly with stale data.";
    memory_mib "memory-mib": u64, "MiB", "160", range(32, 1_048_576),
        "Process memory limit, including values, caches and queues. At the limit, PUT returns 'out of \
         space'.";
    hint_after_ms "hint-after-ms": u64, "ms", "50", range(1, 60_000),
        "Replica write timeout, in addition to the RTT. The write then goes to a fallback replica for \
         hinted handoff.";
    suspect_after_ms "suspect-after-ms": u64, "ms", "350", range(20, 60_000),
        "Time without a response, in addition to the RTT, after which requests bypass a member until it \
         responds. Keep it above every node's fence-after-ms.";
    hedge_after_ms "hedge-after-ms": u64, "ms", "25", range(1, 60_000),
        "Delay, in addition to the RTT, before a read is also sent to a second replica. It grows while \
         all replicas are slow.";
    fence_after_ms "fence-after-ms": u64, "ms", "300", range(50, 60_000),
        "A node that was paused or starved of CPU for longer than this stops serving until it has caught \
         up. Keep it below every node's suspect-after-ms, or reads can be stale.";
    max_clock_offset_ms "max-clock-offset-ms": u64, "ms", "30000", range(1_000, 86_400_000),
        "A clock that differs from the median of all member clocks by more than this is reported and not used for versions.";
    stale_after_ms "stale-after-ms": u64, "ms", "2000", range(100, 60_000),
        "Peer frames in flight for longer than this are dropped.";
    patience_ms "patience-ms": u64, "ms", "2000", range(50, 60_000),
        "Client requests queued for longer than this are dropped unprocessed.";
    reply_window_ms "reply-window-ms": u64, "ms", "10000", range(1_000, 600_000),
        "Deduplication window for retried requests. Clients retry for up to 7.6 s.";
    reply_cache_mib "reply-cache-mib": u64, "MiB", "1024", range(1, 65_536),
        "Memory limit of the reply cache, which deduplicates retries. Counts toward memory-mib and is \
         capped at an eighth of it.";
    hints_mib "hints-mib": u64, "MiB", "64", range(1, 65_536),
        "Memory limit for hinted handoff. Counts toward memory-mib and is capped at a quarter of it.";
    hint_keep_s "hint-keep-s": u64, "s", "3600", range(10, 604_800),
        "Maximum age of hints and minimum retention of tombstones. Tombstones are kept up to 24 times as \
         long for an absent member.";
    pending_max "pending-max": usize, "operations", "16384", range(16, 1_048_576),
        "Maximum in-flight operations per node; the excess is shed. At most an eighth of them may wait \
         for one member.";
    forget_after_ms "forget-after-ms": u64, "ms", "8000", range(1_000, 86_400_000),
        "Time from declaring a member down until it is evicted and its data is re-replicated.";
    gossip "gossip": GossipPreset, "preset", "lan", ANY,
        "Minimum timeouts of the SWIM failure detector, which grow with the measured RTT. A crash is \
         detected in 3 to 6 s with lan and in about 40 s with wan.";
    cut_frames "cut-frames": CutFrames, "which", "far", ANY,
        "When to split peer frames over 1,232 bytes into fragments with parity, which tolerates the loss \
         of one in each group of ten. With far, only for members with an RTT of 2 ms or more.";
    lanes "lanes": Lanes, "mode", "steered", ANY,
        "Receive sockets: steered (the Linux kernel separates client, peer and gossip traffic) or shared \
         (one socket).";
    workers "workers": usize, "threads", "0", range(0, 256),
        "Worker threads. 0 uses the number of cores minus one, and at least one.";
    batch_datagrams "batch-datagrams": usize, "datagrams", "32", range(1, 256),
        "Maximum datagrams received per system call and queued as one job.";
    job_batches "job-batches": usize, "batches", "8", range(2, 4_096),
        "Capacity of the job channel. When it is half full, the listener also processes batches, unless \
         inline-batch is 0.";
    inline_batch "inline-batch": OrAuto, "datagrams", "auto", range(0, 256),
        "Largest batch that the listener processes itself while the workers are idle; auto is 16, or any \
         size with only one core to work on. 0 disables this: client traffic is then shed when the job \
         channel is half full, and peer traffic when it is full.";
    receive_buffer_kib "receive-buffer-kib": usize, "KiB", "4096", range(16, 1_048_576),
        "Requested receive buffer (SO_RCVBUF) per socket. The granted size is printed at startup.";
    send_buffer_kib "send-buffer-kib": usize, "KiB", "1024", range(16, 1_048_576),
        "Requested send buffer (SO_SNDBUF) per socket.";
    send_segments "send-segments": Switch, "switch", "on", ANY,
        "Send small replies to one client with UDP GSO, and pack frames to one member into one datagram. \
         Requires Linux and steered lanes.";
    receive_segments "receive-segments": Switch, "switch", "on", ANY,
        "Receive bursts of datagrams with UDP GRO. Requires Linux and steered lanes.";
    reply_sockets "reply-sockets": ReplySockets, "sockets", "per-worker", ANY,
        "Sockets used to send replies, for profiling experiments. Per-worker sockets require steered \
         lanes.";
    replication_sockets "replication-sockets": ReplicationSockets, "sockets", "per-worker", ANY,
        "Sockets used for replication, for profiling experiments; per-request is much slower.";
    forwarding_sockets "forwarding-sockets": ForwardingSockets, "sockets", "own", ANY,
        "Sockets used to forward requests, for profiling experiments. With shared lanes, all traffic uses \
         one socket.";
    log "log": LogFormat, "format", "text", ANY,
        "Format of the event log on stderr. Under systemd, text lines have a priority instead of a \
         timestamp.";
    log_level "log-level": Level, "level", "info", ANY,
        "Minimum level of logged events.";
    log_requests "log-requests": Switch, "switch", "off", ANY,
        "Log the arrival, forwarding and reply of each request to stderr, with its ID. For debugging at \
         low request rates.";
    admin "admin": Option<SocketAddr>, "address", "", ANY,
        "TCP address of the admin HTTP server (status page, metrics, health checks, profiler); empty \
         disables it. A non-loopback address requires admin-token-file.";
    admin_token_file "admin-token-file": Option<PathBuf>, "file", "", ANY,
        "File with the token that admin requests must send (Authorization: Bearer TOKEN), even over \
         loopback. Health checks are exempt.";
}

/// Why a configuration cannot be used; one line.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfigError(pub String);

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ConfigError {}

impl Config {
    /// Puts the layers together. `file` is the path and text of the TOML file, `env` looks a variable
    /// up, `flag` a flag.
    ///
    /// # Errors
    /// [`ConfigError`] names the source, the value and what is allowed.
    pub fn load(
        file: Option<(&Path, &str)>,
        env: impl Fn(&str) -> Option<String>,
        flag: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        if let Some((path, text)) = file {
            config.apply_file(path, text)?;
        }
        for setting in SETTINGS {
            if let Some(text) = env(&setting.env()) {
                config.apply(setting, &text, &setting.env())?;
            }
            if let Some(text) = flag(setting.name) {
                config.apply(setting, &text, &format!("--{}", setting.name))?;
            }
        }
        Ok(config)
    }

    fn apply_file(&mut self, path: &Path, text: &str) -> Result<(), ConfigError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            let at = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count();
            let message = match text.lines().nth(line - 1).and_then(quoted) {
                Some(quoted) => format!("text needs quotes: {quoted}"),
                None => error.message().replace('\n', ", "),
            };
            ConfigError(format!("{} line {line}: {message}", path.display()))
        })?;
        for (name, value) in &table {
            let source = format!("{}: {name}", path.display());
            let setting = Setting::named(name).map_err(|why| ConfigError(format!("{source}: {why}")))?;
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            self.apply(setting, &text, &source)?;
        }
        Ok(())
    }

    fn apply(&mut self, setting: &Setting, text: &str, source: &str) -> Result<(), ConfigError> {
        if (setting.set)(self, text) {
            return Ok(());
        }
        let allowed = setting.allowed();
        Err(ConfigError(format!("{source}: '{text}' is not allowed; allowed: {allowed} ({})", setting.unit)))
    }

    /// What must be the same on all members, by name: with anything else here they would disagree on which members hold
    /// a key. Other settings may differ, provided every `fence-after-ms` stays below every `suspect-after-ms`.
    #[must_use]
    pub fn shared(&self) -> Vec<(&'static str, String)> {
        vec![("replicas", self.replicas.to_string()), ("partitions-log2", self.partitions_log2.to_string())]
    }

    /// The address under which others know this node.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.advertise.unwrap_or(self.listen)
    }
}

/// A line of a file that is wrong for want of quotes, with them.
fn quoted(line: &str) -> Option<String> {
    let (name, value) = line.split_once('=')?;
    let value = value.split('#').next().unwrap_or_default().trim();
    let is_bare = !value.is_empty() && !value.contains(['"', '\'', '[', '{']);
    let line = format!("{} = \"{value}\"", name.trim());
    (is_bare && line.parse::<toml::Table>().is_ok()).then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_name_settings_that_there_are() {
        let grouped = GROUPS.iter().flat_map(|(_, names)| names.iter());
        grouped.for_each(|name| assert!(SETTINGS.iter().any(|setting| setting.name == *name), "{name}"));
    }

    fn check(file: &str, env: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<Config, String> {
        let find = |pairs: &[(&str, &str)], name: &str| {
            pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        Config::load(Some((Path::new("v.toml"), file)), |name| find(env, name), |name| find(flags, name))
            .map_err(|error| error.0)
    }

    #[test]
    fn layers_override_each_other() {
        let config = check("replicas = 2\nworkers = 5", &[("VIOLET_WORKERS", "6")], &[("workers", "7")]);
        let config = config.expect("all values are allowed");
        assert_eq!((config.replicas, config.workers, config.hint_after_ms), (2, 7, 50));
    }

    #[test]
    fn what_is_not_allowed_is_named_with_its_range() {
        let error = |file, env, flags| check(file, env, flags).expect_err("not allowed");
        assert_eq!(
            error("", &[], &[("replicas", "9")]),
            "--replicas: '9' is not allowed; allowed: 1 to 7 (members)"
        );
        assert_eq!(
            error("", &[("VIOLET_WRITE_RULE", "two")], &[]),
            "VIOLET_WRITE_RULE: 'two' is not allowed; allowed: all-live|quorum|one (rule)"
        );
        assert_eq!(
            error("replica = 1", &[], &[]),
            "v.toml: replica: there is no such setting; did you mean replicas?"
        );
        assert_eq!(error("colour = 1", &[], &[]), "v.toml: colour: there is no such setting");
        assert!(error("gossip = 'lan'\nreplicas = [", &[], &[]).starts_with("v.toml line 2: "));
        assert!(error("replicas = -1", &[], &[]).contains("'-1' is not allowed"));
        assert_eq!(
            error("workers = 2\nlisten = 127.0.0.1:47310 # here", &[], &[]),
            "v.toml line 2: text needs quotes: listen = \"127.0.0.1:47310\""
        );
        assert!(!error("listen = '127.0.0.1:47310", &[], &[]).contains("text needs quotes"));
    }

    #[test]
    fn what_is_to_be_the_same_everywhere_is_shared() {
        let said: Vec<&str> = SETTINGS
            .iter()
            .filter(|setting| setting.doc.contains("Must match "))
            .map(|setting| setting.name)
            .collect();
        let shared: Vec<&str> = Config::default().shared().into_iter().map(|(name, _)| name).collect();
        assert_eq!(shared, said);
    }

    #[test]
    fn names_are_unique_and_documented() {
        let mut names: Vec<_> = SETTINGS.iter().map(|setting| setting.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), SETTINGS.len());
        assert!(SETTINGS.iter().all(|setting| setting.doc.ends_with('.')));
    }

    const REFERENCE_INTRO: &str = "\
# Settings

<!-- Generated from src/config.rs. To update: UPDATE_EXPECT=1 cargo test -p violet --lib reference_is_current -->

`violet serve` takes each setting from the first of these sources that has it:

1. The flag: `--memory-mib 512`.
2. The environment variable: `VIOLET_MEMORY_MIB=512`.
3. The TOML file given with `--config`: `memory-mib = 512`.
4. The default.

An invalid value in any source fails startup with exit status 2. On a node without a terminal, SIGHUP reloads `log`,
`log-level` and `log-requests`. Other changes need a restart.
";

    #[test]
    fn settings_reference_is_current() {
        let mut settings = SETTINGS.to_vec();
        settings.sort_by_key(|setting| setting.group().1);
        let mut page = REFERENCE_INTRO.to_owned();
        for group in settings.chunk_by(|a, b| a.group().0 == b.group().0) {
            page += &format!("\n## {}\n\n", group[0].group().0);
            page += "| Setting | Default | Allowed | Description |\n|---|---|---|---|\n";
            for setting in group {
                let Setting { name, default, doc, .. } = setting;
                let default = if default.is_empty() { "none".to_owned() } else { format!("`{default}`") };
                let allowed = setting.allowed().replace('|', ", ");
                page += &format!("| `{name}` | {default} | {allowed} | {doc} |\n");
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/settings.md");
        expect_test::expect_file![path].assert_eq(&page);
    }
}
