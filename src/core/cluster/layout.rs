//! Layouts, and two-phase reconfiguration with dual writes.
//!
//! A [`Layout`] is a member list and the partition table computed from it, so equal lists give equal layouts without
//! consensus. A changed replica count is part of the list ([`replicas_in`]). Members learn of a change at different times and
//! new replicas start empty, so [`Layouts`] keeps a replaced layout and removes it in two phases:
//!
//! 1. *Retire*, when every live member advertises ([`MemberStatus`]) that it has synced the current layout. This node stops
//!    reading from former replicas and serving as one, but still writes to them.
//! 2. *Settle*, when every live member advertises that it has completed phase 1. Writes to former replicas stop.
//!
//! Invariant: no member stops writing to a replica while a live member may still read from it. Garage's layout trackers do
//! the same with numbered layouts; here a hash replaces the number.
//!
//! If changes overlap, the only former replicas that serve are those of the oldest layout, because all members know
//! that one.

use super::REPLICAS_MAX;
use super::placement::PartitionTable;
use super::tables::Inputs;
use std::sync::Arc;
use violet_base::ids::MemberId;
use violet_base::peer::MemberStatus;
use violet_base::sorted::{VecMap, VecSet};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// The limit on previous layouts, and on retired ones. It is reached only if membership changes faster than partitions sync.
/// Intermediate previous layouts, which never finished syncing, are then dropped.
const PREVIOUS_MAX: usize = 16;

/// Encodes a replica count as a reserved id that sorts last in a member list.
#[must_use]
pub fn replicas_as_id(replicas: usize) -> MemberId {
    MemberId(u64::MAX - replicas as u64)
}

/// The replica count encoded in a member list; `None` if the founding count applies.
#[must_use]
pub fn replicas_in(list: &[MemberId]) -> Option<usize> {
    let number = usize::try_from(u64::MAX - list.last()?.0).ok()?;
    (1..=REPLICAS_MAX).contains(&number).then_some(number)
}

/// The placed members and their partition table.
#[derive(Clone, Debug)]
pub struct Layout {
    list: Arc<[MemberId]>,
    ids: Arc<[MemberId]>,
    /// Each member's site number; empty if no member has a site.
    sites: Arc<[u64]>,
    hash: u64,
    table: Arc<PartitionTable>,
    /// The last result of [`Layout::table_for`]. A leaf lock.
    renamed: Arc<Mutex<Option<Renamed>>>,
}

/// The members' indexes in a view, and the table that uses them.
type Renamed = (Vec<Option<u16>>, PartitionTable);

impl Layout {
    /// The layout of these members.
    #[must_use]
    pub fn new(ids: VecSet<MemberId>, replicas: usize, partitions_log2: u8) -> Self {
        Self::on_sites(ids, &VecMap::new(), replicas, partitions_log2)
    }

    /// The layout of these members, of which some are on sites ([`violet_base::ids::Site::number`]).
    #[must_use]
    pub fn on_sites(
        ids: VecSet<MemberId>,
        sites: &VecMap<MemberId, u64>,
        replicas: usize,
        partitions_log2: u8,
    ) -> Self {
        let list: Arc<[MemberId]> = ids.into_iter().collect();
        let inputs = Self::inputs(&list, sites, replicas, partitions_log2);
        let (ids, hash, table) =
            (Self::members_of(&list).into(), inputs.digest() & !MemberStatus::FLAGS, inputs.table());
        Self { list, ids, sites: inputs.sites.into(), hash, table, renamed: Arc::default() }
    }

    /// What determines the table of this sorted list.
    #[must_use]
    pub fn inputs(
        list: &[MemberId],
        sites: &VecMap<MemberId, u64>,
        replicas: usize,
        partitions_log2: u8,
    ) -> Inputs {
        Inputs {
            members: Self::members_of(list).iter().map(|id| id.0).collect(),
            sites: Self::sites_of(list, sites).collect(),
            replicas: replicas_in(list).unwrap_or(replicas),
            partitions_log2,
        }
    }

