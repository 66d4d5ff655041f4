//! Membership and Dynamo-style placement: preference lists with fallback replicas (sloppy quorum).
//!
//! Invariant: a [`ClusterView`] is immutable, and only the controller replaces it. State that changes with every frame lives
//! in [`Peer`], which all views share.

mod addresses;
pub mod admission;
pub mod ejection;
mod inbound;
pub mod isolation;
pub mod layout;
pub mod link;
pub mod liveness;
pub mod membership;
pub mod paxos;
pub mod peer;
pub mod placement;
mod reachability;
pub mod tables;
mod turn;
pub mod voters;

use addresses::Addresses;
use layout::{Layout, Layouts};
pub use peer::{ArchivedPeer, FrameLane, Peer};
use placement::PartitionTable;
use smallvec::SmallVec;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
pub use turn::Turn;
use violet_base::ids::MemberId;
use violet_base::peer::MemberLists;
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};

/// The upper limit of the `replicas` setting.
pub const REPLICAS_MAX: usize = 7;
/// The limit on current and former replicas of a key. Concurrent joins create many former replicas, and writes must reach
/// each one that other members may still read.
pub const HOLDERS_MAX: usize = 4 * REPLICAS_MAX;

/// A member's state according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// Not marked down.
    Alive,
    /// Marked down at this time. Until it is removed it stays in the layout, and fallback replicas cover for it.
    Down(Instant),
}

/// One member as a view sees it.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its stable id.
    pub id: MemberId,
    /// Its advertised address.
    pub address: SocketAddr,
    /// Its state according to gossip.
    pub state: MemberState,
    /// What this process knows of it.
    pub peer: Arc<Peer>,
}

impl Member {
    /// Whether it announced a completed handoff before going down, or was forgotten. A member that crashed or paused earlier in its leave may
    /// return with data.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.state != MemberState::Alive
            && (self.peer.is_gone() || self.peer.member_status().has_handed_off())
    }
}

/// Members, placement and liveness at one moment.
#[derive(Debug)]
pub struct ClusterView {
    members: Vec<Member>,
    size: usize,
    addresses: Addresses,
    me: u16,
    layout: u64,
    current: Layout,
    table: PartitionTable,
    /// Tables of [`Layouts::previous`].
    previous: Vec<PartitionTable>,
    /// Tables of [`Layouts::retired`].
    retired: Vec<PartitionTable>,
    /// The hash of the first previous layout; 0 if there is none.
    oldest: u64,
    /// [`Layouts::common`].
    common: u64,
    /// Tables of [`Layouts::recent`].
    recent: Vec<PartitionTable>,
    /// Encoded [`MemberLists`].
    layout_lists: Vec<u8>,
    changed_replicas: Option<usize>,
    /// The controller has published a later view.
    is_superseded: AtomicBool,
}

/// The members that currently handle a partition: the first available ones on its preference list, up to the replica count,
/// followed by its former replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    /// Rarely longer than the replica count.
    list: SmallVec<[HolderInfo; REPLICAS_MAX]>,
}

/// One of [`Holders`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HolderInfo {
    /// Index into the view.
    pub member: u16,
    /// It is a replica in the current layout.
    pub current_replica: bool,
    /// Whether the member is a replica in a layout that is being replaced, but not in the current one.
    pub former: bool,
    /// It is a replica in the oldest layout that is being replaced, which every member has.
    pub oldest: bool,
    /// The unavailable replica for which it is the fallback replica.
    pub fallback_for: Option<u16>,
}

impl Holders {
    /// The holders in preference order.
    #[must_use]
    pub fn as_slice(&self) -> &[HolderInfo] {
        &self.list
    }

    /// The holders without former replicas, for bug injection.
    #[must_use]
    pub fn without_former(&self) -> Self {
        let mut holders = Self::default();
        self.as_slice().iter().filter(|holder| !holder.former).for_each(|holder| holders.push(*holder));
        holders
    }

    fn push(&mut self, holder: HolderInfo) {
        if self.list.len() < HOLDERS_MAX {
            self.list.push(holder);
        }
    }
}

