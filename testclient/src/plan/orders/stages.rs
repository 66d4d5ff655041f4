//! Runs stages of `check` in this process.

use super::{CheckOrder, Checked};
use crate::check::stages::{Runner, STAGES};
use crate::check::{self, Sign};
use crate::session::cluster::Cluster;
use crate::settings::{CheckArguments, CommonArguments, FormatChoice, KillMode, RunArguments};
use anyhow::{Result, anyhow};
use violet_measure::interrupt::Stop;
use violet_measure::wiping::{WipeArguments, Wiping};

/// Runs the stages of `order`, and reports the start and end of each to `tell`.
///
/// # Errors
/// The run was interrupted, or removing its keys failed.
pub fn carry_out(order: &CheckOrder, stop: &Stop, tell: &mut dyn FnMut(Checked)) -> Result<()> {
    let format = order.format.format();
    let options = CheckArguments {
        common: CommonArguments {
            servers: None,
            run: RunArguments { format: None::<FormatChoice>, seed: None, json: None },
        },
        stages: Vec::new(),
        list: false,
        fail_fast: false,
        wiping: WipeArguments { wipe: true },
        destructive: true,
        suspend: true,
        kill_mode: KillMode::Shutdown,
        fault_nodes: None,
        suspend_seconds: 10,
        capacity_mib: order.capacity_mib,
    };
    let mut cluster = Cluster::new(order.servers.clone(), format, order.seed, options, stop.clone());
    cluster.overrides = order.overrides.clone();
    let chosen = STAGES.iter().filter(|stage| order.stages.iter().any(|name| name == stage.name));
    if order.removes_keys {
        cluster.wiping = Wiping::Forbidden { keys: None };
    }
    let mut runner = Runner::default();
    let mut outcome = Ok(());
    // One after the other, so that a run can be interrupted between two.
    for stage in chosen {
        if stop.is_set() {
            outcome = Err(anyhow!("before stage {}", stage.name));
            break;
        }
        check::run_all(&mut runner, &mut cluster, &[stage], &[format], None, &mut |sign| match sign {
            Sign::Begun(stage) => tell(Checked::Begun { stage }),
            // A skipped stage is printed, but not recorded as a check.
            Sign::Ended(record) => {
                tell(Checked::Ended { check: record.check(), lines: check::lines(record) })
            }
        });
        for (server, at) in cluster.crashed.drain(..) {
            tell(Checked::Killed { server, seconds_ago: at.elapsed().as_secs_f64() });
        }
    }
    if order.removes_keys {
        cluster.remove_written()?;
    }
    outcome
}
