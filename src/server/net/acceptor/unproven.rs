//! The connections that have yet to complete their handshake or login, and which of them to close when room is short.
//!
//! Invariant: the connection that is closed has the lowest [`SourcePriority`], and is the oldest of the source that has the
//! most. So one host's idle connections displace each other rather than the handshakes of other hosts.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use violet_base::time::Instant;
use violet_core::node::Node;

/// A connection that buffers more than this is large. The others fit the memory that each connection reserves.
const SMALL_BYTES_MAX: usize = 4 * 1024;
/// The most connections that buffer more than [`SMALL_BYTES_MAX`]. Their memory is reserved in `node::memory`.
const LARGE_MAX: usize = 64;
/// The most connections that one choice looks at.
const CANDIDATES_MAX: usize = 1_024;

/// The memcached port's unauthenticated connections, indexed by ID because there are too many to search. At most
/// [`LARGE_MAX`] may be large.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    all: BTreeMap<u64, Arrival>,
    large: BTreeMap<u64, Arrival>,
}

/// Where a connection comes from, and when it was accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    priority: SourcePriority,
    source: IpAddr,
    pub(crate) since: Instant,
}

/// The priority of an unauthenticated connection by its source address, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SourcePriority {
    /// It is outside `allow-clients`.
    Stranger,
    Client,
    /// A member runs on that host.
    Member,
}

impl SourcePriority {
    pub(crate) fn of(node: &Node, source: IpAddr) -> Self {
        if node.view().members().iter().any(|member| member.address.ip() == source) {
            Self::Member
        } else if node.access().admission().allows(source) {
            Self::Client
        } else {
            Self::Stranger
        }
    }
}

impl Arrival {
    pub(crate) fn new(priority: SourcePriority, from: IpAddr, since: Instant) -> Self {
        Self { priority, source: source_of(from), since }
    }
}

impl Pending {
    /// Adds or updates a connection. Returns one to close, if too many are large.
    pub(crate) fn insert(&mut self, id: u64, from: IpAddr, since: Instant, held_bytes: usize) -> Option<u64> {
        let arrival = Arrival::new(SourcePriority::Client, from, since);
        self.all.insert(id, arrival);
        if SMALL_BYTES_MAX < held_bytes {
            self.large.insert(id, arrival);
        }
        let excess = (LARGE_MAX < self.large.len()).then(|| choose(self.large.iter()).copied())?;
        excess.inspect(|id| self.remove(*id))
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.all.remove(&id);
        self.large.remove(&id);
    }

    /// Removes the connection that should make room for a new one.
    pub(crate) fn pop(&mut self) -> Option<u64> {
        choose(self.all.iter()).copied().inspect(|id| self.remove(*id))
    }
}

/// Chooses the connection to close: by lowest priority, then the source with the most connections, then age.
pub(crate) fn choose<'a, Id>(arrivals: impl Iterator<Item = (Id, &'a Arrival)> + Clone) -> Option<Id> {
    let (candidates, mut counts) = (arrivals.take(CANDIDATES_MAX), BTreeMap::<IpAddr, usize>::new());
    candidates.clone().for_each(|(_, arrival)| *counts.entry(arrival.source).or_default() += 1);
    candidates
        .min_by_key(|(_, it)| (it.priority, std::cmp::Reverse(counts[&it.source]), it.since))
        .map(|(id, _)| id)
}

/// The address under which connections are counted. IPv6 is cut to its /64, which one host often has to itself.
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
    fn a_stranger_goes_before_a_client_and_a_client_before_a_member() {
        let arrivals = [
            (SourcePriority::Member, 1),
            (SourcePriority::Member, 1),
            (SourcePriority::Client, 2),
            (SourcePriority::Stranger, 3),
        ]
        .map(|(priority, host)| {
            Arrival::new(priority, [10, 0, 0, host].into(), Instant::from_nanos(host.into()))
        });
        assert_eq!(
            [4, 3, 2].map(|count| choose(arrivals[..count].iter().enumerate())),
            [Some(3), Some(2), Some(0)]
        );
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
