//! Connects the bulk transport to the node, and does the waiting and file reading that the core must not.

use super::BulkPlane;
use crate::ids::MemberId;
use crate::log::slot_name;
use crate::node::Node;
use crate::server::readers::OpenSlots;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Backpressure for clients that do not retry: their request waits up to a second for the disk.
const DELAYS_MAX: usize = 200;
/// In sync mode, a client's request fails if the log is not fsynced within about two seconds.
const FSYNC_POLLS_MAX: usize = 2_000;
const FSYNC_POLL_EVERY: Duration = Duration::from_millis(1);

/// A node and its data directory, if it has one.
pub(in crate::server) struct NodePlane {
    pub(in crate::server) node: Arc<Node>,
    pub(in crate::server) directory: Option<PathBuf>,
    pub(in crate::server) open_slots: Option<Arc<OpenSlots>>,
}

impl NodePlane {
    /// In sync mode, waits until the current end of the log is fsynced. Returns `false` on timeout.
    fn await_fsync(&self) -> bool {
        let Some(queue) = self.node.replica().commit_queue() else { return true };
        let end = queue.end();
        for _ in (0..FSYNC_POLLS_MAX).take_while(|_| !queue.is_durable(end)) {
            std::thread::sleep(FSYNC_POLL_EVERY);
        }
        queue.is_durable(end)
    }
}

impl BulkPlane for NodePlane {
    fn is_member(&self, id: MemberId) -> bool {
        self.node.accepts_bulk_from(id)
    }

    fn answer(&self, from: MemberId, request: &[u8], response: &mut Vec<u8>) -> bool {
        for _ in (0..DELAYS_MAX).take_while(|_| self.node.should_delay_bulk(request)) {
            std::thread::sleep(Duration::from_millis(5));
        }
        // A slot stays open for one request only, so an abandoned snapshot holds no descriptor.
        let mut open: Option<(u32, File)> = None;
        let mut read = |slot, at, bytes: &mut [u8]| {
            let directory = self.directory.as_ref().ok_or(io::ErrorKind::NotFound)?;
            let kept = open.take().filter(|(open, _)| *open == slot).map(|(_, file)| file);
            let file = kept.map_or_else(|| File::open(directory.join(slot_name(slot))), Ok)?;
            open.insert((slot, file)).1.read_exact_at(bytes, at as u64)
        };
        let mut read_value = |slot, at, bytes: &mut [u8]| {
            self.open_slots.as_ref().ok_or(io::ErrorKind::NotFound)?.read(slot, at, bytes)
        };
        let is_answered = self.node.answer_snapshot(request, &mut read, response)
            || self.node.answer_bulk(from, request, &mut read_value, response);
        // A member logs what it copies itself. A client must not see an import or a record that a power cut could undo.
        is_answered && (from != MemberId::PROGRAM || self.await_fsync())
    }
}
