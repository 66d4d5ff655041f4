//! Cluster IDs, which keep two clusters from merging when one reuses an address of the other.
//!
//! Each gossip frame carries a [`ClusterTag`]: the sender's cluster ID, and whether it knows the receiver as a seed
//! or by generation. Two processes belong together if their IDs match or one knows the other's generation, as after a
//! network partition. So do nodes that start separately, if one has the other as a seed and has seen no process
//! there. A node that dials a dead member and reaches a process that does not know it has found another cluster.
//! The controller also keeps clusters apart if both hold data.
//!
//! A member that has received no ID generates one. Invariant: a member's ID only decreases, so all converge on the
//! lowest. The high bits of an ID say how the cluster was [founded](Founded).
//!
//! Those bits are `0xfffffffe` if `scan=auto` lists key names, and `0xffffffff` while that is undecided. A merge keeps the lower
//! ID, so a cluster with private key names wins over one without, and both win over nodes that have reached too few seeds to
//! decide. An empty node therefore never replaces a cluster's ID.

use super::compare::{Comparison, KIND_FOCA};
use super::{FocaRuntime, ListingReason, Membership, Name};
use foca::{Codec, Member, PostcardCodec};
use std::net::SocketAddr;
use violet_base::ids::{Generation, MemberId};
use violet_base::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// How a cluster was founded, in the order of the IDs: in a merge, the earlier variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founded {
    /// By an earlier release, on request or before there were scans. Its key names stay private under `scan=auto`.
    Private,
    /// By a quorum of empty nodes.
    Scannable,
    /// Not yet, or by so few empty nodes that the silent seeds may be an existing cluster.
    Undecided,
}

impl Founded {
    /// The high halves of the IDs. The oldest stored IDs have 64 random bits, and hit one of these with a probability of 2^-31.
    const SCANNABLE: u64 = 0xffff_fffe;
    const UNDECIDED: u64 = 0xffff_ffff;

    /// Decodes from a cluster ID how the cluster was founded.
    #[must_use]
    pub fn of(cluster: u64) -> Self {
        match cluster >> u32::BITS {
            _ if cluster == 0 => Self::Undecided,
            Self::UNDECIDED => Self::Undecided,
            Self::SCANNABLE => Self::Scannable,
            _ => Self::Private,
        }
    }

    /// Makes a cluster ID that encodes this variant.
    fn id(self, random: u64) -> u64 {
        match self {
            Self::Private => random.clamp(1, (Self::SCANNABLE << u32::BITS) - 1),
            Self::Scannable => Self::SCANNABLE << u32::BITS | random >> u32::BITS,
            Self::Undecided => Self::UNDECIDED << u32::BITS | random >> u32::BITS,
        }
    }
}

/// What the sender of a gossip frame knows about the receiver and the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTag {
    /// The receiver's latest generation that joined; 0 if unknown.
    pub start: Generation,
    /// The receiver is on the sender's seed list.
    pub is_listed: bool,
    /// The sender's cluster ID; 0 if it has none yet.
    pub cluster: u64,
    /// How many replicas the cluster has changed to (`Metadata::replicas_change`).
    pub replicas: u64,
}

impl ClusterTag {
    /// Encoded size.
    pub const BYTES: usize = 3 * size_of::<u64>();
    /// No generation has this bit set.
    const LISTED: u64 = 1 << 63;

    /// Encodes the tag.
    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let start = self.start | if self.is_listed { Self::LISTED } else { 0 };
        let mut bytes = [0; Self::BYTES];
        for (place, number) in bytes.chunks_exact_mut(8).zip([start, self.cluster, self.replicas]) {
            place.copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Decodes the tag at the start of a frame body, and returns the rest too.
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
    /// The tag for frames to `address`.
    #[must_use]
    pub fn cluster_tag(&self, address: SocketAddr) -> ClusterTag {
        let names = self.foca.iter_membership_state().map(Member::id).filter(|name| name.address == address);
        let start = names.map(|name| name.generation).chain(self.seeds.get(&address).copied()).max();
        ClusterTag {
            start: start.unwrap_or(0),
            is_listed: self.is_listed(address),
            cluster: self.cluster,
            replicas: 0,
        }
    }

    /// Whether generation `start` of the member at `address`, which sent `theirs`, belongs to this cluster.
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
        let is_unseen_seed = |one: ClusterTag| one.start == 0 && one.is_listed;
        let list_each_other = mine.is_listed && theirs.is_listed;
        // The seeds may be gone permanently. Joining processes that know this address is better than staying alone.
        let is_alone = self.foca.num_members() == 0 && self.expects_others() && self.grace_until <= now;
        let has_same_id = theirs.cluster != 0 && theirs.cluster == self.cluster;
        has_same_id
            || is_known
            || self.knows_me(theirs)
            || is_unseen_seed(mine)
            || is_unseen_seed(theirs)
            || list_each_other
            || is_alone
    }

    /// Whether this process and generation `start` at `address`, which sent `theirs`, have each applied gossip about the other.
    #[must_use]
    pub fn know_each_other(&self, address: SocketAddr, start: Generation, theirs: ClusterTag) -> bool {
        self.knows_me(theirs) && start <= self.cluster_tag(address).start
    }

    /// The latest generation at an address that this process or an earlier one knew as a member; 0 = none.
    #[must_use]
    pub fn latest_start_at(&self, address: SocketAddr) -> Generation {
        let stored = self.stored.values().filter(|name| name.address == address);
        stored.map(|name| name.generation).fold(self.cluster_tag(address).start, Generation::max)
    }

    fn knows_me(&self, theirs: ClusterTag) -> bool {
        (self.first_start..=self.foca.identity().generation).contains(&theirs.start)
    }

