//! Loading and salvaging a data directory.
//!
//! An input is a list of writes, each `slot(1) flags(1) bytes`. A write starts at the slot's next free page, so the first
//! one is the segment header and the others are batches. The target corrects their checksums unless a flag says otherwise.

use super::state::sample_entries;
use super::{chunks, flip_bit, key, push_chunk};
use violet::log::{self, Entry, Geometry, Log, Outcome, PAGE_BYTES, Slots, Task, Times, Writer};
use violet::time::{Duration, Instant};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The fuzzer needs many inputs a second. The tests that replay its targets use the real size.
#[allow(unexpected_cfgs, reason = "`make fuzz` sets `fuzzing`")]
const GEOMETRY: Geometry = if cfg!(fuzzing) { Geometry::TINY } else { Geometry::STANDARD };
pub const SEGMENT_BYTES: usize = GEOMETRY.segment_bytes();

pub const KEEP_CHECKSUM: u8 = 1;
/// One bit is flipped after the checksum is corrected.
const CORRUPT: u8 = 2;
/// The file ends with this write.
pub const TRUNCATE: u8 = 4;

const SLOTS_MAX: usize = 4;
const WRITES_MAX: usize = 16;
const BATCH_BYTES_MAX: usize = 3 * PAGE_BYTES;
const TIMES: Times = Times { flush_after: Duration::ZERO, keep_for: Duration::ZERO };

// The layout of log format 1, which cannot change.
const SEGMENT_HEADER_BYTES: usize = 48;
const BATCH_HEADER_BYTES: usize = 64;

pub fn check(input: &[u8]) -> Option<()> {
    let mut directory = Directory::of(input, flip_bit);
    let (loaded, salvaged) = (directory.load(), salvage(&mut directory));
    let mut erased = Directory::of(input, |bytes| bytes.fill(0));
    if erased != directory {
        assert_eq!(salvage(&mut erased), salvaged, "a corrupt write was read");
        assert_eq!(erased.load(), loaded, "a corrupt write was read");
    }
    let loaded = loaded?;
    // With several slots, the two may disagree on which segments are obsolete.
    if directory.count() == 1 && !salvaged.starts_with(&loaded) {
        // Replay corrects the last batch by its parity. `violet log --accept-loss` does so by repairing the log first.
        let plan = log::RepairPlan::plan(&mut directory, 1).expect("a valid log can be repaired");
        let repaired = salvage(&mut plan.over(&mut directory));
        assert!(repaired.starts_with(&loaded), "salvage lost entries of a valid log");
    }
    Some(())
}

#[derive(Default, PartialEq)]
pub struct Directory(Vec<Slot>);

#[derive(Default, PartialEq)]
struct Slot {
    bytes: Vec<u8>,
    is_truncated: bool,
}

impl Directory {
    fn of(input: &[u8], corrupt: fn(&mut [u8])) -> Self {
        let mut directory = Self::default();
        for write in chunks(input).take(WRITES_MAX) {
            if let [slot, flags, bytes @ ..] = write {
                let written = directory.write(usize::from(*slot) % SLOTS_MAX, *flags, bytes);
                if flags & (CORRUPT | KEEP_CHECKSUM) == CORRUPT {
                    corrupt(written);
                }
            }
        }
        directory
    }

    /// Appends a segment header or a batch, and returns the bytes that its checksum protects.
    pub fn write(&mut self, slot: usize, flags: u8, bytes: &[u8]) -> &mut [u8] {
        self.0.resize_with(self.0.len().max(slot + 1), Slot::default);
        let slot = &mut self.0[slot];
        let at = slot.bytes.len().next_multiple_of(PAGE_BYTES);
        let bytes = match (flags & KEEP_CHECKSUM, at) {
            (0, 0) => segment_header(bytes),
            (0, _) => batch(&padded(&slot.bytes, SEGMENT_HEADER_BYTES), at, bytes),
            _ => bytes.to_vec(),
        };
        slot.bytes = [padded(&slot.bytes, at), bytes].concat();
        slot.is_truncated = flags & TRUNCATE != 0;
        &mut slot.bytes[at..]
    }

