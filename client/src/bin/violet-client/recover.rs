//! `violet-client recover`: brings a strict cluster back from a lost voter majority or lost chains.
//!
//! One node plans and runs the recovery. The command picks a node with a quorum if there is one, because a node on the
//! minority side of a network partition would replace voters that are still serving.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::dump::KeyFile;
use super::replicas::ask_operator;
use super::report::{Failure, Report};
use violet_client::members::MemberId;
use violet_client::members::line::Credential;
use violet_client::members::recovery::{self, Plan, Response};
use violet_client::overview::{self, Strict};
use violet_client::{Client, Error};

const POLL_EVERY: Duration = Duration::from_millis(250);
/// A recovery normally takes a few fsyncs. One that is still incomplete after this long is requested again.
const REQUEST_EVERY: Duration = Duration::from_secs(2);
/// The most partition numbers listed in a line of text. The JSON output lists all.
const PARTITIONS_NAMED_MAX: usize = 8;

/// The options of `recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArguments {
    /// Start the recovery, although it may lose acknowledged writes
    #[arg(long)]
    accept_loss: bool,
    /// Wait this many seconds for the plan and the recovery
    #[arg(long, default_value_t = 30, value_name = "N", value_parser = clap::value_parser!(u64).range(0..=86_400))]
    wait_seconds: u64,
    #[command(flatten)]
    key: KeyFile,
}

/// The connection details of the chosen node, and the command's time limit.
struct Target {
    node: SocketAddr,
    credential: Credential,
    deadline: Instant,
}

/// Runs the command.
pub fn run(
    client: &mut Client,
    report: &mut Report,
    list: &str,
    arguments: &RecoverArguments,
) -> Result<(), Failure> {
    let (credential, node) = (arguments.key.read(list)?, choose_node(client)?);
    let seconds = arguments.wait_seconds;
    let target = Target { node, credential, deadline: Instant::now() + Duration::from_secs(seconds) };
    let plan = target.await_plan(report, seconds)?;
    if !plan.is_empty() && !arguments.accept_loss {
        let advice = "nothing was changed; if no missing member can be restarted, repeat with --accept-loss";
        let text = describe(&format!("a recovery through {node} would give up:"), &plan);
        return report.result(&text, to_json(node, "needed", &plan), Some(&Failure::Refused(advice.into())));
    }
    let mut given_up = Plan::default();
    if !plan.is_empty() {
        report.hint(&format!("recovering through {node}; waiting for up to {seconds} s"));
        if let Err(reason) = target.recover(&plan, &mut given_up) {
            let advice = format!("the recovery is incomplete after {seconds} s: {reason}; run recover again");
            let text = describe(&format!("the recovery through {node} may have given up:"), &given_up);
            return report.result(
                &text,
                to_json(node, "incomplete", &given_up),
                Some(&Failure::NotReached(advice)),
            );
        }
    }
    let (state, text) = match given_up.is_empty() {
        true => ("not needed", format!("{node} finds nothing to recover")),
        false => (
            "complete",
            describe(&format!("the recovery through {node} is complete and gave up:"), &given_up),
        ),
    };
    report.result(&text, to_json(node, state, &given_up), None)
}

fn choose_node(client: &mut Client) -> Result<SocketAddr, Failure> {
    let servers = client.servers().to_vec();
    let candidates = servers.iter().zip(overview::ask(client, &servers)).filter_map(|(server, answer)| {
        let stats = answer?.parse().unwrap_or_default();
        // A node accepts bulk connections only under its advertised address.
        Some((stats.address.unwrap_or(*server), stats.strict))
    });
    // Reversed, so that the first of equal candidates wins.
    let best = candidates.rev().max_by_key(|(_, strict)| strict.as_ref().map(Strict::authority));
    best.map(|(node, _)| node)
        .ok_or_else(|| Failure::NoReply(servers.iter().map(SocketAddr::to_string).collect()))
}

impl Target {
    /// The inner error is the node's reason, which may be transient.
    fn ask(&self, accepts_loss: bool) -> Result<Result<Plan, String>, Failure> {
        let node = self.node;
        let response = ask_operator(node, &self.credential, &recovery::request(accepts_loss))?;
        match Response::decode(&response) {
            Some(Response::Plan(plan)) => Ok(Ok(plan)),
            Some(Response::NotNow(reason)) => Ok(Err(format!("{node}: {reason}"))),
            Some(Response::NotStrict) => Err(Failure::Refused(format!(
                "{node} does not run with consistency=strict; in the default mode, use forget for dead members"
            ))),
            _ => Err(Error::Incomplete(node).into()),
        }
    }

