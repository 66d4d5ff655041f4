//! The `endure` command: starts Violet nodes, injects faults under load, and verifies the data over the client protocol.
//!
//! A scenario starts its cluster, writes keys, injects faults while a load runs, and then reads every key through every
//! node. The judge tracks what was acknowledged and when. The report lists the failed assertions ("broken claims") and
//! the timings. The scenarios are in the submodules.

mod absences;
mod arguments;
pub mod bad_node;
mod disk_damage;
mod growth;
mod halves;
mod held_back;
mod hundred;
mod kept;
#[cfg(target_os = "linux")]
mod locked_down;
mod machines;
mod many_keys;
mod network;
mod power_loss;
mod restarts;
mod rounds;
mod sync;
mod thread_stalls;
mod trial;
mod values_on_disk;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize};

pub use self::arguments::EndureArguments;
use self::network::{Layout, Network};
use self::trial::{Figure, Trial};
use crate::servers::nodes::{ALLOW_EMULATED, Nodes, Recipe, with_default};
use crate::session::cluster::{Finding, StageResult};
use violet_measure::machine;
use violet_measure::report::Preamble;
use violet_measure::tally::TallyRecord;
use violet_measure::values::Random;
use violet_results::table::Table;

/// One scenario.
struct Scenario {
    name: &'static str,
    about: &'static str,
    /// The defaults for `--nodes` and `--keys`.
    nodes: usize,
    keys: u64,
    /// Settings of its nodes, NAME=VALUE.
    settings: &'static [&'static str],
    layout: Layout,
    run: fn(&mut Trial) -> StageResult,
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "restart-empty",
        about: "kill -9 and restart each node, then pairs, with repair in between: no data loss",
        nodes: 7,
        keys: 2_000,
        settings: &[],
        layout: Layout::Loopback,
        run: restarts::restart_empty,
    },
    Scenario {
        name: "suspend",
        about: "two nodes pause for 90 s and reads start 30 s later: every node returns current values",
        nodes: 7,
        keys: 12_000,
        settings: &[],
        layout: Layout::Loopback,
        run: absences::suspend,
    },
    Scenario {
        name: "suspend-few-hints",
        about: "like suspend, with little memory for hinted handoff: anti-entropy must repair both nodes",
        nodes: 7,
        keys: 24_000,
        settings: &["hints-mib=1"],
        layout: Layout::Loopback,
        run: absences::suspend_few_hints,
    },
    Scenario {
        name: "machine-stops",
        about: "a host suspend, then a VM pause with frozen clocks: the node catches up and its writes replicate",
        nodes: 5,
        keys: 500,
        settings: &[],
        layout: Layout::Loopback,
        run: machines::stand_still,
    },
    Scenario {
        name: "thread-stalls",
        about: "single threads of 8 workers stall at random, also during a join and a leave: every read is right",
        nodes: 4,
        keys: 300,
        settings: &["workers=8", "inline-batch=0"],
        layout: Layout::Loopback,
        run: thread_stalls::run,
    },
    Scenario {
        name: "mass-restart",
        about: "20 full cluster restarts without --data: the cluster recovers quickly and no old value returns",
        nodes: 10,
        keys: 1_000,
        settings: &[],
        layout: Layout::Loopback,
        run: restarts::mass_restart,
    },
    Scenario {
        name: "restart-full",
        about: "with durability=buffered, all nodes are killed at once, 10 times: only the last 150 ms may be lost",
        nodes: 7,
        keys: 2_000,
        settings: &[],
        layout: Layout::Loopback,
        run: kept::restart_full,
    },
    Scenario {
        name: "power-cut",
        about: "like restart-full, and disks lose what was not fsynced: only the last 400 ms may be lost",
        nodes: 7,
        keys: 2_000,
        settings: &[],
        layout: Layout::Loopback,
        run: kept::power_cut,
    },
    Scenario {
        name: "power-cut-sync",
        about: "like power-cut, with durability=sync: no acknowledged write may be lost",
        nodes: 5,
        keys: 2_000,
        settings: &["durability=sync"],
        layout: Layout::Loopback,
        run: kept::power_cut_sync,
    },
    Scenario {
        name: "switch-to-sync",
        about: "rolling restarts between buffered and sync under load, then power cuts: no data loss",
        nodes: 4,
        keys: 2_000,
        settings: &[],
        layout: Layout::Loopback,
        run: sync::switch,
    },
    Scenario {
        name: "slow-disk",
        about: "with durability=sync, one node's fsyncs take 2 s: reads stay fast and no node is declared down",
        nodes: 4,
        keys: 2_000,
        settings: &["durability=sync"],
        layout: Layout::Loopback,
        run: sync::slow_disk,
    },
    Scenario {
        name: "old-copy",
        about: "a node restarts from an old copy of its data: no stale value or removed key returns",
        nodes: 5,
        keys: 2_000,
        settings: &[],
        layout: Layout::Loopback,
        run: kept::old_copy,
    },
    Scenario {
        name: "disk-damage",
        about: "50 times, a file of one node is corrupted, truncated or deleted: no loss, and the cluster heals",
        nodes: 3,
        keys: 1_200,
        settings: disk_damage::DEFAULT,
        layout: Layout::Loopback,
        run: disk_damage::run,
    },
    Scenario {
        name: "disk-damage-strict",
        about: "like disk-damage, with consistency=strict",
        nodes: 3,
        keys: 1_200,
        settings: disk_damage::STRICT,
        layout: Layout::Loopback,
        run: disk_damage::run,
    },
    Scenario {
        name: "disk-damage-backups",
        about: "like disk-damage, with backups=2: most faults hit backup segments",
        nodes: 5,
        keys: 1_200,
        settings: disk_damage::BACKUPS,
        layout: Layout::Loopback,
        run: disk_damage::run,
    },
    Scenario {
        name: "values-on-disk",
        about: "values=disk through compaction, kill -9, restarts, join, leave and a full log: every read is right",
        nodes: 4,
        keys: values_on_disk::KEYS,
        settings: values_on_disk::SETTINGS,
        layout: Layout::Loopback,
        run: values_on_disk::run,
    },
    Scenario {
        name: "rolling-restart",
        about: "rolling restart with SIGTERM, then with kill -9, with repair in between: no data loss",
        nodes: 7,
        keys: 2_000,
        settings: &[],
        layout: Layout::Loopback,
        run: restarts::rolling_restart,
    },
    Scenario {
        name: "upgrade",
        about: "rolling upgrade from --other to this release, then rollback: no data loss or refused requests",
        nodes: 5,
        keys: 2_000,
        settings: &[],
        layout: Layout::Loopback,
        run: restarts::upgrade,
    },
    Scenario {
        name: "grow-shrink",
        about: "grow from 1 node to 10 and shrink back, by join and leave: no data loss at any step",
        nodes: 10,
        keys: 10_000,
        settings: &[],
        layout: Layout::Loopback,
        run: growth::grow_shrink,
    },
    Scenario {
        name: "second-round",
        about: "5 of 20 nodes die, then 5 more after 20 s: a key is lost only if all its replicas die together",
        nodes: 20,
        keys: 4_000,
        settings: &[],
        layout: Layout::Loopback,
        run: rounds::second_round,
    },
    Scenario {
        name: "hundred",
        about: "a pause of all, 10 nodes suspended, 1,024 clients, then 5 kills: full service within 60 s of each",
        nodes: 100,
        keys: 3_072,
        settings: &[],
        layout: Layout::Loopback,
        run: hundred::run,
    },
    Scenario {
        name: "halves",
        about: "a 40 s network partition with writes on both sides: replicas converge after it heals",
        nodes: 8,
        keys: 3_000,
        settings: &[],
        layout: Layout::Halves,
        run: halves::halves,
    },
    Scenario {
        name: "bad-node",
        about: "one of 15 nodes is degraded in several ways: goodput and p99 relative to healthy runs",
        nodes: 15,
        keys: 3_000,
        settings: &[],
        layout: Layout::OneApart,
        run: bad_node::bad_node,
    },
    #[cfg(target_os = "linux")]
    Scenario {
        name: "locked-down",
        about: "unprivileged nodes, small buffers, MTU 1280 without fragments, NAT, access control: no timeout",
        nodes: 5,
        keys: locked_down::KEYS,
        settings: &[],
        // It builds its own network.
        layout: Layout::Loopback,
        run: locked_down::run,
    },
    Scenario {
        name: many_keys::NAME,
        about: "fill, join, kill -9, restart, leave, dump, load: exact counts, linear cost (not part of 'all')",
        nodes: 4,
        keys: many_keys::KEYS,
        settings: &[],
        layout: Layout::Loopback,
        run: many_keys::run,
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Verdict {
    Kept,
    Broken,
    Undecided,
    Skipped,
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Self::Kept => "KEPT",
            Self::Broken => "BROKEN",
            Self::Undecided => "UNDECIDED",
            Self::Skipped => "SKIPPED",
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    scenario: String,
    about: String,
    nodes: usize,
    verdict: Verdict,
    seconds: f64,
    broken: Vec<String>,
    reason: Option<String>,
    remarks: Vec<String>,
    figures: Vec<Figure>,
    loads: Vec<TallyRecord>,
    load_average_at_end: Option<f64>,
}

#[derive(Serialize)]
struct EndureRecord {
    #[serde(flatten)]
    preamble: Preamble,
    scenarios: Vec<Record>,
}

/// Runs the command. Returns whether every scenario passed, or was skipped with `--allow-skip`.
///
/// # Errors
/// Wrong usage, in one sentence.
pub fn run(arguments: &EndureArguments) -> Result<bool> {
    if arguments.list {
        print_list();
        return Ok(true);
    }
    let chosen = chosen(arguments)?;
    violet_results::result_file::check_writable(&arguments.run.json)?;
    let seed = arguments.run.seed.unwrap_or_else(Random::fresh_seed);
    let first = SocketAddr::from((Ipv4Addr::LOCALHOST, arguments.port));
    let preamble = Preamble::new(seed, &[first]);
    let mut records = Vec::new();
    for scenario in chosen {
        println!("\n{}: {}; seed {seed}", scenario.name, scenario.about);
        // Creating an emulated network moves the thread into its namespace, so each scenario gets its own thread.
        let record = thread::scope(|scope| scope.spawn(|| run_one(scenario, arguments, seed)).join());
        let record = record.unwrap_or_else(|_| Err(anyhow!("{} panicked", scenario.name)))?;
        print(&record);
        records.push(record);
    }
    println!("\n{}", table(&records).text());
    let is_well = |record: &Record| match record.verdict {
        Verdict::Kept => true,
        Verdict::Skipped => arguments.allow_skip,
        Verdict::Broken | Verdict::Undecided => false,
    };
    let all_well = records.iter().all(is_well);
    if let Some(path) = &arguments.run.json {
        violet_results::result_file::write_json(path, &EndureRecord { preamble, scenarios: records })?;
    }
    Ok(all_well)
}

fn chosen(arguments: &EndureArguments) -> Result<Vec<&'static Scenario>> {
    let names: Vec<&str> = arguments.scenarios.iter().map(String::as_str).collect();
    if names.is_empty() {
        bail!("specify a scenario, or all; see --list");
    }
    if names == ["all"] {
        // That scenario needs gigabytes of memory and disk, so it runs only by name.
        return Ok(SCENARIOS.iter().filter(|scenario| scenario.name != many_keys::NAME).collect());
    }
    let find = |name: &&str| {
        let found = SCENARIOS.iter().find(|scenario| scenario.name == *name);
        found.with_context(|| format!("unknown scenario {name:?}; see --list"))
    };
    names.iter().map(find).collect()
}

