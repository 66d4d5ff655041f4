//! The certificate and the memcached users that are in force. A thread replaces them when their files change.
//!
//! Invariant: only a complete and valid set replaces an earlier one. Open connections keep what they were admitted with.

mod audit;
mod files;
mod reload;

pub(crate) use audit::{Audit, Incident};
pub use files::FileError;

use crate::config::{Config, PortConflict};
use crate::memcached::Users;
use crate::tls::Identity;
use parking_lot::RwLock;
use reload::Reloader;
use std::io;
use std::sync::Arc;

/// Why the memcached and admin ports cannot be protected as the settings ask.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum CredentialsError {
    #[error(transparent)]
    Conflict(#[from] PortConflict),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot start the thread that reloads certificates and passwords: {0}")]
    Thread(#[source] io::Error),
}

/// What the memcached and admin ports share. The default has neither a certificate nor users.
#[derive(Debug, Default)]
pub struct Credentials {
    identity: RwLock<Option<Arc<Identity>>>,
    users: RwLock<Option<Arc<Users>>>,
    pub(crate) audit: Audit,
}

impl Credentials {
    /// Checks the settings and reads their files, which are then watched until the result is dropped.
    ///
    /// # Errors
    /// [`CredentialsError`], which names the setting.
    pub fn load(config: &Config) -> Result<Arc<Self>, CredentialsError> {
        config.check_ports()?;
        let credentials = Arc::default();
        Reloader::load(config, &credentials)?.start(&credentials).map_err(CredentialsError::Thread)?;
        Ok(credentials)
    }

    /// The certificate, if any port has TLS.
    pub(crate) fn identity(&self) -> Option<Arc<Identity>> {
        self.identity.read().clone()
    }

    /// The users, if memcached clients must log in.
    pub(crate) fn users(&self) -> Option<Arc<Users>> {
        self.users.read().clone()
    }
}
