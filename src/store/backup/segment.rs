//! The format of a segment: a header chunk, chunks of log entries, and a trailer chunk once it is closed. See "Backup
//! segments" in docs/reference/formats.md.
//!
//! Invariant: a chunk's checksum covers its log, segment and offset, so it is valid in one place only.
//!
//! ```text
//! chunk   payload_bytes(3) kind(1) checksum(8) payload
//! ```
//!
//! The checksum is XXH3-64, and also covers the chunk's length and kind. Late 0.1.0 reads an end mark as a torn
//! chunk. In this mode the strict entry of the node's own log ends with the byte 1.

use super::{Backup, Name, SegmentNumber, Size, to_bytes};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The first byte of a header.
pub const FORMAT: u8 = 1;
/// The payload's length in three bytes, the kind in one, and the checksum in eight.
pub const CHUNK_HEAD_BYTES: usize = 12;
/// The most bytes of entries in a chunk, which travels in one frame.
pub const CHUNK_BYTES_MAX: usize = 32 << 10;
/// The most partitions whose size a header lists, so that it fits a frame too.
pub const SIZES_MAX: usize = 4_096;

/// What a chunk contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The [`Header`] of a copy that was written while the segment was the head.
    Header = 1,
    /// The [`Header`] of a copy that was made later, rather than written while the segment was the head.
    CopiedHeader,
    /// Whole log entries.
    Entries,
    /// An empty chunk that closes the segment: a later segment exists.
    Trailer,
    /// An empty chunk that marks the end of a head's file. A backup puts it after each write and overwrites it with the
    /// next, so a truncated file lacks it. It is no part of the segment, and [`chunks`] stops at it.
    EndMark,
}

/// The log digest, as of the moment when a segment was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest {
    /// No earlier segment is needed.
    pub first: SegmentNumber,
    /// No earlier segment has a request that may still be retried.
    pub recent: SegmentNumber,
    /// The segment before this one, and its committed length.
    pub previous: Option<(SegmentNumber, u32)>,
}

/// The first chunk of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Identifies the log's other segments.
    pub digest: Digest,
    /// The processes that get the segment while it is the head.
    pub backups: Vec<Backup>,
    /// The master's partitions, by which a recovery is divided.
    pub sizes: Vec<(u16, Size)>,
}

/// A chunk with a valid checksum.
#[derive(Clone, Copy, Debug)]
pub struct Chunk<'a> {
    /// What it contains.
    pub kind: Kind,
    /// The content.
    pub payload: &'a [u8],
    /// The offset in the segment after it.
    pub end: usize,
}

impl Header {
    /// The payload of its chunk.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        to_bytes(self, vec![FORMAT])
    }

    /// Decodes a header chunk's payload; `None` if it is malformed or has another format version.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        postcard::from_bytes(payload.strip_prefix(&[FORMAT])?).ok()
    }
}

/// The bytes that precede a payload at this offset.
#[must_use]
pub fn chunk_head(name: Name, at: usize, kind: Kind, payload: &[u8]) -> [u8; CHUNK_HEAD_BYTES] {
    let word = payload.len() as u32 | (kind as u32) << 24;
    let place = [name.log.master, name.log.since, u64::from(name.segment) << 32 | at as u64, word.into()];
    let checksum = xxh3_64_with_seed(payload, xxh3_64(place.map(u64::to_le_bytes).as_flattened()));
    let mut head = [0; CHUNK_HEAD_BYTES];
    head[..4].copy_from_slice(&word.to_le_bytes());
    head[4..].copy_from_slice(&checksum.to_le_bytes());
    head
}

/// The [end mark](Kind::EndMark) of a copy with this many bytes.
#[must_use]
pub fn end_mark(name: Name, at: usize) -> [u8; CHUNK_HEAD_BYTES] {
    chunk_head(name, at, Kind::EndMark, &[])
}

/// The length of the chunk that begins with these bytes, if it is valid.
#[must_use]
pub fn chunk_bytes(head: &[u8; CHUNK_HEAD_BYTES]) -> usize {
    CHUNK_HEAD_BYTES + u32::from_le_bytes([head[0], head[1], head[2], 0]) as usize
}

/// The chunks in bytes that begin at this offset, up to the first that is incomplete or damaged.
pub fn chunks(name: Name, mut at: usize, mut bytes: &[u8]) -> impl Iterator<Item = Chunk<'_>> {
    std::iter::from_fn(move || {
        let head = bytes.first_chunk()?;
        let kind = [Kind::Header, Kind::CopiedHeader, Kind::Entries, Kind::Trailer]
            .into_iter()
            .find(|it| *it as u8 == head[3])?;
        let payload = bytes.get(CHUNK_HEAD_BYTES..chunk_bytes(head))?;
        (*head == chunk_head(name, at, kind, payload)).then(|| {
            (at, bytes) = (at + chunk_bytes(head), &bytes[chunk_bytes(head)..]);
            Chunk { kind, payload, end: at }
        })
    })
}

/// Changes the kind of the header chunk at the start of `bytes` to [`Kind::CopiedHeader`], if that chunk is valid.
pub fn mark_as_copied(name: Name, bytes: &mut [u8]) {
    let head =
        chunks(name, 0, bytes).next().map(|header| chunk_head(name, 0, Kind::CopiedHeader, header.payload));
    head.into_iter().for_each(|head| bytes[..CHUNK_HEAD_BYTES].copy_from_slice(&head));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::LogId;

    const NAME: Name = Name { log: LogId { master: 1, since: 2 }, segment: 3 };

    fn sample() -> (Header, Vec<u8>) {
        let header = Header {
            digest: Digest { first: 1, recent: 2, previous: Some((2, 300)) },
            backups: vec![Backup { id: 4, incarnation: 5, directory: 6, starts: 7 }],
            sizes: vec![(8, Size { bytes: 9, records: 10 })],
        };
        let mut bytes = Vec::new();
        for (kind, payload) in
            [(Kind::Header, &header.encode()[..]), (Kind::Entries, b"entries"), (Kind::Trailer, b"")]
        {
            bytes.extend(chunk_head(NAME, bytes.len(), kind, payload));
            bytes.extend(payload);
        }
        (header, bytes)
    }

    #[test]
    fn the_most_partition_sizes_fit_a_frame() {
        let size = Size { bytes: u32::MAX.into(), records: 1 << 27 };
        let header = Header { sizes: vec![(u16::MAX, size); SIZES_MAX], ..sample().0 };
        assert!(header.encode().len() + 1_000 < violet_wire::DATAGRAM_BYTES_MAX);
    }

    #[test]
    fn format_1_does_not_change() {
        let (header, bytes) = sample();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        expect_test::expect!["100000014bee32623918c9f00101020102ac0201040506070108090a070000037466821ecec28e23656e74726965730000000400b27f65b2ad0ddf"].assert_eq(&hex);
        assert_eq!(
            chunks(NAME, 0, &bytes).next().and_then(|chunk| Header::decode(chunk.payload)),
            Some(header)
        );
    }

    #[test]
    fn reading_stops_at_any_flipped_bit_and_at_a_misplaced_chunk() {
        let bytes = sample().1;
        assert_eq!(chunks(NAME, 0, &bytes).last().map(|chunk| chunk.end), Some(bytes.len()));
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(chunks(NAME, 0, &damaged).all(|chunk| chunk.end <= bit / 8), "{bit}");
        }
        assert_eq!(
            chunks(NAME, 8, &bytes).count() + chunks(Name { segment: 4, ..NAME }, 0, &bytes).count(),
            0
        );
    }
}