impl ClusterView {
    /// A view of these members (in any order, each ID once), one of which is `me`.
    ///
    /// # Panics
    /// When `me` is not among them: every node is a member of its own view.
    #[must_use]
    pub fn new(mut members: Vec<Member>, me: MemberId, layouts: &Layouts) -> Self {
        members.compact_sort_by_key(|member| member.id);
        let me = members.binary_search_by_key(&me, |member| member.id);
        let me = me.expect("every node is a member of its own view");
        let addresses = Addresses::of(members.iter().map(|member| member.address));
        let place = |id: &MemberId| members.binary_search_by_key(id, |member| member.id).ok();
        let table = |layout: &Layout| {
            let places: Vec<Option<u16>> =
                layout.ids().iter().map(|id| place(id).map(|place| place as u16)).collect();
            layout.table_for(&places)
        };
        let (layout, current) = (layouts.current().hash(), table(layouts.current()));
        let previous = layouts.previous().iter().map(table).collect();
        let retired = layouts.retired().iter().map(table).collect();
        // A forgotten member keeps its places. Otherwise its successors would seem to have been replicas already.
        let with_gaps = |layout: &Layout| {
            let index = |id| Some(place(id).map_or(FORGOTTEN, |place| place as u16));
            layout.table_for(&Vec::from_iter(layout.ids().iter().map(index)))
        };
        let recent = layouts.recent().map(with_gaps).collect();
        let mut layout_lists = Vec::new();
        let settled = layouts.recent().rev().take(SETTLED_SENT_MAX);
        let others = layouts.retired().iter().chain(layouts.previous()).chain(settled).map(Layout::list);
        MemberLists::push(&mut layout_lists, layouts.current().list(), others);
        Self {
            is_superseded: AtomicBool::new(false),
            size: members.iter().filter(|member| !member.peer.is_gone()).count(),
            members,
            addresses,
            me: me as u16,
            layout,
            current: layouts.current().clone(),
            table: current,
            previous,
            retired,
            oldest: layouts.previous().first().map_or(0, Layout::hash),
            common: layouts.common(),
            recent,
            layout_lists,
            changed_replicas: layout::replicas_in(layouts.current().list()),
        }
    }

