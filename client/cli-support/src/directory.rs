//! Directories that commands write to.

use std::path::Path;
use std::{fs, io};

/// Whether a directory is empty, apart from the `lost+found` that a new volume has.
///
/// # Errors
/// If it cannot be listed.
pub fn is_empty(directory: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name() != "lost+found" || !entry.file_type()?.is_dir() {
            return Ok(false);
        }
    }
    Ok(true)
}
