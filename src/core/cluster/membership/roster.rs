//! The list of known members: gossip's records, plus the seeds and recalled members that gossip has not confirmed.
//!
//! A seed is only an address. It counts as a member under the ID that derives from it, so that a new cluster has its layout
//! from the first second, and is withdrawn once that guess is refuted. A member that has left or was forgotten gets a
//! tombstone: a Down record one generation later, with a reserved incarnation. Gossip relays such a record unchanged,
//! and a new process of that member supersedes it.
//!
//! Invariant: an ID has one entry, which is never removed. Placement needs the same list everywhere, and a removed entry
//! would come back by gossip.

use super::compare::record_packets;
use super::{MemberState, Membership, Name, REFRESH_EVERY};
use foca::{Incarnation, Member, State};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use violet_base::ids::{MemberId, Site};
use violet_base::sorted::{CompactSort, VecMap, VecSet};
use violet_base::time::{Duration, Instant};

const FORGOTTEN: Incarnation = Incarnation::MAX;
const LEFT: Incarnation = Incarnation::MAX - 1;
/// The most members that stay listed after they have left. Earlier ones are retired.
pub const LEFT_LISTED_MAX: usize = 16;
/// A known member is listed for at least this long after it has left, because the `leave` command looks for it.
pub const LEFT_LISTED_FOR: Duration = Duration::from_secs(60);

/// Why an ID is on the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingReason {
    /// It derives from a seed address.
    Seed,
    /// It was a seed, and is probably no member.
    Withdrawn,
    /// The previous process knew it.
    Recalled,
    /// Gossip has a record of it.
    Member,
    /// It has completed a planned leave.
    Left,
    /// It has left, and so have [`LEFT_LISTED_MAX`] others since. Each node decides that by itself.
    Retired,
    /// An operator has removed it.
    Forgotten,
}

impl ListingReason {
    /// Whether it is hidden from operators and never dialled.
    #[must_use]
    pub fn is_removed(self) -> bool {
        matches!(self, Self::Withdrawn | Self::Retired | Self::Forgotten)
    }

    /// Whether only the seed list has ever named it.
    #[must_use]
    pub fn is_guess(self) -> bool {
        matches!(self, Self::Seed | Self::Withdrawn)
    }

    /// Whether it holds no data and is not expected back.
    #[must_use]
    pub fn is_gone(self) -> bool {
        self.is_removed() || self == Self::Left
    }

    /// The incarnation of its tombstone.
    fn incarnation(self) -> Incarnation {
        if self == Self::Left { LEFT } else { FORGOTTEN }
    }

    fn of(record: &Member<Name>) -> Self {
        match (record.state(), record.incarnation()) {
            (State::Down, FORGOTTEN) => Self::Forgotten,
            (State::Down, LEFT) => Self::Left,
            _ => Self::Member,
        }
    }
}

/// One entry of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known {
    /// Its latest name. The generation is 0 until gossip has a record.
    pub name: Name,
    /// Whether it is down.
    pub state: MemberState,
    /// Why it is listed.
    pub listing_reason: ListingReason,
}

impl Membership {
    /// Every known member except this node.
    #[must_use]
    pub fn known(&self) -> &VecMap<MemberId, Known> {
        &self.known
    }

    /// This node's name.
    #[must_use]
    pub fn own_name(&self) -> Name {
        *self.foca.identity()
    }

    /// Whether a member was seen at every seed address.
    #[must_use]
    pub fn has_reached_seeds(&self) -> bool {
        self.seeds.values().all(|generation| *generation != 0)
    }

    /// Whether a member was seen at most seed addresses. This node counts as one of them.
    #[must_use]
    pub fn has_reached_most_seeds(&self) -> bool {
        let (reached, seeds) = self.reached_seeds();
        seeds < 2 * reached
    }

    /// (seed addresses at which a member was seen, all seed addresses). Both counts include this node.
    #[must_use]
    pub fn reached_seeds(&self) -> (usize, usize) {
        (1 + self.seeds.values().filter(|generation| **generation != 0).count(), 1 + self.seeds.len())
    }

    /// How often [`Membership::known`] has changed, not counting generations.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Whether any member has had an ID that does not derive from its address.
    #[must_use]
    pub fn has_own_ids(&self) -> bool {
        self.has_own_ids
    }

    /// The member that most recently had this address.
    #[must_use]
    pub fn id_at(&self, address: SocketAddr) -> Option<MemberId> {
        let there = self.known.values().filter(|known| known.name.address == address);
        there
            .max_by_key(|known| {
                (known.state == MemberState::Alive, !known.listing_reason.is_gone(), known.name.generation)
            })
            .map(|it| it.name.id)
    }

    /// Whether the seed list or the previous process expects a member at this address. Where members move, a recalled
    /// address may be another cluster's by now, so it counts only if there are no seeds.
    #[must_use]
    pub fn is_listed(&self, address: SocketAddr) -> bool {
        let is_recalled =
            |known: &Known| known.listing_reason == ListingReason::Recalled && known.name.address == address;
        let trusts_recalled = self.seeds.is_empty() || !self.has_own_ids;
        self.seeds.contains_key(&address) || (trusts_recalled && self.known.values().any(is_recalled))
    }

