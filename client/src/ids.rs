//! Unique message IDs: a random 64-bit prefix per sequence, followed by a 64-bit counter.
//!
//! The randomness comes from the standard library's hash seed, the time and the process ID. It is not
//! cryptographically secure: IDs must be unique, but may be predictable.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, SystemTime};

use xxhash_rust::xxh3::xxh3_64;

use crate::wire::session::{NOT_PROTOBUF, SessionId};
use crate::wire::{MESSAGE_ID_BYTES, MessageId};

/// The first byte of every protobuf request. [`MessageIds`] never starts an ID with it, because a raw request with such
/// an ID could be mistaken for an envelope.
const ENVELOPE_START: u8 = 0x0a;

/// In strict mode, an ID with a lower sequence number retires no other.
const TRACKED_SEQUENCE_MIN: u32 = 16;

/// A client renews its sessions after so long without a call.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// A sequence of message ids.
#[derive(Clone, Debug)]
pub struct MessageIds {
    start: u64,
    count: u64,
}

impl MessageIds {
    /// Starts a new sequence. Two sequences share a prefix with a probability of about 2^-64.
    #[must_use]
    pub fn new() -> Self {
        let mut start = random_number().to_be_bytes();
        if start[0] == ENVELOPE_START {
            start[0] = !ENVELOPE_START;
        }
        Self { start: u64::from_be_bytes(start), count: random_number() }
    }

    /// Returns the next unique ID.
    pub fn draw(&mut self) -> MessageId {
        self.count = self.count.wrapping_add(1);
        let mut bytes = [0; MESSAGE_ID_BYTES];
        bytes[..8].copy_from_slice(&self.start.to_be_bytes());
        bytes[8..].copy_from_slice(&self.count.to_be_bytes());
        MessageId(bytes)
    }
}

impl Default for MessageIds {
    fn default() -> Self {
        Self::new()
    }
}

/// A sequence of [session IDs](crate::wire::session). It is not `Clone`, because one copy would acknowledge
/// the other's requests.
#[derive(Debug)]
pub(crate) struct Session {
    random: u64,
    /// The next sequence number.
    pub(crate) sequence: u32,
}

impl Session {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: xxh3_64(&seed.to_le_bytes()), sequence: 0 }
    }

    /// Continues with the same sequence numbers in a new session.
    pub(crate) fn renew(&mut self, seed: u64) {
        self.random = Self::new(seed).random;
    }

    /// Returns the next ID. The `lag` requests before it may still be retried.
    pub(crate) fn draw(&mut self, lag: u16) -> MessageId {
        let lag = self.sequence.min(lag.into()) as u16;
        let id = SessionId { session: self.random | NOT_PROTOBUF, sequence: self.sequence, lag };
        match self.sequence.checked_add(1) {
            Some(next) => self.sequence = next,
            None => *self = Self::new(self.random),
        }
        id.encode()
    }

    /// Makes sure that the next ID retires a write that may still arrive, in strict mode too. Returns how many numbers it skips.
    pub(crate) fn skip_untracked(&mut self) -> u32 {
        let skipped = TRACKED_SEQUENCE_MIN.saturating_sub(self.sequence);
        self.sequence += skipped;
        skipped
    }
}

/// Notices that a client was idle. Its process may have been restored from a snapshot, whose other copies have its IDs and nonces.
///
/// It reads the system time, because the monotonic clock of a restored VM continues where it stopped.
#[derive(Debug)]
pub(crate) struct IdleTimer(pub(crate) SystemTime);

impl IdleTimer {
    pub(crate) fn start() -> Self {
        Self(SystemTime::now())
    }

    /// Records a call. After [`IDLE_MAX`] without one, returns the seed for new sessions.
    pub(crate) fn on_call(&mut self) -> Option<u64> {
        let last = std::mem::replace(&mut self.0, SystemTime::now());
        let idle = self.0.duration_since(last).unwrap_or_else(|back| back.duration());
        (IDLE_MAX <= idle).then(|| u64::from_le_bytes(crate::random::bytes()))
    }
}

/// A number that is different each time and in each process.
pub(crate) fn random_number() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    RandomState::new().hash_one((since_epoch, std::process::id()))
}

/// Derives the ID for a restart after overload, without needing randomness.
///
/// It applies a Feistel network with the SplitMix64 finalizer as its round function. The mapping is a
/// bijection, so distinct IDs have distinct successors. It also mixes well, so a successor is unlikely to
/// collide with a sequentially generated ID.
#[must_use]
pub fn successor(id: MessageId) -> MessageId {
    const ROUNDS: u64 = 4;
    let id = u128::from_be_bytes(id.0);
    let (mut left, mut right) = ((id >> 64) as u64, id as u64);
    for round in 1..=ROUNDS {
        (left, right) = (right, left ^ scramble(right.wrapping_add(round)));
    }
    let mut bytes = [0; MESSAGE_ID_BYTES];
    bytes[..8].copy_from_slice(&left.to_be_bytes());
    bytes[8..].copy_from_slice(&right.to_be_bytes());
    MessageId(bytes)
}

/// One step of SplitMix64, a bijective 64-bit mixing function.
pub(crate) fn scramble(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ids_of_many_sequences_are_all_different() {
        let mut sequences: Vec<MessageIds> = (0..1000).map(|_| MessageIds::new()).collect();
        let mut seen = BTreeSet::new();
        for ids in &mut sequences {
            for _ in 0..10 {
                let id = ids.draw();
                assert_ne!(id.0[0], ENVELOPE_START);
                assert!(seen.insert(id), "{id:?} came twice");
            }
        }
    }

    #[test]
    fn the_count_may_wrap() {
        let mut ids = MessageIds { start: 1, count: u64::MAX - 1 };
        assert_ne!(ids.draw(), ids.draw());
    }
}
