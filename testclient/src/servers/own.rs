//! A cluster that this program starts, on loopback or in an emulated network.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::Pid;
use violet_client::Format;

use super::health::HealthPoller;
use super::nodes::{ALLOW_EMULATED, Nodes, Recipe, with_default};
use super::scratch::Scratch;
use violet_measure::interrupt::Stop;

/// The least timeout for forming a cluster or settling.
const START_MAX: Duration = Duration::from_secs(30);
/// How often the start-up wait checks for exited nodes and for an interrupt.
const START_POLL: Duration = Duration::from_millis(500);

/// How nodes are started.
#[derive(Clone, Debug)]
pub struct Home {
    /// The absolute path of the violet binary.
    pub violet: PathBuf,
    /// The directory for member lists and logs.
    pub directory: PathBuf,
    /// UDP port of the first node; the others follow.
    pub port: u16,
    /// TCP port of the first node's admin server, if they shall have one; the others follow.
    pub admin_port: Option<u16>,
    /// Settings of every node, NAME=VALUE.
    pub settings: Vec<String>,
    /// Gives each node an empty data directory, which is removed with the cluster.
    pub has_data: bool,
}

impl Home {
    fn recipe(&self) -> Recipe {
        Recipe {
            program: self.violet.clone(),
            other: None,
            directory: self.directory.clone(),
            settings: self.settings.clone(),
        }
    }
}

/// Nodes that this process has started. They end when this is dropped.
#[derive(Debug)]
pub struct OwnCluster {
    /// The processes.
    pub nodes: Nodes,
    /// Where they listen.
    pub servers: Vec<SocketAddr>,
    /// Holds the data directories. It is declared last, so that the nodes end before it is removed.
    pub scratch: Option<Scratch>,
}

impl OwnCluster {
    /// Starts `count` nodes on loopback, and waits until each reports the full member count.
    ///
    /// # Errors
    /// A port is unavailable, or the cluster fails to start.
    pub fn start(home: &Home, count: usize, stop: &Stop) -> Result<Self> {
        Self::start_with(home, count, stop, |_| None)
    }

    /// Like [`Self::start`], with an optional extra setting per node from `own_setting`.
    ///
    /// # Errors
    /// A port is unavailable, or the cluster fails to start.
    pub fn start_with(
        home: &Home,
        count: usize,
        stop: &Stop,
        own_setting: impl Fn(usize) -> Option<String>,
    ) -> Result<Self> {
        let nth = |first: u16, index: usize| match u16::try_from(usize::from(first) + index) {
            Ok(port) => Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
            Err(_) => {
                Err(anyhow!("--port {}: {count} consecutive ports do not fit; use a lower port", home.port))
            }
        };
        let servers = (0..count).map(|node| nth(home.port, node)).collect::<Result<Vec<_>, _>>()?;
        let nodes = Nodes::new(home.recipe(), &servers)?;
        nodes.check_ports().map_err(|error| anyhow!("{error:#}; choose other ports with --port"))?;
        let scratch = home.has_data.then(|| Scratch::create(&home.directory)).transpose();
        let scratch = scratch.with_context(|| home.directory.display().to_string())?;
        let mut cluster = Self { nodes, servers, scratch };
        let everyone: Vec<usize> = (0..count).collect();
        for &node in &everyone {
            let admin = home.admin_port.map(|first| nth(first, node)).transpose()?;
            let admin = admin.map(|address| format!("admin={address}"));
            let data = cluster.data(node).map(|path| format!("data={}", path.display()));
            let own = [admin, data, own_setting(node)];
            cluster.nodes.set(node, &own.iter().flatten().map(String::as_str).collect::<Vec<_>>());
            cluster.nodes.start(node, &everyone)?;
        }
        cluster.await_members(stop)?;
        Ok(cluster)
    }

