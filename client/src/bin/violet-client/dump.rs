//! `violet-client dump` ([`export`]), `load`, `snapshot`, `verify` and `restore`: their arguments and the cluster key.

mod chained;
mod cluster;
mod connection;
mod copies;
mod expiry;
mod export;
mod floor;
mod holders;
mod load;
mod progress;
mod replicate;
mod restore;
mod snapshot;
mod tally;
mod versions;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::report::{Failure, STAR_HINT};
pub use cluster::fetch_placement;
pub use export::dump;
pub use load::load;
pub use restore::restore;
pub use snapshot::{snapshot, stored};
use violet_client::AccessKey;
use violet_client::members::key;
use violet_client::members::line::Credential;
use violet_client::members::line::WRONG_KEY;

/// Each thread has its own connection to a node, which accepts 24 from clients.
const THREADS: usize = 4;

/// Which keys to dump, and how.
#[derive(Debug, clap::Args)]
pub struct DumpArguments {
    /// Dump only keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Dump keys without values; the output cannot be loaded
    #[arg(long)]
    keys: bool,
    /// Dump this snapshot instead of a cluster, after verifying it
    #[arg(long, value_name = "DIR", conflicts_with_all = ["rate", "wait_seconds"])]
    pub snapshot: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

/// What to load, and how.
#[derive(Debug, clap::Args)]
pub struct LoadArguments {
    /// The dump file; standard input if omitted or `-`
    file: Option<PathBuf>,
    /// Also overwrite keys that were written after the dump
    #[arg(long)]
    replace: bool,
    /// Restore only keys that have no value now, including deleted keys
    #[arg(long, conflicts_with = "replace")]
    missing: bool,
    /// Date all records to this moment, so that later writes and deletes win: Unix seconds, or a time in UTC such as
    /// 2027-01-31T18:00:00Z
    #[arg(long, value_name = "TIME", value_parser = load::AsOf::parse, conflicts_with_all = ["replace", "missing"])]
    as_of: Option<load::AsOf>,
    /// List invalid lines and load the others; the exit code is then 2
    #[arg(long)]
    skip_invalid: bool,
    #[command(flatten)]
    options: Options,
}

/// Where to write a snapshot.
#[derive(Debug, clap::Args)]
pub struct SnapshotArguments {
    /// A new or empty directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    options: Options,
}

/// What to restore, and how.
#[derive(Debug, clap::Args)]
pub struct RestoreArguments {
    /// The snapshot's directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Accept a cluster that is not empty; keys written after the snapshot are kept
    #[arg(long)]
    merge: bool,
    /// With --merge, also overwrite keys that were written after the snapshot
    #[arg(long, requires = "merge")]
    replace: bool,
    /// With --merge, restore only keys that have no value now, including deleted keys
    #[arg(long, requires = "merge", conflicts_with = "replace")]
    missing: bool,
    /// Restore only keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Start even if a node seems to lack memory or disk space; the restore may then be incomplete
    #[arg(long)]
    skip_capacity_check: bool,
    #[command(flatten)]
    options: Options,
}

/// The options of all commands that copy keys.
#[derive(Debug, clap::Args)]
struct Options {
    /// Rate limit in keys per second
    #[arg(long, value_name = "KEYS/S", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Give up after retrying for this many seconds without progress
    #[arg(long, default_value_t = 30, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait_seconds: u64,
    #[command(flatten)]
    key: KeyFile,
}

/// Where the key of bulk connections is, and whether to encrypt other requests too.
#[derive(Debug, clap::Args)]
pub struct KeyFile {
    /// The nodes' cluster key, for administrative commands. Defaults to 'cluster.key' in the directory of the server
    /// list, if it exists and no backup key is given
    #[arg(long, env = "VIOLET_CLUSTER_KEY_FILE", global = true, value_name = "FILE")]
    cluster_key_file: Option<PathBuf>,
    /// The nodes' backup key, with which dump and snapshot need no other key; it cannot write or administer
    #[arg(long, env = "VIOLET_BACKUP_KEY_FILE", global = true, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
    /// Encrypt all requests and replies with the given key, and never fall back to plaintext
    #[arg(long, env = "VIOLET_ENCRYPT", global = true, value_parser = clap::builder::BoolishValueParser::new())]
    pub encrypt: bool,
}

/// A cluster key, and the warning about its file.
type ReadKey = ([u8; 32], Option<String>);
/// Caches the cluster key: the session and the command both need it, and a pipe can be read only once.
static KEY: OnceLock<Result<ReadKey, String>> = OnceLock::new();
static BACKUP_KEY: OnceLock<Result<AccessKey, String>> = OnceLock::new();

impl KeyFile {
    /// The warning about invisible characters in the cluster key file, if it was read and has any.
    pub fn warning() -> Option<&'static str> {
        KEY.get()?.as_ref().ok()?.1.as_deref()
    }

