//! Nodes whose threads stall at random while their other threads run. A preloaded library causes the stalls.

use std::fs;
use std::time::Instant;

use anyhow::Context;

use super::trial::Trial;
use super::{growth, held_back};
use crate::session::cluster::{Finding, StageResult};

const SOURCE: &str = include_str!("thread_stalls.c");

/// A steady load, a join and a leave. Only one node has long stalls, because the guarantees need a replica that is not paused.
pub fn run(trial: &mut Trial) -> StageResult {
    let count = trial.nodes.addresses().len();
    if count < 4 {
        return Err(Finding::Skip("needs four nodes".to_owned()));
    }
    let library =
        held_back::build(trial.nodes.directory(), "thread_stalls", SOURCE).map_err(Finding::skip)?;
    let log = library.with_file_name(format!("stalls-{}", std::process::id()));
    let about_log = || log.display().to_string();
    for node in 0..count {
        let mut environment = vec![("LD_PRELOAD", library.clone().into()), ("STALL_LOG", log.clone().into())];
        environment.extend((node == 0).then(|| ("LONG_STALLS", "1".into())));
        trial.nodes.set_environment(node, environment);
    }
    let mut living: Vec<usize> = (0..count - 1).collect();
    trial.start_cluster(&living)?;
    trial.fill()?;

    fs::write(&log, []).with_context(about_log)?;
    let traffic = trial.load(&living)?;
    std::thread::sleep(trial.seconds_or(60));
    growth::step(trial, &traffic, &living, "under stalls", Instant::now())?;
    growth::join(trial, &traffic, &mut living, &[count - 1])?;
    growth::leave(trial, &traffic, &mut living, &[1])?;
    trial.end_load(traffic)?;
    let stalls = fs::metadata(&log).with_context(about_log)?.len();
    fs::remove_file(&log).with_context(about_log)?;
    if stalls == 0 {
        return Err(Finding::Skip("cannot stall threads: the binary is linked statically".to_owned()));
    }
    trial.remark(format!("threads stalled {stalls} times"));
    trial.final_sweep(&living)?;
    Ok(())
}
