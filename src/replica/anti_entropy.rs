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
mod handoff;
mod pulling;
mod syncing;
mod wipeouts;

use super::Replica;
use super::claims::Claim;
use super::completeness::group_by_origin;
use crate::clock::HybridClock;
use crate::cluster::link::Link;
use crate::cluster::{ClusterView, MemberState, Turn};
use crate::ids::{Generation, MemberId};
use crate::metrics::Metric;
use crate::peer::{Message, NOTICES_SINCE, Roots};
use crate::replica::state::{ReplicaStates, Rules};
use crate::time::{Duration, Instant};
use parking_lot::Mutex;
use pulling::Running;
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

/// What was compared with one member.
#[derive(Debug, Default)]
struct Partner {
    /// Which start of it all this is about.
    generation: Generation,
    items: BTreeMap<u16, Item>,
    /// It keeps tombstones from this time on.
    tombstones_from: u64,
    /// The earliest `due` of the items.
    due: Instant,
    /// When the first of the comparisons was asked that it has not answered.
    unanswered_since: Option<Instant>,
    /// How long its last answer took. That may be much more than the way: its link may have become slow.
    answer_took: Duration,
    wanted: BTreeSet<u16>,
    /// Partitions of which it has records that could not be copied, and when that is retried.
    uncopied: BTreeSet<u16>,
    retry_at: Instant,
    running: Option<Running>,
    not_before: Instant,
}

/// One partition, compared with one member.
#[derive(Clone, Copy, Debug, Default)]
struct Item {
    due: Instant,
    asked_at: Instant,
    asked_root: u64,
    /// Everything that it held then is here.
    verified_at: Instant,
    /// Both held the same then.
    equal_at: Instant,
    /// Its last wipe-out.
    wiped_at: u64,
    /// It serves the partition and lacks nothing.
    is_served: bool,
    /// The origin of its copy.
    origin: Option<u64>,
    /// It holds everything that was here when the root was this, and when it said so.
    covered: Option<(u64, Instant)>,
    /// With these roots (here, there) there was nothing to copy.
    nothing_new: Option<(u64, u64)>,
    /// The roots (here, there) when they last differed.
    differed: (u64, u64),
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

    /// Another member tells what it holds, and asks what is held here.
    pub fn on_compare(&self, turn: &mut Turn<'_>, from: u16, asked_at: u64, since: Since, roots: Roots<'_>) {
        let local = &self.local;
        if local.states.condition().is_unverified() {
            return;
        }
        let mut state = self.state.lock();
        let member = turn.view.member(from);
        let repair_delay = state.repair_delay;
        let partner = state.partners.entry(member.id).or_default();
        partner.follow(member.peer.generation());
        partner.tombstones_from = since.tombstones_from;
        // What is served here, and what is not, each in an answer of its own.
        let (mut answers, mut covered) = ([Vec::new(), Vec::new()], Vec::new());
        for (partition, theirs) in roots.iter().filter(|(partition, _)| *partition < turn.view.partitions()) {
            let mine = local.replica.digest(partition).root();
            let serves =
                local.states.is_current(partition) && !local.replica.completeness.is_lacking(partition);
            Roots::push(&mut answers[usize::from(serves)], partition, mine);
            let owns = turn.view.is_replica_of(partition, turn.view.me());
            if let Some(item) = partner.items.get_mut(&partition) {
                item.wiped_at = since.wiped_at;
                // Only a question of this node's own tells when the other held this: one of the other's may
                // have been on its way. Agreement has a margin for that, filling has none.
                if mine == theirs {
                    item.equal_at = turn.now;
                }
                if item.nothing_new == Some((mine, theirs)) {
                    if !partner.uncopied.contains(&partition) {
                        Roots::push(&mut covered, partition, theirs);
                    }
                    continue;
                }
                let is_routine = serves && turn.view.is_settled();
                if is_routine
                    && mine != theirs
                    && item.postpones_repair(turn.now, repair_delay, (mine, theirs))
                {
                    continue;
                }
            }
            if owns && mine == theirs && !turn.view.replicas_of(partition).contains(&from) {
                Roots::push(&mut covered, partition, theirs);
            }
            if owns && theirs != 0 && mine != theirs && !partner.uncopied.contains(&partition) {
                partner.wanted.insert(partition);
            }
        }
        drop(state);
        for (serves, answer) in [false, true].into_iter().zip(&answers) {
            local.answer_compare(turn, from, asked_at, serves, Roots::over(answer));
        }
        local.claim(turn, from, covered);
    }

