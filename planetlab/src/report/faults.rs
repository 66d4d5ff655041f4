//! Places the faults of a run on its timeline, and tabulates goodput and latency before, during and after them.

use std::ops::Range;

use violet_results::access::Access;
use violet_results::faults::IN_FLIGHT_SECONDS;
use violet_results::result::{Event, Phase, RunResult, Second};
use violet_results::words;

use super::results::Measured;
use super::tables::Cell;
use crate::faults::Applied;
use crate::setup::Setup;

/// Commands that are at most this far apart were meant to coincide.
const TOGETHER_SECONDS: f64 = 0.5;

/// The headings of [`periods`].
pub const HEAD: [&str; 11] = [
    "period",
    "seconds",
    "requests",
    "offered",
    "goodput",
    "timed out",
    "wrong",
    "read p50",
    "read p99",
    "write p50",
    "write p99",
];
/// How to read [`periods`].
pub const ABOUT: &str = "The table counts a request where it was first sent, if the result records that, and the chart where it \
                         ended. All seconds count from the start of the first load. A fault's period includes the requests \
                         in flight at its start. Percentiles are those of all requests of the period.";

/// The faults during the result of a load host: as events on its timeline, and as commands.
pub fn during(result: &RunResult, setup: &Setup, host: &str) -> (Vec<Event>, Vec<String>) {
    // An older test client records only the whole second of its start.
    let ends = result.phases.iter().map(|phase| phase.at_seconds + phase.window_seconds);
    let rough = (result.started_unix_seconds as f64 + 0.5, ends.fold(0.0, f64::max) + 1.0);
    let (start, length) = result.span.map_or(rough, |span| (span.from_unix_seconds, span.seconds));
    let start = start - setup.clocks_ahead.get(host).unwrap_or(&0.0);
    let span = |fault: &Applied| {
        (fault.unix_seconds - start, fault.until_unix_seconds.map_or(f64::INFINITY, |it| it - start))
    };
    let faults: Vec<&Applied> =
        setup.faults.iter().filter(|it| span(it).0 < length && 0.0 <= span(it).1).collect();
    // The end of a fault's band already shows the command that undid it.
    let undoes = |later: &Applied, earlier: &Applied| {
        earlier.unix_seconds < later.unix_seconds && earlier.until_unix_seconds == Some(later.unix_seconds)
    };
    let event = |fault: &&Applied| {
        let (from, until) = (span(fault).0.max(0.0), span(fault).1);
        let outcome = match faults.iter().find(|later| undoes(later, fault)) {
            Some(later) => format!("Undone by \"{}\".", later.command),
            None if length < until => "It lasted beyond the end of the run.".to_owned(),
            None => String::new(),
        };
        let kind = fault.command.clone();
        Event { at_seconds: from, for_seconds: until.min(length) - from, kind, servers: Vec::new(), outcome }
    };
    let drawn = faults.iter().filter(|later| !faults.iter().any(|earlier| undoes(later, earlier)));
    (drawn.map(event).collect(), commands(&faults))
}

/// The commands in order. Those that were meant to coincide are sorted, so that repeats of an experiment agree.
fn commands(faults: &[&Applied]) -> Vec<String> {
    let sorted = |together: &[&Applied]| {
        let mut commands: Vec<String> = together.iter().map(|fault| fault.command.clone()).collect();
        commands.sort();
        commands
    };
    faults.chunk_by(|a, b| b.unix_seconds - a.unix_seconds < TOGETHER_SECONDS).flat_map(sorted).collect()
}

/// The rows of each load that a fault has reached.
pub fn periods(measured: &Measured) -> Vec<Vec<Cell>> {
    let origin = measured.first_load_seconds();
    measured.result.measured_phases().flat_map(|load| periods_of(load, origin, &measured.faults)).collect()
}

