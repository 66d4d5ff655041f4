//! `violet-client activate`, which is hidden: only nodes of 0.7.0 can be without items.

use serde_json::json;

use super::dump::{KeyFile, fetch_placement};
use super::replicas::{live_members, operate};
use super::report::{Failure, Report};
use violet_client::Client;
use violet_client::members::operations::ACTIVATE;

/// The options of `activate`.
#[derive(Debug, clap::Args)]
pub struct ActivateArguments {
    /// Has no effect
    #[arg(long = "wait-seconds", value_name = "N")]
    _wait_seconds: Option<u64>,
    #[command(flatten)]
    key: KeyFile,
}

/// Tells every live member, so that success does not depend on gossip.
pub fn run(
    client: &mut Client,
    report: &mut Report,
    list: &str,
    arguments: &ActivateArguments,
) -> Result<(), Failure> {
    let credential = arguments.key.read(list)?;
    let mut servers = client.servers().to_vec();
    let members = live_members(&fetch_placement(client, &mut servers)?);
    members.iter().try_for_each(|&member| operate(member, &credential, &[ACTIVATE]))?;
    report.result(
        "all live members take items",
        json!({ "record_format": 2, "members": members.len() }),
        None,
    )
}