    /// The answer to a comparison.
    pub fn on_compared(&self, turn: &mut Turn<'_>, from: u16, asked_at: u64, since: Since, roots: Roots<'_>) {
        let local = &self.local;
        let mut state = self.state.lock();
        let State { partners, owned, since: counts_since, repair_delay, .. } = &mut *state;
        let Some(partner) = partner_of(partners, turn, from) else { return };
        partner.unanswered_since = None;
        partner.tombstones_from = since.tombstones_from;
        let asked_at = Instant::from_nanos(asked_at);
        partner.answer_took = turn.now.since(asked_at).min(ASK_AGAIN);
        let mut compared = 0;
        for (partition, theirs) in roots.iter() {
            let Some(item) = partner.items.get_mut(&partition).filter(|item| item.asked_at == asked_at)
            else {
                continue;
            };
            compared += 1;
            item.wiped_at = since.wiped_at;
            item.is_served = since.serves;
            item.origin = since.origin;
            let mine = local.replica.digest(partition).root();
            if theirs == item.asked_root {
                item.equal_at = asked_at;
            }
            if theirs == item.asked_root || theirs == 0 {
                partner.uncopied.remove(&partition);
            }
            let is_known = item.nothing_new == Some((mine, theirs));
            if theirs == item.asked_root || theirs == 0 || is_known {
                item.verified_at = asked_at;
            } else if owned.contains(&partition) {
                let is_routine = local.states.is_current(partition) && turn.view.is_settled();
                if !(is_routine && item.postpones_repair(turn.now, *repair_delay, (mine, theirs))) {
                    partner.wanted.insert(partition);
                }
            }
            // What does not count yet is asked again soon.
            let counts =
                !local.states.is_syncing(partition) || counts_since.is_some_and(|since| since <= asked_at);
            item.due = turn.now + if counts { COMPARE_EVERY } else { ASK_AGAIN_SOON };
        }
        turn.outbox.count_many(Metric::Compares, compared);
    }

    /// Another member holds what was here.
    pub fn on_covered(&self, turn: &Turn<'_>, from: u16, roots: Roots<'_>) {
        let local = &self.local;
        let mut state = self.state.lock();
        let Some(partner) = partner_of(&mut state.partners, turn, from) else { return };
        for (partition, root) in roots.iter() {
            if let Some(item) = partner.items.get_mut(&partition) {
                item.covered = Some((root, turn.now));
                if local.replica.digest(partition).root() == root {
                    // It has all that is here, or has dropped it by agreement.
                    item.equal_at = turn.now;
                }
            }
        }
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

/// What was compared with a member that answers, if anything; what is about an earlier start of it counts
/// no more.
fn partner_of<'a>(
    partners: &'a mut BTreeMap<MemberId, Partner>,
    turn: &Turn<'_>,
    from: u16,
) -> Option<&'a mut Partner> {
    let member = turn.view.member(from);
    let partner = partners.get_mut(&member.id)?;
    partner.follow(member.peer.generation());
    Some(partner)
}

fn status_of(turn: &Turn<'_>, member: u16) -> crate::peer::MemberStatus {
    turn.view.member(member).peer.member_status()
}

impl Local {
    fn send(&self, turn: &mut Turn<'_>, to: u16, message: &Message<'_>) {
        self.link.send(turn.now, turn.view, to, message, turn.outbox);
    }

    /// Tells a member that all is here that it held in these partitions.
    fn claim(&self, turn: &mut Turn<'_>, to: u16, covered: Vec<u8>) {
        if covered.is_empty() {
            return;
        }
        if let Some(claim) = self.replica.claim(turn.view.member(to).id, Claim::Partitions(covered)) {
            self.send(turn, to, &claim.message());
        }
    }

    /// Sends one answer per group of origins.
    fn answer_compare(&self, turn: &mut Turn<'_>, to: u16, asked_at: u64, serves: bool, roots: Roots<'_>) {
        let (wiped_at, tombstones_from) = (self.replica.wiped_at(), self.replica.tombstones_from());
        let (completeness, has_origins) =
            (&self.replica.completeness, self.link.speaks(&turn.view.member(to).peer, NOTICES_SINCE));
        // The returning replicas of an orphaned partition keep their own origin.
        let origin_of = |partition| {
            completeness.origin(partition).filter(|_| has_origins && !completeness.is_orphaned(partition))
        };
        let origins =
            roots.iter().map(|(partition, _)| (partition, origin_of(partition).unwrap_or(u64::MAX)));
        for (origin, partitions) in group_by_origin(origins.collect()) {
            let mut group = Vec::new();
            for (partition, root) in roots.iter().filter(|(partition, _)| partitions.contains(*partition)) {
                Roots::push(&mut group, partition, root);
            }
            let (origin, roots) = (has_origins.then_some(origin), Roots::over(&group));
            self.send(
                turn,
                to,
                &Message::Compared { origin, asked_at, wiped_at, tombstones_from, serves, roots },
            );
        }
    }

    fn compare(&self, turn: &mut Turn<'_>, with: u16, roots: &[u8]) {
        let (wiped_at, tombstones_from) = (self.replica.wiped_at(), self.replica.tombstones_from());
        let (asked_at, roots) = (turn.now.as_nanos(), Roots::over(roots));
        self.send(turn, with, &Message::Compare { asked_at, wiped_at, tombstones_from, roots });
    }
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

impl Partner {
    /// Whether it is a replica of a partition here, or is handing one off to this node.
    fn shares_data(&self) -> bool {
        !self.items.is_empty() || !self.wanted.is_empty() || self.running.is_some()
    }

    /// Another start of it: it holds nothing of what the last one held, and what was being copied from
    /// that one broke off.
    fn follow(&mut self, generation: Generation) {
        if self.generation == generation {
            return;
        }
        self.generation = generation;
        self.tombstones_from = 0;
        self.unanswered_since = None;
        self.answer_took = Duration::ZERO;
        for item in self.items.values_mut() {
            *item = Item { due: Instant::ZERO, ..Item::default() };
        }
        self.due = Instant::ZERO;
        self.retry_at = Instant::ZERO;
    }
}
