//! The file of a secret or a certificate. Each error names the file and its setting.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use violet_cli_support::text;

/// Why a file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {path}: {reason}")]
pub struct FileError {
    setting: &'static str,
    path: PathBuf,
    reason: String,
    pub(super) is_missing: bool,
}

/// A file, and the setting that names it.
#[derive(Debug)]
pub struct File {
    pub(super) setting: &'static str,
    pub(super) path: PathBuf,
}

impl File {
    /// The file that a setting names, if it is set.
    pub fn of(setting: &'static str, path: &Option<PathBuf>) -> Option<Self> {
        Some(Self { setting, path: path.clone()? })
    }

    /// An error that names the setting and the path.
    pub fn error(&self, reason: impl ToString) -> FileError {
        FileError {
            setting: self.setting,
            path: self.path.clone(),
            reason: reason.to_string(),
            is_missing: false,
        }
    }

    pub(super) fn read(&self, bytes_max: usize) -> Result<Vec<u8>, FileError> {
        text::read_bytes(&self.path, bytes_max).map_err(|error| FileError {
            is_missing: error.kind() == std::io::ErrorKind::NotFound,
            ..self.error(error)
        })
    }

    /// Whether it can be read again, unlike a pipe.
    pub(super) fn is_regular(&self) -> bool {
        self.path.is_file() && !text::is_input(&self.path)
    }

    /// A warning if it is world-readable. That is the default for Kubernetes Secrets, so it is no error.
    pub fn exposure(&self) -> Option<String> {
        let is_exposed =
            self.is_regular() && self.path.metadata().is_ok_and(|it| it.permissions().mode() & 0o004 != 0);
        is_exposed.then(|| {
            format!(
                "{}: {} is world-readable; restrict it if this host has other users",
                self.setting,
                self.path.display()
            )
        })
    }
}
