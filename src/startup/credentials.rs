//! Reads and checks the files of a node's keys, tokens and passwords.

mod files;
mod guessable;
mod secrets;
mod status;
mod watch;

pub use files::{File, FileError};
pub use secrets::{Role, Secrets, read_token};
pub use status::Status;
pub use watch::Watch;

use std::io;
use violet_base::config::PortConflict;

/// Why the node cannot be protected as the settings ask.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum CredentialsError {
    #[error(transparent)]
    Conflict(#[from] PortConflict),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{0}: {1}")]
    Secret(&'static str, String),
    #[error("cannot start the thread that reloads certificates and passwords: {0}")]
    Thread(#[source] io::Error),
}
