//! Anti-entropy: owners of a partition compare what they hold, and copy what they lack.
//!
//! For every partition that this node owns (or merely holds) and every other owner of it there is an
//! [`Item`]. Now and then, and at once while something is filling, the roots of many partitions go to
//! a partner in one datagram ([`Message::Compare`]); equal roots cost one answer. Where they differ
//! both sides pull from each other ([`super::transfer`]). From this one mechanism follow:
//!
//! - *filling*: a partition that became this node's own, by a start, a gap in time or a new layout, is
//!   served only after it was compared with every other owner that can be reached, old and new ones;
//! - *repair* of what was missed, lost or never delivered;
//! - *handing over*: what this node holds and does not own goes once all owners say that they cover it;
//! - *agreement*: the time up to which all owners are known to have held the same, tombstones included,
//!   after which old tombstones may go ([`crate::storage::Engine::agree`]).
//!
//! What was compared before [`State::since`] does not count for filling: until every living member
//! uses the same layout, a coordinator may still write past this node.

mod comparing;
mod exchange;
mod handoff;
mod partner;
mod pulling;
mod syncing;
mod wipeouts;

use super::Replica;
use crate::clock::HybridClock;
use crate::cluster::link::Link;
use crate::cluster::{ClusterView, MemberState, Turn};
use crate::ids::MemberId;
use crate::replica::state::{ReplicaStates, Rules};
use crate::time::{Duration, Instant};
use parking_lot::Mutex;
use partner::{Item, Partner};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How often a partition is compared with each other owner when all is well.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// How soon a question without an answer is asked again: while filling, and otherwise.
const ASK_AGAIN_SOON: Duration = Duration::from_millis(250);
const ASK_AGAIN: Duration = Duration::from_secs(2);
/// How often leftover partitions and agreements are looked at.
const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);
/// A member that was called down and was heard since takes part for this long without being heard again;
/// by then gossip knows better.
const BACK_WITHIN: Duration = Duration::from_secs(10);

/// What a process had stood in for before it started is handed over by then, if that is possible.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(30);

/// Every living member answers a process that starts within this time, and so does a newcomer: it is asked ten times a second.
const UNHEARD_WITHIN: Duration = Duration::from_secs(1);

/// What this node has to compare: its data, what of it may be served, and how frames are sent.
#[derive(Debug)]
struct Local {
    replica: Arc<Replica>,
    states: Arc<ReplicaStates>,
    link: Link,
    clock: Arc<HybridClock>,
    rules: Rules,
}

/// What this node can say of its layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Everything that it owns is filled.
    pub full: bool,
    /// Comparisons count: every living member uses this layout, or was waited for long enough.
    pub counting: bool,
    /// Every living member uses this layout and is full.
    pub everyone_full: bool,
    /// And every one has seen that, so that none asks an owner of a replaced layout.
    pub everyone_knows: bool,
}

/// From when on a member has what it compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Since {
    /// Its last wipe-out.
    pub wiped_at: u64,
    /// Older tombstones may be gone.
    pub tombstones_from: u64,
    /// It serves what it compares.
    pub serves: bool,
    /// The latest origin of those copies ([`super::completeness`]), if all have one.
    pub origin: Option<u64>,
}

/// How much is left to do, for people and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Own partitions that are filling.
    pub syncing: usize,
    /// Own partitions.
    pub owned: usize,
    /// Partitions held that this node does not own.
    pub leftovers: usize,
    /// Pulls in progress or waiting to start.
    pub pulls: usize,
}

impl Backlog {
    /// All that is left to do.
    #[must_use]
    pub fn total(&self) -> usize {
        self.syncing + self.leftovers + self.pulls
    }
}

/// Comparisons of this node with all others.
#[derive(Debug)]
pub struct AntiEntropy {
    local: Local,
    stale_after: Duration,
    /// Nothing else is locked while it is held but the engine and the fence.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    partners: BTreeMap<MemberId, Partner>,
    /// Partitions that this node owns or owned until the layout is settled.
    owned: BTreeSet<u16>,
    /// Those of them whose writes all members send here. This node never serves the others.
    sure: BTreeSet<u16>,
    leftovers: BTreeSet<u16>,
    /// What the comparisons are based on: layout, whether it is settled, count of gaps.
    basis: Option<(u64, bool, u64)>,
    basis_at: Instant,
    /// From when on a comparison counts for filling.
    since: Option<Instant>,
    housekept_at: Instant,
    /// When the owners of leftover partitions were asked for the last time whether they hold what may go then.
    dropping_since: Instant,
    /// How long a partition that keeps changing may differ before it is pulled.
    repair_delay: Duration,
    next_ticket: u64,
    /// Pulls that are waiting to start.
    pulls_waiting: usize,
    /// The last source of a pull; sources take turns.
    pulled_from: MemberId,
}

