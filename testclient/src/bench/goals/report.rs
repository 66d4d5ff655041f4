//! The JSON record and its Markdown rendering.

use serde::Serialize;
use violet_measure::bench::Machine;
use violet_results::table::Table;

use super::outcome::{Outcome, Summary, series, series_names};
use super::rows::{Goal, Method};
use super::sample::Sample;
use violet_measure::report::Preamble;

/// A complete run.
#[derive(Serialize)]
pub struct Record {
    pub preamble: Preamble,
    pub machine: Machine,
    pub peers: [String; 2],
    pub settings: Vec<String>,
    pub rounds: u32,
    pub sample_ms: u128,
    pub took_seconds: f64,
    pub rows: Vec<Outcome>,
}

impl Record {
    pub fn markdown(&self, seed: u64) -> String {
        let Self { machine, rounds, sample_ms, took_seconds, .. } = self;
        let settings = self.settings.iter().map(|setting| format!("{setting}, ")).collect::<String>();
        let mut goals = Table::new(&["row", "figure", "relative to", "goal", "verdict", "notes"], 6);
        self.rows.iter().for_each(|outcome| goals.row(summary(outcome).to_vec()));
        let sections: String =
            self.rows.iter().filter(|outcome| !outcome.samples.is_empty()).map(section).collect();
        format!(
            "# Speed goals\n\n- {machine}\n\
             - Violet with {settings}the settings that a row names, and defaults otherwise; {}\n\
             - seed {seed}; {rounds} rounds of {sample_ms} ms; {took_seconds:.0} s in total\n\
             - Figures are medians (min..max). CPU time and packets are per successful operation.\n\n{}\n{sections}",
            self.peers.join("; "),
            goals.text()
        )
    }
}

pub fn progress_line(outcome: &Outcome) -> String {
    let [name, figure, _, _, verdict, notes] = summary(outcome);
    format!("{name}: {figure}, {verdict}. {notes}")
}

fn summary(outcome: &Outcome) -> [String; 6] {
    let others = outcome.ratios.iter().filter(|(name, _)| Some(**name) != outcome.baseline);
    let others = others.map(|(name, ratio)| format!("{:.2} x {name}", ratio.median));
    [
        outcome.row.name.to_owned(),
        with_range(outcome.figure, 2),
        outcome.baseline.unwrap_or("-").to_owned(),
        match outcome.row.goal {
            Some(Goal::AtLeast(goal)) => format!("≥ {goal}"),
            Some(Goal::AtMost(goal)) => format!("≤ {goal}"),
            Some(Goal::LosslessAtLeast(goal)) => format!("≥ {goal}, none refused"),
            None => "-".to_owned(),
        },
        format!("{:?}", outcome.verdict).to_lowercase(),
        others.chain(outcome.notes.iter().cloned()).collect::<Vec<_>>().join("; "),
    ]
}

fn with_range(summary: Option<Summary>, digits: usize) -> String {
    match summary {
        Some(Summary { median, min, max, .. }) if min < max => {
            format!("{median:.digits$} ({min:.digits$}..{max:.digits$})")
        }
        Some(Summary { median, .. }) => format!("{median:.digits$}"),
        None => "-".to_owned(),
    }
}

fn section(outcome: &Outcome) -> String {
    let quantity_or_rates = |quantity| match quantity {
        Some(heading) => table(outcome, &[heading], quantity_cells),
        None => table(outcome, &RATE_HEADINGS, rate_cells),
    };
    let body = match outcome.row.method {
        Method::Memory => table(outcome, &["RSS growth, B/key", "total RSS, B/key"], memory_cells),
        Method::Compare(_)
        | Method::Overload(_)
        | Method::Strict(_)
        | Method::Clients(..)
        | Method::Bulk(_)
        | Method::Bursts(_)
        | Method::Unloaded => table(outcome, &RATE_HEADINGS, rate_cells),
        Method::LoadCommand | Method::SustainedOpen(_) | Method::SustainedBatches(_) | Method::Steady(_) => {
            table(outcome, &RATE_HEADINGS, rate_cells) + &timeline(&outcome.samples)
        }
        Method::Scale(_, scale) => quantity_or_rates(scale.quantity()),
        Method::Course(course) => quantity_or_rates(course.quantity()),
        Method::Storage(storage) => quantity_or_rates(storage.quantity()),
    };
    format!("\n## {}\n\n{}\n\n{body}\n", outcome.row.name, outcome.row.what)
}

fn table(outcome: &Outcome, headings: &[&str], cells: fn(&[&Sample]) -> Vec<String>) -> String {
    let mut table = Table::new(&[&["server", "violet / server"], headings].concat(), 1);
    for name in series_names() {
        let samples: Vec<_> = series(&outcome.samples, name).collect();
        if !samples.is_empty() {
            let ratio = with_range(outcome.ratios.get(name).copied(), 2);
            table.row([vec![name.to_owned(), ratio], cells(&samples)].concat());
        }
    }
    table.text()
}

const RATE_HEADINGS: [&str; 11] = [
    "k ops/s",
    "k sent/s",
    "server µs",
    "generator µs",
    "packets",
    "refused",
    "lost",
    "fragments",
    "busiest server µs",
    "p50 µs",
    "p99 µs",
];

fn rate_cells(samples: &[&Sample]) -> Vec<String> {
    let median = |figure: fn(&Sample) -> Option<f64>, digits: usize| {
        let summary = Summary::of(samples.iter().copied().filter_map(figure));
        summary.map_or("-".to_owned(), |summary| format!("{:.digits$}", summary.median))
    };
    let total = |count: fn(&Sample) -> u64| samples.iter().copied().map(count).sum::<u64>().to_string();
    vec![
        with_range(Summary::of(samples.iter().map(|sample| sample.answered_per_second / 1e3)), 1),
        median(|sample| Some(sample.sent_per_second / 1e3), 0),
        median(|sample| sample.server_cpu_us_per_request, 2),
        median(|sample| sample.generator_cpu_us_per_request, 2),
        median(|sample| sample.packets_per_request, 2),
        total(|sample| sample.refused),
        total(|sample| sample.lost),
        total(|sample| sample.fragments),
        median(|sample| sample.busiest_server_cpu_us_per_request, 2),
        median(|sample| sample.p50_us, 1),
        median(|sample| sample.p99_us, 1),
    ]
}

fn memory_cells(samples: &[&Sample]) -> Vec<String> {
    vec![
        with_range(Summary::of(samples.iter().filter_map(|sample| sample.rss_growth_bytes_per_key)), 0),
        with_range(Summary::of(samples.iter().filter_map(|sample| sample.rss_bytes_per_key)), 0),
    ]
}

fn quantity_cells(samples: &[&Sample]) -> Vec<String> {
    vec![with_range(Summary::of(samples.iter().filter_map(|sample| sample.quantity)), 2)]
}

fn timeline(seconds: &[Sample]) -> String {
    let line = |count: fn(&Sample) -> f64| -> String {
        seconds.iter().map(|second| format!(" {:4.0}", count(second) / 1e3)).collect()
    };
    format!(
        "\n\nThousands in each second:\n\n```text\nwritten{}\nrefused{}\nlost   {}\n```",
        line(|second| second.answered_per_second),
        line(|second| second.refused as f64),
        line(|second| second.lost as f64)
    )
}
