//! Which processes belong to one cluster. An address does not tell it, because a process of another cluster may use it
//! by now.
//!
//! Each gossip frame names its sender's cluster, and says how the sender knows the receiver ([`ClusterTag`]): from
//! its list of members, or as a certain start of it that took part. Two processes are of one cluster when their
//! clusters have one name, or when one of them knows the other itself. So are the halves of a split. So are nodes that
//! start apart, when one has the other on its list and has never heard of any process there. A node that looks for a
//! member that is gone, and finds a process that has never heard of it, has found another cluster.
//!
//! A member that has heard no name makes one. Members that have different ones all take the lowest.

use super::compare::{Comparison, KIND_FOCA};
use super::{FocaRuntime, MemberState, Membership, Name, SEED_GRACE};
use crate::ids::Generation;
use crate::time::Instant;
use foca::{Codec, Member, PostcardCodec};
use std::net::SocketAddr;
use xxhash_rust::xxh3::xxh3_64;

/// How one process knows another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTag {
    /// The latest start of it that took part; 0 = none is known.
    pub start: Generation,
    /// It is on the list of members that the process was started with.
    pub is_listed: bool,
    /// The name of that process's own cluster; 0 = it has none yet.
    pub cluster: u64,
    /// How many replicas the cluster has changed to ([`crate::node::Node::replicas_change`]).
    pub replicas: u64,
}

impl ClusterTag {
    /// What it takes in a frame.
    pub const BYTES: usize = 3 * size_of::<u64>();
    /// No start has this bit.
    const LISTED: u64 = 1 << 63;

    /// As bytes.
    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let start = self.start | if self.is_listed { Self::LISTED } else { 0 };
        let mut bytes = [0; Self::BYTES];
        for (place, number) in bytes.chunks_exact_mut(8).zip([start, self.cluster, self.replicas]) {
            place.copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Takes it off the front of a frame's body.
    #[must_use]
    pub fn split(body: &[u8]) -> Option<(Self, &[u8])> {
        let (bytes, rest) = body.split_first_chunk::<{ Self::BYTES }>()?;
        let number =
            |place: usize| u64::from_le_bytes(*bytes[8 * place..].first_chunk().expect("it is long enough"));
        let (start, cluster, replicas) = (number(0), number(1), number(2));
        let is_listed = start & Self::LISTED != 0;
        Some((Self { start: start & !Self::LISTED, is_listed, cluster, replicas }, rest))
    }
}

impl Membership {
    /// How this process knows the member at an address.
    #[must_use]
    pub fn cluster_tag(&self, address: SocketAddr) -> ClusterTag {
        let (start, is_listed) = (self.latest_start_of(address), self.listed.contains(&address));
        ClusterTag { start, is_listed, cluster: self.cluster, replicas: 0 }
    }

    /// Whether this `start` of the member at `address`, which knows this node as `theirs` says, is of this node's
    /// cluster.
    #[must_use]
    pub fn is_same_cluster(
        &self,
        now: Instant,
        address: SocketAddr,
        start: Generation,
        theirs: ClusterTag,
    ) -> bool {
        let mine = self.cluster_tag(address);
        let is_known = start <= mine.start;
        let knows_me = (self.first_start..=self.foca.identity().generation).contains(&theirs.start);
        let looks_for_somebody = |one: ClusterTag| one.start == 0 && one.is_listed;
        let list_each_other = mine.is_listed && theirs.is_listed;
        // The members on its list may be gone for good, and other processes know its address: better with those than
        // alone.
        let is_alone =
            self.foca.num_members() == 0 && !self.listed.is_empty() && SEED_GRACE <= now.since(self.born);
        let is_of_one_name = theirs.cluster != 0 && theirs.cluster == self.cluster;
        is_of_one_name
            || is_known
            || knows_me
            || looks_for_somebody(mine)
            || looks_for_somebody(theirs)
            || list_each_other
            || is_alone
    }

    /// The address that the sender of a packet names as its own.
    #[must_use]
    pub fn sender_of(packet: &[u8]) -> Option<SocketAddr> {
        let (kind, rest) = packet.split_first()?;
        if *kind != KIND_FOCA {
            return Some(Comparison::parse(packet)?.from.id().address);
        }
        let header: foca::Header<Name> = PostcardCodec.decode_header(rest).ok()?;
        Some(header.src.address)
    }

    /// The latest start under which a member is known; 0 = none.
    #[must_use]
    pub fn latest_start_of(&self, address: SocketAddr) -> Generation {
        let names = self.foca.iter_membership_state().map(Member::id);
        names.filter(|name| name.address == address).map(|name| name.generation).max().unwrap_or(0)
    }