    /// The partition table with members renumbered to their indexes in a view. It is cached, because those rarely change.
    pub(super) fn table_for(&self, places: &[Option<u16>]) -> PartitionTable {
        let mut renamed = self.renamed.lock();
        renamed.take_if(|(known, _)| *known != places);
        let (_, table) = renamed.get_or_insert_with(|| (places.to_vec(), self.table.renamed(places)));
        table.clone()
    }

    /// The layout that would follow with only the members to `keep` and this replica count.
    #[must_use]
    pub fn planned(&self, keep: impl Fn(MemberId) -> bool, replicas: usize) -> Self {
        let sites = self.ids.iter().copied().zip(self.sites.iter().copied()).collect();
        let ids = self.ids.iter().copied().filter(|id| keep(*id)).collect();
        Self::on_sites(ids, &sites, replicas, self.table.partitions().ilog2() as u8)
    }

    fn members_of(list: &[MemberId]) -> &[MemberId] {
        &list[..list.len() - usize::from(replicas_in(list).is_some())]
    }

    /// The members' sites in order; empty if no member has a site.
    fn sites_of<'a>(
        list: &'a [MemberId],
        sites: &'a VecMap<MemberId, u64>,
    ) -> impl Iterator<Item = u64> + 'a {
        let ids = Self::members_of(list);
        let site_of = |id: &MemberId| sites.get(id).copied().unwrap_or(0);
        let is_any = !sites.is_empty() && ids.iter().any(|id| site_of(id) != 0);
        ids.iter().filter(move |_| is_any).map(site_of)
    }

    /// Whether it is the layout of these members on these sites.
    #[must_use]
    pub fn is_on(&self, ids: &VecSet<MemberId>, sites: &VecMap<MemberId, u64>) -> bool {
        self.list.iter().eq(ids) && self.sites.iter().copied().eq(Self::sites_of(&self.list, sites))
    }

    /// Whether it is the layout of this sorted list.
    #[must_use]
    pub fn is_of(&self, list: &[MemberId]) -> bool {
        *self.list == *list
    }

    /// The member list as sent to peers, including any replica count marker.
    #[must_use]
    pub fn list(&self) -> &[MemberId] {
        &self.list
    }

    /// The placed members, in order.
    #[must_use]
    pub fn ids(&self) -> &[MemberId] {
        &self.ids
    }

    /// The site number of a placed member; 0 if it has none.
    #[must_use]
    pub fn site_of(&self, id: MemberId) -> u64 {
        self.ids.binary_search(&id).ok().and_then(|index| self.sites.get(index)).copied().unwrap_or(0)
    }

    /// Identifies the layout: equal hashes imply equal tables. The low bits are zero.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// The partition table, whose entries index [`Layout::ids`].
    #[must_use]
    pub fn table(&self) -> &Arc<PartitionTable> {
        &self.table
    }
}

/// The current layout and the replaced ones that are still needed.
#[derive(Clone, Debug)]
pub struct Layouts {
    current: Layout,
    previous: Vec<Layout>,
    retired: Vec<Layout>,
    all_full: bool,
    common: u64,
    recent: Vec<(Instant, Layout)>,
    /// This process has joined, so any layout that it replaces may have received writes.
    founded: bool,
    /// The index in `previous` that the current layout gets if it is replaced before the join. Set only if a peer has used
    /// it.
    heard_at: Option<usize>,
}

impl Layouts {
    /// The layouts of a process that starts.
    #[must_use]
    pub fn new(first: Layout) -> Self {
        Self {
            common: first.hash,
            current: first,
            previous: Vec::new(),
            retired: Vec::new(),
            all_full: false,
            recent: Vec::new(),
            founded: false,
            heard_at: None,
        }
    }

    /// The current layout.
    #[must_use]
    pub fn current(&self) -> &Layout {
        &self.current
    }

    /// Replaced layouts whose replicas still get reads and writes, oldest first.
    #[must_use]
    pub fn previous(&self) -> &[Layout] {
        &self.previous
    }

    /// Older layouts whose replicas get only writes, oldest first.
    #[must_use]
    pub fn retired(&self) -> &[Layout] {
        &self.retired
    }

    /// Whether every live member was seen to have synced the current layout.
    #[must_use]
    pub fn is_all_full(&self) -> bool {
        self.all_full
    }

