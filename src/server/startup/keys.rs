//! Reads the cluster, client, read-only and backup keys.
//!
//! Invariant: no key has two roles, so a weaker credential never grants a stronger one's rights.

use super::BootError;
use crate::config::{ClientEncryption, Config};
use crate::peer::greeting::Accord;
use rand::TryRng;
use rand::rngs::SysRng;
use std::path::{Path, PathBuf};
use violet_client::AccessKey;
use violet_client::members::key;

/// The keys of a node.
pub(super) struct Keys {
    pub(super) accord: Accord,
    pub(super) client_keys: Vec<AccessKey>,
    pub(super) read_only_keys: Vec<AccessKey>,
}

/// A setting's name and value.
type File<'a> = (&'static str, &'a Option<PathBuf>);

pub(super) fn load(config: &Config) -> Result<Keys, BootError> {
    let mut random = [0; size_of::<u128>()];
    SysRng.try_fill_bytes(&mut random).map_err(BootError::Random)?;
    let mut accord = Accord::new(cluster_key(config)?, config.shared())
        .encrypting(config.peer_encryption, u128::from_le_bytes(random));
    if let Some(path) = &config.accepted_key_file {
        accord = accord.accepting(read_cluster_key("accepted-key-file", path)?);
    }
    if config.client_key_file.is_none() {
        let dependents = [
            ("client-encryption=require", config.client_encryption == ClientEncryption::Require),
            ("read-only-key-file", config.read_only_key_file.is_some()),
        ];
        if let Some((setting, _)) = dependents.into_iter().find(|(_, is_set)| *is_set) {
            return Err(BootError::KeyMissing(setting, "client-key-file"));
        }
    }
    let mut roles = Roles { cluster_keys: accord.request_keys(), stronger: Vec::new() };
    let client_keys = roles.read(
        ("client-key-file", &config.client_key_file),
        ("accepted-client-key-file", &config.accepted_client_key_file),
    )?;
    // The other keys ignore a byte order mark and trailing whitespace, so they could be the cluster key in disguise.
    let cluster_files =
        [("cluster-key-file", &config.cluster_key_file), ("accepted-key-file", &config.accepted_key_file)];
    roles.stronger.extend(cluster_files.into_iter().filter_map(reread));
    let backup_keys = roles.read(
        ("backup-key-file", &config.backup_key_file),
        ("accepted-backup-key-file", &config.accepted_backup_key_file),
    )?;
    let read_only_keys = roles.read(
        ("read-only-key-file", &config.read_only_key_file),
        ("accepted-read-only-key-file", &config.accepted_read_only_key_file),
    )?;
    if let Some((setting, token)) = reread(("metrics-token-file", &config.metrics_token_file)) {
        roles.check_unused(setting, &token)?;
    }
    Ok(Keys { accord: accord.with_backup_keys(backup_keys), client_keys, read_only_keys })
}

/// The keys that were read so far.
struct Roles {
    cluster_keys: Vec<AccessKey>,
    stronger: Vec<(&'static str, AccessKey)>,
}

impl Roles {
    /// Reads the keys of the next role: the current one, and one that is accepted during a rotation.
    fn read(&mut self, current: File<'_>, accepted: File<'_>) -> Result<Vec<AccessKey>, BootError> {
        if current.1.is_none() && accepted.1.is_some() {
            return Err(BootError::KeyMissing(accepted.0, current.0));
        }
        let mut keys = Vec::new();
        for (setting, path) in [current, accepted] {
            let Some(path) = path else { continue };
            let key = AccessKey::read_client(path).map_err(|reason| BootError::Key { setting, reason })?;
            if key::read(path).is_ok_and(|key| self.cluster_keys.contains(&AccessKey::cluster(&key))) {
                return Err(BootError::SharedKey(setting));
            }
            self.check_unused(setting, &key)?;
            keys.push((setting, key));
        }
        self.stronger.extend_from_slice(&keys);
        Ok(keys.into_iter().map(|(_, key)| key).collect())
    }

    fn check_unused(&self, setting: &'static str, key: &AccessKey) -> Result<(), BootError> {
        let other = self.stronger.iter().find(|(_, other)| other == key);
        other.map_or(Ok(()), |(other, _)| Err(BootError::ReusedKey(setting, other)))
    }
}

/// A file of another kind, as if it held a client key. A pipe is skipped, because it can be read only once.
fn reread((setting, path): File<'_>) -> Option<(&'static str, AccessKey)> {
    Some((setting, AccessKey::read_client(path.as_ref().filter(|path| path.is_file())?).ok()?))
}

pub(super) fn cluster_key(config: &Config) -> Result<[u8; 32], BootError> {
    config
        .cluster_key_file
        .as_ref()
        .map_or_else(|| Ok(key::development()), |path| read_cluster_key("cluster-key-file", path))
}

fn read_cluster_key(setting: &'static str, path: &Path) -> Result<[u8; 32], BootError> {
    key::read(path).map_err(|reason| BootError::Key { setting, reason })
}