    /// Starts a node for each pair of address and network namespace, and waits until each reports the full member
    /// count. The nodes have neither data directories nor admin ports.
    ///
    /// # Errors
    /// The cluster fails to start.
    pub fn start_in_namespaces(home: &Home, places: Vec<(SocketAddr, PathBuf)>) -> Result<Self> {
        let (servers, namespaces): (Vec<_>, Vec<_>) = places.into_iter().unzip();
        let everyone = Vec::from_iter(0..servers.len());
        let recipe =
            Recipe { settings: with_default(home.settings.clone(), ALLOW_EMULATED), ..home.recipe() };
        let mut cluster = Self { nodes: Nodes::new(recipe, &servers)?, servers, scratch: None };
        for (node, namespace) in namespaces.into_iter().enumerate() {
            cluster.nodes.place_in_namespace(node, namespace);
            cluster.nodes.start(node, &everyone)?;
        }
        cluster.await_members(&Stop::default())?;
        Ok(cluster)
    }

    /// Restarts a node with SIGTERM, and waits until each node reports the full member count again.
    ///
    /// # Errors
    /// The node does not exit, start or rejoin.
    pub fn restart(&mut self, node: usize) -> Result<()> {
        self.nodes.terminate(node)?;
        self.nodes.start_again(node)?;
        self.await_members(&Stop::default())
    }

    /// The data directory of a node, if it has one.
    pub fn data(&self, node: usize) -> Option<PathBuf> {
        self.scratch.as_ref().map(|scratch| scratch.join(&format!("data-{node}")))
    }

    fn await_members(&mut self, stop: &Stop) -> Result<()> {
        let mut poller = HealthPoller::new(&self.servers, Format::Protobuf)?;
        let since = Instant::now();
        while let Err(why) = poller.await_counts(&self.servers, START_POLL) {
            if let Some(dead) = self.nodes.unexpected_exits().first() {
                bail!("the cluster did not start: {dead}");
            }
            if stop.is_set() {
                bail!("interrupted while nodes were starting");
            }
            if self.start_max() < since.elapsed() {
                bail!("the cluster did not start: {why:#}");
            }
        }
        Ok(())
    }

    fn start_max(&self) -> Duration {
        start_max(self.servers.len(), self.nodes.setting("suspect-after-ms"))
    }

    /// Waits until each node reports the full member count and has nothing left to repair.
    ///
    /// # Errors
    /// The wait times out. The message says what is pending.
    pub fn await_whole(&self) -> Result<()> {
        HealthPoller::new(&self.servers, Format::Protobuf)?.await_counts(&self.servers, self.start_max())?;
        self.await_settled()
    }

    /// Waits until no node is syncing.
    ///
    /// # Errors
    /// The wait times out. The message says what is pending.
    pub fn await_settled(&self) -> Result<()> {
        HealthPoller::new(&self.servers, Format::Protobuf)?
            .await_healed(&self.servers, self.start_max())
            .map(drop)
    }

    /// The processes of all nodes that run.
    pub fn pids(&self) -> Vec<u32> {
        let pid = |node| self.nodes.pid(node).map(Pid::as_raw_nonzero);
        self.nodes
            .running()
            .into_iter()
            .filter_map(pid)
            .filter_map(|pid| u32::try_from(pid.get()).ok())
            .collect()
    }
}

/// The timeout for forming a cluster or settling. A large cluster gets one second per node. The nodes'
/// `suspect-after-ms` is added, because a strict cluster waits that long before it serves.
fn start_max(nodes: usize, suspect_after_ms: Option<&str>) -> Duration {
    let wait = Duration::from_millis(suspect_after_ms.and_then(|ms| ms.parse().ok()).unwrap_or(0));
    START_MAX.max(Duration::from_secs(nodes as u64)) + wait
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_timeout_outlasts_the_failure_timeout() {
        assert_eq!(start_max(3, None), START_MAX);
        assert_eq!(start_max(3, Some("30000")), Duration::from_secs(60));
        assert_eq!(start_max(100, Some("60000")), Duration::from_secs(160));
    }
}
