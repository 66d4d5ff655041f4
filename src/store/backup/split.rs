//! A segment as a backup holds it during a recovery: read and verified once, and indexed by partition, so that each
//! recovering node gets only its own entries.
//!
//! Invariant: the entries of a partition stay in log order, and a cursor means the same on every copy.

use super::Name;
use super::segment::{Kind, chunks};
use crate::log::Entry;
use std::collections::VecDeque;

/// A run begins with its partition and its length.
const RUN_HEAD_BYTES: usize = 2 + 4;

#[derive(Clone, Copy, Debug)]
struct Indexed {
    partition: u16,
    at: u32,
    bytes: u32,
}

/// A verified segment in memory, with its entries indexed by partition.
#[derive(Debug)]
pub struct Split {
    name: Name,
    bytes: Vec<u8>,
    /// Sorted by partition, then by offset.
    entries: Vec<Indexed>,
    /// The number of recovering nodes that have fetched their last page.
    served: u16,
}

impl Split {
    /// Verifies and indexes the first bytes of a segment.
    ///
    /// # Errors
    /// The length of their valid part.
    pub fn new(
        name: Name,
        bytes: Vec<u8>,
        partition_of: impl Fn(&Entry<'_>) -> Option<u16>,
    ) -> Result<Self, u32> {
        let (mut entries, mut valid) = (Vec::new(), 0);
        for chunk in chunks(name, 0, &bytes) {
            let mut rest = if chunk.kind == Kind::Entries { chunk.payload } else { &[] };
            while !rest.is_empty() {
                let at = chunk.end - rest.len();
                let partition = Entry::decode(&mut rest)
                    .map_err(|_| valid as u32)?
                    .and_then(|entry| partition_of(&entry));
                let bytes = (chunk.end - rest.len() - at) as u32;
                entries.extend(partition.map(|partition| Indexed { partition, at: at as u32, bytes }));
            }
            valid = chunk.end;
        }
        entries.sort_unstable_by_key(|it| u64::from(it.partition) << 32 | u64::from(it.at));
        if valid == bytes.len() { Ok(Self { name, bytes, entries, served: 0 }) } else { Err(valid as u32) }
    }

    /// Appends a [`page`] with the entries of these partitions from a cursor on: as many as fit the limit, and at least one.
    pub fn copy(&mut self, partitions: &[u16], cursor: u32, bytes_max: usize, out: &mut Vec<u8>) {
        let next = self.copy_runs(partitions, cursor, bytes_max, out);
        out.extend(next.unwrap_or(0).to_le_bytes());
        self.served = self.served.saturating_add(next.is_none().into());
    }

    fn copy_runs(&self, partitions: &[u16], cursor: u32, bytes_max: usize, out: &mut Vec<u8>) -> Option<u32> {
        let start = out.len();
        for partition in partitions {
            let first = self.entries.partition_point(|it| it.partition < *partition).max(cursor as usize);
            let mut length_at = None;
            for (index, entry) in
                self.entries.iter().enumerate().skip(first).take_while(|(_, it)| it.partition == *partition)
            {
                if start < out.len() && start + bytes_max < out.len() + RUN_HEAD_BYTES + entry.bytes as usize
                {
                    return Some(index as u32);
                }
                let length_at = *length_at.get_or_insert_with(|| {
                    out.extend(partition.to_le_bytes().into_iter().chain([0; 4]));
                    out.len() - 4
                });
                out.extend_from_slice(&self.bytes[entry.at as usize..][..entry.bytes as usize]);
                let length = (out.len() - length_at - 4) as u32;
                out[length_at..][..4].copy_from_slice(&length.to_le_bytes());
            }
        }
        None
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.entries[..])
    }
}

/// The partitions in a response, each with its entries, and the cursor of the rest.
pub type Page<'a> = (Vec<(u16, &'a [u8])>, Option<u32>);

/// Decodes a response; `None` if it is malformed.
#[must_use]
pub fn page(bytes: &[u8]) -> Option<Page<'_>> {
    let (mut runs, (mut bytes, next)) = (Vec::new(), bytes.split_last_chunk()?);
    while !bytes.is_empty() {
        let (&[a, b, length @ ..], rest) = bytes.split_first_chunk::<RUN_HEAD_BYTES>()?;
        let (entries, rest) = rest.split_at_checked(u32::from_le_bytes(length) as usize)?;
        runs.push((u16::from_le_bytes([a, b]), entries));
        bytes = rest;
    }
    Some((runs, Some(u32::from_le_bytes(*next)).filter(|next| *next != 0)))
}

