//! What the faults of a plan can do to servers: to nodes of our own as their parent, to given ones from outside.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use rustix::process::Pid;
use violet_client::{Client, Format};

use super::cost::reported_pids;
use super::targets::TargetServers;
use crate::machine::HalfStopped;
use crate::servers::given::{self, GivenServers};
use crate::servers::nodes::Nodes;

/// How long a node of ours may take to end.
const DEATH_MAX: Duration = Duration::from_secs(5);

/// Power over some of the servers of a run.
#[derive(Debug)]
pub enum FaultInjector<'a> {
    /// Over children.
    Own(&'a mut Nodes),
    /// Over processes of others.
    Given(GivenServers),
}

impl<'a> FaultInjector<'a> {
    /// For these victims; `by_signal` if their processes must be known.
    ///
    /// # Errors
    /// Why they cannot be reached, and what would be right.
    pub fn over(
        targets: &'a mut TargetServers,
        victims: &[usize],
        format: Format,
        by_signal: bool,
    ) -> Result<Self> {
        let servers = match targets {
            TargetServers::Own(cluster) => return Ok(Self::Own(&mut cluster.nodes)),
            TargetServers::Given(servers) => servers.clone(),
        };
        let mut pids = BTreeMap::new();
        if by_signal {
            let theirs: Vec<SocketAddr> = victims.iter().map(|&victim| servers[victim]).collect();
            let mut client = Client::new(theirs.clone())?.with_format(format);
            let found = reported_pids(&mut client, &theirs).ok_or_else(|| {
                let names: Vec<String> = theirs.iter().map(ToString::to_string).collect();
                anyhow!(
                    "cannot signal all of {}: each must be on loopback and report its own pid for \
                     GETPID. Use fault = \"shutdown\", or let the plan start its own nodes with \
                     --violet",
                    names.join(", ")
                )
            })?;
            let found = found.into_iter().filter_map(|pid| i32::try_from(pid).ok());
            pids = victims.iter().copied().zip(found).collect();
        }
        Ok(Self::Given(GivenServers::new(servers, format, pids)))
    }

    /// SIGKILL to all of these, and waits for their ends.
    ///
    /// # Errors
    /// A sentence, when one cannot be killed or goes on.
    pub fn kill(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => {
                nodes.kill(victims);
                Ok(())
            }
            Self::Given(servers) => servers.kill(victims).map_err(Into::into),
        }
    }

    /// The SHUTDOWN command to all of these, and waits for their ends.
    ///
    /// # Errors
    /// A sentence, when one refuses or goes on.
    pub fn shut_down(&mut self, victims: &[usize], format: Format) -> Result<()> {
        match self {
            Self::Own(nodes) => {
                let addresses = nodes.addresses();
                let theirs: Vec<SocketAddr> = victims.iter().map(|&victim| addresses[victim]).collect();
                given::shut_down(&theirs, format)?;
                victims.iter().try_for_each(|&victim| nodes.await_end(victim, DEATH_MAX).map(drop))
            }
            Self::Given(servers) => servers.shut_down(victims).map_err(Into::into),
        }
    }

    /// SIGSTOP to all of these.
    ///
    /// # Errors
    /// A sentence, when one cannot be stopped.
    pub fn stop(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => nodes.stop(victims),
            Self::Given(servers) => servers.stop(victims).map_err(Into::into),
        }
    }

    /// SIGCONT to all of these.
    ///
    /// # Errors
    /// A sentence, when one is gone.
    pub fn resume(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => nodes.resume(victims),
            Self::Given(servers) => servers.resume(),
        }
    }

    /// Starts killed nodes again.
    ///
    /// # Errors
    /// A sentence, when they are not ours.
    pub fn start_again(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => victims.iter().try_for_each(|&victim| nodes.start_again(victim)),
            Self::Given(_) => {
                Err(anyhow!("cannot restart external servers; use --violet instead of --servers"))
            }
        }
    }

    /// Lets one stand still half of the time.
    ///
    /// # Errors
    /// A sentence, when its process is not known.
    pub fn half_stop(&mut self, victim: usize) -> Result<HalfStopped> {
        let pid = match self {
            Self::Own(nodes) => nodes.pid(victim),
            Self::Given(servers) => servers.pid(victim).and_then(Pid::from_raw),
        };
        HalfStopped::start(pid.with_context(|| format!("node {victim} is not running"))?)
    }

    /// Nodes of ours that died without being told to.
    pub fn dead_by_themselves(&mut self) -> Vec<String> {
        match self {
            Self::Own(nodes) => nodes.dead_by_themselves(),
            Self::Given(_) => Vec::new(),
        }
    }
}