    /// Whether a later view has been published.
    #[inline]
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Acquire)
    }

    /// Expires the turns that still use this view.
    pub(crate) fn supersede(&self) {
        self.is_superseded.store(true, Ordering::SeqCst);
    }

    /// The replica count if it was changed at runtime; `None` if the founding count applies.
    #[must_use]
    pub fn changed_replicas(&self) -> Option<usize> {
        self.changed_replicas
    }

    /// How many layouts are being replaced.
    #[must_use]
    pub fn replaced(&self) -> u8 {
        (self.retired.len() + self.previous.len()) as u8
    }

    /// The encoded [`MemberLists`] of the current, replaced and recently settled layouts.
    #[must_use]
    pub fn layout_lists(&self) -> &[u8] {
        &self.layout_lists
    }

    /// The current layout.
    #[must_use]
    pub fn current(&self) -> &Layout {
        &self.current
    }

    /// The hash of the current layout.
    #[must_use]
    pub fn layout(&self) -> u64 {
        self.layout
    }

    /// The hash of the last layout that all members were seen to use ([`Layouts::common`]).
    #[must_use]
    pub fn common(&self) -> u64 {
        self.common
    }

    /// How many partitions there are.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.table.partitions() as u16
    }

    /// Whether no layout transition is in progress.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.replaced() == 0
    }

    /// Members that are replicas only in a replaced layout, possibly with duplicates. Those that this node reads from come
    /// first, so that [`HOLDERS_MAX`] never excludes them.
    pub fn former_replicas(&self, partition: u16) -> impl Iterator<Item = u16> + '_ {
        let replicas = self.replicas_of(partition);
        let replaced = self.previous.iter().take(1).chain(&self.retired).chain(self.previous.iter().skip(1));
        let all = replaced.flat_map(move |table| table.replicas_of(partition));
        all.copied().filter(move |member| !replicas.contains(member))
    }

    /// Whether a member is a current or former replica of a partition.
    #[must_use]
    pub fn is_replica_of(&self, partition: u16, member: u16) -> bool {
        self.replicas_of(partition).contains(&member)
            || self.former_replicas(partition).any(|one| one == member)
    }

    /// Whether a member is a replica in the current or the oldest previous layout. All members write to these, but some may
    /// not have seen the layouts in between.
    #[must_use]
    pub fn is_read_replica(&self, partition: u16, member: u16) -> bool {
        let is_in = |table: &PartitionTable| table.replicas_of(partition).contains(&member);
        self.replicas_of(partition).contains(&member) || self.previous.first().is_some_and(is_in)
    }

    /// The other replicas of a partition, current and former.
    pub fn other_replicas(&self, partition: u16) -> impl Iterator<Item = u16> + '_ {
        let current = self.replicas_of(partition).iter().copied();
        current.chain(self.former_replicas(partition)).filter(|replica| *replica != self.me)
    }

    /// Whether every live member still writes to the former replicas of this view. One that has settled does not, and one
    /// that is new or comes from the other side of a long partition may be replacing other layouts. A member that has not
    /// joined, or was paused, coordinates nothing.
    #[must_use]
    pub fn all_write_to_former_replicas(&self) -> bool {
        let oldest = self.oldest;
        let writes_to_former = |member: u16| {
            let peer = &self.member(member).peer;
            let member_status = peer.member_status();
            let is_replacing = member_status.layout == self.layout && !member_status.settled;
            let knows = (is_replacing && peer.shares(self.common)) || member_status.layout == oldest;
            let has_spoken = member_status.layout != 0;
            knows || (has_spoken && (member_status.paused || !member_status.joined))
        };
        let members = 0..self.members.len() as u16;
        members.filter(|member| *member != self.me && self.is_up(*member)).all(writes_to_former)
    }

    /// Whether writes may have bypassed this node: it is a former replica, and some member has settled the layout.
    #[must_use]
    pub fn is_bypassed_by_writes(&self, partition: u16) -> bool {
        let mut members = self.members.iter();
        self.former_replicas(partition).any(|replica| replica == self.me)
            && members.any(|member| member.peer.has_settled(self.layout))
    }

    /// The replicas in the oldest previous layout; empty if there is none.
    #[must_use]
    pub fn oldest_replicas(&self, partition: u16) -> &[u16] {
        self.previous.first().map_or(&[], |table| table.replicas_of(partition))
    }

    /// Whether there is a previous layout and all replicas in the oldest one are unreachable.
    #[must_use]
    pub fn has_lost_oldest_replicas(&self, partition: u16, is_usable: impl Fn(u16) -> bool) -> bool {
        let replicas = self.oldest_replicas(partition);
        !replicas.is_empty() && !replicas.iter().any(|replica| is_usable(*replica))
    }

    /// Whether this node became a replica recently, and so may lack completion records that others have.
    #[must_use]
    #[inline]
    pub fn is_new_replica(&self, partition: u16) -> bool {
        // Chained iterators are slow even when empty, and each write asks this.
        let lacks_me = |table: &PartitionTable| !table.replicas_of(partition).contains(&self.me);
        self.retired.iter().any(lacks_me)
            || self.previous.iter().any(lacks_me)
            || self.recent.iter().any(lacks_me)
    }

    /// Members that may have completion records for a partition: former replicas and those of recently settled layouts.
    #[must_use]
    pub fn completion_holders(&self, partition: u16) -> Vec<u16> {
        let recent = self.recent.iter().flat_map(|table| table.replicas_of(partition)).copied();
        let mut all: Vec<u16> =
            self.former_replicas(partition).chain(recent.filter(|it| *it != FORGOTTEN)).collect();
        all.compact_sort();
        all.dedup();
        all
    }

    /// This node's index.
    #[must_use]
    pub fn me(&self) -> u16 {
        self.me
    }

    /// A member by index.
    #[must_use]
    pub fn member(&self, index: u16) -> &Member {
        &self.members[usize::from(index)]
    }

    /// All members, by id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Whether a member (this node included) is at this address.
    #[must_use]
    pub fn is_address_of_member(&self, address: SocketAddr) -> bool {
        self.addresses.has(address)
    }

    /// The index of a member.
    #[must_use]
    pub fn index_of(&self, id: MemberId) -> Option<u16> {
        self.members.binary_search_by_key(&id, |member| member.id).ok().map(|index| index as u16)
    }

    /// How many members have neither left nor been forgotten, this node included.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// How many members are alive, this node included.
    #[must_use]
    pub fn alive_count(&self) -> usize {
        self.members.iter().filter(|member| member.state == MemberState::Alive).count()
    }

    /// The partition of a key.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> u16 {
        self.table.partition_of(key)
    }

    /// The replicas of a partition, reachable or not, in preference order.
    #[must_use]
    pub fn replicas_of(&self, partition: u16) -> &[u16] {
        let list = self.table.preference_list(partition);
        &list[..self.table.replicas().min(list.len())]
    }

    /// Whether a member is alive, or is marked down but has sent a frame since and is not deaf. Ignores silence.
    /// One that has announced its exit is not up, so nothing waits for it.
    #[must_use]
    pub fn is_up(&self, index: u16) -> bool {
        let member = self.member(index);
        match member.state {
            _ if member.peer.member_status().has_stopped() => false,
            MemberState::Alive => true,
            // Gossip may lag: a member that sent a frame just before it was marked down may still serve reads.
            MemberState::Down(since) => {
                since < member.peer.heard_at() + DOWN_GRACE
                    && !member.peer.reachability.is_deaf()
                    && !member.peer.member_status().has_handed_off()
            }
        }
    }

    /// Whether a member is in the current layout.
    #[must_use]
    pub fn is_placed(&self, id: MemberId) -> bool {
        self.current.ids().binary_search(&id).is_ok()
    }

    /// Whether a member is reachable: [up](Self::is_up), and neither deaf nor silent.
    #[must_use]
    pub fn is_usable(&self, index: u16, now: Instant, suspect_after: Duration) -> bool {
        if index == self.me {
            return true;
        }
        let peer = &self.member(index).peer;
        self.is_up(index) && !peer.reachability.is_deaf() && !peer.is_silent(now, suspect_after)
    }

    /// Whether to report a member as present: alive, or marked down but still responding. The last frames of a graceful
    /// shutdown mark their sender down, so [`Self::is_up`] alone would stay true forever.
    #[must_use]
    pub fn is_present(&self, index: u16, now: Instant, suspect_after: Duration) -> bool {
        self.member(index).state == MemberState::Alive || self.is_usable(index, now, suspect_after)
    }

    /// Whether a member is reachable and not ejected.
    #[must_use]
    pub fn is_available(&self, index: u16, now: Instant, suspect_after: Duration) -> bool {
        !self.member(index).peer.member_status().ejected && self.is_usable(index, now, suspect_after)
    }

    /// The members that currently handle a partition.
    #[must_use]
    pub fn holders(&self, partition: u16, now: Instant, suspect_after: Duration) -> Holders {
        let is_available = move |member| self.is_available(member, now, suspect_after);
        let list = self.table.preference_list(partition);
        let replicas = self.table.replicas().min(list.len());
        let mut holders = Holders::default();
        let mut absent = [0u16; REPLICAS_MAX];
        let mut absent_count = 0;
        for &member in &list[..replicas] {
            if is_available(member) {
                holders.push(HolderInfo { member, current_replica: true, ..HolderInfo::default() });
            } else if !self.member(member).peer.is_retained() {
                absent[absent_count] = member;
                absent_count += 1;
            }
        }
        let mut absent = absent[..absent_count].iter();
        for &member in &list[replicas..] {
            if absent.as_slice().is_empty() {
                break;
            }
            if is_available(member) {
                let fallback_for = absent.next().copied();
                holders.push(HolderInfo { member, fallback_for, ..HolderInfo::default() });
            }
        }
        if !self.is_settled() {
            self.add_former(partition, &mut holders, is_available);
        }
        holders
    }

    /// Former replicas stay holders during a transition. One that is already a fallback replica is not added twice.
    fn add_former(&self, partition: u16, holders: &mut Holders, is_available: impl Fn(u16) -> bool) {
        let oldest = self.oldest_replicas(partition);
        for held in &mut holders.list {
            held.oldest = oldest.contains(&held.member);
        }
        for member in self.former_replicas(partition) {
            if let Some(held) = holders.list.iter_mut().find(|held| held.member == member) {
                held.former |= !held.current_replica;
            } else if is_available(member) {
                let oldest = oldest.contains(&member);
                holders.push(HolderInfo { member, former: true, oldest, ..HolderInfo::default() });
            }
        }
    }

    /// Since when a member has continuously been a holder, assuming that unreachable members failed at their last frame.
    /// [`Instant::ZERO`] for a replica, [`Instant::FAR`] for a member that is not a holder.
    #[must_use]
    pub fn holds_since(&self, partition: u16, member: u16, is_usable: impl Fn(u16) -> bool) -> Instant {
        let list = self.table.preference_list(partition);
        let Some(place) = list.iter().position(|listed| *listed == member) else { return Instant::FAR };
        let Some(spare) = place.checked_sub(self.table.replicas()) else { return Instant::ZERO };
        let absent = list[..place].iter().filter(|before| !is_usable(**before));
        let mut gone_at: Vec<Instant> = absent.map(|gone| self.member(*gone).peer.heard_at()).collect();
        gone_at.compact_sort();
        gone_at.get(spare).copied().unwrap_or(Instant::FAR)
    }

    /// The candidate fallback replicas of a partition, in preference order.
    #[must_use]
    pub fn fallbacks(&self, partition: u16) -> &[u16] {
        let list = self.table.preference_list(partition);
        &list[self.table.replicas().min(list.len())..]
    }
}

