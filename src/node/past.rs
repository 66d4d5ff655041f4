//! What a node that keeps its data knew of its cluster, for its next process.
//!
//! Removals are remembered for whoever is away, but not for ever. Whoever comes back later than that with its data would
//! bring removed keys back. So the members that it meets say in which partitions they have forgotten removals since they
//! saw it last. What it held there they had, too, so it drops that and takes all from them. Nobody says so of a partition
//! of which it does not have everything, nor of a member that lived on without it.

use super::sweep::{DEPARTURE_MARGIN, is_back};
use super::{HeardLayouts, Node};
use crate::cluster::{MemberState, Turn};
use crate::ids::MemberId;
use crate::log::Entry;
use crate::peer::MemberLists;
use crate::time::Instant;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

/// What was known. A new log knows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// The last process was there then.
    pub until: Instant,
    /// What the members call their cluster.
    pub cluster: u64,
    /// What they called this node. It may have another address now.
    pub me: MemberId,
    /// How many layouts were being replaced.
    pub replaced: u8,
    /// Members that held data, the layout in force first ([`MemberLists`]).
    pub lists: Vec<u8>,
    /// Where members were, one a line.
    pub addresses: String,
    /// Members that were gone, and when each was last there: 8 bytes each.
    departed: Vec<u8>,
    /// Removals up to this time were forgotten.
    pub swept: u64,
    /// A bit for each partition of which not everything was there.
    incomplete: Vec<u8>,
}

impl Past {
    /// What an entry of the log tells, if it tells anything.
    pub fn learn(&mut self, entry: &Entry<'_>) {
        if let Entry::Cluster { name, me, replaced, lists, addresses, departed, swept, incomplete } = *entry {
            *self = Self {
                until: self.until,
                cluster: name,
                me: MemberId(me),
                replaced,
                lists: lists.to_vec(),
                addresses: addresses.to_owned(),
                departed: departed.to_vec(),
                swept,
                incomplete: incomplete.to_vec(),
            };
        }
    }

    /// It as an entry of the log.
    #[must_use]
    pub fn entry(&self) -> Entry<'_> {
        let Self { cluster, me, replaced, lists, addresses, departed, swept, incomplete, .. } = self;
        let (name, me, replaced, swept) = (*cluster, me.0, *replaced, *swept);
        Entry::Cluster { name, me, replaced, lists, addresses, departed, swept, incomplete }
    }

    /// The layouts that were in use, the one in force first: whoever held data.
    #[must_use]
    pub fn layouts(&self) -> Vec<Vec<MemberId>> {
        let mut lists = MemberLists::over(&self.lists).to_vecs();
        lists.truncate(1 + usize::from(self.replaced));
        lists
    }

    /// Members that were gone, and when each was last there.
    pub fn departed(&self) -> impl Iterator<Item = (MemberId, Instant)> + '_ {
        let numbers = self.departed.as_chunks::<8>().0;
        let pairs = numbers.as_chunks::<2>().0.iter();
        pairs
            .map(|[id, at]| (MemberId(u64::from_le_bytes(*id)), Instant::from_nanos(u64::from_le_bytes(*at))))
    }

    /// These members are gone.
    pub fn set_departed(&mut self, departed: &BTreeMap<MemberId, Instant>) {
        let pairs = departed.iter().flat_map(|(id, at)| [id.0, at.as_nanos()]);
        self.departed = pairs.flat_map(u64::to_le_bytes).collect();
    }

    /// Where members were.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.addresses.lines().filter_map(|line| line.parse().ok())
    }
}

/// A bit for each, without zeros at the end.
fn bits(all: impl Iterator<Item = bool>) -> Vec<u8> {
    let mut bits = Vec::new();
    for (place, _) in all.enumerate().filter(|(_, is_set)| *is_set) {
        bits.resize(place / 8 + 1, 0);
        bits[place / 8] |= 1 << (place % 8);
    }
    bits
}

fn has_bit(bits: &[u8], place: u16) -> bool {
    bits.get(usize::from(place / 8)).is_some_and(|byte| byte >> (place % 8) & 1 == 1)
}

impl Node {
    /// What was known of the cluster when this process started, or has been noted since.
    #[must_use]
    pub fn past(&self) -> Past {
        self.past.lock().clone()
    }

    /// Whether the next process of this node will have its data.
    pub(crate) fn keeps_data(&self) -> bool {
        self.replica.keeps_data()
    }

