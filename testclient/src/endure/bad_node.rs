//! The `bad-node` scenario: measures what one degraded node costs the cluster, relative to interleaved healthy runs.
//!
//! The node is degraded in five ways in turn: 300 ms of delay in each direction, 30 % packet loss in each direction
//! (both skipped without an emulated network), being paused half of the time, a tiny receive buffer, and sharing a core
//! with busy loops. The baseline for the last also has a busy core.
//!
//! Each client is pinned to one node. With N nodes, total goodput may thus fall by the 1/N of the bad node's clients,
//! and any further drop is harm to the others. Latencies are split too: a request sent to another node, for a key that
//! the bad node does not hold, must be unaffected. The nodes report each key's replicas (private command 0x27).
//!
//! On a small machine, a p99 of a few milliseconds is so noisy that healthy runs may differ by more than the limit.
//! Their ratios are therefore reported too. A p99 ratio also passes if it is within the 90th percentile of the healthy
//! ratios, and the report says when that was needed. The simulator tests the same property without machine noise
//! (`sim/suite/bad_node_tests`).

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::process::Pid;
use violet_client::Status;

use super::network;
use super::trial::Trial;
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::traffic::{Kind, Share, Split};
use violet_measure::machine::HalfStopped;
use violet_results::table::Table;
use violet_results::words::milliseconds;

/// The default length of each run, and the default number of passes over all degradations.
const RUN_SECONDS: u64 = 6;
const ROUNDS: usize = 3;
/// The unmeasured load before a run. The longer one gives the cluster time to adapt to a bad node.
const WARM_UP: Duration = Duration::from_secs(3);
const GET_OVER_IT: Duration = Duration::from_secs(10);
/// The clients per node, and their pause between requests. The load must not saturate the machine, or an idle bad node
/// would speed up the others.
const CLIENTS_PER_NODE: usize = 2;
const REST: Duration = Duration::from_millis(10);
/// The emulator commands that degrade the node's link.
const LATE: &str = "bad n1 delay=300ms";
const LOSSY: &str = "bad n1 loss=30%";
/// The number of busy-loop processes that share the node's core.
const SPINNERS: usize = 2;
/// The pass limits, for the median ratios over all rounds.
const GOODPUT_RATIO_MIN: f64 = 0.85;
const P99_RATIO_MAX: f64 = 1.5;

/// A way to degrade a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Delay,
    Loss,
    HalfStopped,
    TinyBuffer,
    BusyCore,
}

impl Way {
    const ALL: [Self; 5] = [Self::Delay, Self::Loss, Self::HalfStopped, Self::TinyBuffer, Self::BusyCore];

    fn name(self) -> &'static str {
        match self {
            Self::Delay => "300 ms delay",
            Self::Loss => "30 % loss",
            Self::HalfStopped => "stops half of the time",
            Self::TinyBuffer => "tiny receive buffer",
            Self::BusyCore => "busy core",
        }
    }

    fn needs_link(self) -> bool {
        matches!(self, Self::Delay | Self::Loss)
    }
}

/// The node to degrade, the cluster, and the latency histograms split by that node's involvement.
struct Subject {
    node: usize,
    everyone: Vec<usize>,
    split: Arc<Split>,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    good_per_second: f64,
    /// The p99 latency for each entry of [`SHARES`].
    p99_ms: [f64; 3],
    unanswered: u64,
}

const SHARES: [Share; 3] = [Share::Others, Share::ItsKeys, Share::ItsClients];