fn print_list() {
    let mut table = Table::new(&["scenario", "shows", "nodes", "keys"], 2);
    for scenario in SCENARIOS {
        table.row(vec![
            scenario.name.to_owned(),
            scenario.about.to_owned(),
            scenario.nodes.to_string(),
            scenario.keys.to_string(),
        ]);
    }
    println!("{}", table.text());
}

/// Runs one scenario on fresh processes, which are gone when this returns.
fn run_one(scenario: &Scenario, arguments: &EndureArguments, seed: u64) -> Result<Record> {
    let started = Instant::now();
    let count = arguments.nodes.unwrap_or(scenario.nodes);
    let obstacle = if scenario.layout == Layout::Loopback { None } else { violet_world::needs_root().err() };
    if let (Layout::Halves, Some(obstacle)) = (scenario.layout, &obstacle) {
        return Ok(Record::new(scenario, count, Some(Finding::Skip(obstacle.clone()))));
    }
    let is_emulated = scenario.layout != Layout::Loopback && obstacle.is_none();
    let addresses = network::addresses(scenario.layout, is_emulated, arguments.port, count)?;
    let program = arguments.violet.clone().context("specify the violet binary with --violet")?;
    // A bare file name would be looked up in `PATH`.
    let whole = |path: &PathBuf| path.canonicalize().with_context(|| path.display().to_string());
    let settings = settings(scenario, &arguments.settings);
    let recipe = Recipe {
        program: whole(&program)?,
        other: arguments.other.as_ref().map(whole).transpose()?,
        directory: arguments.dir.join(scenario.name),
        settings: if is_emulated { with_default(settings, ALLOW_EMULATED) } else { settings },
    };
    let mut nodes = Nodes::new(recipe, &addresses)?;
    let network = if is_emulated { Some(Network::enter(scenario.layout)?) } else { None };
    match &network {
        Some(network) => network.place(&mut nodes),
        None => nodes.check_ports()?,
    }
    // The judge keeps a history per key, which many-keys neither needs nor has the memory for.
    let judged_keys =
        if scenario.name == many_keys::NAME { 0 } else { arguments.keys.unwrap_or(scenario.keys) };
    let mut trial = Trial::new(nodes, network, arguments, seed, judged_keys)?;
    let finding = (scenario.run)(&mut trial).err();
    trial.check_processes();
    let mut record = Record::new(scenario, count, finding);
    if !trial.broken.is_empty() {
        record.verdict = Verdict::Broken;
    }
    Ok(Record {
        seconds: started.elapsed().as_secs_f64(),
        broken: trial.broken,
        remarks: trial.remarks,
        figures: trial.figures,
        loads: trial.loads,
        load_average_at_end: machine::load_average(),
        ..record
    })
}

