//! A result on a terminal, and the tables that Markdown shares with it.
//!
//! Verdict first, then the figures of every load with a word for each caveat in its row and what it means below, then
//! what was checked and what was done to the servers. A terminal has some 100 columns, so long texts stand in lines of
//! their own and not in tables. Deliberately not here: plots, and the split by server.

use super::cost;
use super::digest::{self, Kind, Load};
use crate::access::Access;
use crate::cell::Cell;
use crate::result::{Check, Event, Loop, Phase, RunResult};
use crate::table::Table;
use crate::verdict::Verdict;
use crate::words;

/// Renders one result for the terminal.
pub fn page(name: &str, result: &RunResult) -> String {
    let mut parts = vec![format!("{name}: {}", Verdict::of(result))];
    let [failed, passed, advice] = result.check_sections().map(|(title, checks)| {
        let line = |check: &&Check| format!("  {:<9} {}: {}", holds(check.passed), check.name, check.seen);
        (!checks.is_empty()).then(|| format!("{title}:\n{}", lines(&checks, line)))
    });
    parts.extend(failed);
    let loads = digest::loads(result);
    if !loads.is_empty() {
        parts.push(brief_table(&loads).text());
        let mut notes = digest::notes(&loads.iter().collect::<Vec<_>>());
        notes.extend(digest::failover(&result.phases).map(|how| format!("Failover was {how}")));
        parts.extend((!notes.is_empty()).then(|| format!("  {}", notes.join("\n  "))));
    }
    if let Some(table) = cost::table(&loads) {
        parts.push(table.text());
    }
    let remarks = remarks(&loads);
    if !remarks.is_empty() {
        parts.push(format!("Observations:\n  {}", remarks.join("\n  ")));
    }
    parts.extend(passed);
    if !result.events.is_empty() {
        parts.push(format!("Events:\n{}", lines(&result.events, event_line)));
    }
    parts.extend(advice);
    parts.join("\n\n")
}

fn lines<T>(all: &[T], line: impl Fn(&T) -> String) -> String {
    all.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn event_line(event: &Event) -> String {
    let length = match event.for_seconds {
        0.0 => String::new(),
        length => format!(" for {}", words::seconds(length)),
    };
    let (at, servers) = (words::seconds(event.at_seconds), event.servers.join(" "));
    format!("  at {at}{length}  {} {servers}: {}", event.kind, event.outcome)
}

/// The columns of [`key_table`] that fit on a terminal.
fn brief_table(loads: &[Load]) -> Table {
    let headings = ["load", "asked", "good", "p50", "p99", "p99.9", "failures", "note"];
    let mut table = Table::new(&headings, 1).with_words_last();
    for load in loads {
        for [name, timing, _, _, good, p50, p99, p999, _, failures, _, note] in key_rows(load) {
            let asked = if timing.is_empty() { timing } else { words::brief_timing(&load.first().timing) };
            table.row(vec![name, asked, good, p50, p99, p999, failures, note]);
        }
    }
    table
}

/// The loads with their key figures and caveats.
pub fn key_table(loads: &[Load]) -> Table {
    let headings = [
        "load", "timing", "repeats", "answered", "good", "p50", "p99", "p99.9", "max", "failures", "wrong",
        "note",
    ];
    let mut table = Table::new(&headings, 2).with_words_last();
    loads.iter().flat_map(key_rows).for_each(|row| table.row(row.to_vec()));
    table
}

/// A load's row of the key table. If it has reads and writes, a row for each follows.
fn key_rows(load: &Load) -> Vec<[String; 12]> {
    let part_row = |&part: &Access| {
        let mut row = <[String; 12]>::default();
        let latency = load.latency_of(part, Kind::Corrected);
        row[0] = if part == Access::Reads { "· reads" } else { "· writes" }.to_owned();
        row[5..9].clone_from_slice(&[50.0, 99.0, 99.9, 100.0].map(|at| latency.text(at, words::latency)));
        row
    };
    let parts = load.parts().iter().filter(|part| **part != Access::All);
    std::iter::once(key_row(load)).chain(parts.map(part_row)).collect()
}

/// The key figures of all requests of a load.
pub fn key_row(load: &Load) -> [String; 12] {
    let counts = load.counts();
    let latency = load.latency(None, Kind::Corrected);
    let ms = |percentile| latency.text(percentile, words::latency);
    [
        load.name.clone(),
        words::timing(&load.first().timing),
        load.phases.len().to_string(),
        words::rate(load.rate(Phase::answered_per_second)),
        words::rate(load.rate(Phase::good_per_second)),
        ms(50.0),
        ms(99.0),
        ms(99.9),
        ms(100.0),
        words::percent(counts.failure_share()),
        words::count(counts.wrong),
        load.caveat_words(),
    ]
}

/// One line of observations for each load that has any.
pub fn remarks(loads: &[Load]) -> Vec<String> {
    let line = |load: &Load| {
        let remarks = load.remarks();
        (!remarks.is_empty()).then(|| format!("{}: {}", load.name, remarks.join("; ")))
    };
    loads.iter().filter_map(line).collect()
}

/// The table of checks and their outcomes.
pub fn checks_table(checks: &[&Check]) -> Table {
    let mut table = Table::new(&["check", "holds", "seen"], 3);
    for check in checks {
        table.row(vec![check.name.clone(), holds(check.passed).to_owned(), check.seen.clone()]);
    }
    table
}

/// The label for a check's outcome.
pub fn holds(passed: Option<bool>) -> &'static str {
    match passed {
        Some(true) => "yes",
        Some(false) => "NO",
        None => "not known",
    }
}

