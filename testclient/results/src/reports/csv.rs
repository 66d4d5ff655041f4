//! The tables of results as CSV, for spreadsheets and scripts: phases, seconds, operations, events, settings.
//!
//! One line a row, fields with commas, quotes or line ends in quotes, units in the headings, plain numbers. The first
//! column names the result, since several may go into one set of files. What is not known is left empty.
//! The column `settings` has those in which the results differ.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::cost;
use super::digest::{self, Kind};
use crate::experiment::Experiment;
use crate::result::{Arrivals, Counts, Loop, Phase, RunResult, Second};
use crate::spread::Spread;

const COUNTS: &str = "offered,sent,skipped,answered,good,refused,wrong,timed_out,late,duplicates,foreign,\
undecodable,datagrams,value_bytes";
const PERCENTILES: [f64; 5] = [50.0, 90.0, 99.0, 99.9, 100.0];

/// The files that [`write()`] creates.
pub const FILES: [&str; 5] = ["phases.csv", "seconds.csv", "operations.csv", "events.csv", "settings.csv"];

/// Writes the files into a directory, which is made if need be.
///
/// # Errors
/// If a file cannot be written.
pub fn write(directory: &Path, results: &[(String, RunResult)]) -> Result<()> {
    let cannot = |path: &Path| format!("cannot write {}", path.display());
    fs::create_dir_all(directory).with_context(|| cannot(directory))?;
    let texts = [phases(results), seconds(results), operations(results), events(results), settings(results)];
    for (name, text) in FILES.into_iter().zip(texts) {
        let path = directory.join(name);
        fs::write(&path, text).with_context(|| cannot(&path))?;
    }
    Ok(())
}

/// Every result, with its name and the settings that distinguish it as CSV fields.
fn labelled(results: &[(String, RunResult)]) -> Vec<(String, String, &RunResult)> {
    let all: BTreeSet<Experiment> = results.iter().map(|(_, result)| Experiment::of(result)).collect();
    results
        .iter()
        .map(|(name, result)| (field(name), field(&Experiment::of(result).label(&all)), result))
        .collect()
}

/// The same for every phase.
fn each(results: &[(String, RunResult)]) -> impl Iterator<Item = (String, String, &Phase)> {
    labelled(results).into_iter().flat_map(|(name, settings, result)| {
        result.phases.iter().map(move |phase| (name.clone(), settings.clone(), phase))
    })
}

fn settings(results: &[(String, RunResult)]) -> String {
    let mut text = "result,setting,value\n".to_owned();
    for (name, result) in results {
        for (setting, value) in &result.settings {
            let _ = writeln!(text, "{},{},{}", field(name), field(setting), field(value));
        }
    }
    text
}

fn phases(results: &[(String, RunResult)]) -> String {
    let mut text = format!(
        "result,phase,group,at_s,window_s,format,loop,rate_per_s,arrivals,clients,servers,{COUNTS},answered_per_s,\
         good_per_s,{},{},lateness_p99_ms,generator_cores,server_cpu_us_per_good,resident_bytes,sent_again_per_request,caveats,\
         server_datagrams_per_request,server_bytes_per_request,failover,settings\n",
        latency_headings("corrected"),
        latency_headings("raw"),
    );
    for (result, phase) in labelled(results).into_iter().flat_map(|(name, settings, result)| {
        let loads = digest::loads(result);
        let caveats = move |phase: &Phase| {
            let load = loads.iter().find(|load| load.phases.iter().any(|one| std::ptr::eq(*one, phase)));
            load.map_or(String::new(), |load| load.caveat_texts())
        };
        result
            .phases
            .iter()
            .map(|phase| ((name.clone(), settings.clone(), caveats(phase)), phase))
            .collect::<Vec<_>>()
    }) {
        let (name, settings, caveats) = result;
        let corrected = digest::latency(phase, None, Kind::Corrected);
        let raw = digest::latency(phase, None, Kind::Raw);
        let resident = phase.cost.map(|cost| cost.resident_bytes);
        let _ = writeln!(
            text,
            "{name},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{},{settings}",
            field(&phase.name),
            field(&phase.group),
            phase.at_seconds,
            phase.window_seconds,
            field(&phase.format),
            timing(&phase.timing),
            phase.servers,
            counts(&phase.counts),
            phase.answered_per_second(),
            phase.good_per_second(),
            latencies(phase, &corrected),
            latencies(phase, &raw),
            phase.generator.lateness_p99_ms,
            known(phase.generator.processor_share),
            known(digest::cost_us(phase)),
            known(resident),
            known(cost::sent_again_per_request(phase)),
            field(&caveats),
            known(phase.cost.and_then(|cost| cost::per_request(phase, cost.datagrams_sent?))),
            known(phase.cost.and_then(|cost| cost::per_request(phase, cost.bytes_sent?))),
            phase.fails_over,
        );
    }
    text
}

