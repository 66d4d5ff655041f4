//! A profile's metadata, stored as `meta.json`.

use std::cmp::Ordering;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow};
use serde::{Deserialize, Serialize};
use violet_cli_support::text;

use super::groups;
use super::stacks::Stacks;
use violet_measure::machine;
use violet_measure::tally::Tally;

/// The metadata file in a profile's folder.
pub const META_FILE: &str = "meta.json";
/// The size limit of a profile's metadata, here or in a `.costs.json`.
pub const META_BYTES_MAX: usize = 1 << 20;
/// The file with the folded stacks.
pub const STACKS_FILE: &str = "stacks.folded";
/// The file with the flame graph.
pub const FLAME_FILE: &str = "flame.svg";

/// A run has reached its offered rate if its goodput is at least this fraction of it.
const REACHED_SHARE_MIN: f64 = 0.98;

/// The setup of a profile, and the measurements taken with it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Meta {
    /// The name of the profile's folder.
    pub name: String,
    /// The configuration, if it is one of the episodes'.
    pub config: Option<String>,
    /// The commit that the nodes were built from; see [`commit`].
    pub commit: String,
    /// Settings that differ from the defaults, `name=value`.
    pub settings: Vec<String>,
    /// The offered load.
    pub load: LoadRecord,
    /// The measured rate, CPU time and latency.
    pub result: ResultRecord,
    /// How it was sampled.
    pub sampling: SamplingRecord,
    /// The host on which it was recorded.
    pub machine: MachineRecord,
    /// Present if the profile is a side of an episode, unless an earlier release recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paired: Option<PairedRounds>,
}

/// The rounds of one side of an episode, in the order in which they ran.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PairedRounds {
    /// A random ID that only the other side of the same run shares.
    pub run: String,
    /// The CPU time per request of each round.
    pub cpu_us: Vec<f64>,
    /// The closed-loop rounds, if the episode has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throughput: Option<ThroughputRecord>,
}

/// The throughput of one side in a cell of the course's grid.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ThroughputRecord {
    /// The cell, such as S16.
    pub cell: String,
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Settings that differ from the defaults, `name=value`.
    pub settings: Vec<String>,
    /// The successful requests per second of each round.
    pub rates: Vec<f64>,
}

/// The load that was offered during a profile.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoadRecord {
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Which node the clients asked: first, random or coordinator.
    pub entry: String,
    /// Requests a second.
    pub rate_offered: u32,
    /// Requests per datagram or pipeline, if they were batched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<u64>,
    /// Sockets of the generator.
    pub sockets: usize,
    /// The number of distinct keys.
    pub keys: usize,
    /// Bytes of each value.
    pub value_bytes: usize,
    /// The percentage of GETs. The other requests were PUTs.
    pub gets_percent: usize,
    /// Seconds of load before the measurement.
    pub warm_up_seconds: u64,
    /// Seconds of measurement and sampling per round.
    pub seconds: u64,
    /// Rounds, each with a new cluster; an episode's sides take turns.
    pub rounds: usize,
}

/// The results of the round with the median CPU time. The loop is open, so latency counts from the scheduled send time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResultRecord {
    /// Successful replies per second.
    pub rate_reached: f64,
    /// Whether every round reached the offered rate.
    pub offered_was_reached: bool,
    /// The CPU time of all nodes per reply, from the scheduler.
    pub cpu_us_per_request: Option<f64>,
    /// The CPU time per request of every round, sorted.
    pub cpu_us_rounds: Vec<f64>,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile of latency.
    pub p99_ms: f64,
    /// The 99.9th percentile of latency.
    pub p999_ms: f64,
    /// The highest latency.
    pub max_ms: f64,
    /// How late the generator itself sent, 99th percentile.
    pub generator_late_p99_ms: f64,
    /// Requests without an answer.
    pub lost: u64,
    /// Requests with an answer other than success.
    pub refused: u64,
}

/// How the samples were taken.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SamplingRecord {
    /// perf or pprof.
    pub sampler: String,
    /// Why perf was unavailable, if the built-in profiler was a fallback.
    pub note: Option<String>,
    /// Samples per second of processor time.
    pub hz: u32,
    /// Samples of all nodes.
    pub samples: u64,
    /// Share of the samples with a frame whose name is not known.
    pub unknown_share: f64,
    /// Share of the samples in each named group.
    pub groups: Vec<(String, f64)>,
}

/// The host on which a profile was recorded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MachineRecord {
    /// The CPU model.
    pub processor: String,
    /// The number of available CPUs.
    pub cores: usize,
    /// Kernel release.
    pub kernel: String,
    /// One-minute load average before the cluster was started.
    pub load_average_before: Option<f64>,
}

