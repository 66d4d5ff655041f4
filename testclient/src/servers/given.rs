//! Kills and pauses external servers: with signals if they are local and report their PID, and with the course's
//! SHUTDOWN command anywhere.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use violet_client::{Client, Format, Operation, Refusal, RetryPolicy, Status};
use violet_measure::access;

use crate::session::alive;
use violet_measure::machine::{self, Signal, Stopped, await_end};

/// How long a server may take to exit.
const DEATH_MAX: Duration = Duration::from_secs(5);
/// The attempts of SHUTDOWN. Servers need not answer it, so silence does not show that it arrived.
const SHUTDOWN_WAITS: [Duration; 6] = [Duration::from_millis(50); 6];

/// External servers, with their known PIDs and the set that is currently paused.
#[derive(Debug)]
pub struct GivenServers {
    servers: Vec<SocketAddr>,
    format: Format,
    pids: BTreeMap<usize, i32>,
    stopped: Option<Stopped>,
}

/// Why something could not be done to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The test client cannot inject the fault, for example for lack of a PID or of permission.
    OutOfReach(String),
    /// The server did not do what it was told.
    Defied(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutOfReach(text) | Self::Defied(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for Obstacle {}

impl From<anyhow::Error> for Obstacle {
    fn from(error: anyhow::Error) -> Self {
        Self::OutOfReach(format!("{error:#}"))
    }
}

impl GivenServers {
    /// Takes the servers' addresses, and the PIDs that they reported by server index.
    pub fn new(servers: Vec<SocketAddr>, format: Format, mut pids: BTreeMap<usize, i32>) -> Self {
        // A remote server's PID would name an unrelated local process.
        pids.retain(|&server, &mut pid| {
            servers[server].ip().is_loopback() || machine::owns_udp_port(pid, servers[server])
        });
        Self { servers, format, pids, stopped: None }
    }

    /// The process of a server, if it is known.
    pub fn pid(&self, server: usize) -> Option<i32> {
        self.pids.get(&server).copied()
    }

    /// Checks that the victims run on this host.
    ///
    /// # Errors
    /// The process of a victim is unknown.
    pub fn check_local(&self, victims: &[usize]) -> Result<(), Obstacle> {
        victims.iter().try_for_each(|&victim| self.process(victim).map(drop))
    }

    fn process(&self, server: usize) -> Result<(i32, SocketAddr), Obstacle> {
        let place = self.servers[server];
        let pid = self.pid(server).map(|pid| (pid, place));
        pid.ok_or_else(|| Obstacle::OutOfReach(format!("{place} does not report a process on this host")))
    }

    /// Sends SIGKILL to the victims and waits for them to exit.
    ///
    /// # Errors
    /// A victim cannot be killed or keeps running.
    pub fn kill(&self, victims: &[usize]) -> Result<(), Obstacle> {
        for &victim in victims {
            let (pid, place) = self.process(victim)?;
            machine::signal(pid, place, Signal::KILL)?;
        }
        self.await_ends(victims, "SIGKILL")
    }

    /// Sends SHUTDOWN to the victims and waits for them to exit.
    ///
    /// # Errors
    /// A victim refuses or keeps running.
    pub fn shut_down(&self, victims: &[usize]) -> Result<(), Obstacle> {
        let theirs: Vec<SocketAddr> = victims.iter().map(|&victim| self.servers[victim]).collect();
        shut_down(&theirs, self.format)?;
        self.await_ends(victims, "SHUTDOWN")
    }

    fn await_ends(&self, victims: &[usize], cause: &str) -> Result<(), Obstacle> {
        for &victim in victims {
            let place = self.servers[victim];
            let has_ended = match self.pid(victim) {
                Some(pid) => await_end(pid, DEATH_MAX),
                None => falls_silent(place, self.format)?,
            };
            if !has_ended {
                let seconds = DEATH_MAX.as_secs();
                return Err(Obstacle::Defied(format!("{place} is still alive {seconds} s after {cause}")));
            }
        }
        Ok(())
    }

    /// Pauses all victims with SIGSTOP, or none on an error.
    ///
    /// # Errors
    /// A victim cannot be paused.
    pub fn stop(&mut self, victims: &[usize]) -> Result<(), Obstacle> {
        let processes = victims.iter().map(|&victim| self.process(victim)).collect::<Result<_, _>>()?;
        self.stopped = Some(Stopped::stop(processes)?);
        Ok(())
    }

    /// SIGCONT to all that were stopped.
    ///
    /// # Errors
    /// A paused process no longer exists.
    pub fn resume(&mut self) -> Result<()> {
        self.stopped.take().map_or(Ok(()), Stopped::resume)
    }
}

/// Sends SHUTDOWN to servers, which need not answer, but must not refuse.
///
/// # Errors
/// A server refuses, or no client can be created.
pub fn shut_down(servers: &[SocketAddr], format: Format) -> Result<(), Obstacle> {
    let client = Client::new(servers.to_vec()).map_err(|error| Obstacle::OutOfReach(error.to_string()))?;
    let policy = RetryPolicy {
        waits: SHUTDOWN_WAITS.to_vec(),
        overload_wait_max: Duration::ZERO,
        overload_rounds_max: 1,
    };
    let replies = client.with_format(format).with_policy(policy).ask_each(servers, Operation::Shutdown);
    let answered =
        servers.iter().zip(replies).filter_map(|(server, reply)| Some((server, reply.ok()?.status)));
    match { answered }.find(|(_, status)| *status != Status::Success) {
        Some((server, status)) => Err(match Refusal::of(status) {
            Some(refusal) => {
                Obstacle::OutOfReach(format!("{server} refuses SHUTDOWN: {}", access::advice(refusal)))
            }
            None => Obstacle::Defied(format!("{server} answers SHUTDOWN with {status}")),
        }),
        None => Ok(()),
    }
}

fn falls_silent(server: SocketAddr, format: Format) -> Result<bool> {
    let since = Instant::now();
    while alive::alive(&[server], format)?.contains(&true) {
        if DEATH_MAX < since.elapsed() {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unanswered_shutdown_is_sent_again() {
        let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(shut_down(&[server.local_addr().unwrap()], Format::Protobuf).is_ok());
        server.set_nonblocking(true).unwrap();
        assert!(1 < std::iter::from_fn(|| server.recv(&mut [0; 100]).ok()).count());
    }
}
