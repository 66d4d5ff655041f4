//! Renders a benchmark run as a Markdown report and as JSON.
//!
//! Every figure is a median over the rounds, with its interval where a claim could rest on it. The JSON
//! holds every sample, so that anything here can be computed again. Deliberately not here: judging.

use std::fmt::Write;

use serde::Serialize;

use super::harness::{Series, estimate_cells};
use super::judge::{self, Judged, Verdict, Wanted};
use super::measure::{OTHERS_CORES_MAX, Sample};
use super::plan::{Cell, Group, KEYS, SOCKETS, Shape, keys};
use super::probe::{LargePages, Machine};
use super::processors::{Pinning, Processors};
use super::rounds::{Run, ServerRecord};
use crate::report::Preamble;
use crate::sockets::Packing;
use violet_results::statistics::Estimate;
use violet_results::table::Table;

/// The target and the stretch target for the fraction of value memory on huge pages.
const LARGE_PAGES: (f64, f64) = (0.8, 1.0);
/// The report's note on measurements that other commands make.
const ELSEWHERE: &str = "Not measured here: fifteen nodes with three replicas (`make run`, `make grid`), instructions per \
    request (callgrind), preference list lookups.";

/// The column headings of a table of cells.
const COLUMNS: [&str; 13] = [
    "server",
    "sent/s",
    "answered/s",
    "interval",
    "CPU us",
    "p50 us",
    "p99 us",
    "p99.9 us",
    "lost",
    "dropped",
    "wrong",
    "cores",
    "generator",
];

/// The column headings of the table of targets.
const GOAL_COLUMNS: [&str; 9] =
    ["what", "ratio", "interval", "rounds", "at least", "verdict", "moonshot", "verdict", "notes"];

/// The contents of the `--json` file.
#[derive(Debug, Serialize)]
pub struct Record<'a> {
    preamble: Preamble,
    machine: Machine,
    processors: &'a Processors,
    rounds: usize,
    warm_up_ms: u128,
    sample_ms: u128,
    keys: u32,
    sockets: usize,
    took_seconds: f64,
    skipped: &'a [String],
    peers: &'a [String],
    servers: &'a [ServerRecord],
    cells: Vec<CellRecord>,
    goals: &'a [Judged],
    large_pages: Option<LargePages>,
    samples: &'a [Sample],
}

/// A cell's settings in the `--json` file.
#[derive(Debug, Serialize)]
struct CellRecord {
    id: String,
    group: Group,
    server: String,
    keys: u32,
    value_bytes: usize,
    get_percent: u32,
    load: Shape,
    requests_packed: bool,
    requests_per_datagram: usize,
    pinning: Pinning,
}

impl<'a> Record<'a> {
    /// Puts a run's record together.
    pub fn new(run: &'a Run, machine: Machine, goals: &'a [Judged]) -> Self {
        let cell = |cell: &Cell| CellRecord {
            id: cell.id(),
            group: cell.group,
            server: cell.target.name(),
            keys: keys(cell.value_bytes),
            value_bytes: cell.value_bytes,
            get_percent: cell.get_percent,
            load: cell.shape,
            requests_packed: cell.packing == Packing::Segments,
            requests_per_datagram: cell.batch,
            pinning: cell.pinning,
        };
        Self {
            preamble: Preamble::new(run.seed, &[]),
            machine,
            processors: &run.processors,
            rounds: run.rounds,
            warm_up_ms: run.times.warm_up.as_millis(),
            sample_ms: run.times.measured.as_millis(),
            keys: KEYS,
            sockets: SOCKETS,
            took_seconds: run.took.as_secs_f64(),
            skipped: &run.skipped,
            peers: &run.peers,
            servers: &run.commands,
            cells: run.cells.iter().map(cell).collect(),
            goals,
            large_pages: run.large_pages,
            samples: &run.samples,
        }
    }
}

/// Renders the Markdown report.
pub fn markdown(run: &Run, machine: &Machine, goals: &[Judged]) -> String {
    let mut page = String::from("# Violet compared with an echo server, memcached, Redis and Valkey\n\n");
    page += &setting(run, machine);
    let _ = write!(page, "\n## Targets\n\n{}\n\n{ELSEWHERE}\n", goals_table(run, goals));
    for group in Group::ALL {
        let mut sizes: Vec<usize> =
            run.cells.iter().filter(|cell| cell.group == group).map(|cell| cell.value_bytes).collect();
        sizes.dedup();
        for value_bytes in sizes {
            page += &section(run, group, value_bytes);
        }
    }
    page
}

