//! `bench`: Violet's speed goals, against Redis, Valkey, memcached and etcd.
//!
//! [`rows`] lists the figures, [`runner`] starts fresh servers for each and takes [`sample`]s, [`outcome`] reduces
//! those to a verdict, [`noise`] repeats disturbed rows, and [`report`] formats them. [`storage`] measures the rows that depend on the disk,
//! [`scale`] those of large clusters, [`course`] those on the course's network, [`strict`] those of strict mode,
//! [`clients`] those of applications' loads, [`one_node`] those of bursts and lone requests, [`bulk`] those that pass over all keys, and [`steady`] those that look for stalls.
//! See "Speed goals" in `docs/benchmark-method.md`.

mod bulk;
mod clients;
mod course;
mod flood;
mod noise;
mod one_node;
mod outcome;
mod report;
mod rows;
mod runner;
mod sample;
mod scale;
mod steady;
mod storage;
mod strict;

use std::time::Instant;

use anyhow::Result;
use violet_measure::bench::{BenchArguments, Machine, Peer};

use self::outcome::Verdict;
use self::report::Record;
use self::runner::Runner;
use violet_measure::machine::Ticks;
use violet_measure::report::Preamble;

/// Runs the selected rows. Returns `false` if one failed; a missed or undecided goal is not a failure.
///
/// # Errors
/// If the arguments are invalid or the results cannot be written.
pub fn run(arguments: &BenchArguments) -> Result<bool> {
    let rows = rows::select(arguments)?;
    if arguments.list {
        rows.iter().for_each(|row| println!("{:<26}{}", row.name, row.what));
        return Ok(true);
    }
    let (started, runner) = (Instant::now(), Runner::new(arguments)?);
    arguments.check_outputs()?;
    let (preamble, peers) = (Preamble::new(runner.seed, &[]), Peer::ALL.map(Peer::describe));
    eprintln!("{}", peers.join("; "));
    let outcomes = rows.into_iter().map(|row| {
        noise::measure_until_quiet(|| {
            let before = Ticks::now();
            let outcome = runner.measure(row);
            noise::Run { outcome, steal_share: Ticks::steal_share(before, Ticks::now()) }
        })
    });
    let rows = outcomes.inspect(|outcome| eprintln!("{}", report::progress_line(outcome))).collect();
    let record = Record {
        preamble,
        machine: Machine::look(),
        peers,
        settings: arguments.settings.clone(),
        rounds: runner.rounds,
        sample_ms: runner.sample.as_millis(),
        took_seconds: started.elapsed().as_secs_f64(),
        rows,
    };
    arguments.publish(&record.markdown(runner.seed), &record)?;
    Ok(record.rows.iter().all(|outcome| outcome.verdict != Verdict::Failed))
}
