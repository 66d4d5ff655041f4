//! The errors of `violet cluster`. Each is printed as one line.

use super::{NODES_MAX, join_time_max};
use rand::rngs::SysError;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use violet_base::config::{ConfigError, ItemConflict, OpenPort, StrictConflict, UnknownSetting};

/// Why a local cluster or its command could not start.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Strict(#[from] StrictConflict),
    #[error(transparent)]
    Items(#[from] ItemConflict),
    #[error(transparent)]
    OpenPort(#[from] OpenPort),
    #[error("--set {name}: the cluster sets this for each node{}", if .name == "data" { "; use --data" } else { "" })]
    ReservedSetting { name: String },
    #[error("--set {name}: {source}")]
    UnknownSetting { name: String, source: UnknownSetting },
    #[error("--nodes: {0} is not allowed; allowed: 1 to {NODES_MAX}")]
    NodeCount(usize),
    #[error(
        "--nodes: {data} has the data of {stored} nodes, so {nodes} would miss keys; pass --nodes {stored}, or choose another \
         --dir. To shrink the cluster, start all {stored}, run `violet-client leave` for the last nodes, and only then \
         remove their directories"
    )]
    TooFewForData { data: PathBuf, nodes: usize, stored: usize },
    #[error("--host: {0} is not reachable by other hosts; use a specific address")]
    Host(IpAddr),
    #[error("--public: '{0}' is not allowed; allowed: a name or an address")]
    PublicName(String),
    #[error("port {first_port} + {index} exceeds 65535; choose a lower first port")]
    PortRange { first_port: u16, index: usize },
    #[error("{0} is already in use")]
    PortInUse(SocketAddr),
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, #[source] io::Error),
    #[error("{0} is in use by a running cluster; stop that one or choose another --dir")]
    DirectoryInUse(PathBuf),
    #[error("cannot {action} {path}: {source}")]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("cluster startup failed: {0}")]
    NodeDied(#[from] NodeDied),
    #[error("startup timed out after {} s: node {index} {source} (expected {nodes} members); \
         {others} other nodes are not ready either", join_time_max(*nodes).as_secs())]
    Timeout { index: usize, source: NotReady, nodes: usize, others: usize },
    #[error("cannot read the system's random number generator: {0}")]
    Random(#[source] SysError),
}

/// A node's process exited unexpectedly.
#[derive(Debug, thiserror::Error)]
#[error("node {index} ({address}) died: {status}")]
pub struct NodeDied {
    pub(super) index: usize,
    pub(super) address: SocketAddr,
    pub(super) status: ExitStatus,
}

impl NodeDied {
    /// Whether it got SIGKILL, which no node sends itself.
    pub(super) fn was_killed(&self) -> bool {
        self.status.signal() == Some(rustix::process::Signal::KILL.as_raw())
    }
}

/// Why a node is not ready.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    #[error("does not answer")]
    NoResponse,
    #[error("reports {0} members")]
    MemberCount(usize),
    #[error("reports {0} members and is not settled")]
    Unsettled(usize),
}
