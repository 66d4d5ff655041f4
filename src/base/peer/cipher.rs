//! The keys and nonces of frames: AES-256-GCM under keys that HKDF derives from the lane's key.
//!
//! A process numbers all its frames with one 128-bit counter, which starts at a random value and travels in each frame. The high
//! 108 bits select the key and the low 20 are the nonce. A receiver therefore needs no handshake.
//!
//! Invariant: a key and nonce never repeat. Nothing here depends on a clock, a member ID or stored state, and the ranges of
//! two processes overlap with negligible probability. A frame's sequence number would not do: it restarts when a member is forgotten.

use super::greeting::{ClusterConfig, FoundingCount};
use crate::sync::RwLock;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_wire::cipher::{Cipher, Secret, TAG_BYTES};

/// A key encrypts 2^20 frames. For frames of up to 64 KiB that is a quarter of the 256 GiB after which rustls rekeys.
const NONCE_BITS: u32 = 20;
/// The cache of other processes' keys holds this many sets of [`WAYS`]. A miss costs about 3 µs.
const SETS: usize = 64;
const WAYS: usize = 8;

/// The source of a process's frame numbers. All clones share it.
#[derive(Clone, Debug)]
pub(super) struct FrameNumbers {
    first: u128,
    used: Arc<AtomicU64>,
}

impl FrameNumbers {
    pub(super) fn starting_at(first: u128) -> Self {
        Self { first, used: Arc::default() }
    }

    fn next(&self) -> u128 {
        self.first.wrapping_add(self.used.fetch_add(1, Ordering::Relaxed).into())
    }
}

/// Identifies a key: the founding count and the high bits of a frame number.
type KeyId = (usize, u128);
/// One set of the set-associative key cache, newest key first.
type KeySet = VecDeque<(KeyId, Box<Cipher>)>;

/// The encryption of one lane. Its locks are leaf locks.
pub(super) struct FrameCipher {
    lane: [u8; 4],
    /// By founding count: this node's member key, and one that is only accepted.
    member_keys: [([u8; 32], Option<[u8; 32]>); FoundingCount::VALUES],
    numbers: FrameNumbers,
    own: RwLock<Option<(KeyId, Cipher)>>,
    /// Only an authentic frame adds a key, so forged ones evict none.
    others: [RwLock<KeySet>; SETS],
}

impl FrameCipher {
    pub(super) fn new(lane: [u8; 4], cluster_config: &ClusterConfig) -> Self {
        Self {
            lane,
            member_keys: std::array::from_fn(|count| cluster_config.member_keys(count)),
            numbers: cluster_config.frame_numbers(),
            own: RwLock::default(),
            others: std::array::from_fn(|_| RwLock::default()),
        }
    }

    /// Encrypts in place. Returns the frame's number and tag.
    pub(super) fn encrypt(
        &self,
        founding: usize,
        header: &[u8],
        bytes: &mut [u8],
    ) -> (u128, [u8; TAG_BYTES]) {
        let number = self.numbers.next();
        let (id, nonce) = split(founding, number);
        if let Some((_, cipher)) = self.own.read().as_ref().filter(|(cached, _)| *cached == id) {
            return (number, cipher.encrypt(nonce, header, bytes));
        }
        let cipher = self.derive(&self.member_keys[founding].0, id);
        let tag = cipher.encrypt(nonce, header, bytes);
        *self.own.write() = Some((id, cipher));
        (number, tag)
    }

    /// Replaces the contents of `plaintext`, and returns whether the frame is authentic.
    pub(super) fn decrypt(
        &self,
        (founding, number): (usize, u128),
        header: &[u8],
        (tag, ciphertext): (&[u8; TAG_BYTES], &[u8]),
        plaintext: &mut Vec<u8>,
    ) -> bool {
        let (id, nonce) = split(founding, number);
        let mut decrypts = |cipher: &Cipher| {
            plaintext.clear();
            plaintext.extend_from_slice(ciphertext);
            cipher.decrypt(nonce, header, tag, plaintext)
        };
        let set = &self.others[id.1 as usize % SETS];
        if let Some((_, cipher)) = set.read().iter().find(|(cached, _)| *cached == id) {
            return decrypts(cipher);
        }
        let (own, accepted) = &self.member_keys[founding];
        let mut candidates = [own].into_iter().chain(accepted).map(|key| self.derive(key, id));
        let Some(cipher) = candidates.find(|cipher| decrypts(cipher)) else { return false };
        let mut set = set.write();
        set.truncate(WAYS - 1);
        set.push_front((id, Box::new(cipher)));
        true
    }

    #[cold]
    fn derive(&self, member_key: &[u8; 32], (_, high_bits): KeyId) -> Cipher {
        Cipher::new(
            &Secret::new("violet frame encryption 1", member_key)
                .derive(&[&self.lane, &high_bits.to_le_bytes()]),
        )
    }
}

fn split(founding: usize, number: u128) -> (KeyId, u64) {
    ((founding, number >> NONCE_BITS), number as u64 % (1 << NONCE_BITS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn cluster_config(first: u128) -> ClusterConfig {
        ClusterConfig::new([1; 32], Vec::new(), first)
    }

    fn encrypt_zeros(cipher: &FrameCipher) -> (u128, [u8; TAG_BYTES], [u8; 16]) {
        let mut bytes = [0; 16];
        let (number, tag) = cipher.encrypt(0, b"", &mut bytes);
        (number, tag, bytes)
    }

    fn decrypts(cipher: &FrameCipher, (number, tag, bytes): &(u128, [u8; TAG_BYTES], [u8; 16])) -> bool {
        cipher.decrypt((0, *number), b"", (tag, bytes), &mut Vec::new())
    }

    #[test]
    fn no_key_stream_repeats_across_rekeying_rebuilt_nodes_lanes_and_restarts() {
        let (process, restarted) = (cluster_config((1 << NONCE_BITS) - 3), cluster_config(u128::MAX - 1));
        let senders =
            [(b"peer", &process), (b"peer", &process.clone()), (b"goss", &process), (b"peer", &restarted)];
        let mut streams = BTreeSet::new();
        for (lane, cluster_config) in senders {
            let (sender, receiver) =
                (FrameCipher::new(*lane, cluster_config), FrameCipher::new(*lane, &process));
            for frame in [(); 6].map(|()| encrypt_zeros(&sender)).iter().rev() {
                assert!(streams.insert(frame.2) && decrypts(&receiver, frame));
            }
        }
    }

    #[test]
    fn the_key_cache_is_bounded_and_takes_no_forged_key() {
        let receiver = FrameCipher::new(*b"peer", &cluster_config(0));
        let cached = || receiver.others.iter().map(|set| set.read().len()).sum::<usize>();
        let frame_of = |process: usize| {
            encrypt_zeros(&FrameCipher::new(*b"peer", &cluster_config((process as u128) << NONCE_BITS)))
        };
        assert!(!decrypts(&receiver, &(5, [0; TAG_BYTES], [0; 16])) && cached() == 0);
        assert!((0..2 * SETS * WAYS).chain([0]).all(|process| decrypts(&receiver, &frame_of(process))));
        assert_eq!(cached(), SETS * WAYS);
    }
}