    /// The encoded entries, if the log loads. A writer must then be able to resume it.
    fn load(&mut self) -> Option<Vec<u8>> {
        let (log, mut out) = (Log::with_geometry(GEOMETRY, SEGMENT_BYTES, 11), Vec::new());
        let loaded = log::load(self, &log, &mut |entries| {
            entries.iter().for_each(|entry| entry.encode(&mut out));
            Ok(())
        });
        let mut writer = Writer::resume(&log, loaded.ok()??, Instant::ZERO, TIMES);
        log.append(&Entry::Gone { key: key() });
        flush(&mut writer, &log, |_, at, bytes| {
            assert!(at.is_multiple_of(PAGE_BYTES) && at + bytes.len() <= SEGMENT_BYTES, "a write at {at}");
        });
        Some(out)
    }
}

fn salvage(slots: &mut dyn Slots) -> Vec<u8> {
    let mut out = Vec::new();
    let salvaged = log::salvage::<()>(slots, &mut |entry| {
        entry.encode(&mut out);
        Ok(())
    });
    salvaged.expect("only the callback can fail");
    out
}

impl Slots for Directory {
    fn geometry(&self) -> Geometry {
        GEOMETRY
    }

    fn count(&self) -> u32 {
        self.0.len() as u32
    }

    fn read(&mut self, slot: u32, bytes: usize, read: &mut Vec<u8>) -> std::io::Result<()> {
        let slot = &self.0[slot as usize];
        *read = padded(&slot.bytes, if slot.is_truncated { bytes.min(slot.bytes.len()) } else { bytes });
        Ok(())
    }
}

fn segment_header(bytes: &[u8]) -> Vec<u8> {
    let mut header = padded(bytes, SEGMENT_HEADER_BYTES - 8);
    header.extend(xxh3_64(&header).to_le_bytes());
    header
}

fn batch(segment_header: &[u8], at: usize, bytes: &[u8]) -> Vec<u8> {
    let entry_bytes = u32::from_le_bytes(*padded(bytes, 16).last_chunk().expect("16 bytes"));
    let mut batch = padded(bytes, (BATCH_HEADER_BYTES + entry_bytes as usize).min(BATCH_BYTES_MAX));
    // Without its parity a corrupt batch cannot be corrected.
    batch[BATCH_HEADER_BYTES - 7..BATCH_HEADER_BYTES].fill(0);
    let [_, _, log, segment, generation, _] = *segment_header.as_chunks::<8>().0 else {
        panic!("not a header")
    };
    let position = u64::from_le_bytes(segment).wrapping_mul(SEGMENT_BYTES as u64).wrapping_add(at as u64);
    let checksum =
        xxh3_64_with_seed(&batch[8..], xxh3_64([log, generation, position.to_le_bytes()].as_flattened()));
    batch[..8].copy_from_slice(&checksum.to_le_bytes());
    batch
}

/// The bytes, truncated or padded with zeros.
fn padded(bytes: &[u8], length: usize) -> Vec<u8> {
    let (mut out, copied) = (vec![0; length], bytes.len().min(length));
    out[..copied].copy_from_slice(&bytes[..copied]);
    out
}

fn flush(writer: &mut Writer, log: &Log, mut write: impl FnMut(u32, usize, Vec<u8>)) {
    while let Some(task) = writer.next_task(Instant::ZERO, log) {
        if let Task::Write { slot, at, bytes } = task {
            write(slot, at, bytes);
        }
        writer.on_done(Instant::ZERO, log, Outcome::Done);
    }
}

/// Logs of one and two segments. Only the first and last batches of the full segment are kept.
pub fn seeds() -> Vec<Vec<u8>> {
    let of_batches = |count: usize, flags: u8| {
        let (log, mut seed) = (Log::with_geometry(GEOMETRY, SEGMENT_BYTES, 11), Vec::new());
        // Without fsyncs, no batch refers to the position of one that is left out.
        let flush_after = if count < 3 { Duration::ZERO } else { Duration::MAX };
        let mut writer = Writer::begin(&log, (1, 0), Instant::ZERO, Times { flush_after, ..TIMES });
        sample_entries(|entry| _ = log.append(entry));
        for _ in 0..count {
            log.append(&Entry::Gone { key: key() });
            flush(&mut writer, &log, |slot, at, bytes| {
                if at < 3 * PAGE_BYTES || at == SEGMENT_BYTES - PAGE_BYTES {
                    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                    push_chunk(
                        &mut seed,
                        &[&[slot as u8, flags], &bytes[..used.max(BATCH_HEADER_BYTES)]].concat(),
                    );
                }
            });
        }
        seed
    };
    vec![
        of_batches(1, 0),
        of_batches(2, 0),
        of_batches(2, KEEP_CHECKSUM),
        of_batches(SEGMENT_BYTES / PAGE_BYTES, 0),
    ]
}
