//! Which counter of memcached's statistics a finished command adds to.

use crate::outbox::Outbox;
use violet_base::metrics::Metric;
use violet_wire::Status;
use violet_wire::item::{CONFLICT, Verb};

/// Commands that have ended with the same result.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    metric: Option<Metric>,
    commands: u64,
}

impl Tally {
    #[inline]
    pub(super) fn of(verb: Verb, has_token: bool, status: Status, commands: u64) -> Self {
        let either = |hit, miss| match status {
            Status::Success => Some(hit),
            Status::NoSuchKey => Some(miss),
            _ => None,
        };
        let metric = match verb {
            Verb::Get => either(Metric::MemcachedHits, Metric::MemcachedMisses),
            Verb::Remove => either(Metric::MemcachedDeleteHits, Metric::MemcachedDeleteMisses),
            Verb::Touch => either(Metric::MemcachedTouchHits, Metric::MemcachedTouchMisses),
            Verb::Increment => either(Metric::MemcachedIncrementHits, Metric::MemcachedIncrementMisses),
            Verb::Decrement => either(Metric::MemcachedDecrementHits, Metric::MemcachedDecrementMisses),
            _ if has_token && status == CONFLICT => Some(Metric::MemcachedCasConflicts),
            _ if has_token => either(Metric::MemcachedCasHits, Metric::MemcachedCasMisses),
            _ => Some(Metric::MemcachedSets),
        };
        Self { metric, commands }
    }

    /// Adds it to the metrics.
    #[inline]
    pub fn count(self, outbox: &Outbox) {
        if let Some(metric) = self.metric {
            outbox.count_many(metric, self.commands);
        }
    }
}