    /// The hash of the last layout that all members were seen to use, or of the first. Its users share the history since.
    #[must_use]
    pub fn common(&self) -> u64 {
        self.common
    }

    /// Recently settled layouts, oldest first. Their replicas get no writes, but still have completion records.
    pub fn recent(&self) -> impl DoubleEndedIterator<Item = &Layout> {
        self.recent.iter().map(|(_, layout)| layout)
    }

    /// Whether this process has joined, and has not discarded its layout history since.
    #[must_use]
    pub fn is_founded(&self) -> bool {
        self.founded
    }

    /// Makes another layout current.
    pub fn replace(&mut self, layout: Layout) {
        let old = std::mem::replace(&mut self.current, layout);
        self.all_full = false;
        match self.heard_at.take() {
            // Peers name only the members of a layout. Until the join, other sites correct a guess; no member used the old ones.
            heard_at if !self.founded && old.list == self.current.list => self.heard_at = heard_at,
            Some(place) if !self.founded => self.keep(place, old),
            _ if self.founded => self.keep(self.previous.len(), old),
            _ => {}
        }
        let is_guess = |layout: &Layout| !self.founded && layout.list == self.current.list;
        self.previous.retain(|layout| layout.hash != self.current.hash && !is_guess(layout));
        self.retired.retain(|layout| layout.hash != self.current.hash);
    }

    /// Discards the layout history after a pause, because the members that kept running do not write to those layouts.
    /// Returns whether any was dropped.
    pub fn start_over(&mut self) -> bool {
        (self.founded, self.heard_at, self.all_full) = (false, None, false);
        let replaced = self.previous.len() + self.retired.len();
        self.previous.clear();
        self.retired.clear();
        0 < replaced
    }

    /// Records that peers use or used the layout of this sorted list. Returns whether it was unknown.
    pub fn learn(&mut self, ids: &[MemberId], make: impl FnOnce() -> Layout) -> bool {
        if self.current.is_of(ids) {
            self.heard_at.get_or_insert(self.previous.len());
            return false;
        }
        let is_news = !self.previous.iter().chain(&self.retired).any(|layout| layout.is_of(ids));
        if is_news {
            self.keep(self.previous.len(), make());
        }
        is_news
    }

    /// Records a layout that peers settled recently, whose replicas have completion records. Returns whether it was unknown.
    pub fn remember(&mut self, now: Instant, ids: &[MemberId], make: impl FnOnce() -> Layout) -> bool {
        // The first layout of a new process is a guess, and is dropped without a trace when it is replaced.
        let is_current = self.founded && self.current.is_of(ids);
        let is_news = !is_current && !self.recent().any(|layout| layout.is_of(ids));
        if is_news {
            self.recent.push((now, make()));
        }
        is_news
    }

    fn keep(&mut self, place: usize, layout: Layout) {
        // Its replicas are read until every live member is again seen to be in sync.
        self.all_full = false;
        self.previous.retain(|other| other.hash != layout.hash);
        self.previous.insert(place.min(self.previous.len()), layout);
        if PREVIOUS_MAX < self.previous.len() {
            // Keep the first, which has the data, and the last, which peers may be using.
            self.previous.remove(1);
        }
    }

    /// Records the join. From now on replaced layouts are kept.
    pub fn found(&mut self) {
        self.founded = true;
    }

    /// Phase 1: stops reads from former replicas.
    pub fn retire(&mut self) {
        (self.founded, self.all_full, self.common) = (true, true, self.current.hash);
        self.retired.append(&mut self.previous);
        // Only sustained churn exceeds the limit, and by then every member has seen the oldest change.
        self.retired.drain(..self.retired.len().saturating_sub(PREVIOUS_MAX));
    }

    /// Phase 2: stops writes to former replicas.
    pub fn settle(&mut self, now: Instant) {
        self.retire();
        self.recent.extend(self.retired.drain(..).map(|layout| (now, layout)));
    }

