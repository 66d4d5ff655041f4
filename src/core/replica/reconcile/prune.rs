//! Drops the values whose tombstones this node has missed.
//!
//! Invariant: a value is dropped only against a completed [`Listing`] that lacks it, from a copy whose
//! [receipts](crate::replica::receipts) cover it. A value that the voucher has stays, so two members can prune against each other.
//! The voucher is asked about each [uncovered](super::uncovered) value.
//!
//! Older releases keep no receipts. Where one was involved and no receipt applies, the voucher's own last contact decides.

use super::listing::{Format, Lister, Listing};
use super::uncovered::Uncovered;
use super::{DEPARTURE_MARGIN, Local, able_to_list};
use crate::cluster::Turn;
use crate::cluster::link::retry::Topic;
use crate::events::Level;
use crate::ids::{Generation, MemberId};
use crate::metrics::Metric;
use crate::outbox::Outbox;
use crate::peer::progress::Impairment;
use crate::peer::transfer::Listed;
use crate::peer::{NOTICES_SINCE, PRUNING_SINCE, PartitionSet, RECEIPTS_SINCE, RETAINED_TOMBSTONES_SINCE};
use crate::replica::unreplicated::Period;
use crate::storage::digest::ALL_LEAVES;
use crate::storage::{Cursor, Meta, Scan};
use crate::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// Sets the tickets apart from those of anti-entropy, which count from 1.
const TICKET_MARK: u64 = 1 << 63;

/// What a voucher without a receipt is assumed to have had.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Assumed {
    /// The version times, which end [`DEPARTURE_MARGIN`] before its last contact with this node.
    pub(super) times: Period,
    /// The version times excluded from `times`, because the log marks their writes as unreplicated.
    pub(super) except: Period,
    /// When this node was last in sync with the voucher. The voucher's copies must go back that far.
    pub(super) synced_until: Instant,
    /// The voucher has been in sync since it started.
    pub(super) is_live: bool,
}

/// A member to prune against.
#[derive(Debug)]
pub(super) struct Voucher {
    member: MemberId,
    /// The generation of the voucher's process. After a restart it may have other data.
    generation: Generation,
    assumed: Assumed,
    lister: Lister,
    /// The partitions to list again under [`Assumed`], because the voucher has no receipt for them.
    unreceipted: Vec<u16>,
    /// The voucher's release answers lookups of `uncovered` values. These lookups precede the next listing request.
    retains_tombstones: bool,
    uncovered: Uncovered,
}

/// One pruning run, which compares the local records with each voucher's listing in turn.
#[derive(Debug, Default)]
pub(super) struct Prune {
    /// The remaining vouchers. The last one is being listed.
    vouchers: Vec<Voucher>,
    failed: Vec<Voucher>,
    /// The current voucher's completed listings, and where the local scan for the last one continues.
    listings: Vec<Listing>,
    scan_cursor: Cursor,
    in_flight: Option<u64>,
    is_retrying: bool,
    /// The partitions that were compared with at least one voucher.
    pruned: PartitionSet,
    /// The run does not end before this local time.
    pub(super) lasts_until: Instant,
    /// The records dropped.
    pub(super) dropped: u64,
}

impl Prune {
    /// Adds a voucher for those of its partitions that have records here.
    pub(super) fn add(
        &mut self,
        local: &Local,
        turn: &Turn<'_>,
        member: MemberId,
        vouched: &PartitionSet,
        assumed: Assumed,
    ) {
        let Some(peer) = turn.view.index_of(member).map(|index| &turn.view.member(index).peer) else {
            return;
        };
        let format =
            match [RECEIPTS_SINCE, PRUNING_SINCE, NOTICES_SINCE].map(|it| local.link.speaks(peer, it)) {
                [true, ..] => Format::Receipts,
                _ if assumed.times.is_empty() => return,
                [_, true, _] => Format::Origin(assumed.synced_until.as_nanos()),
                [.., true] => Format::Paged { must_be_in_sync: assumed.is_live },
                _ => Format::Leaves,
            };
        let lister = Lister::new(
            format,
            local.replica.partitions_held().into_iter().filter(|it| vouched.contains(*it)),
        );
        if lister.partitions().next().is_some() {
            self.vouchers.push(Voucher {
                member,
                generation: peer.generation(),
                assumed,
                lister,
                unreceipted: Vec::new(),
                retains_tombstones: local.link.speaks(peer, RETAINED_TOMBSTONES_SINCE)
                    && !inject!(local.replica, tombstones_are_not_retained),
                uncovered: Uncovered::default(),
            });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.vouchers.is_empty()
    }

    /// The failed vouchers that left a partition unlisted which no other voucher has covered. Call it after the run.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = MemberId> {
        self.failed.iter().filter(|voucher| !self.is_redundant(voucher)).map(|voucher| voucher.member)
    }

