//! Whether servers may be wiped: a measurement destroys no keys of others.
//!
//! Servers that are no Violet nodes cannot say whether they are empty. They are wiped, as the course's graders always
//! have.

use std::net::SocketAddr;

use anyhow::Result;
use clap::Args;
use serde_json::Value;
use violet_client::{Client, Format, Operation, Reply, Status, servers};

/// The server list of a cluster that ends with the command that runs beside it, as `violet cluster -- COMMAND` names
/// it.
const ENDING_CLUSTER: &str = "VIOLET_ENDING_CLUSTER";

/// What may be forgotten on a set of servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiping {
    /// Everything, at any time.
    Allowed,
    /// Everything, because the servers were empty; they are to be left empty, too.
    FoundEmpty,
    /// Nothing but the command's own keys: a server held some before, or none has said.
    Forbidden {
        /// Of the server that holds the most; `None` when no server answered, as busy ones may not.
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
    /// Asks the servers what they hold, unless the person has allowed it or they end with this command.
    ///
    /// # Errors
    /// A sentence, when no socket can be opened.
    pub fn learn(servers: &[SocketAddr], format: Format, is_allowed: bool) -> Result<Self> {
        if is_allowed || end_with_this_command(servers) {
            return Ok(Self::Allowed);
        }
        // A server of one generation does not answer the other.
        for format in [format, if format == Format::Raw { Format::Protobuf } else { Format::Raw }] {
            let replies =
                Client::new(servers.to_vec())?.with_format(format).poll(servers, Operation::GetStats);
            let answers: Vec<Reply> = replies.into_iter().flatten().map(|polled| polled.reply).collect();
            if !answers.is_empty() {
                return Ok(match answers.iter().filter_map(keys_of).max() {
                    None => Self::Allowed,
                    Some(0) => Self::FoundEmpty,
                    keys => Self::Forbidden { keys },
                });
            }
        }
        Ok(Self::Forbidden { keys: None })
    }

    /// Whether the servers may be wiped.
    pub fn is_allowed(self) -> bool {
        !matches!(self, Self::Forbidden { .. })
    }

    /// Why they are not, for the person.
    pub fn refusal(self) -> Option<String> {
        let Self::Forbidden { keys } = self else { return None };
        let why = keys.map_or("no server reports whether it holds keys".to_owned(), |keys| {
            format!("the servers hold keys that this command did not write ({keys} on one server)")
        });
        Some(format!("{why}, so they are not wiped; use --wipe to wipe them anyway"))
    }
}

fn end_with_this_command(asked: &[SocketAddr]) -> bool {
    let Ok(list) = std::env::var(ENDING_CLUSTER) else { return false };
    let ending = servers::load(&list).unwrap_or_default();
    asked.iter().all(|server| ending.iter().any(|one| one.address == *server))
}

/// How many keys a Violet node says that it holds.
fn keys_of(reply: &Reply) -> Option<u64> {
    let text = reply.text().filter(|_| reply.status == Status::Success)?;
    serde_json::from_str::<Value>(&text).ok()?.pointer("/memory/keys")?.as_u64()
}
