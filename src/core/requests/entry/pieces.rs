//! Joins the [pieces](violet_wire::batch::request_pieces) of clients' batches, after access control has admitted each.
//!
//! Invariant: incomplete batches are bounded per host and in total, and count toward `memory-mib`. The oldest is
//! dropped to make room.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use violet_base::time::{Duration, Instant};
use violet_store::storage::Budget;
use violet_wire::batch::request_pieces::{Piece, Whole};

/// The memory limit for all incomplete batches.
pub const PIECES_BYTES_MAX: usize = 1 << 20;
/// The memory limit for the incomplete batches of one host.
const HOST_BYTES_MAX: usize = PIECES_BYTES_MAX / 4;
/// The least memory charged for an incomplete batch, which bounds their number.
const CHARGE_MIN: usize = 2 << 10;
/// How long an incomplete batch waits for its pieces. This covers the client's first retries.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// The incomplete batches of a node. Only pieces with equal senders are joined.
#[derive(Debug)]
pub struct PartialBatches<Sender> {
    /// Oldest first.
    partials: VecDeque<Partial<Sender>>,
    bytes: usize,
    abandoned: u64,
    budget: Arc<Budget>,
}

#[derive(Debug)]
struct Partial<Sender> {
    whole: Whole,
    host: IpAddr,
    sender: Sender,
    since: Instant,
    /// A bit for each piece that has not arrived.
    missing: u64,
    value: Vec<u8>,
}

fn charge_of(whole: Whole) -> usize {
    whole.bytes().max(CHARGE_MIN)
}

impl<Sender: PartialEq> PartialBatches<Sender> {
    /// An empty buffer that takes its memory from this budget.
    #[must_use]
    pub fn new(budget: Arc<Budget>) -> Self {
        Self { partials: VecDeque::new(), bytes: 0, abandoned: 0, budget }
    }

    /// Adds a piece, and returns the value of its batch if it was the last one missing. The caller verifies the checksum.
    pub fn add(
        &mut self,
        now: Instant,
        (host, sender): (IpAddr, Sender),
        piece: &Piece<'_>,
    ) -> Option<Vec<u8>> {
        let whole = piece.whole;
        let known = self.partials.iter().rposition(|it| it.whole == whole && it.sender == sender);
        if known.is_none() {
            self.make_room(host, charge_of(whole))?;
            let missing = u64::MAX >> (u64::BITS as usize - whole.count());
            self.partials.push_back(Partial {
                whole,
                host,
                sender,
                since: now,
                missing,
                value: Vec::with_capacity(whole.bytes()),
            });
        }
        let index = known.unwrap_or(self.partials.len() - 1);
        let (Partial { missing, value, .. }, range) =
            (&mut self.partials[index], whole.range_of(piece.index));
        if range.start < value.len() {
            value[range].copy_from_slice(piece.bytes);
        } else {
            value.resize(range.start, 0);
            value.extend_from_slice(piece.bytes);
        }
        *missing &= !(1 << piece.index);
        (*missing == 0).then(|| self.remove(index))
    }

    /// Drops the batches that have waited too long. Returns how many were given up since the last call.
    pub fn expire(&mut self, now: Instant) -> u64 {
        while self.partials.front().is_some_and(|oldest| KEPT_FOR <= now.since(oldest.since)) {
            self.abandon(0);
        }
        std::mem::take(&mut self.abandoned)
    }

    fn make_room(&mut self, host: IpAddr, bytes: usize) -> Option<()> {
        let is_own = |partial: &Partial<Sender>| partial.host == host;
        while HOST_BYTES_MAX < self.bytes + bytes
            && HOST_BYTES_MAX
                < self.partials.iter().filter(|it| is_own(it)).map(|it| charge_of(it.whole)).sum::<usize>()
                    + bytes
        {
            self.abandon(self.partials.iter().position(is_own)?);
        }
        // A full node must still take reads and deletes, so one host's share may exceed the budget.
        while PIECES_BYTES_MAX < self.bytes + bytes || !self.budget.take(bytes, 0) {
            if self.bytes + bytes <= HOST_BYTES_MAX {
                self.budget.charge(bytes);
                break;
            }
            self.abandon(0);
        }
        self.bytes += bytes;
        Some(())
    }

    fn abandon(&mut self, index: usize) {
        self.abandoned += 1;
        self.remove(index);
    }

    fn remove(&mut self, index: usize) -> Vec<u8> {
        let Partial { whole, value, .. } = self.partials.remove(index).expect("the caller has found it");
        self.bytes -= charge_of(whole);
        self.budget.give(charge_of(whole));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_wire::batch::Batch;

    /// Adds some of the three pieces of a 16 KiB batch from a port of a host. Returns whether they complete it.
    fn add(pieces: &mut PartialBatches<(u8, u8)>, (host, port): (u8, u8), indexes: &[usize]) -> bool {
        let mut batch = Batch::default();
        batch.push(&(0..16_382).map(|at| (at % 251) as u8).collect::<Vec<_>>());
        let cut: Vec<_> = batch.cut(6_000).collect();
        let mut values = indexes.iter().filter_map(|index| {
            pieces.add(Instant::ZERO, ([10, 0, 0, host].into(), (host, port)), &cut[*index])
        });
        values.any(|value| cut[0].whole.matches(&value))
    }

    #[test]
    fn pieces_of_one_sender_join_in_any_order_until_they_expire() {
        let pieces = &mut PartialBatches::new(Arc::new(Budget::new(1 << 30)));
        assert!(
            !add(pieces, (1, 1), &[2, 2, 0]) && !add(pieces, (1, 2), &[1]) && add(pieces, (1, 1), &[0, 1])
        );
        assert_eq!((pieces.expire(Instant::ZERO + KEPT_FOR / 2), pieces.budget.used_bytes()), (0, 16 << 10));
        assert_eq!((pieces.expire(Instant::ZERO + KEPT_FOR), pieces.budget.used_bytes()), (1, 0));
    }

    #[test]
    fn a_host_displaces_only_its_own_batches() {
        let pieces = &mut PartialBatches::new(Arc::new(Budget::new(1 << 30)));
        add(pieces, (1, 1), &[0]);
        (0..200).for_each(|port| assert!(!add(pieces, (2, port), &[0])));
        assert!(add(pieces, (1, 1), &[1, 2]));
        assert_eq!(pieces.budget.used_bytes(), HOST_BYTES_MAX);
    }

    #[test]
    fn many_hosts_stay_within_the_total_and_a_full_node_still_joins() {
        for (budget, expected) in [(1 << 30, PIECES_BYTES_MAX), (0, HOST_BYTES_MAX)] {
            let pieces = &mut PartialBatches::new(Arc::new(Budget::new(budget)));
            (0..200).for_each(|host| assert!(!add(pieces, (host, 1), &[0])));
            assert_eq!(pieces.budget.used_bytes(), expected);
            assert!(add(pieces, (1, 2), &[0, 1, 2]));
        }
    }
}
