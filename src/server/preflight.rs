//! The checks of a start that `violet serve --check` can make beside a running node.
//!
//! Invariant: nothing is bound, locked or written. A log that cannot be read passes, because a start may repair it.

use super::data::{self, DataError};
use super::{StartError, worker_count};
use crate::config::{Config, Consistency};
use crate::control::claim::Claim;
use crate::log::{Damage, Entry, ReplayError, Slots, read_newest_entry};
use crate::node::Boot;
use crate::node::persisted_state::PersistedState;
use crate::requests::strict::has_backups;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;

/// Checks the memory, the ports and the data directory.
///
/// # Errors
/// What a start would fail with.
pub fn check(config: &Config, boot: &Boot) -> Result<(), StartError> {
    worker_count(config)?;
    check_ports(config)?;
    let Some(path) = &config.data else { return Ok(()) };
    // A start creates a missing directory. Permissions are not checked, since the node may run as another user.
    if path.ancestors().find(|ancestor| ancestor.exists()).is_some_and(|existing| !existing.is_dir()) {
        return Err(DataError::io(path, ErrorKind::NotADirectory.into()).into());
    }
    let Ok(mut files) = data::unlocked_files(path) else { return Ok(()) };
    let stored = PersistedState::peek(&mut files).ok().flatten();
    let has_state = stored.as_ref().is_some_and(|(state, _)| *state != PersistedState::default());
    Claim::new(config, boot, stored, boot.now)?;
    if has_state { Ok(check_mode(config, path, &mut files)?) } else { Ok(()) }
}

fn check_ports(config: &Config) -> Result<(), StartError> {
    let ports = [("listen", Some(config.listen)), ("admin", config.admin), ("memcached", config.memcached)];
    let ports: Vec<(&str, SocketAddr)> =
        ports.into_iter().filter_map(|(name, it)| Some((name, it?))).collect();
    for (place, (name, one)) in ports.iter().enumerate() {
        let clashes = |other: &SocketAddr| {
            let is_any = one.is_ipv4() == other.is_ipv4()
                && (one.ip().is_unspecified() || other.ip().is_unspecified());
            one.port() != 0 && one.port() == other.port() && (one.ip() == other.ip() || is_any)
        };
        if let Some((other, _)) = ports[..place].iter().find(|(_, other)| clashes(other)) {
            let text = format!("{name}: {one} is also the TCP port of {other}");
            return Err(StartError::System(io::Error::new(ErrorKind::AddrInUse, text)));
        }
    }
    Ok(())
}

fn check_mode(config: &Config, path: &Path, slots: &mut dyn Slots) -> Result<(), DataError> {
    // Whether the log is strict, and if so, whether it has backups.
    let mut stored = None;
    let mut note = |entry: &Entry<'_>| {
        if let Entry::Strict { state } = entry {
            stored = Some(has_backups(state));
        }
    };
    let is_read = read_newest_entry(slots, |entry| matches!(entry, Entry::Strict { .. }), &mut note).is_ok();
    let wanted = (config.consistency == Consistency::Strict).then_some(0 < config.backups);
    if !is_read || stored == wanted {
        return Ok(());
    }
    let involves_backups = stored == Some(true) || wanted == Some(true);
    let source = if involves_backups { ReplayError::OtherBackups } else { ReplayError::OtherConsistency };
    Err(DataError::Damaged { path: path.to_owned(), source: Damage::Refused { slot: 0, source } })
}
