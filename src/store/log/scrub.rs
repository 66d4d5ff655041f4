//! The background scrub: verifies the fsynced part of the log as a replay would, and quarantines the slots that fail.
//!
//! A slot that is reused during a read looks damaged, so a failure counts only if the log still has the segment.

use super::format::{BatchHead, PAGE_BYTES, Page, SegmentHeader};
use super::{Geometry, Log, ReadSlot, is_damage};
use std::io;
use violet_base::time::Duration;

/// The pause between two passes, which keeps a short log from being read all the time.
pub const SCRUB_PAUSE: Duration = Duration::from_secs(5);

/// The position of the scrub.
#[derive(Debug, Default)]
pub struct Scrubber {
    /// The newest segment when the pass began, so that it ends however fast the log grows.
    last_segment: Option<u64>,
    segment: u64,
    head: Option<SegmentHeader>,
    /// Bytes that were read and not verified yet, and their offset in the slot.
    pending: Vec<u8>,
    at: usize,
}

/// The result of [`Scrubber::step`].
#[derive(Debug)]
pub struct ScrubStep {
    /// How long to wait before the next step.
    pub pause: Duration,
    /// The slot that this step has quarantined, and why.
    pub found: Option<(u32, Flaw)>,
}

/// What is wrong with a slot.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum Flaw {
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("is damaged from byte {0} on")]
    Corrupt(usize),
}

impl Scrubber {
    /// Does one page-aligned read.
    ///
    /// # Panics
    /// If the rate is 0.
    pub fn step(&mut self, log: &Log, mib_per_s: u64, read: ReadSlot<'_>) -> ScrubStep {
        let extent = log.extent.lock();
        if self.segment < extent.first {
            self.move_to(extent.first);
        }
        let newest = (extent.first + extent.slots.len() as u64).saturating_sub(1);
        let last = *self.last_segment.get_or_insert(newest);
        let (id, slot) = (extent.log, extent.slot_of(self.segment).filter(|_| self.segment <= last));
        let end = if self.segment == newest { extent.end } else { log.geometry.segment_bytes() };
        drop(extent);
        let Some(slot) = slot else {
            log.quarantine.lock().totals.passes += u64::from(0 < newest);
            *self = Self::default();
            return ScrubStep { pause: SCRUB_PAUSE, found: None };
        };
        let kept = self.pending.len();
        let bytes = (end - self.at - kept).min(log.geometry.scrub_read_bytes());
        self.pending.resize(kept + bytes, 0);
        let result = read(slot, self.at + kept, &mut self.pending[kept..]);
        let result = result.map_err(Flaw::from).and_then(|()| self.verify(log.geometry, id, end));
        log.quarantine.lock().totals.bytes += bytes as u64;
        let is_live = log.extent.lock().slot_of(self.segment).is_some();
        if !matches!(result, Ok(false)) {
            self.move_to(self.segment + 1);
        }
        let flaw = result.err().filter(|flaw| match flaw {
            Flaw::Unreadable(error) => is_damage(error),
            Flaw::Corrupt(_) => true,
        });
        ScrubStep {
            pause: Duration::from_nanos(bytes as u64 * 1_000_000_000 / (mib_per_s << 20)),
            found: flaw.filter(|_| is_live && log.note_damaged_slot(slot)).map(|flaw| (slot, flaw)),
        }
    }

    fn move_to(&mut self, segment: u64) {
        (self.segment, self.head, self.at) = (segment, None, 0);
        self.pending.clear();
    }

    /// Verifies and drops the complete batches that are pending. Returns whether the segment is done.
    fn verify(&mut self, geometry: Geometry, log: u64, end: usize) -> Result<bool, Flaw> {
        let start = self.at;
        let head = match self.head.map_or_else(|| Page::decode(&self.pending), Page::Header) {
            Page::Header(head) if (head.log, head.segment) == (log, self.segment) => head,
            Page::Header(_) | Page::Blank | Page::Newer(_) | Page::Damaged => return Err(Flaw::Corrupt(0)),
        };
        (self.head, self.at) = (Some(head), start.max(PAGE_BYTES));
        while let rest @ [_, ..] = &self.pending[self.at - start..] {
            let bytes = BatchHead::claimed_bytes(rest).filter(|bytes| self.at + bytes <= end);
            let bytes = bytes.ok_or(Flaw::Corrupt(self.at))?;
            if rest.len() < bytes {
                break;
            }
            let (batch, _) =
                BatchHead::decode(head.place(geometry, self.at), rest).ok_or(Flaw::Corrupt(self.at))?;
            if batch.is_last {
                return Ok(true);
            }
            self.at += bytes;
        }
        self.pending.drain(..self.at - start);
        Ok(self.at == end)
    }
}