impl AntiEntropy {
    /// Nothing compared yet. Frames older than `stale_after` are refused everywhere.
    #[must_use]
    pub fn new(
        replica: Arc<Replica>,
        states: Arc<ReplicaStates>,
        link: Link,
        clock: Arc<HybridClock>,
        rules: Rules,
        stale_after: Duration,
    ) -> Self {
        let local = Local { replica, states, link, clock, rules };
        Self { local, stale_after, state: Mutex::default() }
    }

    /// A view is about to take the place of another one: what this node gains by it is filling from now on. Call
    /// this before another thread sees the view.
    pub fn adopt(&self, old: &ClusterView, view: &ClusterView) {
        let states = &self.local.states;
        let mut state = self.state.lock();
        let (round, me) = (states.round(), view.me());
        let before = std::mem::take(&mut state.sure);
        let owned = (0..view.partitions()).filter(|partition| view.is_replica_of(*partition, me));
        state.owned = owned.collect();
        let sure = state.owned.iter().copied().filter(|partition| view.is_read_replica(*partition, me));
        state.sure = sure.collect();
        for partition in 0..view.partitions() {
            if !state.owned.contains(&partition) {
                states.release(round, partition);
            } else if !(before.contains(&partition) && state.sure.contains(&partition))
                // A layout may come back when others have settled it already.
                || old.is_written_past(partition)
            {
                states.begin_sync(partition);
            }
        }
        // The next tick makes the items anew.
        state.basis = None;
    }

    /// Works off what is due.
    pub fn tick(&self, turn: &mut Turn<'_>) -> Verdict {
        let local = &self.local;
        let mut state = self.state.lock();
        let state = &mut *state;
        for (member, partner) in &mut state.partners {
            if let Some(index) = turn.view.index_of(*member) {
                partner.follow(turn.view.member(index).peer.generation());
            }
        }
        state.follow_basis(local, turn);
        if HOUSEKEEPING_EVERY <= turn.now.since(state.housekept_at) {
            state.housekept_at = turn.now;
            state.find_leftovers(local, turn);
            state.repair_delay = pulling::repair_delay(&local.replica.usage());
            state.agree(local, turn);
            state.review_uncopied(local, turn);
            if local.states.condition().has_joined() {
                local.replica.completeness.retain_origins(|partition| state.owned.contains(&partition));
            }
        }
        state.drop_leftovers(local, turn);
        let confirmed = state.follow_confirmations(local, turn, self.stale_after);
        state.publish_lacking(local);
        if !local.states.condition().is_unverified() {
            state.end_syncs(local, turn);
            state.send_compares(local, turn);
            state.resume_pulls(local, turn);
            state.begin_pulls(local, turn);
        }
        let full = !local.states.condition().is_fenced() && state.syncing(local).next().is_none();
        let everyone_full =
            full && confirmed && state.living(local, turn).all(|member| status_of(turn, member).full);
        let knows = |member: u16| status_of(turn, member).all_full;
        let everyone_knows = everyone_full && knows(turn.view.me()) && state.living(local, turn).all(knows);
        Verdict { full, counting: state.since.is_some(), everyone_full, everyone_knows }
    }

    /// From when on this node keeps tombstones for the sake of the others that hold the same: what one of them keeps it would
    /// copy back again and again.
    pub fn tombstones_from(&self, is_usable: impl Fn(MemberId) -> bool) -> u64 {
        let state = self.state.lock();
        let others = state.partners.iter().filter(|(id, partner)| partner.shares_data() && is_usable(**id));
        others.map(|(_, partner)| partner.tombstones_from).min().unwrap_or(u64::MAX)
    }

