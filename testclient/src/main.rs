//! A black-box test client for clusters that speak the course protocol: conformance stages, load at a rate or in closed
//! loops in the manner of the course's graders, fault scenarios with processes of its own, and measurements beside
//! other servers (Linux only).
//!
//! It knows nothing but the public protocol, so it can be pointed at any server; only the fault
//! scenarios, the flame graphs and the measurements start violet's binary. This file reads the command line and turns
//! results into an exit status: 0 all well, 1 something failed, 2 wrong usage.

#[macro_use]
extern crate violet_results;

mod agents;
mod alive;
mod check_command;
#[cfg(target_os = "linux")]
mod client_loads;
mod cluster;
#[cfg(target_os = "linux")]
mod cluster_bench;
mod command_line;
#[cfg(target_os = "linux")]
mod cores_bench;
mod endure;
mod flame;
#[cfg(target_os = "linux")]
mod goals_bench;
mod grid_command;
mod host;
mod judge;
mod live;
mod load_command;
#[cfg(target_os = "linux")]
mod noise;
mod orders;
mod plan;
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has the benchmarks"))]
mod servers;
mod settings;
mod stages;
mod watch;

use std::process::ExitCode;

use clap::{CommandFactory, Parser};
#[cfg(target_os = "linux")]
use violet_measure::bench;
use violet_measure::{
    batch, grid, interrupt, load, machine, names, raw_datagram, report, tally, values, workload,
};

use violet_cli_support::usage;
use violet_results::reports;

use crate::command_line::{Arguments, Command};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => return usage::end("violet-testclient", &error),
    };
    let result = match arguments.command {
        Command::Check(arguments) => check_command::run(&arguments, &plan::grading()),
        Command::Grid(arguments) => grid_command::run(&arguments),
        Command::Load(arguments) => load_command::run(&arguments),
        Command::Endure(arguments) => endure::run(&arguments),
        Command::Flame(arguments) => flame::run(&arguments),
        Command::Run(arguments) => plan::run(&arguments),
        Command::Agent(arguments) => agents::run(&arguments),
        Command::Report(arguments) => reports::report(&arguments),
        Command::Compare(arguments) => reports::compare(&arguments),
        Command::Print(print) => print.run(Arguments::command()).map(|()| true).map_err(anyhow::Error::msg),
        #[cfg(target_os = "linux")]
        Command::Bench(arguments) if arguments.cluster => cluster_bench::run(&arguments),
        #[cfg(target_os = "linux")]
        Command::Bench(arguments) if arguments.cores => cores_bench::run(&arguments),
        #[cfg(target_os = "linux")]
        Command::Bench(arguments) if arguments.goals => goals_bench::run(&arguments),
        #[cfg(target_os = "linux")]
        Command::Bench(arguments) => bench::run(&arguments),
        #[cfg(target_os = "linux")]
        Command::BenchEcho(arguments) => bench::echo(&arguments),
        #[cfg(target_os = "linux")]
        Command::BenchRelay(arguments) => bench::relay(&arguments),
        #[cfg(target_os = "linux")]
        Command::Generator(arguments) => bench::compare_generators(&arguments),
        #[cfg(target_os = "linux")]
        Command::BenchStore(arguments) => bench::store(&arguments),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("violet-testclient: {error:#}");
            ExitCode::from(usage::WRONG_USAGE)
        }
    }
}
