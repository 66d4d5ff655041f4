//! The flushes and evictions that the cluster itself has made.
//!
//! Invariant: a node's eviction floor counts only if it rose during a client's `flush_all`, or on a cache that was short of memory.
//! The checkers report whatever another floor hides as lost.

use crate::faults::fault_log::Window;
use crate::world::host::Host;
use violet_base::config::WhenFull;
use violet_base::ids::Version;
use violet_base::time::{Duration, Instant};
use violet_core::replica::eviction::ITEMS_MARK;

/// A node continues a flush for at most this long after its client has given up.
const FLUSH_ENDS_WITHIN: Duration = Duration::from_secs(3);
/// A cache may evict from this fill level on. It is low because partly used pages take much of a simulated node's one chunk.
const EVICTS_FROM_PERCENT: usize = 40;

/// The floors of a run.
#[derive(Clone, Debug, Default)]
pub struct Floors {
    /// The `flush_all` commands of the cluster's clients.
    pub flushes: Vec<Flush>,
    /// How often a cache has raised the floor.
    pub evictions: usize,
    /// Each floor and when it was first seen, in ascending order.
    raised: Vec<(Instant, u64)>,
}

/// One `flush_all`.
#[derive(Clone, Copy, Debug)]
pub struct Flush {
    /// Its memcached connection.
    pub session: usize,
    /// Until that was closed.
    pub window: Window,
    /// It was answered `OK`.
    pub is_acknowledged: bool,
}

impl Floors {
    /// The version time up to which records may have been dropped by then.
    #[must_use]
    pub fn at(&self, moment: Instant) -> u64 {
        self.raised.iter().rfind(|(at, _)| *at <= moment).map_or(0, |(_, floor)| *floor)
    }

    /// Whether a record with this version may have been dropped by then.
    #[must_use]
    pub fn covers(&self, version: Version, moment: Instant) -> bool {
        version.time <= self.at(moment)
    }

    /// Looks at a node that has just run a handler.
    pub fn observe(&mut self, now: Instant, host: &Host) {
        let Some(eviction) = host.process.as_ref().map(|process| &process.node.replica().eviction) else {
            return;
        };
        // A used node evicts for the whole cluster as soon as it has merged.
        let is_apart = host.is_foreign && eviction.with_floors(|floors| floors.iter().count() <= 1);
        let floor = eviction.floor();
        if floor <= self.at(now).max(ITEMS_MARK) || is_apart {
            return;
        }
        let is_flushing = self.flushes.iter().any(|it| now <= it.window.extended(FLUSH_ENDS_WITHIN).until);
        let is_evicting =
            host.config().when_full == WhenFull::Evict && EVICTS_FROM_PERCENT <= host.fill_percent();
        if is_flushing || is_evicting {
            self.evictions += usize::from(!is_flushing);
            self.raised.push((now, floor));
        }
    }
}