fn setting(run: &Run, machine: &Machine) -> String {
    let disturbed = run.samples.iter().filter(|sample| sample.is_disturbed).count();
    let steal = run.samples.iter().map(|sample| sample.steal_share).fold(0.0, f64::max);
    let load = run.samples.iter().filter_map(|sample| sample.load_average).fold(0.0, f64::max);
    let buffer = run.samples.iter().filter_map(|sample| sample.client_receive_buffer_bytes).min();
    let buffer = buffer.map_or("unknown".to_owned(), |bytes| format!("{bytes} bytes"));
    let Processors { server, client, .. } = &run.processors;
    let mut lines = vec![
        format!(
            "- {}, {} CPUs, Linux {}, transparent huge pages \"{}\", commit {}",
            machine.processor, machine.processors, machine.kernel, machine.large_pages, machine.commit
        ),
        format!(
            "- servers on CPU {server:?}, generator on {client:?}; seed {}; {} rounds of {} ms \
             samples after {} ms of warm-up; {:.0} s in total",
            run.seed,
            run.rounds,
            run.times.measured.as_millis(),
            run.times.warm_up.as_millis(),
            run.took.as_secs_f64()
        ),
        format!(
            "- up to {KEYS} keys of 32 bytes, all present; {SOCKETS} sockets, each with a receive buffer of {buffer}"
        ),
        format!(
            "- other processes used more than {OTHERS_CORES_MAX} cores in {disturbed} of {} samples \
             (excluded if enough samples remain); max steal {:.1} %, max load average {load:.1}",
            run.samples.len(),
            steal * 100.0
        ),
    ];
    lines.extend(run.peers.iter().chain(&run.skipped).map(|sentence| format!("- {sentence}")));
    lines.join("\n") + "\n"
}

fn goals_table(run: &Run, goals: &[Judged]) -> String {
    let mut table = Table::new(&GOAL_COLUMNS, 1);
    for goal in goals {
        let sign = if goal.larger_is_better { "" } else { "≤ " };
        let [ratio, interval] = estimate_cells(goal.ratio, 2);
        table.row(goal_row([
            goal.what.clone(),
            ratio,
            interval,
            goal.ratio.map_or("-".to_owned(), |ratio| ratio.count.to_string()),
            format!("{sign}{}", goal.target),
            goal.verdict.word().to_owned(),
            format!("{sign}{}", goal.moonshot),
            goal.moonshot_verdict.word().to_owned(),
            goal.notes.join(", "),
        ]));
    }
    table.row(goal_row(large_pages_row(run.large_pages)));
    let rounds = goals.iter().filter_map(|goal| goal.ratio).map(|ratio| ratio.count).min();
    let few = rounds.is_some_and(|rounds| rounds < 6);
    table.text() + if few { "\n\nA verdict needs at least six rounds." } else { "" }
}

/// Converts a row to a vector. The array type checks its length at compile time.
fn goal_row(row: [String; GOAL_COLUMNS.len()]) -> Vec<String> {
    row.to_vec()
}

/// The row for the huge page target. The share is read only once, so it is treated as exact, with no confidence
/// interval.
fn large_pages_row(large_pages: Option<LargePages>) -> [String; GOAL_COLUMNS.len()] {
    let share = large_pages.and_then(LargePages::share);
    let exact = |share: f64| Estimate { median: share, low: share, high: share, coverage: 1.0, count: 1 };
    let verdict = |limit| Verdict::of(share.map(exact).as_ref(), Wanted::AtLeast, limit).word().to_owned();
    let or_dash = |text: Option<String>| text.unwrap_or("-".to_owned());
    [
        "share of the value memory on large pages".to_owned(),
        or_dash(share.map(|share| format!("{share:.2}"))),
        "-".to_owned(),
        or_dash(share.map(|_| "1".to_owned())),
        LARGE_PAGES.0.to_string(),
        verdict(LARGE_PAGES.0),
        LARGE_PAGES.1.to_string(),
        verdict(LARGE_PAGES.1),
        String::new(),
    ]
}

/// One table of cells that are compared with each other.
fn section(run: &Run, group: Group, value_bytes: usize) -> String {
    let cells: Vec<Cell> = run
        .cells
        .iter()
        .copied()
        .filter(|cell| cell.group == group && cell.value_bytes == value_bytes)
        .collect();
    let mut table = Table::new(&COLUMNS, 1);
    for cell in &cells {
        table.row(row(&run.samples, cell).to_vec());
    }
    let window = match cells[0].shape {
        Shape::Closed { window } => format!(", {window} requests in flight"),
        Shape::Open { .. } | Shape::Ping => String::new(),
    };
    let winner = match group {
        Group::Saturation | Group::SmallWindow | Group::MostlyGet | Group::PlainClient | Group::Batches => {
            judge::fastest(&run.samples, &cells)
        }
        Group::OpenLoop | Group::Unloaded | Group::Overload | Group::Workers | Group::Disk => None,
    };
    let winner = winner.map_or(String::new(), |sentence| format!("\n{sentence}.\n"));
    let what = group.describe();
    format!(
        "\n## {}, {value_bytes} B\n\n{what}{window}, {} keys\n\n{}\n{winner}",
        group.name(),
        keys(value_bytes),
        table.text()
    )
}

