//! The thread of the log's [`Scrubber`].
//!
//! It reads with `O_DIRECT`, so it sees what the device has, and neither fills nor evicts the page cache.

use super::report_damage;
use crate::spawn;
use crate::system::page_cache::open_uncached;
use flume::RecvTimeoutError;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use violet_store::log::{Log, PAGE_BYTES, SCRUB_PAUSE, Scrubber, slot_name};

/// Starts the thread, which ends when the result is dropped. Nothing waits for it, because a read may hang.
pub(super) fn start(directory: PathBuf, log: Arc<Log>, mib_per_s: u64) -> io::Result<flume::Sender<()>> {
    let (running, stopped) = flume::bounded(0);
    let run = move || {
        let (mut scrubber, mut pause, mut memory) = (Scrubber::default(), SCRUB_PAUSE, Vec::new());
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            if log.state().is_detached {
                pause = SCRUB_PAUSE;
                continue;
            }
            let step = scrubber.step(&log, mib_per_s, &mut |slot, at, bytes| {
                read_uncached(&directory.join(slot_name(slot)), at, bytes, &mut memory)
            });
            if let Some((slot, flaw)) = step.found {
                report_damage(&directory, slot, &flaw);
            }
            pause = step.pause;
        }
        Ok(())
    };
    spawn("v-scrub".into(), run)?;
    Ok(running)
}

/// Reads whole pages, through `memory` for its alignment.
fn read_uncached(path: &Path, at: usize, bytes: &mut [u8], memory: &mut Vec<u8>) -> io::Result<()> {
    memory.resize(bytes.len() + PAGE_BYTES, 0);
    let start = memory.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
    let aligned = &mut memory[start..][..bytes.len()];
    match open_uncached(path).and_then(|file| file.read_exact_at(aligned, at as u64)) {
        // The filesystem has no direct I/O.
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            File::open(path)?.read_exact_at(bytes, at as u64)
        }
        // The inventory tells a deleted slot from a directory that was only moved.
        Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other(error)),
        result => result.map(|()| bytes.copy_from_slice(aligned)),
    }
}