    /// Logs the result for a running node.
    pub(super) fn log_missed_tombstones(&self, turn: &mut Turn<'_>) {
        if let records @ 1.. = self.dropped {
            let text = format!(
                "data: other members collected tombstones while this node was out of contact; dropped {records} outdated records"
            );
            turn.outbox.say(Level::Warn, "data", text);
        }
    }

    /// Does a bounded amount of work, and returns whether the comparison has ended.
    pub(super) fn advance(&mut self, local: &Local, turn: &mut Turn<'_>) -> bool {
        if !self.drop_unlisted(local, turn.outbox) {
            return false;
        }
        while let Some(mut voucher) = self.vouchers.pop() {
            if voucher.lister.partitions().next().is_none() {
                let format = Format::Origin(voucher.assumed.synced_until.as_nanos());
                voucher.lister = Lister::new(format, voucher.unreceipted.drain(..));
            }
            if voucher.lister.partitions().next().is_none() && voucher.uncovered.is_empty() {
                continue;
            }
            let Some((index, member)) = able_to_list(turn, voucher.member).filter(|(_, member)| {
                let is_blocked = member.peer.impairment.load() == Some(Impairment::ReplicationStalled);
                member.peer.generation() == voucher.generation && !(is_blocked && self.is_redundant(&voucher))
            }) else {
                voucher.unreceipted.extend(self.listings.drain(..).map(|listing| listing.partition));
                self.scan_cursor = Cursor::default();
                self.failed.push(voucher);
                (self.in_flight, self.is_retrying) = (None, false);
                continue;
            };
            if self.in_flight.is_none()
                && (voucher.uncovered.is_empty() || local.replica.journal.admits_discards())
                && (!self.is_retrying || local.link.may_ask(turn, index, Topic::Transfer))
            {
                let request = if voucher.uncovered.is_empty() {
                    voucher.lister.request(local.replica.journal.limits().ranges_per_request)
                } else {
                    voucher.uncovered.request()
                };
                let ticket = TICKET_MARK | (xxh3_64(&request) ^ member.id.0 ^ turn.now.as_nanos());
                turn.outbox.ask_bulk(member.address, member.id, ticket, &request);
                self.in_flight = Some(ticket);
            }
            self.vouchers.push(voucher);
            return false;
        }
        self.lasts_until <= turn.now
    }

    /// Whether no lookup waits for this voucher, and the others have listed or will list each of its partitions.
    fn is_redundant(&self, voucher: &Voucher) -> bool {
        let mut covered = self.pruned.clone();
        covered.extend(self.vouchers.iter().flat_map(|other| other.lister.partitions()));
        let mut unlisted = voucher.lister.partitions().chain(voucher.unreceipted.iter().copied());
        voucher.uncovered.is_empty() && unlisted.all(|it| covered.contains(it))
    }

    /// Handles the response to a bulk request, or its failure, if the ticket is this comparison's.
    pub(super) fn on_bulk(
        &mut self,
        local: &Local,
        turn: &mut Turn<'_>,
        ticket: u64,
        response: Option<&[u8]>,
    ) {
        let is_own = self.in_flight.take_if(|own| *own == ticket).is_some();
        let Some(Voucher { lister, assumed, uncovered, .. }) = self.vouchers.last_mut().filter(|_| is_own)
        else {
            return;
        };
        if !uncovered.is_empty() {
            let dropped = response.and_then(|bytes| uncovered.on_response(local, bytes));
            turn.outbox.count_many(Metric::ValuesPruned, dropped.unwrap_or(0));
            self.dropped += dropped.unwrap_or(0);
            self.is_retrying = dropped.is_none();
            self.advance(local, turn);
            return;
        }
        // A voucher that prunes without receipts would drop a value of the shared past if its key were gone here.
        let may_be_pruned =
            |listed: &Listed| !listed.removed && listed.version.time <= assumed.synced_until.as_nanos();
        let listings = response.and_then(|bytes| {
            lister.on_response(bytes, |listed| may_be_pruned(listed) || !replaces_local(local, listed))
        });
        self.is_retrying = listings.is_none();
        self.listings = listings.unwrap_or_default();
        self.advance(local, turn);
    }