    /// Applies the sites of the seed list. Gossip overrides them.
    pub fn place_on_sites(&mut self, sites: &BTreeMap<SocketAddr, Site>) {
        for known in self.known.values_mut() {
            known.name.site = sites.get(&known.name.address).copied().unwrap_or(known.name.site);
        }
        self.changes += 1;
    }

    /// Adds the addresses that the seed list resolves to now. If it `is_complete`, they replace the others.
    pub fn update_seeds(&mut self, addresses: &[SocketAddr], is_complete: bool) {
        let addresses: VecSet<SocketAddr> = addresses.iter().copied().filter(|it| *it != self.me).collect();
        if is_complete {
            self.seeds.retain(|address, _| addresses.contains(address));
        }
        for address in addresses {
            self.seeds.entry(address).or_default();
        }
    }

    /// Whether the seed list names another node.
    #[must_use]
    pub fn has_seeds(&self) -> bool {
        !self.seeds.is_empty()
    }

    /// Withdraws the seeds that the list no longer names.
    pub fn withdraw_unlisted_seeds(&mut self, now: Instant) {
        let seeds = std::mem::take(&mut self.seeds);
        self.withdraw_seeds(now, |address| !seeds.contains_key(&address));
        self.seeds = seeds;
    }

    /// Stops counting the selected seeds as members. They are still dialled.
    pub fn withdraw_seeds(&mut self, now: Instant, is_selected: impl Fn(SocketAddr) -> bool) {
        for known in self.known.values_mut() {
            if known.listing_reason == ListingReason::Seed && is_selected(known.name.address) {
                (known.listing_reason, known.state) = (ListingReason::Withdrawn, MemberState::Down(now));
                self.changes += 1;
            }
        }
    }

    /// Adds a member of the previous process. It is down until gossip says otherwise, unless it is a seed as well.
    pub fn recall(&mut self, now: Instant, name: Name) {
        if name.id == self.own_name().id {
            return;
        }
        let seed = self.known.get(&name.id).filter(|seed| seed.name.address == name.address);
        let site = seed.map(|seed| seed.name.site).filter(|site| !site.is_none()).unwrap_or(name.site);
        let state = seed.map_or(MemberState::Down(now), |seed| seed.state);
        let name = Name { generation: 0, site, ..name };
        self.known.insert(name.id, Known { name, state, listing_reason: ListingReason::Recalled });
        self.has_own_ids |= name.has_own_id();
        self.changes += 1;
    }

    /// Records the last names that the previous process knew. A tombstone of an earlier generation is outdated.
    pub fn recall_generations(&mut self, names: impl IntoIterator<Item = Name>) {
        self.stored.extend(names.into_iter().map(|name| (name.id, name)));
    }

    /// The later of this name and the one that the previous process knew.
    #[must_use]
    pub fn latest_name(&self, name: Name) -> Name {
        self.stored.get(&name.id).copied().filter(|it| name.generation < it.generation).unwrap_or(name)
    }

    /// Supersedes each outdated tombstone with a Down record, which also corrects the node that stored it.
    fn refute_tombstones(&mut self, now: Instant) {
        let tombstones =
            self.others().filter(|record| ListingReason::of(record).is_gone()).map(|record| *record.id());
        let later = tombstones.filter_map(|name| Some(self.latest_name(name)).filter(|it| *it != name));
        let records: Vec<_> = later.map(|name| Member::new(name, 0, State::Down)).collect();
        if !records.is_empty() {
            self.believe(now, records, &mut Vec::new());
        }
    }

    /// Gossips the Down records of the previous process again, each with the time since which its member is down. It skips
    /// the members that gossip has alive or in a later generation.
    pub fn recall_dead(&mut self, now: Instant, mut dead: Vec<(Name, Instant)>) {
        dead.retain(|(name, _)| !self.is_active(name));
        if dead.is_empty() {
            return;
        }
        self.believe(now, dead.iter().map(|(name, _)| Member::new(*name, 0, State::Down)), &mut Vec::new());
        self.refresh(now);
        for (name, since) in dead {
            if let Some(known) = self.known.get_mut(&name.id).filter(|known| known.name == name) {
                known.state = MemberState::Down(since);
                self.changes += 1;
            }
        }
    }

    /// Gossips a tombstone for a member that is down. `listing_reason` is [`ListingReason::Left`] or
    /// [`ListingReason::Forgotten`].
    pub fn bury(
        &mut self,
        now: Instant,
        id: MemberId,
        listing_reason: ListingReason,
        sends: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) {
        self.refresh(now);
        let is_due =
            |known: &&Known| known.state != MemberState::Alive && known.listing_reason != listing_reason;
        if let Some(name) = self.known.get(&id).filter(is_due).map(|known| self.latest_name(known.name)) {
            self.apply_tombstone(
                now,
                Name { generation: name.generation + 1, ..name },
                listing_reason,
                sends,
            );
        }
    }