/// The seconds of a load that each fault has reached, with its name. Faults that overlap share a period.
fn faulty_seconds(load: &Phase, faults: &[Event]) -> Vec<(Range<u64>, String)> {
    let mut faults: Vec<&Event> = faults.iter().collect();
    faults.sort_by(|a, b| a.at_seconds.total_cmp(&b.at_seconds));
    let (mut all, mut ended) = (Vec::<(Range<u64>, String)>::new(), f64::NEG_INFINITY);
    for fault in faults {
        let from = fault.at_seconds - load.at_seconds;
        let until = from + fault.for_seconds;
        if load.window_seconds <= from || until < 0.0 {
            continue;
        }
        let begin = (from - IN_FLIGHT_SECONDS).floor() as u64;
        let end = (until.ceil() as u64).min(load.window_seconds.round() as u64);
        match all.last_mut() {
            Some((span, name)) if from < ended || end <= span.end => {
                span.end = span.end.max(end);
                *name += &format!(" and {}", fault.kind);
            }
            last => {
                let begin = last.map_or(begin, |(span, _)| begin.max(span.end));
                all.push((begin..end, fault.kind.clone()));
            }
        }
        ended = ended.max(until);
    }
    all
}

/// The names and seconds of the periods before, during and after each fault. Empty if none has reached the load.
pub fn spans(load: &Phase, faults: &[Event]) -> Vec<(String, Range<u64>)> {
    let faulty = faulty_seconds(load, faults);
    let Some((first, _)) = faulty.first() else { return Vec::new() };
    // The first second is the warm-up.
    let mut periods = vec![("before".to_owned(), 1..first.start)];
    for (index, (span, name)) in faulty.iter().enumerate() {
        let next = faulty.get(index + 1).map_or(load.window_seconds.round() as u64, |(next, _)| next.start);
        periods.extend([(format!("during {name}"), span.clone()), (format!("after {name}"), span.end..next)]);
    }
    periods
}

/// The p50 and p99 of a period, if it had such requests and the result has their histograms.
pub fn percentiles(load: &Phase, span: &Range<u64>, part: Access) -> [Option<f64>; 2] {
    let latency = load.latency_in(span.clone(), part);
    [50.0, 99.0].map(|at| (!latency.0.is_empty()).then(|| latency.ms(at)))
}

/// `origin` is the second of the run from which the rows count.
fn periods_of(load: &Phase, origin: f64, faults: &[Event]) -> Vec<Vec<Cell>> {
    let offset = (load.at_seconds - origin).round() as u64;
    let row = |(name, span)| period(load, &format!("{}, {name}", load.name), span, offset);
    spans(load, faults).into_iter().filter_map(row).collect()
}

