//! Finds the bytes of a data directory that are in use, as docs/reference/formats.md describes them. Most of a slot is zeros
//! or left from an earlier segment.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The length, kind and checksum of a backup segment's chunk.
pub const CHUNK_HEAD_BYTES: usize = 12;
const SLOT_BYTES: u64 = 8 << 20;
const PAGE_BYTES: usize = 4_096;
const HEADER_BYTES: usize = 48;
const BATCH_HEAD_BYTES: usize = 64;

/// A slot that replay needs, or a backup segment.
#[derive(Debug)]
pub struct UsedFile {
    pub path: PathBuf,
    /// The header, and then the batches or chunks.
    pub parts: Vec<Range<usize>>,
}

impl UsedFile {
    /// The last batch, or the last chunk that has a payload and any empty one after it.
    pub fn last_write(&self) -> Range<usize> {
        let first = self.parts.iter().rfind(|part| CHUNK_HEAD_BYTES < part.len());
        first.map_or(0, |part| part.start)..self.parts.last().map_or(0, |part| part.end)
    }
}

/// The files in a directory, by name.
pub fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    paths.sort_unstable();
    paths
}

/// The slots of the log, the oldest first.
pub fn slots(directory: &Path) -> Vec<UsedFile> {
    let parse = |path: PathBuf| Some((Slot::parse(&fs::read(&path).ok()?)?, path));
    let paths = list(directory).into_iter().filter(|path| has_extension(path, "slot"));
    let mut slots: Vec<_> = paths.filter_map(parse).collect();
    slots.sort_by_key(|(slot, _)| slot.segment);
    let first = slots.iter().map(|(slot, _)| slot.first_segment).max().unwrap_or(0);
    slots.retain(|(slot, _)| first <= slot.segment);
    slots.into_iter().map(|(slot, path)| UsedFile { path, parts: slot.parts }).collect()
}

/// The backup segments, ordered by modification time.
pub fn segments(directory: &Path) -> Vec<UsedFile> {
    let mut paths = list(&directory.join("backups"));
    paths.retain(|path| has_extension(path, "segment"));
    paths.sort_by_cached_key(|path| path.metadata().and_then(|file| file.modified()).ok());
    let parse = |path: PathBuf| Some(UsedFile { parts: chunks(&fs::read(&path).ok()?), path });
    paths.into_iter().filter_map(parse).filter(|file| !file.parts.is_empty()).collect()
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
}

/// The whole chunks of a backup segment, without the end mark of a head, which the next write replaces.
pub fn chunks(bytes: &[u8]) -> Vec<Range<usize>> {
    const END_MARK: u8 = 5;
    let chunk_at = |at: usize| {
        let end = at + CHUNK_HEAD_BYTES + number(bytes, at..at + 3)? as usize;
        (end <= bytes.len() && (1..END_MARK).contains(&bytes[at + 3])).then_some(at..end)
    };
    std::iter::successors(chunk_at(0), |last| chunk_at(last.end)).collect()
}

struct Slot {
    segment: u64,
    /// The oldest segment that its last batch needs.
    first_segment: u64,
    parts: Vec<Range<usize>>,
}

impl Slot {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let segment = number(bytes, 24..32).filter(|_| bytes.starts_with(b"VltLogSg"))?;
        let batch_after = |last: &Range<usize>| {
            let at = last.end.next_multiple_of(PAGE_BYTES);
            let head = bytes.get(at..at + BATCH_HEAD_BYTES)?;
            // The durable position tells this segment's batches from those of the slot's last use.
            let is_current = head[8..12] == *b"VltB" && number(head, 16..24)? / SLOT_BYTES == segment;
            is_current.then_some(at..at + BATCH_HEAD_BYTES + number(head, 12..16)? as usize)
        };
        let parts: Vec<_> = std::iter::successors(Some(0..HEADER_BYTES), batch_after).collect();
        let first_segment = parts[1..].last().and_then(|last| number(&bytes[last.start..], 24..32));
        Some(Self { segment, first_segment: first_segment.unwrap_or(0), parts })
    }
}

/// A little-endian integer.
fn number(bytes: &[u8], field: Range<usize>) -> Option<u64> {
    Some(bytes.get(field)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_an_earlier_segment_are_not_in_use() {
        let mut bytes = vec![0; 4 * PAGE_BYTES];
        bytes[..8].copy_from_slice(b"VltLogSg");
        bytes[24] = 7;
        for (page, segment) in bytes.chunks_mut(PAGE_BYTES).skip(1).zip([7, 7, 3]) {
            page[8..13].copy_from_slice(b"VltB\x08");
            page[16..24].copy_from_slice(&(segment * SLOT_BYTES).to_le_bytes());
            page[24] = segment as u8 - 2;
        }
        let slot = Slot::parse(&bytes).unwrap();
        assert_eq!((slot.first_segment, slot.parts), (5, vec![0..48, 4_096..4_168, 8_192..8_264]));
    }

    #[test]
    fn chunks_end_at_zeros_and_at_a_short_file() {
        let mut bytes = [0; 60];
        (bytes[0], bytes[3], bytes[14], bytes[17]) = (2, 1, 4, 3);
        assert_eq!(chunks(&bytes), [0..14, 14..30]);
        assert_eq!(chunks(&bytes[..29]).len(), 1);
    }
}
