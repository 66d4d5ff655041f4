//! The one loader of a node's keys, tokens, passwords and certificates. A thread reloads the last two when their files change.
//!
//! Open connections keep what they were admitted with.

mod audit;
mod reload;

pub(crate) use audit::{Audit, Incident};

use parking_lot::{Mutex, RwLock};
use reload::Reloader;
use std::sync::{Arc, OnceLock, Weak};
use violet_base::config::Config;
use violet_core::memcached::Users;
use violet_core::node::Node;
use violet_startup::credentials::{CredentialsError, Secrets, Status};
use violet_startup::tls::Identity;

/// What all ports share. The default has only the development key.
#[derive(Debug, Default)]
pub struct Credentials {
    identity: RwLock<Option<Arc<Identity>>>,
    users: Option<Arc<Users>>,
    /// The keys and tokens, which never change.
    pub secrets: Secrets,
    pub(crate) status: Mutex<Status>,
    node: OnceLock<Weak<Node>>,
    pub(crate) audit: Audit,
}

impl Credentials {
    /// Checks the settings and reads their files, which are then watched until the result is dropped.
    ///
    /// # Errors
    /// [`CredentialsError`], which names the setting.
    pub fn load(config: &Config) -> Result<Arc<Self>, CredentialsError> {
        let secrets = Secrets::load(config)?;
        config.check_ports()?;
        let mut credentials =
            Self { status: Status::new(config, &secrets.shared).into(), secrets, ..Self::default() };
        let (reloader, credentials) = (Reloader::load(config, &mut credentials)?, Arc::new(credentials));
        reloader.start(&credentials).map_err(CredentialsError::Thread)?;
        Ok(credentials)
    }

    /// What weakens access control, although the node starts.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.status.lock().warnings().chain(&self.secrets.warnings).cloned().collect()
    }

    /// Keeps the statistics of this node up to date.
    pub(crate) fn report_to(&self, node: &Arc<Node>) {
        self.node.get_or_init(|| Arc::downgrade(node));
        self.report();
    }

    fn report(&self) {
        if let Some(node) = self.node.get().and_then(Weak::upgrade) {
            node.access().set_report(self.status.lock().report());
        }
    }

    /// The certificate, if any port has TLS.
    pub(crate) fn identity(&self) -> Option<Arc<Identity>> {
        self.identity.read().clone()
    }

    /// The users, if memcached clients must log in.
    pub(crate) fn users(&self) -> Option<Arc<Users>> {
        self.users.clone()
    }
}