    fn await_plan(&self, report: &Report, seconds: u64) -> Result<Plan, Failure> {
        let mut has_announced = false;
        loop {
            let reason = match self.ask(false)? {
                Ok(plan) => return Ok(plan),
                Err(reason) => reason,
            };
            if self.deadline <= Instant::now() {
                return Err(Failure::NotReached(reason));
            }
            if !std::mem::replace(&mut has_announced, true) {
                report.hint(&format!("{reason}; retrying for up to {seconds} s"));
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Requests the recovery until nothing is left to recover, and adds every accepted plan to `given_up`.
    ///
    /// A further member that becomes unreachable meanwhile may be back in a moment, so it stops the repeated requests.
    fn recover(&self, first: &Plan, given_up: &mut Plan) -> Result<(), String> {
        let (mut accepts_loss, mut next_request, mut latest) = (true, Instant::now(), first.clone());
        loop {
            let is_request = std::mem::take(&mut accepts_loss);
            let mut reason = "the node is still recovering".to_owned();
            match self.ask(is_request) {
                Ok(Ok(plan)) if plan.is_empty() => return Ok(()),
                Ok(Ok(plan)) if is_request => {
                    merge(given_up, &plan);
                    next_request = Instant::now() + REQUEST_EVERY;
                }
                Ok(Ok(plan)) if plan.unreachable.keys().all(|id| first.unreachable.contains_key(id)) => {
                    (accepts_loss, latest) = (next_request <= Instant::now(), plan);
                }
                Ok(Ok(_)) => reason = "further members became unreachable".to_owned(),
                Ok(Err(not_now)) => reason = not_now,
                // The node may be restarting. A request without a response may have taken effect.
                Err(failure) => {
                    if is_request {
                        merge(given_up, &latest);
                    }
                    reason = failure.message();
                }
            }
            if self.deadline <= Instant::now() {
                return Err(reason);
            }
            std::thread::sleep(POLL_EVERY);
        }
    }
}

fn merge(total: &mut Plan, plan: &Plan) {
    total.replaces_voters |= plan.replaces_voters;
    total.unreachable.extend(&plan.unreachable);
    total.emptied.extend(&plan.emptied);
    total.rolled_back = &(&total.rolled_back | &plan.rolled_back) - &total.emptied;
}

/// The heading and one line for each kind of loss. Empty for an empty plan.
fn describe(heading: &str, plan: &Plan) -> String {
    if plan.is_empty() {
        return String::new();
    }
    let member = |(id, address): (&MemberId, &Option<SocketAddr>)| {
        address.map_or_else(|| id.to_string(), |address| format!("{address} ({id})"))
    };
    let mut lines = vec![heading.to_owned()];
    if !plan.unreachable.is_empty() {
        let members: Vec<String> = plan.unreachable.iter().map(member).collect();
        lines.push(format!("unreachable members: {}", members.join(", ")));
    }
    if plan.replaces_voters {
        lines.push(
            "the voter majority: the reachable members replace it. Stop the unreachable members for good, or restart \
             them only when they can reach this side. Writes that they accept or have accepted on their own are discarded"
                .to_owned(),
        );
    }
    if !plan.rolled_back.is_empty() {
        lines.push(format!(
            "{}: rolled back to an earlier copy. The latest acknowledged writes may be missing, and deleted keys may return",
            partitions(&plan.rolled_back)
        ));
    }
    if !plan.emptied.is_empty() {
        lines.push(format!("{}: emptied. Their keys are lost", partitions(&plan.emptied)));
    }
    lines.join("\n  ")
}

fn partitions(numbers: &BTreeSet<u16>) -> String {
    let named: Vec<String> = numbers.iter().take(PARTITIONS_NAMED_MAX).map(u16::to_string).collect();
    let (count, more) = (numbers.len(), if named.len() < numbers.len() { ", …" } else { "" });
    format!("{count} partition{} ({}{more})", if count == 1 { "" } else { "s" }, named.join(", "))
}

fn to_json(node: SocketAddr, state: &str, plan: &Plan) -> Value {
    let member = |(id, address): (&MemberId, &Option<SocketAddr>)| json!({ "id": id.to_string(), "address": address.map(|address| address.to_string()) });
    json!({
        "server": node.to_string(),
        "recovery": state,
        "replaces_voters": plan.replaces_voters,
        "unreachable": plan.unreachable.iter().map(member).collect::<Vec<_>>(),
        "rolled_back": plan.rolled_back,
        "emptied": plan.emptied,
    })
}
