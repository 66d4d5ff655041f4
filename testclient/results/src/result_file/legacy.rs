//! Converts the files that `check` and `grid` wrote before they shared the result format. Those have no `layout`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::Error as _;

use crate::packed::Packed;
use crate::result::{
    Check, Counts, Generator, InWindow, LAYOUT, Latency, Loop, Oddities, Operation, Phase, RunResult,
    SUMMARY_OPERATION, SUMMARY_PERCENTILES, StageVerdict,
};

/// More requests than a cell can make in a day. Much larger counts would overflow a histogram.
const REQUESTS_MAX: u64 = 1 << 48;

#[derive(Deserialize)]
struct Header {
    version: String,
    started_unix_seconds: u64,
    arguments: Vec<String>,
    seed: u64,
    servers: Vec<String>,
}

#[derive(Deserialize)]
struct CheckFile {
    stages: Vec<Stage>,
}

#[derive(Deserialize)]
struct Stage {
    #[serde(rename = "stage")]
    name: String,
    format: String,
    verdict: StageVerdict,
    reason: Option<String>,
    notes: Vec<String>,
}

#[derive(Deserialize)]
struct GridFile {
    format: String,
    threads: usize,
    cells: Vec<Cell>,
}

#[derive(Deserialize)]
struct Cell {
    #[serde(rename = "cell")]
    name: String,
    clients: usize,
    requests: u64,
    datagrams: u64,
    throughput_per_second: f64,
    goodput_per_second: f64,
    window_seconds: f64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
    answers_by_code: BTreeMap<u32, u64>,
    timeouts: u64,
    duplicate_replies: u64,
    late_replies: u64,
    foreign_replies: u64,
    undecodable_replies: u64,
    unreadable_by_proto2: u64,
    send_failures: u64,
    receive_buffer_bytes: usize,
    wrong_values: u64,
    missing_values: u64,
    first_value_fault: Option<String>,
    own_processor_share: Option<f64>,
}

/// Converts a file of `check`.
pub fn check(text: &str) -> serde_json::Result<RunResult> {
    let file: CheckFile = serde_json::from_str(text)?;
    let checks = file.stages.iter().filter_map(|stage| {
        Check::of_stage(&stage.name, &stage.format, stage.verdict, stage.reason.iter().chain(&stage.notes))
    });
    Ok(RunResult { checks: checks.collect(), ..header("check", text)? })
}

/// Converts a file of `grid`.
pub fn grid(text: &str) -> serde_json::Result<RunResult> {
    let file: GridFile = serde_json::from_str(text)?;
    let mut result = header("grid", text)?;
    result.settings.insert("threads".to_owned(), file.threads.to_string());
    for name in ["value-bytes", "waits-ms"] {
        result.settings.extend(option(&result.arguments, name).map(|value| (name.to_owned(), value)));
    }
    for cell in &file.cells {
        let invalid =
            || serde_json::Error::custom(format!("the counts of cell {:?} do not add up", cell.name));
        let counts = cell.counts().ok_or_else(invalid)?;
        let faults = counts.cell_faults(cell.first_value_fault.as_deref(), 0.0 < cell.goodput_per_second);
        result.checks.push(Check::of_cell(&cell.name, &faults));
        result.phases.push(cell.phase(counts, &file, &result));
    }
    Ok(result)
}

fn header(name: &str, text: &str) -> serde_json::Result<RunResult> {
    let Header { version, started_unix_seconds, arguments, seed, servers } = serde_json::from_str(text)?;
    let name = name.to_owned();
    Ok(RunResult {
        layout: LAYOUT,
        name,
        version,
        arguments,
        started_unix_seconds,
        seed,
        servers,
        ..RunResult::default()
    })
}

