//! Drops the records whose tombstones this node has missed, by comparing its keys with those of members that did not miss them.
//!
//! A *voucher* is a member whose copy of a partition received every write in some range of version times. A local record in that
//! range that the voucher lacks was deleted, or has expired. Only keys and versions are transferred.
//!
//! Invariant: a record that the voucher has stays, so two members can prune against each other.

use super::state::ReplicaStates;
use super::unreplicated::Period;
use super::{Replica, listing};
use crate::cluster::Turn;
use crate::ids::{Generation, MemberId};
use crate::peer::PartitionSet;
use crate::peer::progress::Impairment;
use crate::peer::transfer::{self, Listed};
use crate::sorted::VecMap;
use crate::storage::digest::ALL_LEAVES;
use crate::storage::{Cursor, Scan};
use crate::time::{Duration, Instant};
use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use violet_client::Key;
use violet_client::members::paging::{Page, PageRequest};
use xxhash_rust::xxh3::xxh3_64;

/// The first byte of the bulk request. The latest acceptable origin and a [`PageRequest`] follow.
const VOUCH: u8 = 40;
/// Sets the tickets apart from those of anti-entropy, which count from 1.
const TICKET_MARK: u64 = 1 << 63;
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// A member, and what it vouches for.
#[derive(Clone, Debug)]
pub struct Voucher {
    /// The member.
    pub member: MemberId,
    /// Its process. The next one may have other data.
    pub generation: Generation,
    /// The partitions that have yet to be listed.
    pub partitions: VecDeque<u16>,
    /// The version times of the records that may be dropped.
    pub times: RangeInclusive<u64>,
    /// Except for these, which it may never have received.
    pub spared: BTreeSet<u64>,
    /// The same for a whole period.
    pub unproven: Period,
    /// Its copies must have an [origin](super::completeness) no later than this.
    pub origin_max: u64,
}

/// A comparison with one voucher after the other.
#[derive(Debug, Default)]
pub struct Prune {
    /// The last one is current.
    vouchers: Vec<Voucher>,
    /// Where the listing of its first partition continues.
    listing_cursor: u64,
    /// The hashes of the keys that it has listed, by partition.
    confirmed: VecMap<u16, Vec<u64>>,
    /// The partitions that are listed in full, and where the local scan of the last one continues.
    listed: Vec<u16>,
    scan_cursor: Cursor,
    /// This many partitions are requested one at a time, to find those that the voucher has given up since.
    singly: usize,
    in_flight: Option<u64>,
    retry_at: Instant,
    /// The partitions that were compared with at least one voucher.
    pub pruned: PartitionSet,
    /// The partitions that any voucher was to list.
    pub requested: PartitionSet,
    /// The vouchers that failed before their partitions were listed.
    pub unfinished: Vec<MemberId>,
    /// The records dropped.
    pub dropped: u64,
}

impl Prune {
    /// A comparison of the local, non-empty partitions.
    #[must_use]
    pub fn new(replica: &Replica, mut vouchers: Vec<Voucher>) -> Self {
        let held: PartitionSet = replica.partitions_held().into_iter().collect();
        vouchers
            .iter_mut()
            .for_each(|voucher| voucher.partitions.retain(|partition| held.contains(*partition)));
        vouchers.retain(|voucher| !voucher.times.is_empty());
        let requested = vouchers.iter().flat_map(|voucher| voucher.partitions.iter().copied()).collect();
        Self { vouchers, requested, ..Self::default() }
    }

    /// Does a bounded amount of work, and returns whether the comparison has ended.
    pub fn advance(&mut self, replica: &Replica, turn: &mut Turn<'_>) -> bool {
        if !self.drop_unconfirmed(replica) {
            return false;
        }
        while let Some(voucher) = self.vouchers.last() {
            let member = turn.view.index_of(voucher.member).filter(|index| turn.is_usable(*index));
            let member = member.map(|index| turn.view.member(index)).filter(|member| {
                let is_blocked = member.peer.impairment.load() == Some(Impairment::ReplicationStalled);
                member.peer.generation() == voucher.generation && !(is_blocked && self.is_redundant(voucher))
            });
            let Some(member) = member.filter(|_| !voucher.partitions.is_empty()) else {
                self.unfinished.extend((!self.is_redundant(voucher)).then_some(voucher.member));
                let Self { mut vouchers, pruned, dropped, requested, unfinished, .. } = std::mem::take(self);
                vouchers.pop();
                *self = Self { vouchers, pruned, dropped, requested, unfinished, ..Self::default() };
                continue;
            };
            if self.in_flight.is_none() && self.retry_at <= turn.now {
                let count = if 0 < self.singly { 1 } else { replica.limits().ranges_per_request };
                let ranges =
                    voucher.partitions.iter().take(count).map(|partition| (*partition, ALL_LEAVES)).collect();
                let page = PageRequest { with_values: false, cursor: self.listing_cursor, ranges };
                let request = [&[VOUCH][..], &voucher.origin_max.to_le_bytes(), &page.encode()].concat();
                let ticket = TICKET_MARK | (xxh3_64(&request) ^ member.id.0 ^ turn.now.as_nanos());
                turn.outbox.ask_bulk(member.address, member.id, ticket, &request);
                self.in_flight = Some(ticket);
            }
            return false;
        }
        true
    }