/// The segments that some recovering nodes have yet to fetch. They go through a log at about the same pace, so these are few.
#[derive(Debug, Default)]
pub struct Cache {
    splits: VecDeque<Split>,
    /// The number of cache misses, each of which reads a segment.
    pub reads: u64,
}

impl Cache {
    /// Returns the indexed first `length` bytes of a segment, which `readers` nodes will fetch. On a miss it calls
    /// `load` with a buffer to reuse.
    pub fn get(
        &mut self,
        (name, length, readers): (Name, u32, u16),
        bytes_max: usize,
        load: impl FnOnce(Vec<u8>) -> Option<Split>,
    ) -> Option<&mut Split> {
        let found = self.splits.iter().position(|it| it.name == name && it.bytes.len() == length as usize);
        let split = found.and_then(|index| self.splits.remove(index)).or_else(|| {
            let mut buffer = Vec::new();
            loop {
                let is_full =
                    bytes_max < self.splits.iter().map(Split::memory_bytes).sum::<usize>() + length as usize;
                let done = self.splits.iter().position(|it| readers <= it.served).or(is_full.then_some(0));
                let Some(done) = done.and_then(|index| self.splits.remove(index)) else { break };
                buffer = done.bytes;
            }
            self.reads += 1;
            load(buffer)
        })?;
        self.splits.push_back(split);
        self.splits.back_mut()
    }

    /// Frees the memory.
    pub fn clear(&mut self) {
        self.splits.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::LogId;
    use crate::backup::segment::chunk_head;
    use violet_base::ids::RequestKey;

    const NAME: Name = Name { log: LogId { master: 1, since: 2 }, segment: 3 };

    /// Entry `n` has time `n` and belongs to partition `n % 4`.
    fn split(change: impl FnOnce(&mut Vec<u8>)) -> Result<Split, u32> {
        let mut bytes = Vec::new();
        for times in [0..10, 10..20] {
            let mut payload = Vec::new();
            times.for_each(|time| {
                Entry::Done { request: RequestKey(0), time, status: 0 }.encode(&mut payload)
            });
            bytes.extend(chunk_head(NAME, bytes.len(), Kind::Entries, &payload));
            bytes.extend(payload);
        }
        change(&mut bytes);
        Split::new(NAME, bytes, |entry| {
            if let Entry::Done { time, .. } = entry { Some(*time as u16 % 4) } else { None }
        })
    }

    #[test]
    fn pages_of_any_size_give_the_wanted_partitions_in_log_order() {
        let mut split = split(|_| ()).unwrap();
        for bytes_max in [0, 38, 100, 1_000] {
            let (mut times, mut next) = (Vec::new(), Some(0));
            while let Some(cursor) = next {
                let mut bytes = Vec::new();
                let runs;
                split.copy(&[1, 3, 7], cursor, bytes_max, &mut bytes);
                assert!(bytes.len() <= bytes_max.max(38) + 4);
                (runs, next) = page(&bytes).unwrap();
                for (partition, mut entries) in runs {
                    while let Ok(Some(Entry::Done { time, .. })) = Entry::decode(&mut entries) {
                        assert_eq!(time % 4, u64::from(partition));
                        times.push(time);
                    }
                }
            }
            assert_eq!(times, [1, 5, 9, 13, 17, 3, 7, 11, 15, 19]);
        }
    }

    #[test]
    fn damage_is_reported_with_the_valid_length() {
        assert_eq!(split(|bytes| bytes[400] ^= 1).err(), Some(332));
        assert_eq!(split(|bytes| bytes.truncate(663)).err(), Some(332));
    }

    #[test]
    fn the_cache_reads_a_segment_once_and_keeps_to_its_limit() {
        let mut cache = Cache::default();
        for segment in [1, 2, 1, 2, 3, 2, 1] {
            let name = Name { segment, ..NAME };
            assert!(
                cache.get((name, 664, 1), 2_000, |_| Some(Split { name, ..split(|_| ()).ok()? })).is_some()
            );
        }
        assert_eq!((cache.reads, cache.splits.len()), (4, 2));
    }
}
