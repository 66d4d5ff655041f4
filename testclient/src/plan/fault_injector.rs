//! Injects a plan's faults, either into child processes or into external servers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use rustix::process::Pid;
use violet_client::{Client, Format};

use super::cost::reported_pids;
use super::targets::TargetServers;
use crate::servers::given::{self, GivenServers};
use crate::servers::nodes::Nodes;
use violet_measure::machine::HalfStopped;

/// How long a child node may take to exit after SHUTDOWN.
const DEATH_MAX: Duration = Duration::from_secs(5);

/// Kills, pauses and restarts servers of a run.
#[derive(Debug)]
pub enum FaultInjector<'a> {
    /// Acts on nodes that this process started.
    Own(&'a mut Nodes),
    /// Acts on external servers.
    Given(GivenServers),
}

impl<'a> FaultInjector<'a> {
    /// Creates an injector for `victims`. `by_signal` means that the fault uses signals, and so needs their PIDs.
    ///
    /// # Errors
    /// The PIDs of external victims are needed but cannot be determined.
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
                    "cannot signal all of {}: each must be on this host and report its own pid for \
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

    /// Sends SIGKILL to the victims and waits for them to exit.
    ///
    /// # Errors
    /// A victim cannot be killed or keeps running.
    pub fn kill(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => {
                nodes.kill(victims);
                Ok(())
            }
            Self::Given(servers) => servers.kill(victims).map_err(Into::into),
        }
    }

    /// Sends SHUTDOWN to the victims and waits for them to exit.
    ///
    /// # Errors
    /// A victim refuses or keeps running.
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

    /// Pauses the victims with SIGSTOP.
    ///
    /// # Errors
    /// A victim cannot be paused.
    pub fn stop(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => nodes.stop(victims),
            Self::Given(servers) => servers.stop(victims).map_err(Into::into),
        }
    }

    /// Resumes the victims with SIGCONT.
    ///
    /// # Errors
    /// A victim's process no longer exists.
    pub fn resume(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => nodes.resume(victims),
            Self::Given(servers) => servers.resume(),
        }
    }

    /// Starts killed nodes again.
    ///
    /// # Errors
    /// The servers are external, or a node fails to start.
    pub fn start_again(&mut self, victims: &[usize]) -> Result<()> {
        match self {
            Self::Own(nodes) => victims.iter().try_for_each(|&victim| nodes.start_again(victim)),
            Self::Given(_) => {
                Err(anyhow!("cannot restart external servers; use --violet instead of --servers"))
            }
        }
    }

    /// Pauses a victim half of the time, until the returned guard is dropped.
    ///
    /// # Errors
    /// The victim's PID is unknown.
    pub fn half_stop(&mut self, victim: usize) -> Result<HalfStopped> {
        HalfStopped::start(self.pid(victim)?)
    }

    /// The process of a victim.
    ///
    /// # Errors
    /// Its PID is unknown.
    pub fn pid(&self, victim: usize) -> Result<Pid> {
        let pid = match self {
            Self::Own(nodes) => nodes.pid(victim),
            Self::Given(servers) => servers.pid(victim).and_then(Pid::from_raw),
        };
        pid.with_context(|| format!("node {victim} is not running"))
    }

    /// Describes each child node that exited unexpectedly.
    pub fn unexpected_exits(&mut self) -> Vec<String> {
        match self {
            Self::Own(nodes) => nodes.unexpected_exits(),
            Self::Given(_) => Vec::new(),
        }
    }
}
