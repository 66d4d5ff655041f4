//! The top-level error of the `violet` binary. [`run`](crate::run) prints it as one line and exits with status 2.

use super::home::HomeError;
use crate::local_cluster::ClusterError;
use crate::profile_command::FetchError;
use rand::rngs::SysError;
use std::io;
use std::path::PathBuf;
use violet_base::config::{ConfigError, OpenPort};
use violet_server::StartError;
use violet_server::admin::AdminError;
use violet_server::admin::profile::{RawError, RenderError};
use violet_server::persistence::data::DataError;
use violet_startup::BootError;
use violet_startup::credentials::CredentialsError;

/// Most directories that [`Failure::NoLog`] suggests.
const SUGGESTIONS_MAX: usize = 8;

/// Why a command failed. A `reason` comes from `violet_cli_support` or the simulator's parsers, which report text.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum Failure {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Data(#[from] DataError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    RawProfile(#[from] RawError),
    #[error(transparent)]
    Render(#[from] RenderError),
    #[error("--binary: {0} is not a readable ELF file with a build ID")]
    NoBuildId(PathBuf),
    #[error("--nodes: {reason}")]
    NodeList { reason: String },
    #[error("the profile lacks {left_out} of {all} nodes")]
    NodesLeftOut { left_out: usize, all: usize },

    #[error(transparent)]
    Usage(#[from] clap::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}: {1}")]
    File(PathBuf, #[source] io::Error),
    #[error("{0}: {1}")]
    Home(PathBuf, #[source] HomeError),
    #[error("config: {reason}")]
    ConfigFile { reason: String },
    #[error("{0}; in {1}, write allow-clients = \"ADDRESS,...\" or \"any\"")]
    OpenPortInFile(#[source] OpenPort, PathBuf),
    #[error("{0}; the node would wait for this name")]
    Unresolved(String),
    #[error("{0}: the variable is not UTF-8")]
    NonUtf8Variable(String),
    #[error("--index and --listen both set the listen address; use only one")]
    IndexAndListen,
    #[error("--set: '{0}' is not allowed; allowed: name=value")]
    MalformedSet(String),
    #[error("--set: {text}: {reason}")]
    UnresolvedSet { text: String, reason: String },
    #[error("{0} exists, and replacing a key would lock out its users; choose another file")]
    KeyExists(PathBuf),
    #[error("--key: allowed: 1 to 32 bytes")]
    KeyLength,
    #[error("{directory}: no log in this directory{}", suggestions(.found))]
    NoLog { directory: PathBuf, found: Vec<PathBuf> },
    #[error(
        "{0}: this node has backups, so its keys are in segments on other members; use `violet-client dump` on the running cluster"
    )]
    KeysOnBackups(PathBuf),
    #[error("{reason}")]
    Stdout { reason: String },
    #[error("{reason}")]
    SimInput { reason: String },
    #[error("{path}: {reason}")]
    SimFile { path: PathBuf, reason: String },
    #[error("{0}: in use by another simulation")]
    RecordInUse(PathBuf),
    #[error("cannot read the system's random number generator: {0}")]
    Random(#[source] SysError),
}

fn suggestions(found: &[PathBuf]) -> String {
    let names: Vec<String> =
        found.iter().take(SUGGESTIONS_MAX).map(|path| path.display().to_string()).collect();
    match found.len() - names.len() {
        _ if found.is_empty() => String::new(),
        0 => format!("; found logs in {}", names.join(", ")),
        more => format!("; found logs in {} and {more} more", names.join(", ")),
    }
}