/// A request counts in the second in which it was due, and in the columns `ended_` where it ended.
fn seconds(results: &[(String, RunResult)]) -> String {
    let mut text =
        "result,phase,group,run_s,phase_s,offered,answered,good,timed_out,wrong,p50_ms,p99_ms,max_ms,\
         read_p50_ms,read_p99_ms,write_p50_ms,write_p99_ms,ended_answered,ended_good,\
         ended_timed_out,ended_p50_ms,ended_p99_ms,ended_max_ms,settings\n"
            .to_owned();
    for (name, settings, phase) in each(results) {
        let sent = if phase.seconds_by_start.is_empty() { &phase.seconds } else { &phase.seconds_by_start };
        for at in sent.iter().chain(&phase.seconds).map(|second| second.at).collect::<BTreeSet<_>>() {
            let [second, ended] = [sent, &phase.seconds].map(|all| {
                let found = all.binary_search_by_key(&at, |second| second.at);
                found.map_or(Second { at, ..Second::default() }, |index| all[index])
            });
            let Second { answered, good, timed_out, p50_ms, p99_ms, max_ms, .. } = ended;
            let _ = writeln!(
                text,
                "{name},{},{},{},{},{},{},{},{},{},{},{},{},{},\
                 {answered},{good},{timed_out},{p50_ms},{p99_ms},{max_ms},{settings}",
                field(&phase.name),
                field(&phase.group),
                phase.at_seconds + second.at as f64,
                second.at,
                second.offered,
                second.answered,
                second.good,
                second.timed_out,
                second.wrong,
                second.p50_ms,
                second.p99_ms,
                second.max_ms,
                [second.reads.p50_ms, second.reads.p99_ms, second.writes.p50_ms, second.writes.p99_ms]
                    .map(|ms| known((0.0 < ms).then_some(ms)))
                    .join(",")
            );
        }
    }
    text
}

fn operations(results: &[(String, RunResult)]) -> String {
    let mut text = format!(
        "result,phase,group,operation,{COUNTS},codes,{},{},{},settings\n",
        latency_headings("corrected"),
        latency_headings("raw"),
        latency_headings("last_try")
    );
    for (name, settings, phase) in each(results) {
        for (operation, seen) in &phase.operations {
            let of = |kind| latencies(phase, &digest::latency(phase, Some(operation), kind));
            let codes: Vec<String> =
                seen.codes.iter().map(|(code, count)| format!("{code}:{count}")).collect();
            let _ = writeln!(
                text,
                "{name},{},{},{},{},{},{},{},{},{settings}",
                field(&phase.name),
                field(&phase.group),
                field(operation),
                counts(&seen.counts),
                codes.join(" "),
                of(Kind::Corrected),
                of(Kind::Raw),
                of(Kind::LastTry)
            );
        }
    }
    text
}

fn events(results: &[(String, RunResult)]) -> String {
    let mut text = "result,at_s,for_s,kind,servers,outcome\n".to_owned();
    for (name, result) in results {
        for event in &result.events {
            let _ = writeln!(
                text,
                "{},{},{},{},{},{}",
                field(name),
                event.at_seconds,
                event.for_seconds,
                field(&event.kind),
                field(&event.servers.join(" ")),
                field(&event.outcome)
            );
        }
    }
    text
}

/// The four CSV fields `loop`, `rate_per_s`, `arrivals` and `clients`.
fn timing(timing: &Loop) -> String {
    match timing {
        Loop::Open { rate, arrivals: Arrivals::Constant } => format!("open,{rate},constant,"),
        Loop::Open { rate, arrivals: Arrivals::Poisson } => format!("open,{rate},poisson,"),
        Loop::Closed { clients } => format!("closed,,,{clients}"),
    }
}

fn counts(counts: &Counts) -> String {
    let all = [
        counts.offered,
        counts.sent,
        counts.skipped,
        counts.answered,
        counts.good,
        counts.refused,
        counts.wrong,
        counts.timed_out,
        counts.late,
        counts.duplicates,
        counts.foreign,
        counts.undecodable,
        counts.datagrams,
        counts.value_bytes,
    ];
    all.map(|count| count.to_string()).join(",")
}

fn latency_headings(kind: &str) -> String {
    ["p50", "p90", "p99", "p99.9", "max"].map(|name| format!("{kind}_{name}_ms")).join(",")
}

/// The percentile fields. One that falls among timed-out requests is only a lower bound; see the `timed_out` column.
fn latencies(phase: &Phase, latency: &Spread) -> String {
    let of = |at| known((!latency.is_empty() && phase.has_percentile(at)).then(|| latency.ms(at)));
    PERCENTILES.map(of).join(",")
}

fn known(figure: Option<impl ToString>) -> String {
    figure.map_or(String::new(), |figure| figure.to_string())
}

/// Quotes a CSV field if necessary. Text that a spreadsheet would read as a formula gets a leading apostrophe.
pub(super) fn field(text: &str) -> String {
    let text = match text.chars().next() {
        Some('=' | '+' | '-' | '@' | '\t' | '\r') => format!("'{text}"),
        _ => text.to_owned(),
    };
    if text.contains([',', '"', '\n', '\r']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}

#[cfg(test)]
mod tests {
    use super::super::samples;
    use super::*;

    #[test]
    fn every_row_has_as_many_fields_as_its_heading() {
        let results = [("a".to_owned(), samples::grid()), ("b".to_owned(), samples::scan())];
        for text in [phases(&results), seconds(&results), operations(&results), events(&results)] {
            // A comma inside of quotes parts nothing.
            let fields = |line: &str| {
                let outside = line.split('"').step_by(2);
                1 + outside.map(|part| part.matches(',').count()).sum::<usize>()
            };
            let heading = fields(text.lines().next().unwrap());
            for line in text.lines() {
                assert_eq!(fields(line), heading, "{line}");
            }
        }
        assert_eq!(phases(&results).lines().count(), 1 + 15 + 8);
        assert_eq!(seconds(&results).lines().count(), 1 + 15 * 5 + 8 * 10);
        assert_eq!(operations(&results).lines().count(), 1 + 2 * (15 + 8));
    }

    #[test]
    fn text_that_would_break_a_row_is_quoted() {
        assert_eq!(field("plain"), "plain");
        assert_eq!(field("a,b"), "\"a,b\"");
        assert_eq!(field("say \"no\"\n"), "\"say \"\"no\"\"\n\"");
        assert_eq!(field("=1+1"), "'=1+1");
        let text = events(&[("a".to_owned(), samples::faults())]);
        assert!(text.contains("suspend,127.0.0.1:4412,\"no key lost, 3 stale"), "{text}");
    }
}