    /// Others know this member under a later start than this one, because its clock was set back. It takes a name that
    /// is later still, or no member would listen to it.
    pub fn outbid(&mut self, now: Instant, known: Generation, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let name = self.foca.identity().clone();
        if self.leaving || known <= name.generation {
            return;
        }
        let mut runtime = FocaRuntime { rejoined: true, ..FocaRuntime::default() };
        let _ = self.foca.change_identity(Name { generation: known + 1, ..name }, &mut runtime);
        self.grant(now, runtime, sends);
    }

    /// A member of the first list refuses this node: it is not taken for alive before it is heard.
    pub fn give_up(&mut self, now: Instant, address: SocketAddr) {
        let is_heard = self.foca.iter_members().any(|member| member.id().address == address);
        if let Some(state @ MemberState::Alive) = self.known.get_mut(&address)
            && !is_heard
        {
            *state = MemberState::Down(now);
            self.changes += 1;
        }
    }

    /// A member has said what it calls the cluster.
    pub fn hear_name(&mut self, cluster: u64) {
        if cluster != 0 && (self.cluster == 0 || cluster < self.cluster) {
            self.cluster = cluster;
        }
    }

    /// What this process calls its cluster; 0 = it does not know yet.
    #[must_use]
    pub fn name(&self) -> u64 {
        self.cluster
    }

    /// This process takes part from now on: its cluster needs a name.
    pub fn give_name(&mut self) {
        if self.cluster == 0 {
            self.cluster = xxh3_64(format!("{} {}", self.me, self.first_start).as_bytes()).max(1);
        }
    }

    /// Looks for members at these addresses as well: names on its list have come to resolve to them.
    pub fn look_for(&mut self, addresses: &[SocketAddr]) {
        for address in addresses.iter().filter(|address| **address != self.me) {
            self.listed.insert(*address);
            // A member that was never there is not waited for.
            self.known.entry(*address).or_insert_with(|| {
                self.changes += 1;
                MemberState::Down(Instant::ZERO)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::GossipPreset;
    use crate::ids::Site;
    use crate::time::Duration;

    fn address(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    fn process(listed: &[u16]) -> Membership {
        let listed: Vec<SocketAddr> = listed.iter().map(|port| address(*port)).collect();
        Membership::new(address(1), 100, Site::default(), &listed, GossipPreset::Lan, 1, at(100))
    }

    #[test]
    fn an_address_alone_makes_nobody_a_member() {
        let is_same_cluster = |listed: &[u16], start: u64, is_listed: bool| {
            let theirs = ClusterTag { start, is_listed, cluster: 7, replicas: 0 };
            process(listed).is_same_cluster(at(101), address(2), 100, theirs)
        };
        assert!(is_same_cluster(&[1, 3], 0, true), "it joins");
        assert!(is_same_cluster(&[1, 2], 50, false), "this one joins");
        assert!(is_same_cluster(&[1, 3], 100, false), "it has met this very process");
        assert!(!is_same_cluster(&[1, 3], 50, true), "it looks for another one");
        assert!(is_same_cluster(&[1, 2], 50, true), "each has the other on its list");
        let theirs = ClusterTag { start: 50, is_listed: true, cluster: 7, replicas: 0 };
        let mut one = process(&[1, 3]);
        one.hear_name(9);
        assert!(!one.is_same_cluster(at(101), address(2), 100, theirs));
        one.hear_name(7);
        one.hear_name(8);
        assert!(
            one.is_same_cluster(at(101), address(2), 100, theirs),
            "all who knew each other are gone, the name is left"
        );
        let later = at(100) + SEED_GRACE + Duration::from_millis(1);
        assert!(
            process(&[1, 3]).is_same_cluster(later, address(2), 100, theirs),
            "nobody of its list is there"
        );
        assert!(!process(&[1]).is_same_cluster(later, address(2), 100, theirs), "it is to be alone");
    }

    #[test]
    fn it_is_said_in_sixteen_bytes() {
        for (start, is_listed, cluster) in [(0, true, 0), (0, false, u64::MAX), (1_790_000_000_000, true, 5)]
        {
            let said = ClusterTag { start, is_listed, cluster, replicas: 9 };
            let bytes = [&said.encode()[..], b"rest"].concat();
            assert_eq!(ClusterTag::split(&bytes), Some((said, &b"rest"[..])));
        }
        assert_eq!(ClusterTag::split(b"12345678901234567890123"), None);
    }

    #[test]
    fn a_new_address_is_dialled_and_not_waited_for() {
        let mut process = process(&[1, 2]);
        process.look_for(&[address(1), address(2), address(3)]);
        let known: Vec<_> = process.known().iter().map(|(address, state)| (address.port(), *state)).collect();
        assert_eq!(known, [(2, MemberState::Alive), (3, MemberState::Down(Instant::ZERO))]);
        let mut sends = Vec::new();
        process.tick(at(101), &mut sends);
        assert!(sends.iter().any(|(to, _)| *to == address(3)));
    }
}