fn row(samples: &[Sample], cell: &Cell) -> [String; COLUMNS.len()] {
    let id = cell.id();
    let (all, usable) = (Series::of(samples, |sample| sample.cell == id), judge::usable(samples, &id));
    let [rate, interval] = estimate_cells(usable.estimate(|sample| sample.answered_per_second), 0);
    let latency = |figure: fn(&Sample) -> f64| {
        let is_short = usable.estimate(figure).is_some_and(|us| us.median < 100.0);
        usable.median(figure, usize::from(is_short))
    };
    let share = match cell.shape {
        Shape::Open { share } => format!(", {:.0} %", share * 100.0),
        Shape::Closed { .. } | Shape::Ping => String::new(),
    };
    let limited = all.0.iter().filter(|sample| sample.is_generator_limited).count();
    let limited = if 0 < limited { format!(" limited in {limited}") } else { String::new() };
    [
        cell.target.name() + &share,
        usable.median(|sample| sample.sent_per_second, 0),
        rate,
        interval,
        usable.median(|sample| sample.server_cpu_us_per_request, 2),
        latency(|sample| sample.latency_us.p50),
        latency(|sample| sample.latency_us.p99),
        latency(|sample| sample.latency_us.p999),
        all.total(|sample| sample.lost),
        all.total(|sample| sample.server_drops + sample.client_drops),
        all.total(|sample| sample.wrong),
        usable.median(|sample| sample.server_cores, 2),
        usable.median(|sample| sample.generator_share, 2) + &limited,
    ]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::harness::Times;
    use super::super::plan::{MAIN_VALUE_BYTES, block};
    use super::*;

    /// A run in which every server answers alike, and as often in every round.
    fn run(rounds: usize) -> Run {
        let cells = block(MAIN_VALUE_BYTES);
        let sample = |cell: &Cell, round| Sample::example(&cell.id(), round, 1_000.0);
        let samples = (1..=rounds).flat_map(|round| cells.iter().map(move |cell| sample(cell, round)));
        Run {
            samples: samples.collect(),
            cells,
            processors: Processors { server: vec![1], client: vec![0], all: vec![0, 1] },
            seed: 7,
            rounds,
            times: Times { warm_up: Duration::from_millis(1), measured: Duration::from_secs(1) },
            skipped: vec!["redis-server is not installed: its rows are skipped".to_owned()],
            peers: vec!["valkey 9.1.0".to_owned()],
            commands: Vec::new(),
            large_pages: Some(LargePages { advised_bytes: 4 << 20, large_bytes: 3 << 20 }),
            took: Duration::from_secs(9),
        }
    }

    fn machine() -> Machine {
        Machine {
            processor: "some processor".to_owned(),
            processors: 2,
            kernel: "6.1".to_owned(),
            large_pages: "madvise".to_owned(),
            commit: "abc".to_owned(),
        }
    }

    fn judged(run: &Run) -> Vec<Judged> {
        judge::goals().iter().map(|goal| judge::judge(&run.samples, goal)).collect()
    }

    #[test]
    fn a_page_has_every_group_every_goal_and_what_was_skipped() {
        let run = run(9);
        let page = markdown(&run, &machine(), &judged(&run));
        // As wide as a column may be.
        let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
        for group in Group::ALL {
            assert!(page.contains(&format!("## {}, 100 B", group.name())), "{page}");
        }
        for expected in [
            "- redis-server is not installed: its rows are skipped",
            "no winner: the intervals of echo and violet raw overlap",
            "| 1.00 | 1.00..1.00 | 9 | 0.75 | reached | 0.9 | reached |",
            "| 0.75 | - | 1 | 0.8 | missed | 1 | missed |",
            "- valkey 9.1.0",
            "| not measured |",
        ] {
            assert!(page.contains(expected), "{expected} is not in {page}");
        }
    }

    #[test]
    fn few_rounds_decide_nothing_and_the_page_says_so() {
        let run = run(3);
        let page = markdown(&run, &machine(), &judged(&run));
        assert!(page.contains("A verdict needs at least six rounds."), "{page}");
        assert!(page.contains("no winner: too few rounds"), "{page}");
    }

    #[test]
    fn the_record_holds_every_sample_and_its_setting() {
        let run = run(2);
        let goals = judged(&run);
        let record = serde_json::to_value(Record::new(&run, machine(), &goals)).unwrap();
        assert_eq!(record["samples"].as_array().unwrap().len(), run.samples.len());
        assert_eq!(record["cells"].as_array().unwrap().len(), run.cells.len());
        assert_eq!((&record["preamble"]["seed"], &record["rounds"]), (&7.into(), &2.into()));
        assert_eq!(record["cells"][0]["load"]["window"], 256);
    }
}
