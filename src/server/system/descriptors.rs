//! Keeps inbound connections from taking the file descriptors that the log and the backup segments need.
//!
//! The kernel assigns the lowest free number. So if every listener closes a connection whose descriptor is near the limit, the
//! numbers above stay available to files, whatever else the process has open. Clients are refused first, and members last.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::os::fd::AsRawFd;

/// The descriptors that a node wants beside its memcached connections.
const OWN_DESCRIPTORS: u64 = 1_024;
/// For the slots and segments that are being written or scrubbed, and for outbound connections.
const FILES: Reserve = Reserve { count: 64, share: 4 };
/// For the slots that stay open for reads.
const OPEN_SLOTS: Reserve = Reserve { count: 256, share: 8 };
/// What each port leaves to the next more important one.
const PORT: Reserve = Reserve { count: 64, share: 16 };

/// For connections to the service port that have not authenticated.
const UNPROVEN: Reserve = Reserve { count: 128, share: 8 };

/// A reserve of `count` file descriptors, but at most `1 / share` of the process's limit.
struct Reserve {
    count: u64,
    share: u64,
}

impl Reserve {
    fn under(&self, limit: u64) -> u64 {
        self.count.min(limit / self.share)
    }
}

/// A TCP listener, from the most to the least important.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Port {
    Bulk,
    Admin,
    Memcached,
}

impl Port {
    /// Whether a connection that was just accepted may stay open.
    pub(crate) fn admits(self, connection: &impl AsRawFd) -> bool {
        (connection.as_raw_fd() as u64) < self.ceiling(limit())
    }

    fn ceiling(self, limit: u64) -> u64 {
        limit - FILES.under(limit) - OPEN_SLOTS.under(limit) - self as u64 * PORT.under(limit)
    }
}

/// How many slots may stay open for reads.
pub(crate) fn open_slots_max() -> usize {
    OPEN_SLOTS.under(limit()).max(1) as usize
}

/// How many connections to the service port may be in their handshake.
pub(crate) fn unproven_max() -> usize {
    UNPROVEN.under(limit()).max(1) as usize
}

/// Raises the soft limit for this many memcached connections. Returns a warning if the hard limit is too low for them.
pub(crate) fn raise_limit(connections: usize) -> Option<String> {
    let (wanted, maximum) = (connections as u64 + OWN_DESCRIPTORS, getrlimit(Resource::Nofile).maximum);
    if limit() < wanted {
        // A failure leaves the old limit, which is reported below.
        let _ = setrlimit(
            Resource::Nofile,
            Rlimit { current: Some(wanted.min(maximum.unwrap_or(wanted))), maximum },
        );
    }
    let limit = limit();
    (0 < connections && limit < wanted).then(|| {
        format!(
            "memcached-connections={connections} needs {wanted} open files, but the limit is {limit}; raise it (ulimit -n). \
             Connections are refused while {} files are open",
            Port::Memcached.ceiling(limit)
        )
    })
}

fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_port_gets_descriptors_and_leaves_some() {
        let ceilings = |limit| [Port::Memcached, Port::Admin, Port::Bulk].map(|port| port.ceiling(limit));
        assert_eq!(ceilings(128), [64, 72, 80]);
        assert_eq!(ceilings(1_024), [704, 768, 832]);
        assert_eq!(ceilings(10_000), [9_552, 9_616, 9_680]);
    }
}
