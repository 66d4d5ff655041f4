//! `--load-start-file`: tells another program when a plan's first measured load starts.

use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};

use super::step::{Kind, Step};

/// Writes the current Unix time.
pub fn write(file: &Path) -> Result<()> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    std::fs::write(file, format!("{now:.6}\n")).with_context(|| file.display().to_string())
}

/// Whether the fill of the first of these steps is a preload: the next phase is a timed load. It predicts
/// [`RunResult::measured_phases`](violet_results::result::RunResult::measured_phases).
pub fn is_preload(steps: &[Step]) -> bool {
    let starts_with_timed_load = |step: &Step| match &step.kind {
        Kind::Load(load) => Some(!load.fill && !load.scan),
        Kind::Bulk(_) => Some(false),
        Kind::Faults(faults) => faults.rounds.is_empty().then_some(true),
        Kind::Grid(_) | Kind::Search(_) | Kind::Scaling(_) => Some(true),
        Kind::Conformance(_) | Kind::Capacity(_) | Kind::Wipe(_) | Kind::Pause(_) => None,
    };
    let Some((step, later)) = steps.split_first() else { return false };
    match &step.kind {
        Kind::Load(load) => !load.scan,
        Kind::Bulk(bulk) if bulk.read_back => true,
        _ => step.settings.repeats == 1 && later.iter().find_map(starts_with_timed_load).unwrap_or(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fill_is_measured_unless_a_timed_load_follows() {
        let check = |steps: &str| {
            let plan = format!("name = 'a'\nstep = [{steps}]");
            is_preload(&crate::plan::file::parse("x", &plan, &[]).unwrap().steps)
        };
        assert!(check("{ do = 'load', fill = true, rates = [1] }"));
        assert!(check("{ do = 'bulk' }, { do = 'wipe' }, { do = 'load', rates = [1] }"));
        assert!(!check("{ do = 'bulk' }"));
        assert!(!check("{ do = 'bulk' }, { do = 'load', fill = true, rates = [1] }"));
    }
}