    /// Whether a cluster key file was named explicitly.
    pub fn is_given(&self) -> bool {
        self.cluster_key_file.is_some()
    }

    /// Reads the backup key, if one was named.
    pub fn backup_key(&self) -> Result<Option<AccessKey>, Failure> {
        let read = |path: &PathBuf| BACKUP_KEY.get_or_init(|| AccessKey::read_client(path)).clone();
        self.backup_key_file
            .as_ref()
            .map(read)
            .transpose()
            .map_err(|why| Failure::Usage(format!("backup key: {why}")))
    }

    /// The credential of a command that only reads: the backup key if there is one.
    pub fn read_for_backup(&self, list: &str) -> Result<Credential, Failure> {
        self.backup_key()?.map_or_else(|| self.read(list), |key| Ok(Credential::backup(&key)))
    }

    /// The credential of a command that needs the cluster key. `list` is the value of `--servers`.
    pub fn read(&self, list: &str) -> Result<Credential, Failure> {
        let key = self.cluster_key(list)?;
        if self.backup_key_file.is_some() && key == key::development() {
            let why = "the backup key cannot write or administer; this command requires --cluster-key-file";
            return Err(Failure::Refused(why.into()));
        }
        Ok(Credential::cluster(&key))
    }

    /// Reads the cluster key.
    pub fn cluster_key(&self, list: &str) -> Result<[u8; 32], Failure> {
        let beside = || Some(Path::new(list).with_file_name("cluster.key")).filter(|path| path.is_file());
        // A backup job must not gain rights from a file that happens to be there.
        let found = || beside().filter(|_| self.backup_key_file.is_none());
        match self.cluster_key_file.clone().or_else(found) {
            Some(path) => KEY
                .get_or_init(|| key::read_with_warning(&path))
                .clone()
                .map(|(key, _)| key)
                .map_err(Failure::Usage),
            None => Ok(key::development()),
        }
    }
}

/// Whether a key passes `--prefix`.
fn has_prefix(name: &[u8], prefix: Option<&str>) -> bool {
    prefix.is_none_or(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Says if `--prefix` has matched no key and looks like a pattern.
fn hint_at_star(prefix: Option<&str>, keys: u64) {
    if keys == 0 && prefix.is_some_and(|prefix| prefix.ends_with('*')) {
        progress::say(STAR_HINT);
    }
}

/// Converts a bulk connection error into a failure, with advice if a wrong or missing key may be the cause.
pub fn not_reached(error: &io::Error, credential: &Credential) -> Failure {
    let has_no_key = *credential == Credential::cluster(&key::development());
    let advice = if credential.is_backup() {
        "check that --backup-key-file matches the nodes' backup-key-file, and that their allow-clients includes this host"
    } else if has_no_key {
        "this command requires the cluster key; pass --cluster-key-file, or for dump and snapshot --backup-key-file"
    } else {
        "check that --cluster-key-file matches the nodes' key file"
    };
    let is_key_refused = error.to_string().ends_with(WRONG_KEY);
    match error.kind() {
        _ if is_key_refused && has_no_key => Failure::Refused(format!("no cluster key was given: {advice}")),
        _ if is_key_refused => Failure::Refused(format!("{error}: {advice}")),
        ErrorKind::ConnectionReset | ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
            Failure::NotReached(format!("{error}: {advice}"))
        }
        _ => Failure::NotReached(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_key_is_not_called_wrong() {
        let error = io::Error::new(ErrorKind::InvalidData, WRONG_KEY);
        let why = |cluster_key: &[u8; 32]| match not_reached(&error, &Credential::cluster(cluster_key)) {
            Failure::Refused(why) => why,
            other => panic!("{other:?}"),
        };
        assert!(why(&key::development()).starts_with("no cluster key was given: this command requires"));
        assert_eq!(why(&[1; 32]), "wrong key: check that --cluster-key-file matches the nodes' key file");
    }
}