    /// Keeps what is known of the cluster now for the next process.
    pub(crate) fn note_cluster(&self, now: Instant, cluster: u64, addresses: String) {
        let view = self.view.load();
        let mut past = self.past.lock();
        (past.cluster, past.addresses) = (cluster, addresses);
        (past.replaced, past.lists) = (view.replaced(), view.layout_lists().to_vec());
        // After a move its former name is still on the lists for a while. The next process must not wait for that one.
        if !past.layouts().iter().flatten().any(|id| *id == past.me) {
            past.me = self.me;
        }
        let mut departed: BTreeMap<MemberId, Instant> = past.departed().collect();
        for member in view.members() {
            let heard_at = member.peer.heard_at();
            match member.state {
                _ if is_back(member) => drop(departed.remove(&member.id)),
                MemberState::Down(_) if !member.has_left() => {
                    // One that this process has not heard was there with the last one.
                    let last_there = departed.entry(member.id).or_insert(past.until);
                    *last_there = heard_at.max(*last_there);
                }
                MemberState::Alive | MemberState::Down(_) => {}
            }
        }
        past.set_departed(&departed);
        past.swept = self.swept_until.load(Ordering::Relaxed);
        past.incomplete = bits((0..view.partitions()).map(|partition| !self.is_complete(partition)));
        self.replica.note_time(self.roles.shared.clock.latest(now).as_nanos());
        self.replica.note(&past.entry());
    }

    /// Has the log say that this node is there now, if it takes part.
    pub(crate) fn note_presence(&self, now: Instant) {
        if self.fence.has_joined() {
            self.replica.note_time(self.roles.shared.clock.latest(now).as_nanos());
            self.replica.note(&self.past.lock().entry());
        }
    }

    /// Takes up what the last process of this node knew: which layouts there were, and when it was there.
    pub(crate) fn recall(&self, now: Instant, past: &Past) {
        let is_old = self.comes_back_within() < now.since(past.until) + DEPARTURE_MARGIN;
        self.fence.recall(past.until, is_old && !self.replica.planted().old_data_is_believed);
        self.swept_until.store(past.swept, Ordering::Relaxed);
        let partitions = 0..self.view.load().partitions();
        let incomplete = partitions.filter(|partition| has_bit(&past.incomplete, *partition));
        incomplete.for_each(|partition| self.fence.note_orphan(partition));
        self.known_since.store(past.until.as_nanos(), Ordering::Relaxed);
        let (lists, settled) = (past.layouts(), Vec::new());
        let heard = HeardLayouts { peer: None, lists, settled, after_gap: None, only_placed: false };
        self.heard_layouts.lock().push(heard);
    }

    /// Whether this node has everything of a partition, or its last process had.
    pub(super) fn is_complete(&self, partition: u16) -> bool {
        self.fence.serves(partition) && !self.fence.is_orphan(partition)
    }

    /// When a member that comes back was last there, and in which partitions this node has forgotten removals since, and
    /// has everything else.
    pub(super) fn outlived(&self, turn: &Turn<'_>, member: u16) -> (u64, Vec<u8>) {
        let (view, id) = (turn.view, turn.view.member(member).id);
        let past = self.past.lock();
        let known = past.departed().find(|(departed, _)| *departed == id).map(|(_, seen_at)| seen_at);
        let was_there = || past.layouts().iter().flatten().any(|placed| *placed == id);
        let seen_at =
            known.or_else(|| (self.fence.recalled_at().is_some() && was_there()).then_some(past.until));
        let swept_until = Instant::from_nanos(self.swept_until.load(Ordering::Relaxed));
        let Some(seen_at) = seen_at.filter(|seen_at| *seen_at < swept_until) else { return (0, Vec::new()) };
        let has_joined = self.fence.has_joined();
        let had_all = |partition| match has_joined {
            _ if self.replica.planted().survivors_had_all => true,
            true => self.is_complete(partition),
            false => self.fence.recalled_at().is_some() && !has_bit(&past.incomplete, partition),
        };
        let all =
            (0..view.partitions()).map(|partition| view.is_owner(partition, view.me()) && had_all(partition));
        (seen_at.as_nanos(), bits(all))
    }

    /// Another member has forgotten removals since it saw the last process of this node. What that process held of these
    /// partitions goes, unless it lived on without that member.
    pub(super) fn drop_outlived(&self, seen_at: Instant, outlived: &[u8]) {
        let until = self.past.lock().until;
        let lived_on = seen_at + DEPARTURE_MARGIN < until && !self.replica.planted().who_lived_on_is_outlived;
        if !self.fence.is_dubious() || outlived.is_empty() || lived_on {
            return;
        }
        for partition in self.replica.partitions_held() {
            if has_bit(outlived, partition) {
                self.replica.forget_partition(partition);
                self.outlived.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// How many partitions were dropped by that since the last call.
    pub(crate) fn take_outlived(&self) -> u64 {
        self.outlived.swap(0, Ordering::Relaxed)
    }
}
