//! The reader threads of `values=disk`. They do the reads that handlers ask for, and then run those handlers again.
//!
//! A reader takes all queued reads, up to a limit, and has the kernel start them together. A few threads thus keep the
//! device's queue full. Invariant: no other thread on the request path reads from the disk.

use super::data::open_file;
use crate::data_plane::job::{ReadQueue, Runner, ThreadSignals};
use crate::spawn;
use crate::system::descriptors::open_slots_max;
use crate::system::page_cache;
use crossbeam_channel::Receiver;
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use violet_base::metrics::Metric;
use violet_core::node::{COLD_READS_MAX, Node};
use violet_core::outbox::ColdRead;
use violet_store::log::slot_name;
use violet_store::storage::ColdValue;
use violet_wire::Key;

/// Reads that one thread has in flight.
const BATCH_READS_MAX: usize = 32;
/// The largest buffer that a reader keeps. The reply with a longer value is sent at once.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// Replies that a reader sends at once, so that the first ones do not wait for the last read.
const REPLIES_PER_FLUSH: usize = 8;

type OpenSlot = (u32, Arc<File>);

/// A direct-mapped cache of read-only slot files, shared by all threads that read values. A miss costs an `open`.
#[derive(Debug)]
pub(crate) struct OpenSlots {
    directory: PathBuf,
    open: Vec<Mutex<Option<OpenSlot>>>,
}

impl OpenSlots {
    pub(crate) fn new(directory: &Path) -> Arc<Self> {
        Arc::new(Self {
            directory: directory.to_owned(),
            open: (0..open_slots_max()).map(|_| Mutex::new(None)).collect(),
        })
    }

    fn get(&self, slot: u32) -> io::Result<Arc<File>> {
        let mut cached = self.open[slot as usize % self.open.len()].lock();
        if let Some((_, file)) = cached.as_ref().filter(|(open, _)| *open == slot) {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(open_file(&self.directory.join(slot_name(slot)), false, false)?);
        // Read-ahead would fill the page cache with other keys' values.
        page_cache::disable_read_ahead(&file);
        *cached = Some((slot, Arc::clone(&file)));
        Ok(file)
    }

    /// Closes a slot that was deleted, which returns its space.
    pub(crate) fn close(&self, slot: u32) {
        self.open[slot as usize % self.open.len()].lock().take_if(|(open, _)| *open == slot);
    }

    pub(crate) fn read(&self, slot: u32, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        self.get(slot)?.read_exact_at(bytes, at as u64)
    }

    /// Starts a read without waiting for it.
    pub(crate) fn start(&self, key: &Key, value: &ColdValue) {
        if let Ok(file) = self.get(value.entry.slot) {
            page_cache::prefetch(&file, value.offset(key), value.bytes());
        }
    }
}

pub(crate) fn queue() -> (ReadQueue, Receiver<Option<ColdRead>>) {
    crossbeam_channel::bounded(COLD_READS_MAX)
}

/// The running threads.
#[derive(Debug)]
pub(crate) struct Readers {
    queue: ReadQueue,
    threads: Vec<JoinHandle<()>>,
}

impl Readers {
    /// Starts one thread per runner.
    pub(crate) fn start(
        (node, thread_signals, slots): (&Arc<Node>, &Arc<ThreadSignals>, &Arc<OpenSlots>),
        (queue, reads): (ReadQueue, Receiver<Option<ColdRead>>),
        runners: impl Iterator<Item = Runner>,
    ) -> io::Result<Self> {
        let start = |(number, runner)| {
            let (node, thread_signals, slots) =
                (Arc::clone(node), Arc::clone(thread_signals), Arc::clone(slots));
            let (mut reader, reads) =
                (Reader { node, thread_signals, slots, runner, bytes: Vec::new() }, reads.clone());
            spawn(format!("v-reader-{number}"), move || {
                reader.run(&reads);
                Ok(())
            })
        };
        Ok(Self { queue, threads: (1..).zip(runners).map(start).collect::<io::Result<_>>()? })
    }

    pub(crate) fn stop(self) {
        // It fails only if all readers have ended.
        self.threads.iter().for_each(|_| _ = self.queue.send(None));
        self.threads.into_iter().for_each(crate::join);
    }
}

struct Reader {
    node: Arc<Node>,
    thread_signals: Arc<ThreadSignals>,
    slots: Arc<OpenSlots>,
    runner: Runner,
    bytes: Vec<u8>,
}

impl Reader {
    fn run(&mut self, reads: &Receiver<Option<ColdRead>>) {
        let (mut batch, mut is_stopping) = (Vec::with_capacity(BATCH_READS_MAX), false);
        while !is_stopping && let Ok(Some(first)) = reads.recv() {
            batch.push(first);
            let queued = reads.try_iter().take(BATCH_READS_MAX - 1);
            batch.extend(queued.inspect(|read| is_stopping = read.is_none()).map_while(|read| read));
            if 1 < batch.len() {
                batch.iter().for_each(|read| self.slots.start(&read.key, &read.value));
            }
            let is_large = |read: &ColdRead| KEPT_BYTES_MAX < read.value.bytes();
            for reads in batch.split_inclusive(is_large).flat_map(|reads| reads.chunks(REPLIES_PER_FLUSH)) {
                reads.iter().for_each(|read| self.complete(read));
                self.runner.flush();
            }
            batch.clear();
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_BYTES_MAX);
            self.runner.log_events(&*self.node);
            self.thread_signals.wake_for(|| self.node.next_deadline());
        }
    }

    fn complete(&mut self, read: &ColdRead) {
        let Self { node, slots, runner: Runner { clock, outbox, .. }, bytes, .. } = self;
        let is_read = read.value.read(&read.key, &mut |slot, at, bytes| slots.read(slot, at, bytes), bytes);
        let run = AssertUnwindSafe(|| node.on_cold_read(clock.now(), read, is_read.then_some(bytes), outbox));
        if catch_unwind(run).is_err() {
            outbox.count(Metric::Panics);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_that_share_a_descriptor_are_read_from_their_own_files() {
        let directory = tempfile::tempdir().unwrap();
        let (slots, other) = (OpenSlots::new(directory.path()), open_slots_max() as u32);
        let path = |slot| directory.path().join(slot_name(slot));
        let read = |slot| {
            let mut byte = [0];
            slots.read(slot, 0, &mut byte).ok().map(|()| byte[0])
        };
        std::fs::write(path(0), [1]).and_then(|()| std::fs::write(path(other), [2])).unwrap();
        assert_eq!([0, other, 0].map(read), [Some(1), Some(2), Some(1)]);
        std::fs::remove_file(path(0)).unwrap();
        slots.close(0);
        assert_eq!(read(0), None);
        std::fs::write(path(0), [3]).unwrap();
        assert_eq!(read(0), Some(3));
    }
}