    fn expects_others(&self) -> bool {
        self.has_seeds() || self.known.values().any(|known| known.listing_reason == ListingReason::Recalled)
    }

    /// The name of a packet's sender.
    #[must_use]
    pub fn sender_of(packet: &[u8]) -> Option<Name> {
        let (kind, rest) = packet.split_first()?;
        if *kind != KIND_FOCA {
            return Some(*Comparison::parse(packet)?.from.id());
        }
        let header: foca::Header<Name> = PostcardCodec.decode_header(rest).ok()?;
        Some(header.src)
    }

    /// The member whose probe or acknowledgement this packet brings through a third member.
    #[must_use]
    pub fn indirect_sender_of(packet: &[u8]) -> Option<MemberId> {
        let header: foca::Header<Name> =
            PostcardCodec.decode_header(packet.strip_prefix(&[KIND_FOCA])?).ok()?;
        match header.message {
            foca::Message::IndirectPing { origin, .. } | foca::Message::ForwardedAck { origin, .. } => {
                Some(origin.id)
            }
            _ => None,
        }
    }

    /// A member's latest known generation; 0 if unknown.
    #[must_use]
    pub fn latest_start_of(&self, id: MemberId) -> Generation {
        let mut names = self.foca.iter_membership_state().map(Member::id);
        names.find(|name| name.id == id).map_or(0, |name| name.generation)
    }

    /// Advances this member's generation past the one that peers know, after its clock was set back. They would
    /// ignore it otherwise.
    pub fn advance_generation(
        &mut self,
        now: Instant,
        known: Generation,
        sends: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) {
        let name = *self.foca.identity();
        if self.leaving || known <= name.generation {
            return;
        }
        let mut runtime = FocaRuntime { rejoined: true, ..FocaRuntime::default() };
        let _ = self.foca.change_identity(Name { generation: known + 1, ..name }, &mut runtime);
        self.grant(now, runtime, sends);
    }

    /// Merges a cluster ID received from a member.
    pub fn merge_cluster_id(&mut self, cluster: u64) {
        if cluster != 0 && (self.cluster == 0 || cluster < self.cluster) {
            self.cluster = cluster;
        }
    }

    /// The cluster ID; 0 if there is none yet.
    #[must_use]
    pub fn name(&self) -> u64 {
        self.cluster
    }

    /// Generates a cluster ID, or replaces an undecided one. All members derive the same new ID from an undecided one.
    pub fn found(&mut self, founded: Founded) {
        let random = match self.cluster {
            0 => xxh3_64(format!("{} {}", self.me, self.first_start).as_bytes()),
            undecided => undecided << u32::BITS,
        };
        self.merge_cluster_id(founded.id(random));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_base::config::GossipPreset;
    use violet_base::time::Duration;

    fn address(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    fn process(listed: &[u16]) -> Membership {
        let listed: Vec<SocketAddr> = listed.iter().map(|port| address(*port)).collect();
        Membership::new(Name::at(address(1), 100), &listed, GossipPreset::Lan, 1, at(100))
    }

    #[test]
    fn a_reused_address_does_not_grant_membership() {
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
        one.merge_cluster_id(9);
        assert!(!one.is_same_cluster(at(101), address(2), 100, theirs));
        one.merge_cluster_id(7);
        one.merge_cluster_id(8);
        assert!(one.is_same_cluster(at(101), address(2), 100, theirs), "a matching ID is enough");
        let later = at(100) + super::super::SEED_GRACE + Duration::from_millis(1);
        assert!(process(&[1, 3]).is_same_cluster(later, address(2), 100, theirs), "no seed is reachable");
        assert!(!process(&[1]).is_same_cluster(later, address(2), 100, theirs), "a standalone node");
    }

    #[test]
    fn a_starved_node_keeps_its_seeds() {
        let theirs = ClusterTag { start: 50, is_listed: true, cluster: 7, replicas: 0 };
        let mut starved = process(&[1, 3]);
        [100, 120].into_iter().for_each(|seconds| starved.tick(at(seconds), &mut Vec::new()));
        assert!(!starved.is_same_cluster(at(121), address(2), 100, theirs));
        assert!(starved.is_same_cluster(at(126), address(2), 100, theirs));
    }

    #[test]
    fn an_id_tells_its_founding_and_the_older_cluster_has_the_lower_one() {
        let mut ids = Vec::new();
        for founded in [Founded::Private, Founded::Scannable, Founded::Undecided] {
            let extremes = [0, u64::MAX].map(|random| founded.id(random));
            assert_eq!(extremes.map(Founded::of), [founded; 2]);
            ids.extend(extremes);
        }
        assert!(ids.is_sorted(), "{ids:x?}");
    }

    #[test]
    fn a_tag_round_trips() {
        for (start, is_listed, cluster) in [(0, true, 0), (0, false, u64::MAX), (1_790_000_000_000, true, 5)]
        {
            let tag = ClusterTag { start, is_listed, cluster, replicas: 9 };
            let bytes = [&tag.encode()[..], b"rest"].concat();
            assert_eq!(ClusterTag::split(&bytes), Some((tag, &b"rest"[..])));
        }
        assert_eq!(ClusterTag::split(b"12345678901234567890123"), None);
    }

    #[test]
    fn a_new_address_is_dialled_and_not_waited_for() {
        let mut process = process(&[1, 2]);
        process.update_seeds(&[address(1), address(2), address(3)], true);
        assert_eq!(process.known().keys().collect::<Vec<_>>(), [&MemberId::of(address(2))]);
        let mut sends = Vec::new();
        process.tick(at(101), &mut sends);
        assert!(sends.iter().any(|(to, _)| *to == address(3)));
    }
}