    /// Sends this node's own tombstone to every live member, as at the end of a planned leave; then stop. Unlike a
    /// plain Down record, it cannot be taken for a failure, in whatever order it arrives.
    pub fn bury_self(&mut self, listing_reason: ListingReason, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let name = self.own_name();
        let record = Member::new(
            Name { generation: name.generation + 1, ..name },
            listing_reason.incarnation(),
            State::Down,
        );
        self.send_to_all(&record, sends);
        self.leaving = true;
    }

    fn send_to_all(&self, record: &Member<Name>, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        for to in self.foca.iter_members() {
            let packets = record_packets(&self.myself(), to.id(), &[record], 0);
            sends.extend(packets.into_iter().map(|packet| (to.id().address, packet)));
        }
    }

    /// Applies a tombstone whose generation is known, such as one of the previous process.
    pub fn apply_tombstone(
        &mut self,
        now: Instant,
        name: Name,
        listing_reason: ListingReason,
        sends: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) {
        let record = Member::new(name, listing_reason.incarnation(), State::Down);
        if listing_reason == ListingReason::Forgotten {
            // Only this node knows, and the operator expects the alerts to clear now.
            self.send_to_all(&record, sends);
        }
        self.believe(now, [record], sends);
        self.refresh(now);
    }

    /// Marks a seed that refuses this node as down, unless gossip shows it alive.
    pub fn give_up(&mut self, now: Instant, address: SocketAddr) {
        for known in self.known.values_mut().filter(|known| known.name.address == address) {
            if known.state == MemberState::Alive && known.listing_reason != ListingReason::Member {
                known.state = MemberState::Down(now);
                self.changes += 1;
            }
        }
    }

    /// Brings the list in line with foca's records.
    pub(super) fn refresh(&mut self, now: Instant) {
        self.refute_tombstones(now);
        self.dirty = false;
        self.refresh_at = now + REFRESH_EVERY;
        let (records, mut has_newcomers): (Vec<Member<Name>>, _) = (self.others().cloned().collect(), false);
        let mut left_count = self.left().count();
        for record in &records {
            let (name, before) = (*record.id(), self.known.get(&record.id().id).copied());
            let state = match before.map(|before| before.state) {
                _ if record.state() != State::Down => MemberState::Alive,
                Some(down @ MemberState::Down(_)) => down,
                Some(MemberState::Alive) | None => MemberState::Down(now),
            };
            let is_retired = before.map_or(LEFT_LISTED_MAX <= left_count, |it| {
                it.listing_reason == ListingReason::Retired && it.name == name
            });
            let listing_reason = match ListingReason::of(record) {
                ListingReason::Left if is_retired => ListingReason::Retired,
                listing_reason => listing_reason,
            };
            let known = Known { name, state, listing_reason };
            if before == Some(known) {
                continue;
            }
            let renewed =
                |before: Known| Known { name: Name { generation: name.generation, ..before.name }, ..before };
            self.changes += u64::from(before.map(renewed) != Some(known));
            self.has_own_ids |= name.has_own_id();
            left_count += usize::from(listing_reason == ListingReason::Left);
            has_newcomers |= before.is_none();
            self.known.insert(name.id, known);
            self.seeds.entry(name.address).and_modify(|latest| *latest = name.generation.max(*latest));
        }
        self.review_unconfirmed(now, &records);
        self.retire_earliest(now);
        if has_newcomers {
            // A new member may come with others, and with news of the dead.
            self.note_unrest(now);
        }
    }

    /// The listed members that have left, each with the time at which it went down.
    fn left(&self) -> impl Iterator<Item = (Instant, MemberId)> {
        self.known.values().filter_map(|known| match (known.listing_reason, known.state) {
            (ListingReason::Left, MemberState::Down(since)) => Some((since, known.name.id)),
            _ => None,
        })
    }

    fn retire_earliest(&mut self, now: Instant) {
        let mut left: Vec<_> = self.left().collect();
        left.compact_sort_by_key(|(since, _)| *since);
        left.truncate(left.len().saturating_sub(LEFT_LISTED_MAX));
        for (_, id) in left.into_iter().filter(|(since, _)| LEFT_LISTED_FOR <= now.since(*since)) {
            self.known.entry(id).and_modify(|known| known.listing_reason = ListingReason::Retired);
            self.changes += 1;
        }
    }

    /// Seeds and recalled members are down once another member has their address or the grace period ends.
    fn review_unconfirmed(&mut self, now: Instant, records: &[Member<Name>]) {
        let is_grace = now < self.grace_until;
        let is_taken = |address| records.iter().any(|record| record.id().address == address);
        self.withdraw_seeds(now, is_taken);
        for known in self.known.values_mut().filter(|known| known.listing_reason != ListingReason::Member) {
            if known.state == MemberState::Alive && (!is_grace || is_taken(known.name.address)) {
                known.state = MemberState::Down(now);
                self.changes += 1;
            }
        }
    }
}
