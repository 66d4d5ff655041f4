//! What the settings say about the division of work between the listener and the workers.

use violet_base::config::{Config, OrAuto, Switch};

/// Below this a batch is not worth waking a worker for.
pub(crate) const INLINE_BATCH: usize = 16;
/// The work of waiting connections, in single requests, above which the only worker is woken to share it.
const CONNECTIONS_BACKLOG: usize = 128;
/// With fewer workers, the listener's core is worth more as one of them than as their dispatcher.
const POOL_WORKERS_MIN: usize = 3;

/// The dispatch rules of one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub(crate) workers: usize,
    /// The most work, in single requests, that the listener runs itself while the workers are idle.
    pub(crate) inline_batch: usize,
    /// The listener runs larger jobs too, unless the socket has more. Waking the only worker is pointless if the listener
    /// then sleeps.
    pub(crate) hands_off_only_backlog: bool,
    /// While the listener is busy, it passes even small jobs to the workers.
    pub(crate) hands_off_when_busy: bool,
    /// Workers split their jobs and poll the TCP connections.
    pub(crate) is_pool: bool,
    /// Workers receive from the UDP sockets.
    pub(crate) workers_receive: bool,
}

impl Policy {
    pub(crate) fn new(config: &Config, cores: usize) -> Self {
        let inline_batch = match config.inline_batch {
            OrAuto::Number(datagrams) => datagrams,
            // A worker would only take turns with the listener.
            OrAuto::Auto if cores == 1 => usize::MAX,
            OrAuto::Auto => INLINE_BATCH,
        };
        let is_auto = config.inline_batch == OrAuto::Auto;
        let is_pool = POOL_WORKERS_MIN <= config.workers && inline_batch != usize::MAX;
        Self {
            workers: config.workers,
            inline_batch,
            hands_off_only_backlog: is_auto && config.workers == 1,
            hands_off_when_busy: is_auto && is_pool,
            is_pool,
            workers_receive: config.worker_receive == Switch::On,
        }
    }

    /// The most work of waiting connections that the listener does alone. On one core it has no limit, because the
    /// connections of a worker would wait for whole time slices.
    pub(crate) fn connections_inline_max(&self) -> usize {
        if self.hands_off_only_backlog {
            self.inline_batch.max(CONNECTIONS_BACKLOG)
        } else {
            self.inline_batch
        }
    }

    /// Whether workers fetch any input themselves.
    pub(crate) fn workers_fetch(&self) -> bool {
        self.is_pool || self.workers_receive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_overrides_only_an_automatic_inline_batch_in_a_pool() {
        let hands_off = |workers, inline_batch, cores| {
            Policy::new(&Config { workers, inline_batch, ..Config::default() }, cores).hands_off_when_busy
        };
        assert!(hands_off(3, OrAuto::Auto, 4) && !hands_off(2, OrAuto::Auto, 4));
        assert!(!hands_off(3, OrAuto::Number(16), 4) && !hands_off(3, OrAuto::Auto, 1));
    }

    #[test]
    fn one_core_hands_off_no_connection() {
        let config = Config { workers: 1, ..Config::default() };
        let limits = [1, 2].map(|cores| Policy::new(&config, cores).connections_inline_max());
        assert_eq!(limits, [usize::MAX, CONNECTIONS_BACKLOG]);
    }
}