/// The comma-separated values of a command line option, if it was given.
fn option(arguments: &[String], name: &str) -> Option<String> {
    let words: Vec<&str> = arguments.iter().flat_map(|argument| argument.splitn(2, '=')).collect();
    let given = words.windows(2).filter(|pair| pair[0].strip_prefix("--") == Some(name));
    let values: Vec<&str> = given.map(|pair| pair[1]).collect();
    (!values.is_empty()).then(|| values.join(","))
}

impl Cell {
    /// `None` if the file contradicts itself.
    fn counts(&self) -> Option<Counts> {
        let answered = self.requests.checked_sub(self.timeouts).filter(|_| self.requests <= REQUESTS_MAX)?;
        let successes = self.answers_by_code.get(&0).copied().unwrap_or(0);
        Some(Counts {
            offered: self.requests,
            sent: self.requests,
            answered,
            good: successes.checked_sub(self.wrong_values)?,
            refused: answered.checked_sub(successes)?.checked_sub(self.missing_values)?,
            wrong: self.wrong_values + self.missing_values,
            misses: self.missing_values,
            timed_out: self.timeouts,
            // The file adds late replies and those to retries. Only a request that timed out can have a late one.
            late: self.late_replies.min(self.timeouts),
            duplicates: self.duplicate_replies,
            foreign: self.foreign_replies,
            undecodable: self.undecodable_replies,
            datagrams: self.datagrams,
            ..Counts::default()
        })
    }

    /// The cell as the next phase of `result`.
    fn phase(&self, counts: Counts, file: &GridFile, result: &RunResult) -> Phase {
        let in_window = |rate: f64| (rate * self.window_seconds).round() as u64;
        Phase {
            name: self.name.clone(),
            group: self.name.clone(),
            at_seconds: result.phases.last().map_or(0.0, |last| last.at_seconds + last.window_seconds),
            window_seconds: self.window_seconds,
            format: file.format.clone(),
            timing: Loop::Closed { clients: self.clients },
            servers: result.servers.len(),
            batch: 1,
            fails_over: false,
            faulty_seconds: Vec::new(),
            datagrams_sent: Some(self.datagrams),
            counts,
            in_window: Some(InWindow {
                answered: in_window(self.throughput_per_second),
                good: in_window(self.goodput_per_second).min(counts.good),
            }),
            operations: [(SUMMARY_OPERATION.to_owned(), self.operation(counts))].into(),
            seconds: Vec::new(),
            seconds_by_start: Vec::new(),
            histograms_by_start: Vec::new(),
            by_server: Vec::new(),
            ends_with_keys: false,
            cut_short: None,
            odd: Oddities {
                without_code: self.unreadable_by_proto2,
                surplus: self.late_replies - counts.late,
                send_failures: self.send_failures,
                ..Oddities::default()
            },
            generator: Generator {
                processor_share: self.own_processor_share,
                threads: file.threads.min(self.clients),
                receive_buffer_bytes: self.receive_buffer_bytes,
                ..Generator::default()
            },
            cost: None,
        }
    }

    /// Builds histograms that reproduce the recorded percentiles. The slowest requests are those that timed out.
    fn operation(&self, counts: Counts) -> Operation {
        let (mut answered, mut unanswered, mut recorded) = (Latency::new(), Latency::new(), 0);
        let figures = [self.p50_ms, self.p99_ms, self.p999_ms, self.max_ms];
        for (percentile, ms) in SUMMARY_PERCENTILES.into_iter().zip(figures) {
            let rank = (percentile / 100.0 * counts.sent as f64).ceil() as u64;
            let split = counts.answered.clamp(recorded, rank);
            for (latency, count) in [(&mut answered, split - recorded), (&mut unanswered, rank - split)] {
                if 0 < count {
                    latency.0.saturating_record_n((ms * 1e6).round() as u64, count);
                }
            }
            recorded = rank;
        }
        Operation {
            counts,
            codes: self.answers_by_code.clone(),
            corrected: Packed::from(&answered),
            raw: Packed::from(&answered),
            last_try: Packed::default(),
            unanswered: Packed::from(&unanswered),
        }
    }
}
