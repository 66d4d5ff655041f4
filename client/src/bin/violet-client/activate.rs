//! `violet-client activate`: switches the cluster to record format 2, which items need.

use std::time::{Duration, Instant};

use serde_json::json;

use super::dump::{KeyFile, fetch_placement, has_format_2};
use super::replicas::{live_members, operate};
use super::report::{Failure, Report};
use violet_client::members::operations::ACTIVATE;
use violet_client::{Client, overview};

const POLL_EVERY: Duration = Duration::from_millis(100);

/// The options of `activate`.
#[derive(Debug, clap::Args)]
pub struct ActivateArguments {
    /// Wait this many seconds for all live members to report the new format
    #[arg(long, default_value_t = 30, value_name = "N", value_parser = clap::value_parser!(u64).range(0..=86_400))]
    wait_seconds: u64,
    #[command(flatten)]
    key: KeyFile,
}

/// Tells one member, which tells the others, and waits until all live members report the format.
pub fn run(
    client: &mut Client,
    report: &mut Report,
    list: &str,
    arguments: &ActivateArguments,
) -> Result<(), Failure> {
    let credential = arguments.key.read(list)?;
    let mut servers = client.servers().to_vec();
    let mut members = live_members(&fetch_placement(client, &mut servers)?);
    let reachable = members.iter().zip(overview::ask(client, &members)).find(|(_, answer)| answer.is_some());
    let (&node, _) =
        reachable.ok_or_else(|| Failure::NotReached("no member answers at its own address".into()))?;
    if !operate(node, &credential, &[ACTIVATE])? {
        return Err(Failure::Refused(format!(
            "{node} runs a release without record format 2; upgrade all nodes first"
        )));
    }
    let started = Instant::now();
    loop {
        let answers = members.iter().zip(overview::ask(client, &members));
        let pending =
            answers.filter(|(_, answer)| !answer.as_ref().is_some_and(|answer| has_format_2(&answer.stats)));
        let pending: Vec<_> = pending.map(|(member, _)| member.to_string()).collect();
        if pending.is_empty() {
            let text = "record format 2 is active on all live members; they can no longer roll back to a release without it";
            return report.result(text, json!({ "record_format": 2, "members": members.len() }), None);
        }
        if Duration::from_secs(arguments.wait_seconds) <= started.elapsed() {
            return Err(Failure::NotReached(format!(
                "activation has started and rollback has ended, but {} did not report record format 2 within {} s; check `top` and run it again",
                pending.join(", "),
                arguments.wait_seconds
            )));
        }
        std::thread::sleep(POLL_EVERY);
        // Members may fail or join meanwhile.
        if let Ok(placement) = fetch_placement(client, &mut servers) {
            members = live_members(&placement);
        }
    }
}
