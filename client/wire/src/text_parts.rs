//! Text replies in several datagrams, which avoids IP fragments. A request asks for that with a
//! [`split_reply_id`](super::batch::split_reply_id).
//!
//! ```text
//! value of each part   ff index(1) count(1) crc32(4, little endian) bytes(rest)
//! ```
//!
//! A text that fits one datagram is sent as usual; UTF-8 never contains `ff`. The checksum is that of the whole text. It
//! separates the replies to different attempts, because statistics change in between.

use std::collections::BTreeMap;

const MARKER: u8 = 0xff;
const HEADER_BYTES: usize = 7;
/// Texts that are reassembled at once. Each attempt starts one.
const TEXTS_MAX: usize = 8;

/// Splits a text into values of at most `value_bytes` each.
///
/// # Panics
/// If that needs more than 255 parts.
pub fn split(text: &[u8], value_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
    let chunks = text.chunks(value_bytes - HEADER_BYTES);
    let count = u8::try_from(chunks.len()).expect("a value has fewer than 255 parts of the smallest size");
    let checksum = crc32fast::hash(text).to_le_bytes();
    chunks
        .zip(0..=u8::MAX)
        .map(move |(chunk, index)| [&[MARKER, index, count], &checksum[..], chunk].concat())
}

/// Whether a value is a part of a text.
#[must_use]
pub fn is_part(value: &[u8]) -> bool {
    value.first() == Some(&MARKER)
}

/// Reassembles the reply to one request.
#[derive(Clone, Debug, Default)]
pub struct Reassembly {
    /// The checksum and the parts of each incomplete text, oldest first.
    texts: Vec<(u32, BTreeMap<u8, Vec<u8>>)>,
}

impl Reassembly {
    /// Adds a part. Returns the text once it is complete and intact.
    pub fn add(&mut self, value: &[u8]) -> Option<Vec<u8>> {
        let (&[MARKER, index, count, a, b, c, d], bytes) = value.split_first_chunk()? else { return None };
        let checksum = u32::from_le_bytes([a, b, c, d]);
        if self.texts.iter().all(|(known, _)| *known != checksum) {
            self.texts.drain(..self.texts.len().saturating_sub(TEXTS_MAX - 1));
            self.texts.push((checksum, BTreeMap::new()));
        }
        let (_, parts) = self.texts.iter_mut().find(|(known, _)| *known == checksum)?;
        parts.insert(index, bytes.to_vec());
        let text = (parts.len() == usize::from(count)).then(|| parts.values().flatten().copied().collect());
        text.filter(|text: &Vec<u8>| crc32fast::hash(text) == checksum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts_of(byte: u8) -> Vec<Vec<u8>> {
        split(&[byte; 25], HEADER_BYTES + 10).collect()
    }

    #[test]
    fn reordered_and_duplicated_parts_of_two_attempts_do_not_mix() {
        let (mut reassembly, first, second) = (Reassembly::default(), parts_of(b'a'), parts_of(b'b'));
        for part in [&first[2], &second[0], &first[2], &second[1], &first[0]] {
            assert_eq!(reassembly.add(part), None);
        }
        assert_eq!(reassembly.add(&first[1]), Some(vec![b'a'; 25]));
    }

    #[test]
    fn a_corrupt_part_is_detected_and_excess_texts_replace_the_oldest() {
        let (mut reassembly, mut parts) = (Reassembly::default(), parts_of(0));
        parts[1][HEADER_BYTES] ^= 1;
        assert!(parts.iter().all(|part| reassembly.add(part).is_none()));
        (1..=TEXTS_MAX as u8).for_each(|byte| assert_eq!(reassembly.add(&parts_of(byte)[0]), None));
        assert_eq!((reassembly.add(&parts_of(0)[1]), reassembly.texts.len()), (None, TEXTS_MAX));
    }
}