fn period(load: &Phase, name: &str, span: Range<u64>, offset: u64) -> Option<Vec<Cell>> {
    let all = if load.seconds_by_start.is_empty() { &load.seconds } else { &load.seconds_by_start };
    let seconds: Vec<&Second> = all.iter().filter(|second| span.contains(&second.at)).collect();
    seconds.first()?;
    let latencies =
        [Access::Reads, Access::Writes].into_iter().flat_map(|part| percentiles(load, &span, part));
    let sum = |count: fn(&Second) -> u64| seconds.iter().copied().map(count).sum::<u64>();
    let rate = |count: u64| Cell::text(words::rate(count as f64 / seconds.len() as f64));
    let wrong = sum(|second| second.wrong);
    let counts = [
        Cell::text(name),
        Cell::text(format!("{} to {}", offset + span.start, offset + span.end)),
        Cell::text(words::count(sum(|second| second.offered))),
        rate(sum(|second| second.offered)),
        rate(sum(|second| second.good)),
        Cell::text(words::count(sum(|second| second.timed_out))),
        Cell::text(words::count(wrong)).bad_if(0 < wrong),
    ];
    Some(
        counts
            .into_iter()
            .chain(latencies.map(|ms| Cell::text(ms.map_or("–".to_owned(), words::latency))))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use violet_results::fake;
    use violet_results::packed::Packed;
    use violet_results::result::Latency;

    use super::super::results::tests::sample;
    use super::super::tables;
    use super::*;

    /// A load from second 20 to 26 of its run, with a fault whose timeouts occur after it.
    fn faulted() -> Measured {
        let second = |at| {
            let good = if (2..4).contains(&at) { 30 } else { 50 };
            Second { at, offered: 50, good, timed_out: 50 - good, ..Second::default() }
        };
        let histograms = |at| {
            let mut reads = Latency::new();
            reads.record(std::time::Duration::from_millis(if (2..4).contains(&at) { 900 } else { 100 }));
            [Packed::from(&reads), Packed::default()]
        };
        let seconds_by_start = (0..6).map(second).collect();
        let seconds = (0..6).map(|at| Second { at, ..second(at.saturating_sub(2)) }).collect();
        let load = Phase {
            name: "mix".to_owned(),
            at_seconds: 20.0,
            window_seconds: 6.0,
            seconds,
            seconds_by_start,
            histograms_by_start: (0..6).map(histograms).collect(),
            by_server: sample("eu", 1, 900.0, 40).result.phases[0].by_server.clone(),
            ..fake::phase(50.0, 260, 40)
        };
        let fault = Event {
            at_seconds: 23.0,
            for_seconds: 0.5,
            kind: "<cut>".to_owned(),
            servers: Vec::new(),
            outcome: String::new(),
        };
        Measured {
            faults: vec![fault],
            result: fake::result(vec![fake::phase(1.0, 1, 0), load]),
            ..sample("eu", 1, 900.0, 40)
        }
    }

    #[test]
    fn a_fault_divides_its_load_into_three_periods_by_send_time() {
        let table = tables::Table { rows: periods(&faulted()), ..Default::default() };
        let expected = [
            ["mix, before", "21 to 22", "50", "50.0 /s", "50.0 /s", "0", "0", "100 ms", "100 ms", "–", "–"],
            [
                "mix, during <cut>",
                "22 to 24",
                "100",
                "50.0 /s",
                "30.0 /s",
                "40",
                "0",
                "900 ms",
                "900 ms",
                "–",
                "–",
            ],
            [
                "mix, after <cut>",
                "24 to 26",
                "100",
                "50.0 /s",
                "50.0 /s",
                "0",
                "0",
                "100 ms",
                "100 ms",
                "–",
                "–",
            ],
        ];
        assert_eq!(table.texts(), expected);
    }

    #[test]
    fn only_faults_that_overlap_share_a_period() {
        let load = Phase { at_seconds: 100.0, window_seconds: 60.0, ..fake::phase(1.0, 1, 0) };
        let fault = |(kind, at_seconds, for_seconds): (&str, f64, f64)| Event {
            at_seconds,
            for_seconds,
            kind: kind.to_owned(),
            servers: Vec::new(),
            outcome: String::new(),
        };
        let faults = [
            ("old", 90.0, 5.0),
            ("a", 110.0, 10.0),
            ("b", 112.0, 1.0),
            ("c", 120.0, 5.0),
            ("d", 150.5, 99.0),
        ];
        let expected =
            [(9..20, "a and b"), (20..25, "c"), (49..60, "d")].map(|(span, name)| (span, name.to_owned()));
        assert_eq!(faulty_seconds(&load, &faults.map(fault)), expected);
    }

    #[test]
    fn faults_are_placed_by_the_clock_of_the_load_host() {
        let fault = |command: &str, unix_seconds, until_unix_seconds| Applied {
            command: command.into(),
            unix_seconds,
            until_unix_seconds,
        };
        let faults = vec![
            fault("pause n1", 90.0, Some(95.0)),
            fault("bad n2 delay=200ms", 102.0, Some(105.0)),
            fault("reset", 105.0, Some(105.0)),
            fault("isolate n3", 108.0, None),
            fault("stop *", 111.0, Some(112.0)),
        ];
        let setup = Setup { faults, clocks_ahead: [("fra".to_owned(), 900.0)].into(), ..Setup::default() };
        let span = Some(violet_results::result::Span { from_unix_seconds: 1_000.0, seconds: 10.0 });
        let (events, commands) = during(&RunResult { span, ..RunResult::default() }, &setup, "fra");
        assert_eq!(commands, ["bad n2 delay=200ms", "reset", "isolate n3"]);
        let drawn: Vec<_> =
            events.iter().map(|it| (it.at_seconds, it.for_seconds, it.outcome.as_str())).collect();
        assert_eq!(
            drawn,
            [(2.0, 3.0, "Undone by \"reset\"."), (8.0, 2.0, "It lasted beyond the end of the run.")]
        );
    }

    #[test]
    fn an_injected_fault_is_not_held_against_a_node() {
        let nodes = tables::of_nodes(None, &[sample("eu", 1, 12.0, 0), faulted()]);
        assert_eq!(nodes[0].texts()[1][..3], ["nyc (site-nyc)", "100", "0 %"]);
    }
}