/// Runs the scenario. Degraded and healthy runs alternate, because the machine's speed drifts.
pub fn bad_node(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    let node = network::apart(everyone.len());
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    let its_keys = trial.keys_of(node)?;
    trial.say(&format!("node {node} will be degraded; it is a replica for {} of the keys", its_keys.len()));
    let split = Arc::new(Split::new(node, its_keys));
    let subject = Subject { node, everyone, split };
    let ways: Vec<Way> =
        Way::ALL.into_iter().filter(|way| trial.network.is_some() || !way.needs_link()).collect();
    if trial.network.is_none() {
        trial.remark("skipped the delay and packet loss faults: they need an emulated network");
    }
    let mut runs = Vec::new();
    let mut healthy = measure(trial, &subject, "healthy", WARM_UP)?;
    for _ in 0..trial.rounds_or(ROUNDS) {
        for &way in &ways {
            let (bad, beside) = measure_way(trial, &subject, way)?;
            let after = measure(trial, &subject, "healthy", WARM_UP)?;
            let compared = beside.unwrap_or([healthy, after]);
            runs.push(Round { way, healthy: [healthy, after], bad, compared });
            healthy = after;
        }
    }
    let noise = ratios_of_healthy(&healthy_of(&runs), |run| run.p99_ms[0]);
    let noise = noise.get(noise.len() * 9 / 10).copied().unwrap_or_default();
    ways.iter().for_each(|way| judge(trial, *way, &runs, noise));
    report(trial, &ways, &runs);
    trial.final_sweep(&subject.everyone)?;
    trial.check_processes();
    Ok(())
}

fn measure(trial: &mut Trial, subject: &Subject, name: &str, warm_up: Duration) -> Result<Run, Finding> {
    let mut kind = Kind {
        clients: CLIENTS_PER_NODE * subject.everyone.len(),
        rest: REST,
        numbers: 0..trial.busy(),
        more: 0..0,
        removes: true,
        via: subject.everyone.clone(),
        split: Some(Arc::clone(&subject.split)),
        seed: trial.random.next(),
    };
    let before = trial.load_of(&kind)?;
    thread::sleep(warm_up);
    before.stop()?;
    SHARES.iter().for_each(|&share| drop(subject.split.take(share)));
    kind.seed = trial.random.next();
    trial.say(&format!("{name}:"));
    let traffic = trial.load_of(&kind)?;
    thread::sleep(trial.seconds_or(RUN_SECONDS));
    let tally = trial.end_load(traffic)?;
    trial.judge_load(name);
    let statuses = tally.statuses();
    let good: u64 = [Status::Success, Status::NoSuchKey]
        .iter()
        .map(|status| statuses.get(status).copied().unwrap_or(0))
        .sum();
    let p99_ms = |share| subject.split.take(share).value_at_quantile(0.99) as f64 / 1e3;
    Ok(Run {
        good_per_second: good as f64 / tally.window.as_secs_f64(),
        p99_ms: SHARES.map(p99_ms),
        unanswered: tally.counts().timed_out,
    })
}

/// Measures one degraded run. Also returns its baseline runs, if it needs other ones than the adjacent healthy runs.
fn measure_way(trial: &mut Trial, subject: &Subject, way: Way) -> Result<(Run, Option<[Run; 2]>), Finding> {
    let pid = trial.nodes.pid(subject.node);
    let pid = pid.ok_or_else(|| Finding::Undecided(format!("node {} is not running", subject.node)))?;
    let bad = |trial: &mut Trial| measure(trial, subject, way.name(), GET_OVER_IT);
    let run = match way {
        Way::Delay | Way::Loss => {
            trial.change_network(if way == Way::Delay { LATE } else { LOSSY })?;
            let run = bad(trial);
            trial.change_network("reset")?;
            trial.await_healed("the link is good again", &subject.everyone);
            run
        }
        Way::HalfStopped => {
            let half_stopped = HalfStopped::start(pid)?;
            let run = bad(trial);
            drop(half_stopped);
            trial.await_healed("the node stops no more", &subject.everyone);
            run
        }
        Way::TinyBuffer => {
            restart(trial, subject, &["receive-buffer-kib=16"])?;
            let run = bad(trial);
            restart(trial, subject, &[])?;
            run
        }
        Way::BusyCore => {
            let spinners = Spinners::start()?;
            // On a small machine a busy core slows all nodes, so the baseline needs one too.
            let before = measure(trial, subject, "healthy, beside a busy core", WARM_UP)?;
            Spinners::join(pid)?;
            let run = bad(trial)?;
            restart(trial, subject, &[])?;
            let after = measure(trial, subject, "healthy, beside a busy core", WARM_UP)?;
            drop(spinners);
            return Ok((run, Some([before, after])));
        }
    };
    Ok((run?, None))
}

