//! A log that its master scatters over the disks of other members, and its recovery (RAMCloud, Ongaro et al. 2011). These
//! are pure state machines, which [`crate::requests::strict`] drives. See "RAMCloud mode" in
//! docs/internals/strict.md.
//!
//! | Role | Parts |
//! |---|---|
//! | Master | [`replicator`] with [`rollover`] and [`stream`]; [`scatter`], [`closed`], [`cleaner`], [`space`] |
//! | Backup | [`store`], [`split`] |
//! | Recovery | [`proof`], [`assignment`] |
//!
//! Invariant: one fenced backup of a log's head stops its master, and has everything that the master has acknowledged.

pub mod assignment;
pub mod cleaner;
pub mod closed;
pub mod message;
mod names;
pub mod proof;
pub mod replicator;
pub mod rollover;
pub mod scatter;
pub mod segment;
pub mod space;
pub mod split;
pub mod store;
pub mod stream;

pub use names::{Backup, Id, LogId, Name, ReadCopy, SegmentNumber, Size};

use names::to_bytes;

/// The division of the memory that a node with a local log gives to its log buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buffers {
    /// Entries that the backups have not acknowledged.
    pub log_bytes: usize,
    /// Replies that wait for the backups' acknowledgements.
    pub reply_bytes: usize,
    /// Other masters' entries that are not written yet.
    pub store_bytes: usize,
    /// A head is closed at this length. A recovery buffers 3.5 times as much, which takes the rest.
    pub segment_bytes: usize,
}

impl Buffers {
    /// Divides this many bytes.
    #[must_use]
    pub fn of(bytes: usize) -> Self {
        let part = |sixteenths: usize| bytes / 16 * sixteenths;
        Self { log_bytes: part(4), reply_bytes: part(2), store_bytes: part(3), segment_bytes: part(2) }
    }
}
