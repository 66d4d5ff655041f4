//! Tells the node how much space its filesystem has. It has its own thread, because `statvfs` can hang with the disk.

use crate::spawn;
use flume::RecvTimeoutError;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use violet_core::node::Node;
use violet_core::node::local_capacity::Filesystem;

/// The interval between measurements, which matches that of the node's capacity reports.
const MEASURE_EVERY: Duration = Duration::from_millis(500);

/// The device and free space of a directory's filesystem; `None` on an error, or if it reports no size.
pub(crate) fn filesystem(directory: &Path) -> Option<Filesystem> {
    let space = rustix::fs::statvfs(directory).ok().filter(|space| 0 < space.f_blocks)?;
    let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
    Some(Filesystem { device: directory.metadata().ok()?.dev(), free_bytes })
}

/// Measures until the result is dropped.
pub(crate) fn start(directory: &Path, node: &Arc<Node>) -> io::Result<flume::Sender<()>> {
    let ((running, stopped), directory, node) =
        (flume::bounded(0), directory.to_owned(), Arc::downgrade(node));
    spawn("v-space".into(), move || {
        loop {
            if let Some((filesystem, node)) = filesystem(&directory).zip(node.upgrade()) {
                node.capacity.note_free_space(filesystem.free_bytes);
            }
            if stopped.recv_timeout(MEASURE_EVERY) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
        }
    })?;
    Ok(running)
}
