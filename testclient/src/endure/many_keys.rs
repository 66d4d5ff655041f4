//! The `many-keys` scenario: routine operations on millions of small keys lose nothing and scale linearly.
//!
//! For each partition count the steps run twice on fresh clusters: with a tenth of the keys as a baseline, then with all
//! of them. `--set partitions-log2=N` selects a single partition count.
//!
//! If a step grows too much, both sizes run once more and the lower costs count. A superlinear cost shows in every run,
//! while interference from the host only ever adds time.
//!
//! A joining node may receive at most twice its keys and values, plus record headers and digests. The scenario chooses
//! `memory-mib` unless it is set. Its data directories and dumps are removed even if the run is killed.

mod cost;
mod steps;

use std::path::PathBuf;

use self::cost::{Cost, GROWTH_MAX};
use super::trial::Trial;
use crate::session::cluster::{Finding, StageResult};
use violet_measure::workload::dataset::Dataset;

/// The scenario's name.
pub const NAME: &str = "many-keys";
/// The default key count of the full run.
pub const KEYS: u64 = 10_000_000;
/// The full run has this many times the keys of the baseline.
const SCALE: u64 = 10;
/// The writes that the killed node misses, unless the baseline has fewer keys.
const MISSED_WRITES: u64 = 50_000;
/// Catching up on the missed writes may move this many times the baseline's bytes, which count as at least
/// [`RETURN_BYTES_MIN`].
const RETURN_GROWTH_MAX: f64 = 3.0;
const RETURN_BYTES_MIN: u64 = 1 << 20;
/// The memory that a node needs for one record, index included.
const RECORD_BYTES: f64 = 140.0;
/// A node's memory limit before any records.
const BASE_MIB: f64 = 160.0;
/// The nodes' default replica count.
const REPLICAS_DEFAULT: usize = 3;

/// The parameters of one pass through the steps.
struct Setup {
    label: String,
    dataset: Dataset,
    /// The writes that the killed node misses.
    missed: u64,
    replicas: usize,
    /// Node settings in addition to the user's.
    settings: Vec<String>,
    client: PathBuf,
}

/// Runs the scenario.
pub fn run(trial: &mut Trial) -> StageResult {
    let keys = trial.options.keys.unwrap_or(KEYS);
    let replicas = setting(trial, "replicas").and_then(|text| text.parse().ok()).unwrap_or(REPLICAS_DEFAULT);
    let client = trial.nodes.program().with_file_name("violet-client");
    check_size(keys, trial.nodes.addresses().len(), replicas).map_err(Finding::skip)?;
    if !client.is_file() {
        return Err(Finding::Skip(format!("needs {}; 'make build' builds it", client.display())));
    }
    let variants = match setting(trial, "partitions-log2") {
        Some(log2) => vec![(format!("partitions-log2={log2}"), false)],
        None => vec![("default partitions".to_owned(), false), ("partitions-log2=6".to_owned(), true)],
    };
    let missed = MISSED_WRITES.min(keys / SCALE);
    for (variant, is_extra_setting) in variants {
        let pass = |trial: &mut Trial, keys: u64, run: &str| {
            let mut settings = Vec::from_iter(is_extra_setting.then(|| variant.clone()));
            if setting(trial, "memory-mib").is_none() {
                // Twice the data leaves room for growing hash tables and for the capacity check of `leave`.
                settings.push(format!("memory-mib={:.0}", BASE_MIB + 2.0 * data_mib(keys)));
            }
            let dataset = Dataset { keys, seed: trial.random.next() };
            let label = format!("{variant}, {keys} keys{run}");
            steps::run(trial, &Setup { label, dataset, missed, replicas, settings, client: client.clone() })
        };
        let (mut baseline, baseline_bytes) = pass(trial, keys / SCALE, "")?;
        let (mut full, bytes) = pass(trial, keys, "")?;
        judge_return(trial, &variant, bytes as f64 / baseline_bytes.max(RETURN_BYTES_MIN) as f64);
        if let Some(step) = cost::first_superlinear(&baseline, &full) {
            trial.say(&format!("{variant}, {step}: above the growth limit; measuring both sizes again"));
            cost::keep_lowest(&mut baseline, &pass(trial, keys / SCALE, ", second run")?.0);
            cost::keep_lowest(&mut full, &pass(trial, keys, ", second run")?.0);
        }
        for ((step, baseline), (_, full)) in baseline.iter().zip(&full) {
            judge_growth(trial, &format!("{variant}, {step}"), baseline, full);
        }
    }
    Ok(())
}

fn check_size(keys: u64, nodes: usize, replicas: usize) -> Result<(), String> {
    if keys < SCALE || nodes < 2 || replicas < 2 {
        return Err(format!("needs at least {SCALE} keys, 2 nodes and 2 replicas"));
    }
    let available = violet_measure::machine::available_mib().ok_or("needs /proc to measure the nodes")?;
    let needed = data_mib(keys) * nodes.min(replicas.saturating_add(1)) as f64;
    if available < needed {
        return Err(format!(
            "{keys} keys need {needed:.0} MiB, but {available:.0} MiB are available; lower --keys"
        ));
    }
    Ok(())
}

fn data_mib(keys: u64) -> f64 {
    keys as f64 * RECORD_BYTES / cost::MIB
}

/// The value that the user gave with `--set`.
fn setting<'a>(trial: &'a Trial, name: &str) -> Option<&'a str> {
    trial.options.settings.iter().find_map(|setting| setting.strip_prefix(name)?.strip_prefix('='))
}

fn judge_return(trial: &mut Trial, variant: &str, growth: f64) {
    let text = format!("{variant}, restart: the same missed writes moved {growth:.2} times the bytes");
    trial.say(&text);
    trial.figure(format!("{variant}, restart: growth of the bytes"), growth, "ratio");
    trial.claim(growth <= RETURN_GROWTH_MAX, || format!("{text}; the limit is {RETURN_GROWTH_MAX}"));
}

fn judge_growth(trial: &mut Trial, when: &str, baseline: &Cost, full: &Cost) {
    let growth = full.growth(baseline);
    let ratios = growth.map(|(what, ratio)| format!("{what} {ratio:.2}x")).join(", ");
    trial.say(&format!("{when}: per key, against {} keys: {ratios}", baseline.keys));
    for (what, ratio) in growth {
        trial.figure(format!("{when}: growth of {what} per key"), ratio, "ratio");
        trial.claim(ratio <= GROWTH_MAX, || {
            format!("{when}: {what} per key grew {ratio:.2} times; the limit is {GROWTH_MAX}")
        });
    }
}