    /// Whether another voucher has listed or will list each of this one's partitions.
    fn is_redundant(&self, voucher: &Voucher) -> bool {
        let mut covered = self.pruned.clone();
        let others = self.vouchers.iter().filter(|other| other.member != voucher.member);
        covered.extend(others.flat_map(|other| other.partitions.iter().copied()));
        voucher.partitions.iter().all(|partition| covered.contains(*partition))
    }

    /// Handles the response to a bulk request, or its failure, if the ticket is this comparison's.
    pub fn on_bulk(
        &mut self,
        replica: &Replica,
        states: &ReplicaStates,
        turn: &mut Turn<'_>,
        ticket: u64,
        response: Option<&[u8]>,
    ) {
        if self.in_flight.take_if(|own| *own == ticket).is_none() {
            return;
        }
        if response.and_then(|bytes| self.take_page(replica, states, bytes)).is_none() {
            self.retry_at = turn.now + RETRY_AFTER;
        }
        self.advance(replica, turn);
    }

    fn take_page(&mut self, replica: &Replica, states: &ReplicaStates, bytes: &[u8]) -> Option<()> {
        let shared_until = *self.vouchers.last()?.times.end();
        let (page, partitions) = (Page::decode(bytes)?, &mut self.vouchers.last_mut()?.partitions);
        let (finished, keys) = transfer::keys(page.body)?;
        ((0 < finished || page.cursor != 0) && finished <= partitions.len()).then_some(())?;
        if !page.is_complete {
            self.confirmed.clear();
            self.listing_cursor = 0;
            partitions.drain(..self.singly.min(1));
            self.singly = self.singly.checked_sub(1).unwrap_or(finished + 1);
            return Some(());
        }
        let requested: PartitionSet = partitions.iter().take(finished + 1).copied().collect();
        keys.iter().all(|listed| requested.contains(listed.partition)).then_some(())?;
        // The voucher may be pruning too, and would drop a value of the shared past if its key were gone here.
        let may_be_pruned = |listed: &Listed| !listed.removed && listed.version.time <= shared_until;
        for listed in
            keys.iter().filter(|listed| may_be_pruned(listed) || !replaces_local(replica, states, listed))
        {
            self.confirmed.entry(listed.partition).or_default().push(hash_of(&listed.key));
        }
        for partition in partitions.drain(..finished) {
            self.confirmed.entry(partition).or_default().sort_unstable();
            self.listed.push(partition);
        }
        (self.listing_cursor, self.singly) = (page.cursor, self.singly.saturating_sub(finished));
        Some(())
    }

    /// Scans the partitions that are listed. Returns whether none is left.
    fn drop_unconfirmed(&mut self, replica: &Replica) -> bool {
        let mut budget = replica.limits().discards_per_tick;
        while let Some((&partition, voucher)) = self.listed.last().zip(self.vouchers.last()) {
            if budget == 0 || !replica.admits_discards() {
                return false;
            }
            let (confirmed, mut gone) = (&self.confirmed[&partition], Vec::new());
            let scan = Scan { leaves: ALL_LEAVES, cursor: self.scan_cursor, with_values: false };
            let next = replica.scan_page(partition, scan, &mut |key, meta, _| {
                let is_gone = !meta.removed
                    && voucher.times.contains(&meta.version.time)
                    && !voucher.spared.contains(&meta.version.time)
                    && !voucher.unproven.contains(meta.version.time)
                    && confirmed.binary_search(&hash_of(key)).is_err();
                gone.extend(is_gone.then_some((*key, meta.version)));
                budget -= 1;
                0 < budget
            });
            for (key, version) in &gone {
                replica.prune_record(partition, key, *version);
                replica.hints.roll_back(key, *version);
            }
            self.dropped += gone.len() as u64;
            self.scan_cursor = next.unwrap_or_default();
            if next.is_none() {
                self.listed.pop();
                self.confirmed.remove(&partition);
                self.pruned.extend([partition]);
            }
        }
        true
    }
}

/// Whether the voucher's record makes the local one obsolete. That record may expire or be collected before it is copied, so the
/// local one goes now, unless reads would then miss a key that exists.
fn replaces_local(replica: &Replica, states: &ReplicaStates, listed: &Listed) -> bool {
    let is_older = |meta: crate::storage::Meta| meta.version < listed.version;
    (listed.removed || (listed.contents == 0 && !states.is_current(listed.partition)))
        && replica.meta(listed.partition, &listed.key).is_some_and(is_older)
}

fn hash_of(key: &Key) -> u64 {
    xxh3_64(key.as_bytes())
}

/// The voucher's side: lists keys, and says whether it `vouches` for their partitions with the requested origin. It needs no check
/// of its own data, because no value leaves. Returns `false` for any other request.
pub fn answer(
    replica: &Replica,
    vouches: impl Fn(u16, u64) -> bool,
    request: &[u8],
    out: &mut Vec<u8>,
) -> bool {
    let Some((origin_max, page)) = request.strip_prefix(&[VOUCH]).and_then(<[u8]>::split_first_chunk) else {
        return false;
    };
    let is_complete = |partition| vouches(partition, u64::from_le_bytes(*origin_max));
    PageRequest::decode(page).is_some_and(|page| !page.with_values)
        && listing::answer(replica, &is_complete, &mut |_, _, _| unreachable!("no value is read"), page, out)
}