    /// How many partitions of a member this node still has to give it. The last process of this node may have stood in for
    /// it. Hints of that went with the process; what they were about is here.
    pub fn keeps_for(&self, turn: &Turn<'_>, member: u16) -> usize {
        let (local, view) = (&self.local, turn.view);
        let is_over = |at: Instant| HANDED_OVER_WITHIN <= turn.now.since(at);
        if local.states.restored_at().is_none_or(is_over) || inject!(local.replica, stand_ins_forget) {
            return 0;
        }
        let state = self.state.lock();
        let partner = state.partners.get(&view.member(member).id);
        let has_it = |partition: &u16| {
            let covered = partner.and_then(|partner| partner.items.get(partition)?.covered);
            covered.is_some_and(|(root, _)| root == local.replica.digest(*partition).root())
        };
        let is_theirs = |partition: &u16| {
            view.is_replica_of(*partition, member) && !view.is_replica_of(*partition, view.me())
        };
        let held = local.replica.partitions_held();
        held.iter().filter(|partition| is_theirs(partition) && !has_it(partition)).count()
    }

    /// How much is left to do.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let state = self.state.lock();
        let syncing = state.sure.iter().filter(|partition| self.local.states.is_syncing(**partition)).count();
        let pulls =
            state.partners.values().filter(|partner| partner.running.is_some()).count() + state.pulls_waiting;
        Backlog { syncing, owned: state.sure.len(), leftovers: state.leftovers.len(), pulls }
    }
}

fn status_of(turn: &Turn<'_>, member: u16) -> crate::peer::MemberStatus {
    turn.view.member(member).peer.member_status()
}

impl State {
    /// The other members that take part. A process that starts has a list of possible members. One that has not answered
    /// any of its questions for a while was not started, or is dead.
    fn living<'a>(&self, local: &Local, turn: &Turn<'a>) -> impl Iterator<Item = u16> + use<'a> {
        let (view, now) = (turn.view, turn.now);
        // Gossip tells of a newcomer before a frame of it counts. A node that was alone would settle the layout at once, and be
        // asked no more for what the newcomer has yet to take over.
        let placed_at = if local.states.condition().has_joined() { self.basis_at } else { Instant::ZERO };
        let is_new = now.since(local.states.fenced_at().max(placed_at)) < UNHEARD_WITHIN;
        let is_living = move |index: &u16| {
            let member = view.member(*index);
            // A member that was called down and is heard is back before gossip says so.
            let is_back = || view.is_up(*index) && now.since(member.peer.heard_at()) < BACK_WITHIN;
            let is_there = is_new || Instant::ZERO < member.peer.heard_at();
            *index != view.me() && is_there && (member.state == MemberState::Alive || is_back())
        };
        (0..view.members().len() as u16).filter(is_living)
    }

    /// After another layout or another gap the comparisons start over.
    fn follow_basis(&mut self, local: &Local, turn: &Turn<'_>) {
        let round = local.states.round();
        let basis = (turn.view.layout(), turn.view.is_settled(), round);
        if self.basis == Some(basis) {
            return;
        }
        let new_gap = self.basis.is_none_or(|(.., old)| old != round);
        self.basis = Some(basis);
        self.basis_at = turn.now;
        self.since = None;
        self.make_items(local, turn);
        if new_gap {
            let others = (0..turn.view.partitions()).filter(|partition| !self.owned.contains(partition));
            others.for_each(|partition| local.states.release(round, partition));
        }
    }

    fn make_items(&mut self, local: &Local, turn: &Turn<'_>) {
        let mut old: BTreeMap<MemberId, BTreeMap<u16, Item>> = BTreeMap::new();
        for (member, partner) in &mut self.partners {
            old.insert(*member, std::mem::take(&mut partner.items));
        }
        for &partition in self.owned.union(&self.leftovers) {
            for owner in turn.view.other_replicas(partition) {
                let member = turn.view.member(owner).id;
                let known = old.get(&member).and_then(|items| items.get(&partition)).copied();
                let mut item = known.unwrap_or_default();
                if self.leftovers.contains(&partition) || local.states.is_syncing(partition) {
                    item.due = item.due.min(turn.now);
                }
                let partner = self.partners.entry(member).or_default();
                partner.items.insert(partition, item);
                partner.due = Instant::ZERO;
            }
        }
        let is_needed = |partner: &Partner| {
            !partner.items.is_empty() || !partner.wanted.is_empty() || !partner.uncopied.is_empty()
        };
        self.partners.retain(|_, partner| is_needed(partner) || partner.running.is_some());
    }
}
