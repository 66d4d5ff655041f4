//! Decides whether servers may be wiped, so that a measurement does not destroy someone else's keys.
//!
//! Servers that are no Violet nodes cannot say whether they are empty. They are wiped, as the course's graders always
//! have.

use std::net::SocketAddr;

use anyhow::Result;
use clap::Args;
use violet_client::{Client, Format, Operation, Reply, Status, servers};
use violet_stats::Stats;

/// The environment variable in which `violet cluster -- COMMAND` passes the server list of its temporary cluster.
const ENDING_CLUSTER: &str = "VIOLET_ENDING_CLUSTER";

/// Whether a command may wipe a set of servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiping {
    /// The servers may be wiped at any time.
    Allowed,
    /// The servers may be wiped because they were empty. They must also be left empty.
    FoundEmpty,
    /// Only the command's own keys may be removed, because a server already held keys or none replied.
    Forbidden {
        /// The largest key count of any server; `None` if no server replied, as can happen under load.
        keys: Option<u64>,
    },
}

/// The flag with which a person allows it.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct WipeArguments {
    /// Wipes the servers even if they hold keys that this command did not write.
    #[arg(long)]
    pub wipe: bool,
}

impl Wiping {
    /// Asks the servers whether they hold keys, unless the user has allowed wiping or the cluster is temporary.
    ///
    /// # Errors
    /// If a socket cannot be opened.
    pub fn learn(servers: &[SocketAddr], format: Format, is_allowed: bool) -> Result<Self> {
        if is_allowed || end_with_this_command(servers) {
            return Ok(Self::Allowed);
        }
        Ok(match key_counts(servers, format)?.into_iter().max() {
            None => Self::Forbidden { keys: None },
            Some(None) => Self::Allowed,
            Some(Some(0)) => Self::FoundEmpty,
            Some(keys) => Self::Forbidden { keys },
        })
    }

    /// Whether the servers may be wiped.
    pub fn is_allowed(self) -> bool {
        !matches!(self, Self::Forbidden { .. })
    }

    /// If wiping is forbidden, a message that tells the user why.
    pub fn refusal(self) -> Option<String> {
        let Self::Forbidden { keys } = self else { return None };
        let why = keys.map_or("no server reports whether it holds keys".to_owned(), |keys| {
            format!("the servers hold keys that this command did not write ({keys} on one server)")
        });
        Some(format!("{why}, so they are not wiped; use --wipe to wipe them anyway"))
    }
}

/// For each server that replies to STATS, its key count, or `None` if it is not a Violet node.
///
/// # Errors
/// If a socket cannot be opened.
pub fn key_counts(servers: &[SocketAddr], format: Format) -> Result<Vec<Option<u64>>> {
    let replies = Client::new(servers.to_vec())?.with_format(format).poll(servers, Operation::GetStats);
    Ok(replies.into_iter().flatten().map(|polled| keys_of(&polled.reply)).collect())
}

fn end_with_this_command(asked: &[SocketAddr]) -> bool {
    let Ok(list) = std::env::var(ENDING_CLUSTER) else { return false };
    let ending = servers::load(&list).unwrap_or_default();
    asked.iter().all(|server| ending.iter().any(|one| one.address == *server))
}

/// How many keys a Violet node says that it holds.
fn keys_of(reply: &Reply) -> Option<u64> {
    let text = reply.text().filter(|_| reply.status == Status::Success)?;
    Stats::parse(&text)?.memory.keys
}
