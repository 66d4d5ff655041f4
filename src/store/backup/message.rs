//! What masters, backups and recovering nodes exchange. Appends and their acknowledgements are UDP frames; everything
//! else uses the bulk transport.

use super::segment::Digest;
use super::{Id, LogId, Name, SegmentNumber, Size, to_bytes};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The first byte of a [`Request`].
const REQUEST: u8 = 21;
/// The most copies that an inventory or an audit lists; the others follow in further pages.
pub const COPIES_PER_PAGE: usize = 4_096;

/// Precedes one chunk for a backup, or nothing in a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// Which segment.
    pub name: Name,
    /// The process that is meant. A restarted backup has forgotten its fences, so it must not answer for its predecessor.
    pub incarnation: u64,
    /// The chunk's offset.
    pub at: u32,
    /// Increases with each round and probe.
    pub stamp: u64,
    /// The master waits for an fsync.
    pub wants_sync: bool,
}

/// A backup's state of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// Which segment.
    pub name: Name,
    /// The sender's process.
    pub incarnation: u64,
    /// The highest stamp that it has received. The log was not fenced here afterwards.
    pub stamp: u64,
    /// The bytes that it has without a gap.
    pub received: u32,
    /// How many of the received bytes are fsynced.
    pub synced: u32,
    /// It takes no more: the log is fenced, the copy is gone or damaged, or the disk is full. Only the name is valid.
    pub is_refused: bool,
}

/// What a copy says about the end of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Condition {
    /// It has all that this member has acknowledged for the segment, and no trailer.
    Open,
    /// Like `Open`, but a restart found no end mark, which a power cut or a truncation may have removed.
    Torn,
    /// It may lack an end: its process crashed with buffered writes, or it is damaged, or it is being re-replicated.
    Unproven,
    /// It has a trailer.
    Closed,
}

/// One item of an inventory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CopyInfo {
    /// Which segment.
    pub segment: SegmentNumber,
    /// Its valid bytes, without a trailer.
    pub length: u32,
    /// It has more than a header.
    pub has_entries: bool,
    /// See [`Condition`].
    pub condition: Condition,
    /// From its header.
    pub digest: Digest,
    /// The backups in its header, if it is torn.
    pub backups: Vec<Id>,
}

/// A page of the copies of one log on one backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// In ascending order.
    pub copies: Vec<CopyInfo>,
    /// Where the next page begins.
    pub next: Option<SegmentNumber>,
    /// The partition sizes in the header of the last copy, unless that is closed.
    pub sizes: Vec<(u16, Size)>,
    /// The memory that the member has for further partitions.
    pub free_bytes: u64,
}

/// A bulk request to a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Request {
    /// Fences a dead log, and lists its copies from a segment on.
    Fence(LogId, SegmentNumber),
    /// The entries of these partitions, in ascending order, within so many bytes of a segment, from a cursor on. So many
    /// nodes replay the log.
    Entries { name: Name, length: u32, partitions: Vec<u16>, cursor: u32, readers: u16 },
    /// The chunks at the start of a range.
    Read(Name, Range<u32>),
    /// Stores the chunks that follow the request in a new copy. A master numbers its requests, so that a late one is refused.
    Write { name: Name, at: u32, serial: u64 },
    /// Deletes the copies in a range of segments, except for those listed with their lengths.
    Audit { log: LogId, range: Range<SegmentNumber>, keep: Vec<(SegmentNumber, u32)>, serial: u64 },
}

/// A backup's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// For [`Request::Fence`].
    Inventory(Inventory),
    /// A [page](super::split::page) of entries follows.
    Entries,
    /// The chunks follow.
    Chunks,
    /// The backup has buffered the chunks.
    Written,
    /// The buffer is full; repeat the request.
    Busy,
    /// The listed copies that it lacks.
    Missing(Vec<SegmentNumber>),
    /// The copy is gone or damaged, the log is fenced, or the disk is full.
    Refused,
}

impl Request {
    /// The request, to which the chunks of a write are appended.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        to_bytes(self, vec![REQUEST])
    }

    /// The request and the bytes after it; `None` for any other bulk request.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(bytes.strip_prefix(&[REQUEST])?).ok()
    }
}

impl Response {
    /// Appends the response.
    pub fn encode(&self, out: &mut Vec<u8>) {
        *out = to_bytes(self, std::mem::take(out));
    }

    /// The response and the bytes after it.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(bytes).ok()
    }
}
