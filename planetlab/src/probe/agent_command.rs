//! `probe-agent`: reads a plan from stdin and prints a report. A watchdog guarantees that it exits.

use anyhow::{Context, Result, anyhow};
use std::io::{self, Read, Write};
use std::process::{self, ExitCode};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::agent;
use super::record::AgentPlan;

/// The timeout for reading the plan from stdin.
const PLAN_WAIT: Duration = Duration::from_secs(30);
/// The size limit of a plan. A thousand peers take about 60 KB.
const PLAN_BYTES_MAX: u64 = 1 << 20;
/// How far the agent may overrun its time limit before the watchdog considers it stuck and exits.
const SLACK: Duration = Duration::from_secs(5);
/// The exit status when the watchdog fires.
const STUCK: i32 = 3;

/// Defines the `probe-agent` subcommand.
pub fn command() -> clap::Command {
    clap::Command::new("probe-agent")
        .about("Agent that `probe` runs on each host: reads a JSON plan and prints JSON results")
        .hide(true)
}

/// Runs `probe-agent`.
///
/// # Errors
/// The plan is invalid, or the UDP socket fails.
pub fn run(_matches: &clap::ArgMatches) -> Result<ExitCode> {
    let plan = read_plan()?;
    let limit = agent::time_limit(&plan);
    thread::spawn(move || {
        thread::sleep(limit + SLACK);
        eprintln!(
            "violet-testbed probe-agent: stopped at its time limit of {:.0} s",
            (limit + SLACK).as_secs_f64()
        );
        process::exit(STUCK);
    });
    let report = agent::measure(&plan)?;
    let mut output = io::stdout().lock();
    serde_json::to_writer(&mut output, &report)?;
    writeln!(output)?;
    Ok(ExitCode::SUCCESS)
}

/// Reads and validates the plan. Times out if the SSH connection stays open without delivering it.
fn read_plan() -> Result<AgentPlan> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut text = String::new();
        let read = io::stdin().lock().take(PLAN_BYTES_MAX).read_to_string(&mut text);
        // Once the wait is over there is no receiver; then the process ends anyway.
        let _gone = sender.send(read.map(|_| text));
    });
    let text = receiver
        .recv_timeout(PLAN_WAIT)
        .map_err(|_| anyhow!("no plan received within {} s", PLAN_WAIT.as_secs()))??;
    let plan: AgentPlan = serde_json::from_str(&text).context("standard input is not a valid plan")?;
    agent::check(&plan)?;
    Ok(plan)
}