fn restart(trial: &mut Trial, subject: &Subject, settings: &[&str]) -> StageResult {
    let node = subject.node;
    trial.nodes.set(node, settings);
    trial.nodes.kill(&[node]);
    trial.nodes.start_again(node)?;
    trial.await_healed(&format!("node {node} restarted with {settings:?}"), &subject.everyone);
    Ok(())
}

/// Busy-loop processes, which are killed on drop.
struct Spinners(Vec<Child>);

impl Spinners {
    /// Starts the busy loops on core 0 with `SCHED_IDLE`, so that they yield to the healthy nodes.
    fn start() -> Result<Self, Finding> {
        let mut spinners = Self(Vec::new());
        for _ in 0..SPINNERS {
            let line = ["-i", "0", "taskset", "-c", "0", "sh", "-c", "while :; do :; done"];
            let spinner = Command::new("chrt").args(line).spawn();
            spinners.0.push(spinner.map_err(|error| Finding::Undecided(format!("chrt: {error}")))?);
        }
        Ok(spinners)
    }

    /// Pins a node to the busy loops' core, with the same scheduling policy.
    fn join(pid: Pid) -> StageResult {
        let pid = pid.as_raw_nonzero().to_string();
        for command in [["taskset", "-acp", "0"], ["chrt", "-aip", "0"]] {
            let mut line = Command::new(command[0]);
            let status = line.args(&command[1..]).arg(&pid).stdout(Stdio::null()).status();
            if !status.is_ok_and(|status| status.success()) {
                return Err(Finding::Undecided(format!(
                    "cannot pin a node to a core: needs `{}`",
                    command[0]
                )));
            }
        }
        Ok(())
    }
}

impl Drop for Spinners {
    fn drop(&mut self) {
        for spinner in &mut self.0 {
            // These fail only if the process has already exited.
            let _ = spinner.kill();
            let _ = spinner.wait();
        }
    }
}

/// A bad run, the healthy ones before and after, and those that it is compared with.
struct Round {
    way: Way,
    healthy: [Run; 2],
    bad: Run,
    compared: [Run; 2],
}

/// For each round of `way`, the degraded run's figure divided by the mean of its baselines. The result is sorted.
fn ratios(runs: &[Round], way: Way, of: impl Fn(&Run) -> f64) -> Vec<f64> {
    let of_way = runs.iter().filter(|round| round.way == way);
    let ratio = |round: &Round| 2.0 * of(&round.bad) / (of(&round.compared[0]) + of(&round.compared[1]));
    let mut ratios: Vec<f64> = of_way.map(ratio).collect();
    ratios.sort_by(f64::total_cmp);
    ratios
}

/// Measures machine noise: each healthy run's figure divided by the mean of its two neighbours. The result is sorted.
fn ratios_of_healthy(healthy: &[Run], of: impl Fn(&Run) -> f64) -> Vec<f64> {
    let of_run = |runs: &[Run]| 2.0 * of(&runs[1]) / (of(&runs[0]) + of(&runs[2]));
    let mut ratios: Vec<f64> = healthy.windows(3).map(of_run).collect();
    ratios.sort_by(f64::total_cmp);
    ratios
}

/// The healthy runs in chronological order.
fn healthy_of(runs: &[Round]) -> Vec<Run> {
    let first = runs.first().map(|round| round.healthy[0]);
    first.into_iter().chain(runs.iter().map(|round| round.healthy[1])).collect()
}

