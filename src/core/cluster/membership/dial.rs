//! Partition healing by periodic announcements to seeds and dead members. Invariant: a known address without an
//! active member is retried indefinitely.

use super::{FocaRuntime, Membership, Name, pace};
use ahash::RandomState;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::Bound;
use violet_base::ids::MemberId;
use violet_base::sorted::VecSet;
use violet_base::time::Instant;

impl Membership {
    /// Announces this node, round-robin, to a few known addresses without an active member. The members take turns.
    pub(super) fn dial(&mut self, now: Instant, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let (every, at_most) = pace::DIAL;
        self.dial_at = now + every;
        // Usually no address is absent, and hashing finds that out much faster than sorting.
        let mut active =
            HashSet::with_capacity_and_hasher(self.known.len(), RandomState::with_seeds(0, 1, 2, 3));
        active.extend(self.foca.iter_members().map(|member| member.id().address));
        let known = self.known.values().filter(|known| !known.listing_reason.is_removed());
        let absent = known.map(|known| known.name.address).chain(self.seeds.keys().copied());
        let absent = absent.filter(|address| *address != self.me && !active.contains(address));
        self.dialled_at
            .retain(|address, at| now.since(*at) < pace::DIAL_ONE_EVERY || self.seeds.contains_key(address));
        // Other members may not list a seed, and recalled addresses may all be outdated.
        let is_untried = |address: &SocketAddr| {
            self.seeds.get(address) == Some(&0) && !self.dialled_at.contains_key(address)
        };
        let mut due: VecSet<SocketAddr> = absent.clone().filter(is_untried).collect();
        if due.is_empty() {
            due = absent.filter(|address| self.is_my_turn(now, *address, &active)).collect();
        }
        for _ in 0..due.len().min(at_most) {
            let behind = due.range((Bound::Excluded(self.dialled), Bound::Unbounded));
            let Some(address) = behind.chain(&due).next().copied() else { return };
            self.dialled = address;
            self.dialled_at.insert(address, now);
            self.announce_to(now, address, sends);
        }
    }

    /// Whether this node is the one active member that dials `address` in this second. Clock skew or differing member
    /// lists only cause an occasional extra or missing packet.
    fn is_my_turn(
        &self,
        now: Instant,
        address: SocketAddr,
        active: &HashSet<SocketAddr, RandomState>,
    ) -> bool {
        let dialled_at = self.dialled_at.get(&address).copied().unwrap_or_default();

        let second = now.as_nanos() / pace::DIAL_ONE_EVERY.as_nanos() as u64;
        let rank = active.iter().filter(|address| **address < self.me).count() as u64;
        let turn = second.wrapping_add(MemberId::of(address).0) % (active.len() as u64 + 1);
        turn == rank && pace::DIAL_ONE_EVERY <= now.since(dialled_at)
    }

    /// Announces this node to the process at an address.
    pub fn announce_to(&mut self, now: Instant, address: SocketAddr, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let mut runtime = FocaRuntime::default();
        // An announcement needs to know the address only.
        let _ = self.foca.announce(Name::at(address, 0), &mut runtime);
        self.grant(now, runtime, sends);
    }
}