    /// Drops layouts that were settled more than this long ago. Returns whether there were any.
    pub fn expire(&mut self, now: Instant, after: Duration) -> bool {
        let before = self.recent.len();
        self.recent.retain(|(at, _)| now.since(*at) <= after);
        self.recent.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(ids: &[u64]) -> Layout {
        Layout::new(ids.iter().map(|id| MemberId(*id)).collect(), 3, 6)
    }

    #[test]
    fn a_replaced_layout_is_kept_until_settled() {
        let at = Instant::from_nanos;
        let mut layouts = Layouts::new(layout(&[1]));
        layouts.replace(layout(&[1, 2]));
        assert!(layouts.previous().is_empty(), "nothing was founded yet");
        layouts.settle(at(1));
        layouts.replace(layout(&[1, 2, 3]));
        layouts.replace(layout(&[1, 3]));
        let previous: Vec<usize> = layouts.previous().iter().map(|layout| layout.ids().len()).collect();
        assert_eq!(previous, [2, 3]);
        layouts.replace(layout(&[1, 2, 3]));
        assert_eq!(layouts.previous().len(), 2, "back in force, it is not a previous one");
        let learn = |layouts: &mut Layouts, ids: &[u64]| {
            let made = layout(ids);
            layouts.learn(made.clone().ids(), || made)
        };
        assert!(!learn(&mut layouts, &[1, 2]) && learn(&mut layouts, &[4]));
        layouts.settle(at(2));
        assert_eq!((layouts.previous().len(), layouts.recent().count()), (0, 3));
        assert!(!layouts.expire(at(4), Duration::from_nanos(2)));
        assert!(layouts.expire(at(5), Duration::from_nanos(2)));
        let mut remember = |ids: &[u64]| {
            let made = layout(ids);
            layouts.remember(at(6), made.clone().ids(), || made)
        };
        assert!(!remember(&[1, 2, 3]), "it is in force");
        assert!(remember(&[5]) && !remember(&[5]));
    }

    #[test]
    fn retired_replicas_get_writes_until_settled() {
        let mut layouts = Layouts::new(layout(&[1]));
        layouts.settle(Instant::ZERO);
        layouts.replace(layout(&[1, 2]));
        let counts =
            |layouts: &Layouts| (layouts.previous().len(), layouts.retired().len(), layouts.is_all_full());
        assert_eq!(counts(&layouts), (1, 0, false));
        layouts.retire();
        assert_eq!(counts(&layouts), (0, 1, true));
        assert!(!layouts.learn(layout(&[1]).ids(), || unreachable!("it is known")));
        layouts.replace(layout(&[2, 3]));
        assert_eq!(counts(&layouts), (1, 1, false), "who has not heard of it yet is asked, and written to");
        layouts.replace(layout(&[1]));
        assert_eq!(counts(&layouts), (2, 0, false), "back in force");
        layouts.settle(Instant::ZERO);
        assert_eq!((counts(&layouts), layouts.recent().count()), ((0, 0, true), 2));
    }

    #[test]
    fn a_joining_node_keeps_the_layouts_of_its_peers() {
        let mut layouts = Layouts::new(layout(&[1, 2]));
        assert!(!layouts.learn(layout(&[1, 2]).ids(), || unreachable!("it is in force")));
        layouts.replace(layout(&[1]));
        layouts.replace(layout(&[3]));
        let previous: Vec<u64> = layouts.previous().iter().map(|layout| layout.ids()[0].0).collect();
        assert_eq!((previous, layouts.previous()[0].ids().len()), (vec![1], 2), "of [1] nobody has heard");
    }

    #[test]
    fn a_paused_node_relearns_layouts_in_order() {
        let mut layouts = Layouts::new(layout(&[1, 2, 3, 4]));
        layouts.found();
        layouts.replace(layout(&[1, 2, 4]));
        assert!(layouts.start_over(), "nobody knows of that");
        // The others placed four, three and two, and place one now.
        for ids in [&[1, 2, 3, 4][..], &[1, 2, 4], &[1, 2], &[1]] {
            layouts.learn(layout(ids).ids(), || layout(ids));
        }
        layouts.replace(layout(&[1, 4]));
        let previous: Vec<usize> = layouts.previous().iter().map(|layout| layout.ids().len()).collect();
        assert_eq!(previous, [4, 3, 2, 1]);
    }

    #[test]
    fn another_number_of_replicas_is_another_layout_of_the_same_members() {
        let three = layout(&[1, 2, 3, 4, 5]);
        let mut list: VecSet<MemberId> = three.ids().iter().copied().collect();
        list.insert(replicas_as_id(5));
        let five = Layout::new(list.clone(), 3, 6);
        assert_eq!((five.ids(), five.list().len()), (three.ids(), 6));
        assert_eq!((three.table().replicas(), five.table().replicas()), (3, 5));
        assert!(five.hash() != three.hash() && five.is_of(five.list()) && !three.is_of(five.list()));
        assert!(five.is_on(&list, &VecMap::new()) && !three.is_on(&list, &VecMap::new()));
        assert_eq!(
            (replicas_in(five.list()), replicas_in(three.list()), replicas_in(&[])),
            (Some(5), None, None)
        );
    }

    #[test]
    fn sites_make_another_layout_and_none_the_same() {
        let ids: VecSet<MemberId> = (1..=6).map(MemberId).collect();
        let on = |of: fn(u64) -> u64| {
            let sites = (1..=6).map(|id| (MemberId(id), of(id))).collect();
            (Layout::on_sites(ids.clone(), &sites, 3, 6), sites)
        };
        let plain = Layout::new(ids.clone(), 3, 6);
        let (none, _) = on(|_| 0);
        assert_eq!((none.hash(), none.is_on(&ids, &VecMap::new())), (plain.hash(), true));
        let (three, sites) = on(|id| id % 3 + 1);
        assert!(three.hash() != plain.hash() && three.table() != plain.table());
        assert!(
            three.is_on(&ids, &sites) && !three.is_on(&ids, &VecMap::new()) && !plain.is_on(&ids, &sites)
        );
    }

    #[test]
    fn the_first_and_last_replaced_layouts_are_never_evicted() {
        let mut layouts = Layouts::new(layout(&[0]));
        layouts.settle(Instant::ZERO);
        (1..20).for_each(|id| layouts.replace(layout(&[id])));
        let ids: Vec<u64> = layouts.previous().iter().map(|layout| layout.ids()[0].0).collect();
        assert_eq!((ids.len(), ids[0], ids[PREVIOUS_MAX - 1]), (PREVIOUS_MAX, 0, 18));
    }

    #[test]
    fn a_table_is_computed_once_while_it_is_used() {
        let computed = layout(&[1, 2, 3]);
        assert!(Arc::ptr_eq(computed.table(), layout(&[3, 2, 1]).table()));
        assert!(!Arc::ptr_eq(computed.table(), layout(&[1, 2]).table()));
        let other = Layout::new(computed.ids().iter().copied().collect(), 2, 6);
        assert_eq!((computed.table().replicas(), other.table().replicas()), (3, 2));
        let table = Arc::downgrade(computed.table());
        drop(computed);
        assert!(table.upgrade().is_none(), "an unused table is freed");
    }

    #[test]
    fn status_round_trips_and_equal_lists_have_equal_hashes() {
        let (a, b) = (layout(&[1, 2]), layout(&[2, 1]));
        assert_eq!(a.hash(), b.hash());
        assert_ne!(a.hash(), Layout::new(a.ids().iter().copied().collect(), 2, 6).hash());
        for bits in 0..=MemberStatus::FLAGS {
            let flag = |bit: u32| bits >> bit & 1 == 1;
            let member_status = MemberStatus {
                layout: a.hash(),
                full: flag(0),
                leaving: flag(1),
                settled: flag(2),
                ejected: flag(3),
                isolated: flag(4),
                paused: flag(5),
                joined: flag(6),
                short: flag(7),
                all_full: flag(8),
                awaits_data: flag(15) && !flag(6),
                stopping: flag(15) && flag(6),
            };
            assert_eq!(MemberStatus::unpack(member_status.pack()), member_status);
        }
    }

    #[test]
    fn excess_retired_layouts_drop_the_oldest() {
        let (mut layouts, last) = (Layouts::new(layout(&[0])), PREVIOUS_MAX as u64 + 3);
        for id in 1..=last {
            layouts.replace(layout(&[id]));
            layouts.retire();
        }
        assert!(layouts.retired().iter().map(|layout| layout.ids()[0].0).eq(3..last));
    }
}
