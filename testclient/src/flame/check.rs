//! `flame check`: tests that the hot path is free of forbidden work, regardless of the machine's speed.
//!
//! It samples a short run under load, and prints the share of each frame group. On the request path, no sample may show
//! formatting, and few may show socket set-up or allocation ([`Forbidden::share_max`]).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::Result;
use clap::Args;

use super::episodes::{Datagrams, Episode, SINGLE, Side};
use super::groups::{self, Forbidden};
use super::stacks::Stacks;
use super::take::{HowArguments, Recorder};
use super::warnings::{self, UNKNOWN_SHARE_MAX};
use violet_measure::load::steady::Entry;
use violet_results::table::Table;

/// The request-path samples that the check needs. With fewer, the absence of a frame proves nothing.
const PATH_SAMPLES_MIN: u64 = 200;
/// The most runs that are made to collect [`PATH_SAMPLES_MIN`] samples.
const RUNS_MAX: usize = 4;
/// How many callers of forbidden frames the report names.
const CULPRITS_SHOWN_MAX: usize = 6;

/// Options of `check`.
#[derive(Clone, Debug, Args)]
pub struct CheckArguments {
    /// How.
    #[command(flatten)]
    pub how: HowArguments,
    /// Injects a bug (replication opens a socket per request) and succeeds only if the check detects it.
    #[arg(long)]
    pub planted: bool,
}

const USUAL: Side = Side { config: "usual", settings: &[] };
const PLANTED: Side = Side { config: "planted", settings: &[("replication-sockets", "per-request")] };

/// The check's workload: a small cluster that exercises replies, replication and forwarding.
const RUN: Episode = Episode {
    number: 0,
    name: "check",
    title: "",
    before: PLANTED,
    after: USUAL,
    common: &[],
    nodes: 4,
    rate: 2_000,
    load: Datagrams { entry: Entry::Random, sockets: 16, traffic: SINGLE },
    look_at: "",
    throughput: None,
    original: None,
};

/// Runs the check, and returns whether it passed. It is skipped if perf is unavailable, because the built-in profiler
/// sees no kernel frames and takes too few samples of a mostly idle node.
///
/// # Errors
/// Nothing could be sampled.
pub fn run(arguments: &CheckArguments) -> Result<bool> {
    let mut recorder = Recorder::new(&arguments.how)?;
    if let Some(why) = &recorder.note {
        println!("flame check SKIPPED: {why}");
        return Ok(true);
    }
    let side = if arguments.planted { RUN.before } else { RUN.after };
    let stacks = gather(side, &mut recorder)?;
    warnings::print("check", &warnings::of(&stacks, stacks.samples()));
    let findings = judge(&stacks);
    println!("{}", table(&stacks).text());
    for what in Forbidden::ALL {
        println!("On the request path: {}", presence(&stacks, what).1);
    }
    for finding in &findings {
        println!("{finding}");
    }
    if !arguments.planted {
        return Ok(findings.is_empty());
    }
    let planted = |finding: &String| finding.contains(Forbidden::SocketSetUp.name());
    let is_found = findings.iter().any(planted);
    println!(
        "{}",
        if is_found {
            "The injected bug was detected, as expected."
        } else {
            "THE PLANTED FAULT WAS NOT FOUND."
        }
    );
    Ok(is_found)
}

/// Merges runs until there are enough request-path samples, whether or not they reached the offered rate.
fn gather(side: Side, recorder: &mut Recorder) -> Result<Stacks> {
    let mut stacks = Stacks::default();
    for _ in 0..RUNS_MAX {
        stacks.add_all(recorder.try_to_take("check", &RUN, side)?.stacks);
        if PATH_SAMPLES_MIN <= path_samples(&stacks) {
            break;
        }
    }
    Ok(stacks)
}

fn path_samples(stacks: &Stacks) -> u64 {
    let on_path = stacks.iter().filter(|(frames, _)| groups::is_on_request_path(frames));
    on_path.map(|(_, samples)| samples).sum()
}

/// What is wrong, one sentence each.
fn judge(stacks: &Stacks) -> Vec<String> {
    let path_samples = path_samples(stacks);
    let mut findings = Vec::new();
    if path_samples < PATH_SAMPLES_MIN {
        findings.push(format!(
            "TOO FEW SAMPLES: {path_samples} of {} are on the request path, but {PATH_SAMPLES_MIN} \
             are needed; raise --seconds",
            stacks.samples()
        ));
    }
    for what in Forbidden::ALL {
        let (share, text) = presence(stacks, what);
        if what.share_max() < share {
            findings.push(format!("FORBIDDEN on the request path: {text}"));
        }
    }
    if UNKNOWN_SHARE_MAX < stacks.unknown_share() {
        findings.push(format!("UNKNOWN FRAMES in {:.1} % of the samples", stacks.unknown_share() * 100.0));
    }
    findings
}

/// The fraction of all samples that show `what` on the request path, and a description that names the main callers.
fn presence(stacks: &Stacks, what: Forbidden) -> (f64, String) {
    let mut culprits: BTreeMap<&str, u64> = BTreeMap::new();
    for (frames, samples) in stacks.iter() {
        if let Some(culprit) = groups::culprit(&frames, what) {
            *culprits.entry(culprit).or_default() += samples;
        }
    }
    let percent = |samples: u64| 100.0 * samples as f64 / stacks.samples() as f64;
    let found: u64 = culprits.values().sum();
    let mut largest: Vec<(&str, u64)> = culprits.into_iter().collect();
    largest.sort_by_key(|(_, samples)| Reverse(*samples));
    let named = |(name, samples): &(&str, u64)| format!("{name} {:.2} %", percent(*samples));
    let names: Vec<String> = largest.iter().take(CULPRITS_SHOWN_MAX).map(named).collect();
    let (name, limit) = (what.name(), 100.0 * what.share_max());
    let text =
        format!("{name} in {:.2} % of all samples (at most {limit} %) {}", percent(found), names.join(", "));
    (percent(found) / 100.0, text.trim_end().to_owned())
}

fn table(stacks: &Stacks) -> Table {
    let mut table = Table::new(&["group", "share %"], 1);
    for (group, share) in groups::shares(stacks) {
        table.row(vec![group.name().to_owned(), format!("{:.1}", share * 100.0)]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_is_said() {
        let findings = |text: &str| judge(&Stacks::parse(text).expect("stacks"));
        let path = "v-listener;server::Runner::run_batch";
        assert_eq!(findings(&format!("{path};node::Node::handle 900\nv-control;mi_malloc 100\n")), [""; 0]);
        assert_eq!(
            findings(&format!("{path};node::Node::handle 900\n{path};server::SingleUse::open;bind 100\n")),
            ["FORBIDDEN on the request path: socket set-up in 10.00 % of all samples (at most 0.5 %) \
              server::Runner::run_batch 10.00 %"]
        );
        let wrong = findings("v-listener;x 90\nv-listener;[unknown] 10\n");
        assert!(wrong[0].starts_with("TOO FEW SAMPLES: 0 of 100"));
        assert_eq!(wrong[1], "UNKNOWN FRAMES in 10.0 % of the samples");
    }
}