/// How many of the most recently settled layouts are sent to peers.
const SETTLED_SENT_MAX: usize = 8;
/// Stands for a member of a recently settled layout that is not in the view any more.
const FORGOTTEN: u16 = u16::MAX;

/// A frame received this shortly before gossip marks its sender down overrides gossip. Below the default suspicion timeout.
const DOWN_GRACE: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;
    use violet_base::peer::{Envelope, MemberStatus};

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn member(port: u16) -> Member {
        let address: SocketAddr = ([127, 0, 0, 1], port).into();
        Member { id: MemberId::of(address), address, state: MemberState::Alive, peer: Arc::default() }
    }

    #[test]
    fn concurrent_joins_keep_all_former_replicas_as_holders() {
        let all: Vec<Member> = (1..=48).map(member).collect();
        let layout = |count: usize| {
            Layout::new(all[..count].iter().map(|member| member.id).collect(), REPLICAS_MAX, 6)
        };
        let mut layouts = Layouts::new(layout(8));
        layouts.settle(at(1));
        layouts.replace(layout(23));
        layouts.retire();
        layouts.replace(layout(48));
        let view = ClusterView::new(all.clone(), all[0].id, &layouts);
        for partition in 0..view.partitions() {
            let holders = view.holders(partition, at(2), Duration::from_millis(350));
            let is_holder = |member: u16| holders.as_slice().iter().any(|holder| holder.member == member);
            assert!(view.former_replicas(partition).all(is_holder), "partition {partition}");
        }
    }

    #[test]
    fn the_successor_of_a_forgotten_member_is_a_new_replica() {
        let all: Vec<Member> = (1..=4).map(member).collect();
        let layout = |count: usize| Layout::new(all[..count].iter().map(|member| member.id).collect(), 3, 6);
        let mut layouts = Layouts::new(layout(3));
        layouts.remember(at(1), layout(4).ids(), || layout(4));
        let [before, after] =
            [4, 3].map(|count| ClusterView::new(all[..count].to_vec(), all[0].id, &layouts));
        let gained = |view: &ClusterView| Vec::from_iter((0..64).filter(|it| view.is_new_replica(*it)));
        assert!(!gained(&after).is_empty() && gained(&after) == gained(&before));
        assert!((0..64).flat_map(|it| after.completion_holders(it)).all(|holder| holder < 3));
    }

    #[test]
    fn a_down_member_is_present_only_while_it_responds() {
        let member = |port: u16, state: MemberState| {
            let address: SocketAddr = ([127, 0, 0, 1], port).into();
            Member { id: MemberId::of(address), address, state, peer: Arc::default() }
        };
        let (me, other) = (member(1, MemberState::Alive), member(2, MemberState::Down(at(1_000))));
        let (my_id, id, peer) = (me.id, other.id, Arc::clone(&other.peer));
        let layouts = Layouts::new(Layout::new([my_id, id].into(), 2, 6));
        let view = ClusterView::new(vec![me, other], my_id, &layouts);
        let index = view.index_of(id).expect("it is a member");
        let suspect_after = Duration::from_millis(350);
        let is_present = |now: u64| view.is_present(index, at(now), suspect_after);
        assert!(!is_present(1_000), "it was never heard");
        let envelope = Envelope { generation: 1, sequence: 1, sent_at: at(1_050), ..Envelope::default() };
        let stale_after = Duration::from_secs(2);
        let heard = peer.accept(FrameLane::Gossip, &envelope, || true, at(1_050), at(1_050), stale_after);
        assert!(heard.is_ok() && is_present(1_100), "gossip may be late");
        // The last frames of a graceful shutdown arrive after the member is marked down.
        peer.note_asked(at(1_200));
        assert!(peer.take_ping(at(1_300), suspect_after / 4));
        assert!(is_present(1_500) && !is_present(2_000) && view.is_up(index));
    }

    #[test]
    fn a_former_replica_serves_only_while_all_members_write_to_it() {
        let all: Vec<Member> = (1..=4).map(member).collect();
        let layout = |members: &[Member]| Layout::new(members.iter().map(|member| member.id).collect(), 2, 6);
        let (old, new) = (layout(&all), layout(&all[1..]));
        let mut layouts = Layouts::new(old.clone());
        layouts.settle(at(1));
        layouts.replace(new.clone());
        let view = ClusterView::new(all.clone(), all[0].id, &layouts);
        let owned = (0..view.partitions()).find(|partition| view.is_replica_of(*partition, view.me()));
        let owned = owned.expect("a quarter of all are");
        let say = |of: usize, layout: &Layout, settled: bool| {
            let member_status =
                MemberStatus { layout: layout.hash(), settled, joined: true, ..MemberStatus::default() };
            all[of].peer.say(member_status);
        };
        assert!(!view.all_write_to_former_replicas(), "nobody has said anything yet");
        say(1, &old, true);
        say(2, &new, false);
        say(3, &new, false);
        all[2].peer.share(old.hash());
        assert!(
            !view.all_write_to_former_replicas(),
            "one may be from another cluster, and replace something else"
        );
        all[3].peer.share(old.hash());
        assert!(view.all_write_to_former_replicas() && !view.is_bypassed_by_writes(owned));
        say(2, &new, true);
        assert!(!view.all_write_to_former_replicas(), "one does not think of what was before");
        say(2, &old, false);
        assert!(view.is_bypassed_by_writes(owned), "it did so once, whatever it uses by now");
        say(2, &layout(&all[2..]), false);
        assert!(!view.all_write_to_former_replicas(), "one has a layout that is not known here");
        let member_status = all[2].peer.member_status();
        all[2].peer.say(MemberStatus { joined: false, ..member_status });
        assert!(view.all_write_to_former_replicas(), "it takes no part yet");
        all[2].peer.say(MemberStatus { paused: true, ..member_status });
        assert!(view.all_write_to_former_replicas(), "it takes no part again yet");
    }

    #[test]
    fn excess_holders_never_displace_the_current_or_oldest_replicas() {
        let all: Vec<Member> = (1..=(HOLDERS_MAX + REPLICAS_MAX) as u16).map(member).collect();
        let mut disjoint = all
            .chunks(REPLICAS_MAX)
            .map(|some| Layout::new(some.iter().map(|member| member.id).collect(), REPLICAS_MAX, 6));
        let mut layouts = Layouts::new(disjoint.next().unwrap());
        layouts.found();
        disjoint.for_each(|layout| layouts.replace(layout));
        let view = ClusterView::new(all.clone(), all[0].id, &layouts);
        let holders = view.holders(0, at(2), Duration::from_millis(350)).list;
        assert_eq!(holders.len(), HOLDERS_MAX);
        assert_eq!(
            holders.iter().filter(|holder| holder.current_replica || holder.oldest).count(),
            2 * REPLICAS_MAX
        );
    }

    #[test]
    fn excess_settled_layouts_are_not_sent() {
        let all: Vec<Member> = (1..=SETTLED_SENT_MAX as u16 + 4).map(member).collect();
        let mut layouts = Layouts::new(Layout::new([all[0].id].into(), 1, 6));
        for member in &all[1..] {
            layouts.replace(Layout::new([member.id].into(), 1, 6));
            layouts.settle(at(1));
        }
        let view = ClusterView::new(all.clone(), all[0].id, &layouts);
        let newest: Vec<_> = all.iter().rev().take(1 + SETTLED_SENT_MAX).map(|member| [member.id]).collect();
        assert_eq!(MemberLists::over(view.layout_lists()).to_vecs(), newest);
    }
}
