//! The file that holds disk space for segments. It has no content, so it may be deleted or damaged at any time. The store decides
//! on its size. Without `fallocate` it stays empty, and only the free space counts.

use crate::persistence::data::open_file;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use violet_core::node::Node;
use violet_store::backup::store::DiskSpace;

/// The most that the reserve file grows at a time, because writes wait meanwhile.
const GROWTH_BYTES_MAX: u64 = 16 << 20;
/// The space released for a write beyond its length, for partial blocks and metadata.
const SLACK_BYTES: u64 = 64 << 10;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The reserve in a directory of segments.
pub(super) struct Reserve<'a> {
    directory: &'a Path,
    path: PathBuf,
}

impl<'a> Reserve<'a> {
    pub(super) fn of(directory: &'a Path) -> Self {
        Self { directory, path: directory.join("reserve") }
    }

    /// Reports the disk's space to the node, and resizes the reserve file towards the size that the node wants.
    pub(super) fn adjust(&self, node: &Node) {
        // A filesystem without a size reports no blocks.
        let Some(filesystem) = statvfs(self.directory).ok().filter(|it| 0 < it.f_blocks) else { return };
        let reserve_bytes = self.bytes();
        let free_bytes = filesystem.f_bavail.saturating_mul(filesystem.f_frsize);
        let wanted = node.backups.on_backup_space(DiskSpace { reserve_bytes, free_bytes });
        if wanted != reserve_bytes
            && let Err(error) = self.resize(wanted.min(reserve_bytes + GROWTH_BYTES_MAX))
            && matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        {
            // Under a quota the filesystem reports space that the node cannot get.
            let _ = node.backups.on_backup_space(DiskSpace { reserve_bytes: self.bytes(), free_bytes: 0 });
        }
    }

    /// Frees the space for a write of this length. Returns whether there was any.
    pub(super) fn release(&self, bytes: usize) -> bool {
        let before = self.bytes();
        self.resize(before.saturating_sub(bytes as u64 + SLACK_BYTES)).is_ok() && self.bytes() < before
    }

    /// Its allocated bytes. A copy of the directory may have made it sparse.
    fn bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |it| it.len().min(it.blocks() * BLOCK_BYTES))
    }

    fn resize(&self, bytes: u64) -> io::Result<()> {
        let file = open_file(&self.path, true, true)?;
        if bytes <= self.bytes() {
            file.set_len(bytes)
        } else {
            Ok(fallocate(&file, FallocateFlags::empty(), 0, bytes)?)
        }
    }
}
