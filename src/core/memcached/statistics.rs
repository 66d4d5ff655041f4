//! The reply to `stats`: those of memcached's general statistics that have a meaning for one node.

use super::{Context, VERSION};
use crate::metrics::Metric;
use crate::time::Instant;
use std::fmt::Write;

/// The text lines, without the last line break.
pub(super) fn lines(context: &Context<'_>, now: Instant) -> String {
    let (replica, totals) = (context.node.replica(), context.node.metrics());
    let (usage, mut text) = (replica.usage(), format!("STAT version {VERSION}\r\n"));
    for (name, number) in [
        ("pid", context.options.pid.into()),
        ("uptime", now.since(context.options.started).as_secs()),
        ("time", now.as_millis() / 1_000),
        ("curr_connections", context.connections as u64),
        ("total_connections", totals.total(Metric::MemcachedAccepted)),
        ("rejected_connections", totals.total(Metric::MemcachedRefused)),
        ("cmd_get", totals.total(Metric::MemcachedHits) + totals.total(Metric::MemcachedMisses)),
        ("cmd_set", totals.total(Metric::RequestsPut)),
        ("get_hits", totals.total(Metric::MemcachedHits)),
        ("get_misses", totals.total(Metric::MemcachedMisses)),
        ("curr_items", usage.keys as u64),
        ("bytes", usage.live_bytes as u64),
        ("limit_maxbytes", replica.capacity_bytes() as u64),
        ("evictions", totals.total(Metric::RecordsEvicted)),
        ("reclaimed", totals.total(Metric::ItemsExpired)),
    ] {
        write!(text, "STAT {name} {number}\r\n").expect("a string takes any text");
    }
    text + "END"
}
