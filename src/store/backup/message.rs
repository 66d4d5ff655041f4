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

/// The header of an append to a backup. One chunk follows it, unless it is a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The segment's name.
    pub name: Name,
    /// The incarnation of the addressed backup. A restarted backup has forgotten its fences, so it must not answer for
    /// its predecessor.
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
    /// The segment's name.
    pub name: Name,
    /// The incarnation of the backup that sends this acknowledgement.
    pub incarnation: u64,
    /// The highest stamp that the backup has received. It had not fenced the log when that stamp arrived.
    pub stamp: u64,
    /// The length of the contiguous prefix that the backup has received.
    pub received: u32,
    /// How many of the received bytes are fsynced.
    pub synced: u32,
    /// The backup refuses further appends: the log is fenced, the copy is gone or damaged, or the disk is full. Only
    /// the name is valid.
    pub is_refused: bool,
}

/// What a copy says about the end of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Condition {
    /// The copy has all that this member has acknowledged for the segment, and no trailer.
    Open,
    /// Like `Open`, but a restart found no end mark, which a power cut or a truncation may have removed.
    Torn,
    /// The copy may be truncated: its process crashed with buffered writes, or it is damaged, or it is being re-replicated.
    Unproven,
    /// The copy has a trailer.
    Closed,
}

/// Describes one segment copy in a backup's inventory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CopyInfo {
    /// The segment's number.
    pub segment: SegmentNumber,
    /// Its valid bytes, without a trailer.
    pub length: u32,
    /// Whether the copy has log entries after its header.
    pub has_entries: bool,
    /// Whether the copy is open, closed or possibly truncated.
    pub condition: Condition,
    /// The log digest from the copy's header.
    pub digest: Digest,
    /// The backups in its header, if it is torn.
    pub backups: Vec<Id>,
}

/// A page of the copies of one log on one backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The copies, by ascending segment number.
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
    /// Fetches the entries of `partitions` (ascending) within the first `length` bytes of a segment, starting at
    /// `cursor`. `readers` is the number of nodes that replay the log.
    Entries { name: Name, length: u32, partitions: Vec<u16>, cursor: u32, readers: u16 },
    /// Reads whole chunks from the start of a byte range of a copy.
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
    /// The buffer is full; retry the request.
    Busy,
    /// The segments of an audit's list that the backup lacks.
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
