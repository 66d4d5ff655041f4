//! Reads the TLS files and the auth files, and attributes each error to one of them.

use crate::config::Config;
use crate::memcached::{Role, Users};
use crate::tls::{Identity, IdentityError};
use std::path::PathBuf;
use violet_cli_support::text;

/// The largest file. A system's whole bundle of CAs has about 220 KiB.
const FILE_BYTES_MAX: usize = 256 * 1024;

/// Why a file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {path}: {reason}")]
pub struct FileError {
    setting: &'static str,
    path: PathBuf,
    reason: String,
}

/// A file, and the setting that names it.
#[derive(Debug)]
struct File {
    setting: &'static str,
    path: PathBuf,
}

impl File {
    fn error(&self, reason: impl ToString) -> FileError {
        FileError { setting: self.setting, path: self.path.clone(), reason: reason.to_string() }
    }

    fn read(&self) -> Result<String, FileError> {
        let bytes = text::read_bytes(&self.path, FILE_BYTES_MAX).map_err(|error| self.error(error))?;
        text::decode(bytes).map_err(|why| self.error(why))
    }
}

/// Files that are applied together. Only the last may be unset.
#[derive(Debug)]
pub(super) struct Files(Vec<File>);

impl Files {
    pub(super) fn of_identity(config: &Config) -> Option<Self> {
        Self::new([
            ("tls-cert-file", &config.tls_cert_file),
            ("tls-key-file", &config.tls_key_file),
            ("tls-client-ca-file", &config.tls_client_ca_file),
        ])
    }

    pub(super) fn of_users(config: &Config) -> Option<Self> {
        Self::new([
            ("memcached-auth-file", &config.memcached_auth_file),
            ("memcached-read-only-auth-file", &config.memcached_read_only_auth_file),
        ])
    }

    fn new<const N: usize>(settings: [(&'static str, &Option<PathBuf>); N]) -> Option<Self> {
        let files =
            settings.into_iter().map_while(|(setting, path)| Some(File { setting, path: path.clone()? }));
        Some(Self(files.collect())).filter(|files| !files.0.is_empty())
    }

    /// Whether all can be read again, unlike a pipe.
    pub(super) fn are_regular(&self) -> bool {
        self.0.iter().all(|file| file.path.is_file() && !text::is_input(&file.path))
    }

    /// The text of each.
    pub(super) fn read(&self) -> Result<Vec<String>, FileError> {
        self.0.iter().map(File::read).collect()
    }

    /// An error of the first file.
    pub(super) fn error(&self, reason: String) -> FileError {
        self.0[0].error(reason)
    }

    pub(super) fn parse_identity(&self, texts: &[String]) -> Result<Identity, FileError> {
        Identity::parse(&texts[0], &texts[1], texts.get(2).map(String::as_str)).map_err(|error| match error {
            IdentityError::Chain(why) => self.0[0].error(why),
            IdentityError::Key(why) => self.0[1].error(why),
            IdentityError::ClientCas(why) => self.0[2].error(why),
        })
    }

    pub(super) fn parse_users(&self, texts: &[String]) -> Result<Users, FileError> {
        let mut users = Users::default();
        for ((file, text), role) in self.0.iter().zip(texts).zip([Role::ReadWrite, Role::ReadOnly]) {
            users.add(text, role).map_err(|error| file.error(error))?;
        }
        Ok(users)
    }
}
