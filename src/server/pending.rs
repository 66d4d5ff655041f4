//! The memcached connections that have yet to complete their TLS handshake or login, and which to close when room is short.
//!
//! Invariant: the connection that is closed is the oldest of the source that has the most, so one host's idle connections
//! displace each other rather than the handshakes of other hosts.
//!
//! At most 64 of these connections may buffer more than 4 KiB.

use crate::time::Instant;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

/// A connection that buffers more than this is large. The others fit the memory that each connection reserves.
const SMALL_BYTES_MAX: usize = 4 * 1024;
/// The most large ones. Their memory is reserved in `node::memory`.
const LARGE_MAX: usize = 64;
/// The most connections that one choice looks at.
const CANDIDATES_MAX: usize = 1_024;

/// The pending connections by ID.
#[derive(Debug, Default)]
pub(super) struct Pending {
    all: BTreeMap<u64, Arrival>,
    large: BTreeMap<u64, Arrival>,
}

#[derive(Clone, Copy, Debug)]
struct Arrival {
    source: IpAddr,
    since: Instant,
}

impl Pending {
    /// Adds or updates a connection. Returns one to close, if too many are large.
    pub(super) fn insert(&mut self, id: u64, from: IpAddr, since: Instant, held_bytes: usize) -> Option<u64> {
        let arrival = Arrival { source: source_of(from), since };
        self.all.insert(id, arrival);
        if SMALL_BYTES_MAX < held_bytes {
            self.large.insert(id, arrival);
        }
        let excess = (LARGE_MAX < self.large.len()).then(|| choose(&self.large))?;
        excess.inspect(|id| self.remove(*id))
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.all.remove(&id);
        self.large.remove(&id);
    }

    /// Removes the connection that should make room for a new one.
    pub(super) fn pop(&mut self) -> Option<u64> {
        choose(&self.all).inspect(|id| self.remove(*id))
    }
}

fn choose(arrivals: &BTreeMap<u64, Arrival>) -> Option<u64> {
    let (candidates, mut counts) = (arrivals.iter().take(CANDIDATES_MAX), BTreeMap::<IpAddr, usize>::new());
    candidates.clone().for_each(|(_, arrival)| *counts.entry(arrival.source).or_default() += 1);
    candidates.min_by_key(|(_, it)| (std::cmp::Reverse(counts[&it.source]), it.since)).map(|(id, _)| *id)
}

/// One host often has a whole IPv6 /64.
fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_of_the_busiest_source_goes_first() {
        let mut pending = Pending::default();
        for (id, from) in (0..).zip(["10.0.0.1", "::ffff:10.0.0.2", "fd00::1", "fd00::2", "fd00::3"]) {
            pending.insert(id, from.parse().unwrap(), Instant::from_nanos(id), 0);
        }
        assert_eq!(std::iter::from_fn(|| pending.pop()).collect::<Vec<_>>(), [2, 3, 0, 1, 4]);
    }

    #[test]
    fn large_handshakes_displace_only_each_other() {
        let mut pending = Pending::default();
        let mut insert = |id, bytes| pending.insert(id, [10, 0, 0, 1].into(), Instant::from_nanos(id), bytes);
        assert!((0..100).all(|id| insert(id, SMALL_BYTES_MAX).is_none()));
        assert!((100..100 + LARGE_MAX as u64).all(|id| insert(id, SMALL_BYTES_MAX + 1).is_none()));
        assert_eq!([insert(101, 9_999), insert(999, 9_999)], [None, Some(100)]);
    }
}