    /// Scans the listed partitions, and prunes the unlisted values or queues them for a lookup. Returns whether the
    /// next request is due.
    fn drop_unlisted(&mut self, local: &Local, outbox: &mut Outbox) -> bool {
        let (replica, mut budget) = (&local.replica, local.replica.journal.limits().discards_per_tick);
        while let Some((listing, voucher)) = self.listings.last().zip(self.vouchers.last_mut())
            && !voucher.uncovered.fills_request()
        {
            if budget == 0 || !replica.journal.admits_discards() {
                return false;
            }
            let (partition, mut unlisted) = (listing.partition, Vec::new());
            let scan = Scan { leaves: ALL_LEAVES, cursor: self.scan_cursor, with_values: false, since: 0 };
            let next = replica.scan_page(partition, scan, &mut |key, meta, _| {
                unlisted.extend((!meta.removed && !listing.has(key)).then_some((*key, meta.version)));
                budget -= 1;
                0 < budget
            });
            // Read after the scan, so that it accounts for a late value that the scan has found.
            let had = times_held(local, listing, &voucher.assumed);
            for (key, version) in unlisted {
                if had.is_some_and(|(times, except)| {
                    times.contains(version.time) && !except.contains(version.time)
                }) {
                    replica.prune_record(partition, &key, version);
                    replica.hints.roll_back(&key, version);
                    self.dropped += 1;
                    outbox.count(Metric::ValuesPruned);
                    outbox.count_many(Metric::ValuesPrunedByContact, listing.report.is_none().into());
                } else if voucher.retains_tombstones && listing.report.is_some() {
                    voucher.uncovered.push(partition, key, version);
                }
            }
            self.scan_cursor = next.unwrap_or_default();
            if next.is_none() {
                if had.is_some() {
                    self.pruned.extend([partition]);
                } else if voucher.assumed.applies(local, listing) {
                    voucher.unreceipted.push(partition);
                }
                self.listings.pop();
            }
        }
        true
    }
}

impl Assumed {
    /// Whether a receipt may be missing although the copy has had this node's values.
    fn applies(&self, local: &Local, listing: &Listing) -> bool {
        let theirs = listing.report.as_ref().map_or(0, |it| it.untracked_until().time());
        let is_untracked = local.was_untracked_at(self.synced_until)
            || (self.synced_until - DEPARTURE_MARGIN).as_nanos() < theirs;
        is_untracked && !self.times.is_empty()
    }
}

/// Which local values the voucher's copy once had: the period of their version times, and a period to exclude from it.
/// `None` if the voucher's receipt report has no applicable receipt.
fn times_held(local: &Local, listing: &Listing, assumed: &Assumed) -> Option<(Period, Period)> {
    let (replica, none) = (&local.replica, Period::default());
    let before = |time: u64| Period { from: 0, until: time.saturating_sub(1) };
    Some(match &listing.report {
        Some(report) => (before(replica.receipts.covered_by(listing.partition, report)?.time()), none),
        None => {
            let end = replica.receipts.unchanged_since(listing.partition, assumed.times.until + 1);
            (Period { from: assumed.times.from, ..before(end) }, assumed.except)
        }
    })
}

/// Whether the voucher's record makes the local one obsolete. That record may expire or be collected before it is copied, so the
/// local one goes now, unless reads would then miss a key that exists.
fn replaces_local(local: &Local, listed: &Listed) -> bool {
    let is_older = |meta: Meta| meta.version < listed.version;
    (listed.removed || (listed.contents == 0 && !local.states.is_current(listed.partition)))
        && local.replica.meta(listed.partition, &listed.key).is_some_and(is_older)
}
