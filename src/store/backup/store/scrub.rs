//! The background scrub: it verifies what is fsynced of every copy, a piece at a time and within a rate. The caller reads a
//! piece without the store's lock.
//!
//! Invariant: a verdict applies only to the copy, and an end mark only to the length, that the piece was planned for.

use super::damage::PIECE_BYTES;
use super::{Cause, Store, read_valid_until};
use crate::backup::segment::{CHUNK_HEAD_BYTES, end_mark};
use crate::backup::{Name, ReadCopy};
use std::io::ErrorKind;
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;
use violet_base::time::{Duration, Instant};

/// The pause between two passes.
const PASS_PAUSE: Duration = Duration::from_secs(5);
/// A piece counts as at least this many bytes, which limits the IOPS.
const PIECE_COST_MIN: u32 = 4 << 10;

/// The progress of the scrub.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The copy, its serial and the offset at which the running pass continues.
    cursor: Option<(Name, u64, u32)>,
    /// The pass skips copies with a later serial, because a log may grow faster than the scrub reads.
    newest_serial: u64,
    not_before: Instant,
    /// The bytes verified since the last [`Store::take_scrubbed_bytes`].
    bytes: u64,
}

/// A part of a copy to verify.
#[derive(Clone, Debug)]
pub struct Piece {
    name: Name,
    serial: u64,
    /// The byte range to verify. It starts at a chunk boundary.
    range: Range<u32>,
    /// Whether the range ends with the last fsynced chunk. `has_mark` says whether an end mark should follow it.
    is_last: bool,
    has_mark: bool,
    /// The verdict: the end of its valid chunks, and whether the end mark is wrong.
    valid: u32,
    lacks_mark: bool,
}

impl Piece {
    /// Reads and verifies the piece. Returns `false` if a read failed with `ResourceBusy`, which makes the result meaningless.
    pub fn verify(&mut self, read: ReadCopy<'_>) -> bool {
        let mut is_busy = false;
        let read = &mut |name, at, bytes: &mut [u8]| {
            read(name, at, bytes).inspect_err(|error| is_busy |= error.kind() == ErrorKind::ResourceBusy)
        };
        let (name, end, mut mark) = (self.name, self.range.end as usize, [0; CHUNK_HEAD_BYTES]);
        self.valid = read_valid_until(name, self.range.clone(), read);
        self.lacks_mark =
            self.has_mark && (read(name, end, &mut mark).is_err() || mark != end_mark(name, end));
        !is_busy
    }
}

impl Store {
    /// When [`Store::next_piece`] is due.
    #[must_use]
    pub fn scrub_deadline(&self) -> Instant {
        self.scrub.not_before
    }

    /// The next piece, if this rate allows one now. Pass it to [`Store::on_verified`].
    pub fn next_piece(&mut self, now: Instant, bytes_per_s: u64) -> Option<Piece> {
        if now < self.scrub.not_before {
            return None;
        }
        if self.scrub.cursor.is_none() {
            self.scrub.newest_serial = self.serials;
        }
        let Some(piece) = self.piece_at_cursor().filter(|_| 0 < bytes_per_s) else {
            (self.scrub.cursor, self.scrub.not_before) = (None, now + PASS_PAUSE);
            return None;
        };
        let cost = u64::from((piece.range.end - piece.range.start).max(PIECE_COST_MIN));
        self.scrub.not_before = now + Duration::from_nanos(cost * 1_000_000_000 / bytes_per_s);
        Some(piece)
    }

    fn piece_at_cursor(&self) -> Option<Piece> {
        let cursor = self.scrub.cursor;
        self.copies.range((cursor.map_or(Unbounded, |(name, ..)| Included(name)), Unbounded)).find_map(
            |(&name, copy)| {
                let start = cursor.filter(|(_, serial, _)| *serial == copy.serial).map_or(0, |(.., at)| at);
                let end = copy.synced.min(start.saturating_add(PIECE_BYTES));
                (start < end && copy.valid.is_none() && copy.serial <= self.scrub.newest_serial).then_some(
                    Piece {
                        name,
                        serial: copy.serial,
                        range: start..end,
                        is_last: end == copy.synced,
                        has_mark: end == copy.received && copy.is_marked(),
                        valid: start,
                        lacks_mark: false,
                    },
                )
            },
        )
    }

    /// Advances the scrub past a verified piece, and quarantines the copy if the piece is damaged.
    pub fn on_verified(&mut self, piece: &Piece) {
        let Piece { name, serial, ref range, is_last, valid, lacks_mark, .. } = *piece;
        let Some(copy) = self.copies.get(&name).filter(|it| it.serial == serial) else { return };
        self.scrub.bytes += u64::from(valid - range.start);
        self.scrub.cursor = Some((name, serial, if is_last { u32::MAX } else { valid }));
        // Any other piece may end within a chunk, with which the next one then begins.
        let has_bad_chunk = valid == range.start || (is_last && valid < range.end);
        if has_bad_chunk || (lacks_mark && copy.received == range.end) {
            self.quarantine(name, valid, Cause::Checksum);
        }
    }

    /// The bytes that were verified since the last call.
    pub fn take_scrubbed_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.scrub.bytes)
    }
}
