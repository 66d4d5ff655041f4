//! Notices changes of one file. It compares contents, so it sees an edit, a rename and the symlink swap of a Kubernetes Secret alike.
//!
//! Invariant: a change counts only after two equal reads, so a file that is still being written is not used.

use super::files::{File, FileError};

/// The largest file. A system's whole bundle of CAs has about 220 KiB.
const FILE_BYTES_MAX: usize = 256 * 1024;

/// A file that is read periodically.
pub struct Watch {
    /// The file.
    pub file: File,
    is_reloadable: bool,
    /// The last stable contents. A deleted file is empty, and another error leaves them as they were.
    pub bytes: Vec<u8>,
    /// Why it cannot be read.
    pub error: Option<FileError>,
    seen: Result<Vec<u8>, FileError>,
}

impl Watch {
    /// Reads the file for the first time.
    pub fn new(file: File) -> Result<Self, FileError> {
        let (is_reloadable, bytes) = (file.is_regular(), file.read(FILE_BYTES_MAX)?);
        Ok(Self { file, is_reloadable, seen: Ok(bytes.clone()), bytes, error: None })
    }

    /// Reads the file. Returns whether its contents or its error have changed; `None` while it is changing.
    pub fn poll(&mut self) -> Option<bool> {
        if !self.is_reloadable {
            return Some(false);
        }
        let read = self.file.read(FILE_BYTES_MAX);
        if std::mem::replace(&mut self.seen, read.clone()) != read {
            return None;
        }
        let (bytes, error) = match read {
            Ok(bytes) => (bytes, None),
            Err(error) => (if error.is_missing { Vec::new() } else { self.bytes.clone() }, Some(error)),
        };
        let has_changed = (&bytes, &error) != (&self.bytes, &self.error);
        (self.bytes, self.error) = (bytes, error);
        Some(has_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_after_two_equal_reads_and_only_a_deleted_file_is_empty() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, "old").unwrap();
        let (mut watch, long) =
            (Watch::new(File { setting: "", path: path.clone() }).unwrap(), "x".repeat(FILE_BYTES_MAX + 1));
        let polls = ["ne", "new", "new", "new", &long, &long].map(|text| {
            std::fs::write(&path, text).unwrap();
            watch.poll()
        });
        assert_eq!(polls, [None, None, Some(true), Some(false), None, Some(true)]);
        assert!(watch.bytes == b"new" && watch.error.is_some());
        std::fs::remove_file(&path).unwrap();
        assert_eq!((watch.poll(), watch.poll(), watch.bytes.len()), (None, Some(true), 0));
    }
}
