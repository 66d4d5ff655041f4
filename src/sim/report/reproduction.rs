//! A failed run as the beginning of a scenario file: its cluster, what was done to it, and what was asked
//! about one key, in the commands of [`crate::runs::script`].
//!
//! It is not the same run: other datagrams are delayed, and the other keys are gone. It is a start for
//! a developer who wants to keep the story without the seed.

use crate::checks::checker::name_of;
use crate::checks::history::{Action, Op};
use crate::world::{BEGIN, World};
use violet_base::config::{Config, Durability, Values, WhenFull, WriteRule};
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};
use violet_store::log::Geometry;

/// What 'nodes' waits before the first command.
const SETTLE: Duration = Duration::from_secs(2);

/// The script of a run, with the requests about the key of this name.
#[must_use]
pub fn script(world: &World, first: usize, config: &Config, key: &str) -> String {
    let spares = world.hosts.len() - first;
    let (forget, keep) = (config.forget_after_ms, config.hint_keep_s);
    let mut script = format!("nodes {first} spares={spares} forget-after-ms={forget} hint-keep-s={keep}");
    if config.write_rule == WriteRule::Quorum {
        script.push_str(" write-rule=quorum read-rule=quorum");
    }
    if config.data.is_some() {
        script.push_str(" data=yes");
    }
    if world.history.is_strict {
        script.push_str(" consistency=strict");
        if 0 < config.backups {
            let segment_bytes = world.hosts[0].limits.segment_bytes_max;
            script.push_str(&format!(" backups={} segment-bytes={segment_bytes}", config.backups));
        }
    }
    let settings = [
        (config.durability == Durability::Sync, " durability=sync"),
        (world.hosts[0].geometry() == Geometry::SMALL, " geometry=small"),
        (config.values == Values::Disk, " values=disk"),
        (config.when_full == WhenFull::Evict, " when-full=evict"),
    ];
    script.extend(settings.into_iter().filter_map(|(is_set, setting)| is_set.then_some(setting)));
    for (node, host) in world.hosts.iter().enumerate() {
        for (name, value) in timeouts(host.config()).into_iter().filter(|it| !timeouts(config).contains(it)) {
            script.push_str(&format!(" n{node}:{name}={value}"));
        }
    }
    script.push('\n');
    let of_key =
        |op: &&Op| name_of(&world.history, op.key) == key || matches!(op.action, Action::Wipe { .. });
    let asked = world.history.ops.iter().filter(of_key).map(|op| (op.invoked, request(op, key)));
    let mut lines: Vec<(Instant, String)> = world.journal.iter().cloned().chain(asked).collect();
    lines.compact_sort_by_key(|(at, _)| *at);
    let mut now = BEGIN + SETTLE;
    for (at, line) in lines {
        let wait = at.since(now).as_millis();
        // The first starts are part of 'nodes'.
        if at < now && line.starts_with("start") {
            continue;
        }
        if 0 < wait {
            script.push_str(&format!("run {wait}ms\n"));
            now = now + Duration::from_millis(wait as u64);
        }
        script.push_str(&line);
        script.push('\n');
    }
    script
}

fn timeouts(config: &Config) -> [(&'static str, u64); 4] {
    [
        ("fence-after-ms", config.fence_after_ms),
        ("suspect-after-ms", config.suspect_after_ms),
        ("hint-after-ms", config.hint_after_ms),
        ("hedge-after-ms", config.hedge_after_ms),
    ]
}

fn request(op: &Op, key: &str) -> String {
    let via = op.asked;
    match &op.action {
        Action::Put { value, .. } => {
            let words = value.split(|byte| *byte == b' ').take(2).map(String::from_utf8_lossy);
            format!("send put {key}={}*{} via n{via}", words.collect::<Vec<_>>().join("-"), value.len())
        }
        Action::Get => format!("send get {key} via n{via}"),
        Action::Remove => format!("send remove {key} via n{via}"),
        Action::Wipe { .. } => format!("send wipe n{via}"),
    }
}
