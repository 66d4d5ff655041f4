//! `latency-agent`: runs the client library on a host. It reads one task as JSON and prints the result as JSON.

use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::{ArgMatches, Command};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::to_string;
use violet_client::Client;

use super::dataset::{self, Dataset};
use super::timing::Round;
use crate::inventory::{Host, Inventory};
use crate::remote::{Fleet, quoted};

/// The timeout of a task, longer than any round that `--samples` allows. The library's timeouts end a failing task much
/// sooner.
const TASK_TIME_MAX: Duration = Duration::from_secs(3_600);

/// What an agent does.
#[derive(Debug, Serialize, Deserialize)]
pub enum Task {
    /// Times a round of operations, and returns [`super::timing::Timings`].
    Time(Round),
    /// Stores a data set, and returns the error of each failed write.
    Store(Dataset),
    /// Removes the keys, and returns the error of each failed removal.
    Remove(Vec<Vec<u8>>),
}

#[derive(Serialize, Deserialize)]
struct Request {
    servers: Vec<SocketAddr>,
    local: SocketAddr,
    task: Task,
}

/// Starts agents on the hosts of an inventory.
pub struct Agents {
    /// The SSH connections.
    pub fleet: Fleet,
    servers: Vec<SocketAddr>,
}

impl Agents {
    /// Resolves the nodes' addresses. SSH connections are opened on first use.
    pub fn new(inventory: &Inventory) -> Result<Self> {
        let servers = inventory.hosts.iter().map(Host::node).collect::<Result<_>>()?;
        Ok(Self { fleet: Fleet::new()?, servers })
    }

    /// Runs a task on a host.
    pub fn ask<T: DeserializeOwned>(&self, host: &Host, task: Task) -> Result<T> {
        let request = to_string(&Request { servers: self.servers.clone(), local: host.node()?, task })?;
        let script = format!(
            "P={}/current/violet-testbed\n\"$P\" latency-agent --help >/dev/null 2>&1 || \
             {{ echo \"this version is not deployed; run 'violet-testbed deploy'\" >&2; exit 1; }}\n\
             exec \"$P\" latency-agent",
            quoted(&host.dir)
        );
        let output = self.fleet.run(host, &script, request.as_bytes(), TASK_TIME_MAX);
        Ok(serde_json::from_slice(&output.map_err(|error| anyhow!("{error}"))?.stdout)?)
    }
}

/// Defines the `latency-agent` subcommand.
pub fn command() -> Command {
    Command::new("latency-agent").about("Run one task of 'latency' on this host").hide(true)
}

/// Runs `latency-agent`.
pub fn run(_: &ArgMatches) -> Result<ExitCode> {
    let Request { servers, local, task } = serde_json::from_reader(io::stdin().lock())?;
    let mut library = Client::new(servers)?.with_zero_hop();
    let result = match task {
        Task::Time(round) => to_string(&round.time(library, local)?),
        Task::Store(dataset) => to_string(&dataset.store(&mut library, local)?),
        Task::Remove(keys) => to_string(&dataset::remove(&mut library, &keys)),
    };
    println!("{}", result?);
    Ok(ExitCode::SUCCESS)
}
