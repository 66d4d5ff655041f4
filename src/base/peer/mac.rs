//! The MAC of unencrypted frames: SipHash-2-4-128, with a universal hash in front of it for long frames.
//!
//! SipHash is the cheapest choice for short frames, but took a tenth of a node's CPU time when it covered write groups. Long
//! frames are therefore first compressed with POLYVAL (RFC 8452) under an independent key. A PRF of a universal hash is a PRF,
//! and needs no nonce (Boneh and Shoup, section 7.3).
//!
//! Invariant: SipHash never gets the same input from a short and a long frame, because the digest is shorter than any envelope.

use crate::ids::MemberId;
use polyval::Polyval;
use polyval::universal_hash::UniversalHash;
use siphasher::sip128::{Hasher128, SipHasher24};
use std::hash::Hasher;

pub(super) const TAG_BYTES: usize = 16;
/// The first label that uses POLYVAL. 0.7.0 labels its frames 1 until it has heard their receiver.
const POLYVAL_SINCE: u8 = 3;
/// Below this length POLYVAL saves nothing.
const POLYVAL_BYTES_MIN: usize = 256;

/// The keys of one lane under one cluster key.
#[derive(Clone)]
pub(super) struct Mac {
    siphash: SipHasher24,
    polyval: Polyval,
}

impl Mac {
    pub(super) fn new(key: &[u8; 32]) -> Self {
        let ([siphash, polyval], []) = key.as_chunks::<16>() else { unreachable!("32 bytes are two halves") };
        Self { siphash: SipHasher24::new_with_key(siphash), polyval: Polyval::new(&(*polyval).into()) }
    }

    /// The tag covers the version, so a frame cannot be relabelled.
    #[inline]
    pub(super) fn tag(&self, receiver: MemberId, version: u8, sealed: &[u8]) -> [u8; TAG_BYTES] {
        let mut hasher = self.siphash;
        hasher.write(&receiver.0.wrapping_add(version.into()).to_le_bytes());
        if POLYVAL_BYTES_MIN <= sealed.len() && POLYVAL_SINCE <= version {
            hasher.write(&self.digest(sealed));
            // POLYVAL ignores leading zero blocks and the padding.
            hasher.write(&(sealed.len() as u64).to_le_bytes());
        } else {
            hasher.write(sealed);
        }
        hasher.finish128().as_bytes()
    }

    #[inline(never)]
    fn digest(&self, bytes: &[u8]) -> [u8; 16] {
        let mut polyval = self.polyval.clone();
        polyval.update_padded(bytes);
        polyval.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn mac() -> Mac {
        Mac::new(&std::array::from_fn(|index| index as u8))
    }

    #[test]
    fn every_length_and_every_bit_changes_the_tag() {
        let (mac, longest) = (mac(), POLYVAL_BYTES_MIN + 200);
        let zeros = (0..=longest).map(|length| vec![0; length]);
        let flipped = (0..longest * 8).map(|bit| {
            let mut bytes = vec![0; longest];
            bytes[bit / 8] = 1 << (bit % 8);
            bytes
        });
        let mut tags = BTreeSet::new();
        assert!(zeros.chain(flipped).all(|bytes| tags.insert(mac.tag(MemberId(1), POLYVAL_SINCE, &bytes))));
    }

    #[test]
    fn the_first_labels_use_only_siphash() {
        let key = std::array::from_fn(|index| index as u8);
        let input = [&3_u64.to_le_bytes()[..], &[7; 1_000]].concat();
        let expected = SipHasher24::new_with_key(&key).hash(&input).as_bytes();
        assert_eq!(mac().tag(MemberId(1), 2, &[7; 1_000]), expected);
    }
}
