//! Measures an episode's throughput in a cell of the course's grid, without a profiler.
//!
//! A profile at a fixed rate shows CPU time only. Clients that wait for each reply also gain from shorter waits.

use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::{Result, ensure};
use violet_client::{Format, RetryPolicy};
use violet_measure::grid::{GridPlan, run_cell};
use violet_measure::names::{KEY_BYTES_MAX, KeyNames, Mark};
use violet_measure::values::Sizes;

use super::episodes::{Throughput, VALUE_BYTES};
use crate::servers::own::{Home, OwnCluster};
use violet_measure::interrupt::Stop;

/// Both sides get the same requests.
const SEED: u64 = 1;

/// Runs one round on a new cluster, and returns its successful requests per second.
///
/// # Errors
/// The cluster does not start, a node exits, or a value is wrong or missing.
pub fn measure(load: Throughput, home: &Home, warm_up_seconds: u64, seconds: u64) -> Result<f64> {
    let mut cluster = OwnCluster::start(home, load.nodes, &Stop::default())?;
    cluster.await_settled()?;
    let run = |seconds| {
        let plan = GridPlan {
            servers: cluster.servers.clone(),
            format: Format::Protobuf,
            waits: RetryPolicy::course_2021().waits,
            window: Duration::from_secs(seconds),
            sizes: Sizes::Fixed(VALUE_BYTES),
            threads: 1,
            names: KeyNames::new(Mark::fresh(), SEED, KEY_BYTES_MAX),
            same_key: false,
            removes_keys: false,
            seed: SEED,
        };
        run_cell(&plan, load.cell, &mut |_| ControlFlow::Continue(()))
    };
    if 0 < warm_up_seconds {
        run(warm_up_seconds)?;
    }
    let result = run(seconds)?;
    let faults = [cluster.nodes.unexpected_exits(), result.faults()].concat();
    ensure!(faults.is_empty(), "{}: {}", load.cell.name(), faults.join("; "));
    Ok(result.ran.tally.goodput())
}