/// The table of events, such as injected faults.
pub fn events_table(result: &RunResult) -> Table {
    let mut table = Table::new(&["at", "for", "event", "servers", "outcome"], 5);
    for event in &result.events {
        let length =
            if event.for_seconds == 0.0 { "-".to_owned() } else { words::seconds(event.for_seconds) };
        table.row(vec![
            words::seconds(event.at_seconds),
            length,
            event.kind.clone(),
            event.servers.join(" "),
            event.outcome.clone(),
        ]);
    }
    table
}

/// The loads that are cells of the graders' grid, each with the original 2015 server's rate, if known.
pub fn grid_cells<'a, 'b>(loads: &'b [Load<'a>]) -> Vec<(&'b Load<'a>, Option<u32>)> {
    let cell = |load: &&Load| {
        let is_closed = matches!(load.first().timing, Loop::Closed { .. });
        Cell::parse(load.group).ok().filter(|_| is_closed)
    };
    loads.iter().filter_map(|load| Some((load, cell(&load)?.original()))).collect()
}

/// The table that compares grid cells with the original 2015 server.
pub fn grid_table(cells: &[(&Load, Option<u32>)]) -> Table {
    let headings = ["cell", "answered", "good", "original 2015", "times", "p50", "p99", "failures"];
    let mut table = Table::new(&headings, 1);
    for (load, original) in cells {
        let key = key_row(load);
        let [_, _, _, answered, good, p50, p99, _, _, failures, _, _] = key;
        let rate = load.rate(Phase::answered_per_second);
        let original_text = original.map_or("-".to_owned(), |original| words::rate(f64::from(original)));
        let times = original.map_or("-".to_owned(), |original| format!("{:.1}", rate / f64::from(original)));
        table.row(vec![load.name.clone(), answered, good, original_text, times, p50, p99, failures]);
    }
    table
}

/// The per-operation table, with corrected and raw latency side by side.
pub fn operations_table(loads: &[Load]) -> Table {
    let headings = [
        "load",
        "operation",
        "answered",
        "failures",
        "p50",
        "p99",
        "p99.9",
        "raw p50",
        "raw p99",
        "raw p99.9",
        "last try p99",
        "note",
    ];
    let mut table = Table::new(&headings, 2).with_words_last();
    for load in loads {
        for operation in load.operations() {
            let of = |kind| load.latency(Some(operation), kind);
            let (corrected, raw) = (of(Kind::Corrected), of(Kind::Raw));
            let mut counts = crate::result::Counts::default();
            let seen = load.phases.iter().filter_map(|phase: &&Phase| phase.operations.get(operation));
            seen.for_each(|seen| counts.add(&seen.counts));
            let mut row = vec![load.name.clone(), operation.to_owned(), words::count(counts.answered)];
            row.push(words::percent(counts.failure_share()));
            let figures = [&corrected, &raw].into_iter();
            row.extend(
                figures.flat_map(|latency| [50.0, 99.0, 99.9].map(|at| latency.text(at, words::latency))),
            );
            row.push(of(Kind::LastTry).text(99.0, words::latency));
            row.push(load.caveat_words());
            table.row(row);
        }
    }
    table
}

/// The run's configuration and machines, as (name, value) rows.
pub fn settings(result: &RunResult) -> Vec<(String, String)> {
    let mut rows = vec![
        ("made by".to_owned(), format!("violet-testclient {}", result.version)),
        ("command".to_owned(), result.arguments.join(" ")),
        ("started".to_owned(), words::moment(result.started_unix_seconds)),
        ("seed".to_owned(), result.seed.to_string()),
        ("servers".to_owned(), result.servers.join(" ")),
    ];
    rows.extend(digest::failover(&result.phases).map(|how| ("failover".to_owned(), how)));
    let known = |figure: Option<f64>| figure.map_or("unknown".to_owned(), |figure| format!("{figure:.2}"));
    for machine in &result.machines {
        let steal = machine.steal_share.map_or("unknown".to_owned(), words::percent);
        let what = format!(
            "{}, {}, {}; load average {} before, {} after; steal {steal}",
            machine.processor,
            words::several(machine.processors as u64, "CPU", "CPUs"),
            machine.system,
            known(machine.load_average_before),
            known(machine.load_average_after),
        );
        rows.push((format!("machine {}", machine.host), what));
    }
    rows.extend(
        result
            .settings
            .iter()
            .filter(|(name, _)| *name != "failover")
            .map(|(name, value)| (name.clone(), value.clone())),
    );
    rows
}

#[cfg(test)]
mod tests {
    use super::super::samples;
    use super::*;

    #[test]
    fn the_text_begins_with_the_verdict_and_fits_into_a_terminal() {
        let text = page("scan", &samples::scan());
        assert!(text.starts_with("scan: Read with care. None of"), "{text}");
        let row = |name: &str| text.lines().find(|line| line.contains(name)).unwrap().to_owned();
        assert!(row("| search · 90,000 /s").contains("rate not reached"), "{text}");
        assert!(text.contains("\n  search · 90,000 /s: rate not reached: "), "{text}");
        let widest = text.lines().filter(|line| line.starts_with('|')).map(|line| line.chars().count()).max();
        assert!(widest.unwrap() <= 130, "{text}");
        assert!(!row("| search · 5,000 /s").contains("not reached"), "{text}");
        let text = page("faults", &samples::faults());
        assert!(text.contains("  NO        no key is stale: "), "{text}");
        assert!(text.contains("suspend") && text.contains("15 s"), "{text}");
    }

    #[test]
    fn cells_stand_beside_the_original() {
        let grid = samples::grid();
        let loads = digest::loads(&grid);
        let text = grid_table(&grid_cells(&loads)).text();
        assert!(text.contains("1,190 /s") && text.contains("2,600 /s"), "{text}");
        assert!(grid_cells(&digest::loads(&samples::scan())).is_empty());
    }
}