/// Merges the scenario's node settings with the user's, which take precedence. A node accepts each setting only once.
fn settings(scenario: &Scenario, given: &[String]) -> Vec<String> {
    scenario.settings.iter().copied().fold(given.to_vec(), with_default)
}

impl Record {
    fn new(scenario: &Scenario, nodes: usize, finding: Option<Finding>) -> Self {
        let (verdict, reason) = match finding {
            None => (Verdict::Kept, None),
            Some(Finding::Fail(text)) => (Verdict::Broken, Some(text)),
            Some(Finding::BadReply(what, reply)) => {
                (Verdict::Broken, Some(format!("{what}: {}", reply.text())))
            }
            Some(Finding::Undecided(text)) => (Verdict::Undecided, Some(text)),
            Some(Finding::Skip(text)) => (Verdict::Skipped, Some(text)),
        };
        Self {
            scenario: scenario.name.to_owned(),
            about: scenario.about.to_owned(),
            nodes,
            verdict,
            seconds: 0.0,
            broken: Vec::new(),
            reason,
            remarks: Vec::new(),
            figures: Vec::new(),
            loads: Vec::new(),
            load_average_at_end: None,
        }
    }
}

fn print(record: &Record) {
    println!("{} {} in {:.0} s", record.verdict.word(), record.scenario, record.seconds);
    if let Some(reason) = &record.reason {
        println!("          {reason}");
    }
    for broken in &record.broken {
        // The examples were already printed when the failure occurred.
        println!("          {}", broken.split("; first: ").next().unwrap_or(broken));
    }
}

fn table(records: &[Record]) -> Table {
    let headings = ["scenario", "verdict", "nodes", "claims broken", "slowest converged s", "seconds"];
    let mut table = Table::new(&headings, 2);
    for record in records {
        let converged = record.figures.iter().filter_map(Figure::converged_after).fold(f64::NAN, f64::max);
        table.row(vec![
            record.scenario.clone(),
            record.verdict.word().to_owned(),
            record.nodes.to_string(),
            record.broken.len().to_string(),
            if converged.is_nan() { "-".to_owned() } else { format!("{converged:.1}") },
            format!("{:.0}", record.seconds),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_settings_replace_those_of_a_scenario() {
        let scenario = SCENARIOS.iter().find(|scenario| scenario.name == "suspend-few-hints").unwrap();
        let check = |given: &[&str], expected: &[&str]| {
            let given: Vec<String> = given.iter().map(ToString::to_string).collect();
            assert_eq!(settings(scenario, &given), expected);
        };
        check(&[], &["hints-mib=1"]);
        check(&["replicas=2"], &["replicas=2", "hints-mib=1"]);
        check(&["hints-mib=9", "replicas=2"], &["hints-mib=9", "replicas=2"]);
    }
}
