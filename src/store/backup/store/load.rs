//! Loads a [`Store`]'s files after a restart. A head has no trailer, so two other things show that its copy is whole:
//! the end mark, and the *heads file*, which lists how much of each head was fsynced.
//!
//! Invariant: the heads file is a lower bound. It is written after the fsyncs, so it may be late or lost without harm.
//!
//! The heads file is a `postcard` map followed by its XXH3-64. Late 0.1.0 ignores it.

use super::{Cause, Copy, Store, read_valid_until};
use crate::backup::segment::{CHUNK_HEAD_BYTES, Header, Kind, chunk_bytes, chunk_head, chunks, end_mark};
use crate::backup::{Name, ReadCopy, to_bytes};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// No master writes a longer file; a longer one is damaged.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A later release has written a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} needs a later version of Violet")]
pub struct UnknownFormat(Name);

/// An empty copy with the header at the start of these bytes; `None` if there is no valid one.
pub(super) fn with_header(name: Name, bytes: &[u8]) -> Result<Option<Copy>, UnknownFormat> {
    let Some(chunk) = chunks(name, 0, bytes).next() else { return Ok(None) };
    let header = Some(Header::decode(chunk.payload).ok_or(UnknownFormat(name))?);
    Ok(Some(Copy {
        header,
        header_bytes: chunk.end as u32,
        is_original: chunk.kind == Kind::Header,
        ..Copy::default()
    }))
}

/// The fsynced lengths of the copies without a trailer.
#[derive(Debug, Default)]
pub(super) struct Heads {
    lengths: BTreeMap<Name, u32>,
    has_changed: bool,
}

impl Heads {
    pub(super) fn record(&mut self, name: Name, length: u32) {
        self.lengths.insert(name, length);
        self.has_changed = true;
    }

    pub(super) fn forget(&mut self, name: Name) {
        self.has_changed |= self.lengths.remove(&name).is_some();
    }
}

impl Store {
    /// Adds a file that an earlier process has left. Of a closed copy it reads only both ends.
    ///
    /// # Errors
    /// [`UnknownFormat`].
    pub fn load(&mut self, name: Name, file_bytes: u64, read: ReadCopy<'_>) -> Result<(), UnknownFormat> {
        let length = file_bytes.min(FILE_BYTES_MAX) as usize;
        let mut get = |at: usize, count: usize| {
            let mut bytes = vec![0; count.min(length - at)];
            read(name, at, &mut bytes).map_or(Vec::new(), |()| bytes)
        };
        let header_bytes = get(0, CHUNK_HEAD_BYTES).first_chunk().map_or(0, chunk_bytes);
        let mut copy = with_header(name, &get(0, header_bytes))?.unwrap_or_default();
        let mut is_damaged = true;
        if let Some(header) = &mut copy.header {
            let last_at = length - CHUNK_HEAD_BYTES;
            let last = get(last_at, CHUNK_HEAD_BYTES);
            let has_mark = last == end_mark(name, last_at);
            copy.is_closed = last == chunk_head(name, last_at, Kind::Trailer, &[]);
            let valid =
                if copy.is_closed { length as u32 } else { read_valid_until(name, 0..length as u32, read) };
            header.sizes.retain(|_| !copy.is_closed);
            copy.is_torn = !copy.is_closed && !has_mark;
            (copy.received, copy.written, copy.synced) = (valid, valid, valid);
            is_damaged = has_mark && (valid as usize) < last_at;
        }
        self.logs.entry(name.log).or_default();
        self.insert(name, copy);
        if is_damaged {
            self.quarantine(name, u32::MAX, Cause::Checksum);
        }
        Ok(())
    }

    /// Applies the heads file after all copies are loaded, and quarantines each copy that is shorter than listed. A
    /// damaged heads file is ignored.
    pub fn load_heads(&mut self, file: &[u8]) {
        let lengths = postcard::take_from_bytes::<BTreeMap<Name, u32>>(file)
            .ok()
            .filter(|(_, rest)| rest.starts_with(&xxh3_64(&file[..file.len() - rest.len()]).to_le_bytes()));
        for (name, length) in lengths.into_iter().flat_map(|(lengths, _)| lengths) {
            let Some(copy) = self.copies.get(&name).filter(|it| it.is_original) else { continue };
            self.heads.record(name, length);
            if copy.received < length {
                self.quarantine(name, u32::MAX, Cause::Short);
            }
        }
    }

    /// The new content of the heads file, if it has changed. Any bytes may follow it there.
    pub fn take_heads(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.heads.has_changed).then(|| {
            let mut bytes = to_bytes(&self.heads.lengths, Vec::new());
            bytes.extend(xxh3_64(&bytes).to_le_bytes());
            bytes
        })
    }
}
