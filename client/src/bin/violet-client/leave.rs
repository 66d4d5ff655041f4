//! `violet-client leave`: decommissions a node, or cancels that.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::dump::KeyFile;
use super::replicas::{operate, stats_of};
use super::report::{Failure, Report};
use violet_client::members::operations::CANCEL_LEAVE;
use violet_client::{Client, Error, Operation, Server, Status};
use violet_stats::Stats;

const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// The options of `leave`.
#[derive(Debug, clap::Args)]
pub struct LeaveArguments {
    /// Wait this many seconds for the node to finish
    #[arg(long, default_value_t = 120, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait_seconds: u64,
    /// Cancel a leave in progress; needs the cluster key
    #[arg(long, conflicts_with = "wait_seconds")]
    cancel: bool,
    #[command(flatten)]
    key: KeyFile,
}

/// Runs the command.
pub fn run(
    client: &mut Client,
    report: &Report,
    list: &str,
    server: &Server,
    arguments: &LeaveArguments,
) -> Result<(), Failure> {
    let (name, address) = (&server.name, server.address);
    if arguments.cancel {
        let advertised = stats_of(&client.ask(address, Operation::GetStats)?).address;
        operate(advertised.unwrap_or(address), &arguments.key.read(list)?, &[CANCEL_LEAVE])?;
        return report.stays(name);
    }
    // Fetch the stats and the placement first: once the leave has begun, a timeout cannot tell a slow node from one
    // that has left or crashed.
    let stats = stats_of(&client.ask(address, Operation::GetStats)?);
    let advertised = stats.address;
    let placement = advertised.map(|_| client.fetch_placement(address)).transpose()?;
    let members = placement.iter().flat_map(|placement| placement.members());
    let others: Vec<SocketAddr> = members
        .filter(|member| member.is_alive && Some(member.address) != advertised)
        .map(|member| member.address)
        .collect();
    begin(client, server)?;
    let (begun, limit) = (Instant::now(), Duration::from_secs(arguments.wait_seconds));
    loop {
        let wait = PROGRESS_EVERY.min(limit.saturating_sub(begun.elapsed()));
        let is_silent = client.wait_until_gone(address, wait, |_| {})?;
        let replies = client.ask_each(&others, Operation::GetStats);
        let receivers: Vec<_> = replies.iter().flatten().map(stats_of).collect();
        // A course server has no members that could confirm anything.
        let verdict = advertised.map_or(Some(true), |_| has_left(&stats, &receivers));
        if is_silent && verdict == Some(true) {
            return report.left(name);
        }
        // A paused node may have resumed while the others were asked.
        if is_silent && client.wait_until_gone(address, Duration::ZERO, |_| {})? {
            if verdict.is_some() {
                return Err(Failure::NotReached(format!(
                    "{name} stopped answering before it had handed off its data; keep its data directory, restart or reconnect it and retry"
                )));
            }
            if limit <= begun.elapsed() {
                return Err(Failure::NotReached(format!(
                    "{name} stopped answering, and no other member confirms that it has left; keep its data directory until `health` passes on the others"
                )));
            }
            report.hint(&format!("{name} is silent; waiting for a member to confirm its leave"));
            continue;
        }
        if limit <= begun.elapsed() {
            return Err(Failure::StillThere(name.clone(), arguments.wait_seconds));
        }
        let current =
            client.ask(address, Operation::GetStats).map(|reply| stats_of(&reply)).unwrap_or_default();
        if current.leaving == Some(false) {
            return Err(Failure::Refused(format!(
                "{name} did not leave: its leave was cancelled, it restarted, or the other members left first"
            )));
        }
        let silent =
            others.iter().zip(&replies).find(|(_, reply)| reply.is_err()).map(|(address, _)| *address);
        report.still_leaving(
            name,
            begun.elapsed().as_secs(),
            &progress(&current, &receivers, silent).unwrap_or_default(),
        );
    }
}

/// The remaining work. The node frees its keys only after the others have copied them.
fn progress(node: &Stats, others: &[Stats], silent: Option<SocketAddr>) -> Option<String> {
    if others.is_empty() {
        return Some(": no other member answers; start one that can take the data".into());
    }
    let silent =
        silent.map(|address| format!("; {address} does not answer, and is not counted")).unwrap_or_default();
    let to_copy: u64 = others.iter().map(|stats| stats.repair.filling_partitions).sum();
    Some(format!(
        ": the other members have {to_copy} partitions to copy, and it holds {} keys{silent}",
        node.memory.keys?
    ))
}

fn begin(client: &mut Client, server: &Server) -> Result<(), Failure> {
    let reply = client.ask(server.address, Operation::Leave)?;
    match reply.status {
        Status::Success => Ok(()),
        Status::InternalFailure => Err(Failure::LastMember(server.name.clone())),
        Status::OutOfSpace => {
            let reason =
                reply.text().unwrap_or_else(|| "the other members cannot take its data; see its log".into());
            Err(Failure::Refused(format!("{} cannot leave: {reason}", server.name)))
        }
        status => Err(Error::Refused { server: server.address, status }.into()),
    }
}

/// Whether the other members say that a silent node has left, rather than crashed. `None` if they do not know yet.
fn has_left(node: &Stats, others: &[Stats]) -> Option<bool> {
    let down = others.iter().flat_map(|stats| &stats.down);
    // The ID tells the node from a dead member that had its address before.
    let verdicts: Vec<_> = down.filter(|member| member.id == node.id).map(|member| member.left).collect();
    let has_left = verdicts.contains(&true);
    (has_left || (!others.is_empty() && verdicts.len() == others.len())).then_some(has_left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_stats::{Memory, Repair};

    #[test]
    fn progress_names_the_partitions_to_copy_and_the_keys_left() {
        let others = [3, 4].map(|count| Stats {
            repair: Repair { filling_partitions: count, ..Repair::default() },
            ..Stats::default()
        });
        let node = Stats { memory: Memory { keys: Some(9), ..Memory::default() }, ..Stats::default() };
        let text = progress(&node, &others, None).unwrap();
        assert_eq!(text, ": the other members have 7 partitions to copy, and it holds 9 keys");
        assert_eq!(progress(&Stats::default(), &others, None), None);
        let text = progress(&node, &others, Some(([10, 0, 0, 1], 1).into())).unwrap();
        assert!(text.ends_with("9 keys; 10.0.0.1:1 does not answer, and is not counted"), "{text}");
        assert!(progress(&node, &[], None).unwrap().contains("no other member answers"));
    }
}
