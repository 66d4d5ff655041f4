//! The checks of a start that `violet serve --check` makes.
//!
//! Invariant: nothing is written, and a running node is not disturbed. Its log is not replayed, because that changes meanwhile and
//! would double the memory in use.

use super::dry_run::DryRun;
use super::loading::load_to_fit;
use crate::persistence::data::{self, DataError};
use crate::{StartError, warn, worker_count};
use rustix::fs::{Access, access, statvfs};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use violet_base::config::{Config, Consistency};
use violet_core::control::id_negotiation::IdNegotiation;
use violet_core::node::Boot;
use violet_core::node::metadata::persisted_state::PersistedState;
use violet_core::requests::strict::has_backups;
use violet_store::log::{Damage, Entry, ReplayError, SEGMENT_BYTES, Slots, read_newest_entry};

/// Checks the memory, the ports and the data directory.
///
/// # Errors
/// What a start would fail with.
pub fn check(config: &Config, boot: &Boot) -> Result<(), StartError> {
    let workers = worker_count(config)?;
    let is_running = config.data.as_deref().is_some_and(data::is_in_use);
    check_ports(config, !is_running && config.data.as_deref().is_some_and(data::has_log))?;
    let mut files = config
        .data
        .as_deref()
        .and_then(|path| data::unlocked_files(path).or_else(|_| data::unlocked_damaged_files(path)).ok());
    let stored = files.as_mut().and_then(|files| PersistedState::peek(files).ok().flatten());
    let has_data = stored.as_ref().is_some_and(|(state, _)| state.has_data());
    let negotiation = IdNegotiation::new(config, boot, stored, boot.now)?;
    let Some(path) = &config.data else { return Ok(()) };
    if is_running {
        files.filter(|_| has_data).map_or(Ok(()), |mut files| check_mode(config, path, &mut files))?;
        warn(&format!("data: a running process has {}, so the log was not replayed", path.display()));
        return Ok(());
    }
    check_writable(path, files.is_none_or(|files| files.count() == 0))?;
    if path.exists() {
        let mut boot = boot.clone();
        boot.set_identity(negotiation.conclude()?);
        load_to_fit(&mut Config { workers, ..config.clone() }, &mut boot, &mut DryRun::default())?;
    }
    Ok(())
}

/// Checks that this user could create the directory and its lock, and the first slot of a new log.
fn check_writable(path: &Path, is_new: bool) -> Result<(), DataError> {
    let existing = path.ancestors().find(|it| it.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
    if !existing.is_dir() {
        return Err(DataError::NotADirectory(path.to_owned()));
    }
    access(existing, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|error| DataError::io(path, error.into()))?;
    if let Err(source) = data::open_file(&path.join("lock"), true, false)
        && source.kind() != ErrorKind::NotFound
    {
        return Err(DataError::LockFile { path: path.to_owned(), source });
    }
    // Some filesystems report no size.
    let is_full = statvfs(existing)
        .is_ok_and(|it| 0 < it.f_blocks && it.f_bfree.saturating_mul(it.f_frsize) < SEGMENT_BYTES as u64);
    if is_new && is_full { Err(DataError::DiskFull(path.to_owned())) } else { Ok(()) }
}

/// Checks that the ports differ and can be bound. Unless the node `is_stopped`, it may hold them itself, so only their
/// IP addresses are tried.
fn check_ports(config: &Config, is_stopped: bool) -> Result<(), StartError> {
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
        let mut probe = *one;
        probe.set_port(if is_stopped { one.port() } else { 0 });
        let udp = if *name == "listen" { UdpSocket::bind(probe).err() } else { None };
        if let Some(error) = udp.or_else(|| TcpListener::bind(probe).err()) {
            let text = format!("{name}: cannot listen on {one}: {error}");
            return Err(StartError::System(io::Error::new(error.kind(), text)));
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
