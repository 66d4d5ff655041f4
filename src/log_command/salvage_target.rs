//! Where `violet log --accept-loss` writes. An existing directory may be a mount point, which a rename cannot replace, so the
//! log is built inside it and its files are moved up.
//!
//! Invariant: the first slot is moved last, so a node refuses a directory that has only some of them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use violet_cli_support::directory;
use violet_server::persistence::data::DataError;
use violet_store::log::slot_name;

/// A new or empty directory.
pub struct Target<'a> {
    path: &'a Path,
    /// Where to create the log. It does not exist yet.
    pub staging: PathBuf,
}

impl<'a> Target<'a> {
    pub fn choose(path: &'a Path) -> Result<Self, DataError> {
        let source = match directory::is_empty(path) {
            Ok(true) => return Ok(Self { path, staging: path.join("salvage") }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self { path, staging: path.to_owned() });
            }
            Ok(false) => {
                io::Error::other("it already exists and is not empty; choose a new or empty directory")
            }
            Err(error) => error,
        };
        Err(DataError::Io { path: path.to_owned(), source })
    }

    /// Puts the finished log in place, durably.
    pub fn commit(self) -> Result<(), DataError> {
        if self.staging == self.path {
            return Ok(());
        }
        self.move_up().map_err(|source| DataError::Io { path: self.path.to_owned(), source })
    }

    fn move_up(&self) -> io::Result<()> {
        let names = fs::read_dir(&self.staging)?
            .map(|entry| Ok(entry?.file_name()))
            .collect::<io::Result<Vec<_>>>()?;
        let (first, others): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| *name == *slot_name(0));
        for names in [others, first] {
            names.iter().try_for_each(|name| fs::rename(self.staging.join(name), self.path.join(name)))?;
            File::open(self.path)?.sync_all()?;
        }
        fs::remove_dir(&self.staging)
    }
}