/// Checks the goodput and p99 ratios of one degradation. `noise` is the 90th percentile of the healthy runs' p99 ratios.
fn judge(trial: &mut Trial, way: Way, runs: &[Round], noise: f64) {
    let goodput = median(&ratios(runs, way, |run| run.good_per_second));
    let p99 = median(&ratios(runs, way, |run| run.p99_ms[0]));
    let name = way.name();
    trial.figure(format!("{name}: goodput ratio"), goodput, "");
    trial.figure(format!("{name}: p99 ratio of keys that it does not hold"), p99, "");
    trial.claim(GOODPUT_RATIO_MIN <= goodput, || {
        format!("{name}: goodput fell to {goodput:.2} times the healthy baseline; the minimum is {GOODPUT_RATIO_MIN}")
    });
    if P99_RATIO_MAX < p99 && p99 <= noise {
        trial.remark(format!(
            "{name}: inconclusive: p99 of keys on other nodes rose to {p99:.2} times the baseline, \
             but healthy runs reach {noise:.2}; the limit is {P99_RATIO_MAX}"
        ));
    }
    trial.claim(p99 <= P99_RATIO_MAX.max(noise), || {
        format!("{name}: p99 of keys on other nodes rose to {p99:.2} times the healthy baseline; the limit is {P99_RATIO_MAX}")
    });
}

fn median(sorted: &[f64]) -> f64 {
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}

fn report(trial: &mut Trial, ways: &[Way], runs: &[Round]) {
    let headings = [
        "one node …",
        "good/s",
        "ratio",
        "p99 ms others",
        "ratio",
        "its keys",
        "ratio",
        "its clients",
        "silent",
    ];
    let mut table = Table::new(&headings, 1);
    let spread = |values: &[f64]| match values {
        [] => String::new(),
        [one] => format!("{one:.2}"),
        [least, .., most] => format!("{:.2} ({least:.2} to {most:.2})", median(values)),
    };
    let healthy = healthy_of(runs);
    let noise = ratios_of_healthy(&healthy, |run| run.p99_ms[0]);
    if let [.., most] = noise[..] {
        trial.figure(
            "healthy runs among themselves: largest p99 ratio of keys that the bad node does not hold",
            most,
            "",
        );
    }
    let mut rows = vec![("healthy", None, healthy.clone())];
    rows.extend(ways.iter().map(|&way| {
        let bad = runs.iter().filter(|round| round.way == way).map(|round| round.bad);
        (way.name(), Some(way), bad.collect())
    }));
    for (name, way, its) in &rows {
        let middle = |of: &dyn Fn(&Run) -> f64| {
            let mut values: Vec<f64> = its.iter().map(of).collect();
            values.sort_by(f64::total_cmp);
            median(&values)
        };
        let ratio = |of: &dyn Fn(&Run) -> f64| match way {
            Some(way) => spread(&ratios(runs, *way, of)),
            None => spread(&ratios_of_healthy(&healthy, of)),
        };
        table.row(vec![
            (*name).to_owned(),
            format!("{:.0}", middle(&|run| run.good_per_second)),
            ratio(&|run| run.good_per_second),
            milliseconds(middle(&|run| run.p99_ms[0])),
            ratio(&|run| run.p99_ms[0]),
            milliseconds(middle(&|run| run.p99_ms[1])),
            ratio(&|run| run.p99_ms[1]),
            milliseconds(middle(&|run| run.p99_ms[2])),
            its.iter().map(|run| run.unanswered).sum::<u64>().to_string(),
        ]);
    }
    trial.remark(format!(
        "Medians (and ranges) of {} rounds. Ratios are relative to the mean of the healthy runs \
         before and after; the busy-core baseline also has a busy core. The range of the healthy rows \
         is machine noise. p99 is split into requests that do not involve the degraded node, requests \
         for its keys, and requests sent to it:\n{}",
        runs.len() / ways.len().max(1),
        table.text()
    ));
}
