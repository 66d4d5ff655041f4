//! Prepares a node to serve: checks its host, negotiates its ID, and loads its data. `violet-startup` checks its settings.

mod dry_run;
pub(crate) mod heartbeat;
pub mod huge_pages;
pub(crate) mod id_negotiation;
pub(crate) mod loading;
pub mod preflight;
pub(crate) mod resources;
pub(crate) mod self_test;

use crate::credentials::Credentials;
use crate::persistence::data;
use violet_base::config::Config;
use violet_base::time::Instant;
use violet_core::node::Boot;
use violet_core::node::metadata::persisted_state::PersistedState;
use violet_startup::{BootError, Unused};

/// The node's startup state, and the seeds that are not part of it.
///
/// # Errors
/// [`BootError`] when a file cannot be used, or the settings do not fit together.
pub fn boot(config: &Config, credentials: &Credentials, now: Instant) -> Result<(Boot, Unused), BootError> {
    let stored = || PersistedState::peek(&mut data::files_to_peek(config.data.as_ref()?).ok()?).ok()?;
    let has_data = || stored().is_some_and(|(state, _)| state.has_data());
    violet_startup::boot(config, &credentials.secrets, now, &has_data)
}