impl ResultRecord {
    /// Builds one round's result from the generator's tally and the nodes' CPU time per reply.
    pub fn new(tally: &Tally, rate_offered: u32, seconds: u64, cpu_us_per_request: Option<f64>) -> Self {
        let (counts, latency) = (tally.counts(), tally.latency(|operation| &operation.corrected));
        let ms = |percentile| latency.ms(percentile);
        let rate_reached = counts.good as f64 / seconds as f64;
        Self {
            rate_reached,
            offered_was_reached: f64::from(rate_offered) * REACHED_SHARE_MIN <= rate_reached,
            cpu_us_per_request,
            cpu_us_rounds: cpu_us_per_request.into_iter().collect(),
            p50_ms: ms(50.0),
            p99_ms: ms(99.0),
            p999_ms: ms(99.9),
            max_ms: ms(100.0),
            generator_late_p99_ms: tally.lateness.ms(99.0),
            lost: counts.offered - counts.answered,
            refused: counts.refused,
        }
    }
}

impl Meta {
    /// Merges rounds of the same load, keeping the results of the median round. `stacks` has the samples of all rounds.
    ///
    /// # Panics
    /// If `rounds` is empty.
    pub fn of_rounds(mut rounds: Vec<Self>, stacks: &Stacks) -> Self {
        rounds.sort_by(|one, other| {
            one.result.cpu_us_rounds.partial_cmp(&other.result.cpu_us_rounds).unwrap_or(Ordering::Equal)
        });
        let all: Vec<f64> = rounds.iter().flat_map(|round| round.result.cpu_us_rounds.clone()).collect();
        let all_reached = rounds.iter().all(|round| round.result.offered_was_reached);
        let count = rounds.len();
        let mut median = rounds.swap_remove(count / 2);
        median.load.rounds = count;
        median.result.cpu_us_rounds = all;
        median.result.offered_was_reached = all_reached;
        let SamplingRecord { sampler, note, hz, .. } = median.sampling;
        median.sampling = SamplingRecord::new(&sampler, note, hz, stacks);
        median
    }
}

impl SamplingRecord {
    /// Computes the sample count and the shares from `stacks`.
    pub fn new(sampler: &str, note: Option<String>, hz: u32, stacks: &Stacks) -> Self {
        Self {
            sampler: sampler.to_owned(),
            note,
            hz,
            samples: stacks.samples(),
            unknown_share: stacks.unknown_share(),
            groups: groups::shares(stacks)
                .into_iter()
                .map(|(group, share)| (group.name().to_owned(), share))
                .collect(),
        }
    }
}

impl MachineRecord {
    /// Describes this machine.
    pub fn here() -> Self {
        Self {
            processor: machine::cpu_model().unwrap_or("unknown".to_owned()),
            cores: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            kernel: machine::kernel_release(),
            load_average_before: machine::load_average(),
        }
    }
}

impl Meta {
    /// The rounds of this profile and of `other`, if they were recorded in pairs.
    pub fn paired_with<'a>(&'a self, other: &'a Self) -> Option<[&'a PairedRounds; 2]> {
        let (own, other) = (self.paired.as_ref()?, other.paired.as_ref()?);
        (own.run == other.run).then_some([own, other])
    }

    /// Reads a folder's record.
    ///
    /// # Errors
    /// `meta.json` is unreadable or invalid.
    pub fn read(folder: &Path) -> Result<Self> {
        let path = folder.join(META_FILE);
        let text = text::read(&path, META_BYTES_MAX).map_err(|why| anyhow!("cannot read {why}"))?;
        serde_json::from_str(&text).with_context(|| path.display().to_string())
    }
}

/// The commit of the working directory, unless `violet --version` names another.
pub fn commit(violet: &Path) -> String {
    let named = Command::new(violet).arg("--version").output().ok().and_then(|output| {
        Some(str::from_utf8(&output.stdout).ok()?.split_once('(')?.1.split_once(')')?.0.to_owned())
    });
    let checked_out = checked_out_commit();
    named.filter(|named| !checked_out.starts_with(named)).unwrap_or(checked_out)
}

/// The commit of the working directory, with the suffix "-dirty" if files were modified.
fn checked_out_commit() -> String {
    let git = |arguments: &[&str]| {
        let output =
            Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) else { return "unknown".into() };
    // Changes in `flamegraphs` are this program's own output, and do not make the build dirty.
    let changed = git(&["status", "--porcelain", "--untracked-files=no", "--", ".", ":!flamegraphs"]);
    if changed.is_some_and(|lines| lines.is_empty()) { commit } else { format!("{commit}-dirty") }
}
