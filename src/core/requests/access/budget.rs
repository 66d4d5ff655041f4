//! The anti-amplification limit (RFC 9000, 8.1): one reply of at most three times the size of an unverified request.
//!
//! A reply may be sent long after its request, on behalf of another member. The front end therefore records an allowance per
//! request and checks each outgoing reply against it. Verified sockets have their own table, which forged traffic cannot evict.
//!
//! Invariant: a lost table entry can only suppress a reply.

use crate::outbox::AMPLIFICATION_MAX;
use std::net::SocketAddr;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_wire::protobuf::Envelope;
use violet_wire::{Format, MessageId};

/// The lifetime of a table entry, which is longer than a request can be in progress.
const VALID_FOR: Duration = Duration::from_secs(10);
const SETS: usize = 2_048;
const WAYS: usize = 8;

/// Whether a reply may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allowance {
    Sufficient,
    /// Only a refusal fits.
    TooSmall(Format, MessageId),
    /// The request was already answered, or forgotten.
    Missing,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    hash: u64,
    until: Instant,
    bytes: usize,
}

/// A set-associative table. Its sets are leaf locks.
#[derive(Debug)]
struct Table(Vec<Mutex<[Entry; WAYS]>>);

impl Table {
    fn new() -> Self {
        Self((0..SETS).map(|_| Mutex::default()).collect())
    }

    /// Replaces the entry with this hash, or else the oldest.
    fn insert(&self, now: Instant, hash: u64, bytes: usize) {
        let mut set = self.0[hash as usize % SETS].lock();
        if let Some(entry) = set.iter_mut().min_by_key(|entry| (entry.hash != hash, entry.until)) {
            *entry = Entry { hash, until: now + VALID_FOR, bytes };
        }
    }

    fn find<T>(&self, now: Instant, hash: u64, then: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let mut set = self.0[hash as usize % SETS].lock();
        set.iter_mut().find(|entry| entry.hash == hash && now < entry.until).map(then)
    }
}

#[derive(Debug)]
pub(super) struct ReplyBudget {
    hasher: ahash::RandomState,
    verified: Table,
    allowances: Table,
}

impl ReplyBudget {
    pub(super) fn new(seed: u64) -> Self {
        let hasher = ahash::RandomState::with_seeds(seed, 20, 21, 22);
        Self { hasher, verified: Table::new(), allowances: Table::new() }
    }

    pub(super) fn note_verified(&self, now: Instant, client: SocketAddr) {
        self.verified.insert(now, self.hash(client, None), 0);
    }

    pub(super) fn note_unverified(
        &self,
        now: Instant,
        client: SocketAddr,
        id: MessageId,
        request_bytes: usize,
    ) {
        self.allowances.insert(now, self.hash(client, Some(id)), AMPLIFICATION_MAX * request_bytes);
    }

    /// Uses up the allowance for a reply, unless the client is verified.
    pub(super) fn spend(&self, now: Instant, client: SocketAddr, reply: &[u8]) -> Allowance {
        if self.verified.find(now, self.hash(client, None), |_| ()).is_some() {
            return Allowance::Sufficient;
        }
        let (format, id) = match (Envelope::parse(reply), reply.first_chunk()) {
            (Some(envelope), _) => (Format::Protobuf, envelope.id),
            (None, Some(id)) => (Format::Raw, MessageId(*id)),
            (None, None) => return Allowance::Missing,
        };
        match self.allowances.find(now, self.hash(client, Some(id)), std::mem::take) {
            Some(entry) if reply.len() <= entry.bytes => Allowance::Sufficient,
            Some(_) => Allowance::TooSmall(format, id),
            None => Allowance::Missing,
        }
    }

    /// The table key for a client socket or one of its requests. The IPv6 flow label and scope are left out, because
    /// peer frames do not carry them.
    fn hash(&self, client: SocketAddr, id: Option<MessageId>) -> u64 {
        self.hasher.hash_one((client.ip().to_canonical(), client.port(), id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::ZERO;
    const ID: MessageId = MessageId([0xff; 16]);

    fn client(port: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port as u16))
    }

    #[test]
    fn an_unverified_request_pays_for_one_reply() {
        let budget = ReplyBudget::new(1);
        for (bytes, verdict) in [(51, Allowance::Sufficient), (52, Allowance::TooSmall(Format::Raw, ID))] {
            budget.note_unverified(NOW, client(1), ID, 17);
            assert_eq!(budget.spend(NOW, client(2), &[0xff; 17]), Allowance::Missing);
            assert_eq!(budget.spend(NOW, client(1), &vec![0xff; bytes]), verdict);
            assert_eq!(budget.spend(NOW, client(1), &[0xff; 17]), Allowance::Missing);
        }
    }

    #[test]
    fn a_flood_evicts_allowances_but_no_verified_client() {
        let budget = ReplyBudget::new(1);
        budget.note_verified(NOW, client(0));
        (1..4 * SETS * WAYS).for_each(|port| {
            budget.note_unverified(Instant::from_nanos(port as u64), client(port), ID, 17);
        });
        assert_eq!(budget.spend(NOW, client(1), &[0xff; 17]), Allowance::Missing);
        assert_eq!(budget.spend(NOW, client(0), &[0xff; 9_000]), Allowance::Sufficient);
        assert_eq!(budget.spend(NOW + VALID_FOR, client(0), &[0xff; 9_000]), Allowance::Missing);
    }
}
