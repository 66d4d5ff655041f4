//! The variants of a sweep side by side: each figure with its spread over the repeats, and charts that overlay them.
//!
//! A repeat is one run on a new cluster. A difference exceeds the spread if the ranges of the repeats do not overlap.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use violet_results::reports::digest::{self, Kind, Load};
use violet_results::reports::variant_charts;
use violet_results::result::{Event, Phase, Second};
use violet_results::statistics::Estimate;
use violet_results::words;

use super::loads::footnote;
use super::results::Measured;
use super::sweeps::is_whole;
use super::tables::{Cell, Table};
use super::{Charted, faults};

/// With four repeats, the ranges of two equal variants are apart by chance in only 3% of the cases.
pub const REPEATS_MIN: usize = 4;
const ABOUT: &str = "Each figure is the median of the repeats, with their lowest and highest in brackets. Each repeat had a new \
                     cluster, and the variants took turns. A difference exceeds the spread if the two ranges do not overlap. \
                     The variants of a repeat had the same seed. The curves over time are medians of the repeats, and the \
                     shading shows their range.";

/// One load of one run.
type Repeat<'a> = (&'a Measured, Load<'a>);

/// One figure of one repeat.
struct Figure {
    name: String,
    value: f64,
    words: fn(f64) -> String,
}

/// One figure of all repeats of a variant.
#[derive(Clone, Copy)]
struct Range {
    median: f64,
    low: f64,
    high: f64,
    repeats: usize,
}

/// A section for each load, cluster size and origin of each sweep of a setting, with its conclusions. The latest comes first.
pub fn sections(results: &[Measured]) -> Vec<(Charted, Vec<String>)> {
    let mut sections: BTreeMap<_, Vec<(&str, Vec<Repeat>)>> = BTreeMap::new();
    for (measured, variant) in results.iter().filter_map(|it| Some((it, it.variant.as_deref()?))) {
        let is_measured =
            |load: &Load| measured.result.measured_phases().any(|it| std::ptr::eq(it, load.first()));
        for load in digest::loads(&measured.result).into_iter().filter(is_measured) {
            let name = format!(
                "{}, {}, {} hosts, from {}",
                measured.plan,
                load.name,
                measured.servers.len(),
                measured.origin()
            );
            let variants = sections.entry((Reverse(measured.sweep), name)).or_default();
            match variants.iter_mut().find(|(known, _)| *known == variant) {
                Some((_, repeats)) => repeats.push((measured, load)),
                None => variants.push((variant, vec![(measured, load)])),
            }
        }
    }
    sections
        .into_iter()
        .map(|((Reverse(started), name), variants)| section(&name, started.unwrap_or(0), variants))
        .collect()
}

fn section(name: &str, started: u64, mut variants: Vec<(&str, Vec<Repeat>)>) -> (Charted, Vec<String>) {
    let incomplete =
        variants.iter_mut().map(|(_, repeats)| repeats.extract_if(.., |(it, _)| !is_whole(it)).count());
    let left_out = match incomplete.sum::<usize>() {
        0 => String::new(),
        count => format!(
            " Left out: {}.",
            words::several(
                count as u64,
                "run that was incomplete or lacked a fault",
                "runs that were incomplete or lacked a fault"
            )
        ),
    };
    let (rows, conclusions) = compare(&variants);
    let conclusions =
        std::iter::once(format!("Comparison of {name}.{left_out}")).chain(conclusions).collect();
    let loads: Vec<(&str, Load)> =
        variants.iter().filter_map(|(variant, repeats)| Some((*variant, merged(repeats)?))).collect();
    let loads: Vec<(&str, &Load)> = loads.iter().map(|(variant, load)| (*variant, load)).collect();
    let heads = variants.iter().map(|(variant, _)| (*variant).to_owned());
    let changes = variants.iter().skip(1).map(|(variant, _)| format!("change with {variant}"));
    let table = Table {
        title: format!("Comparison: {name}"),
        about: format!("The sweep of {}. {ABOUT}{left_out}", words::moment(started)),
        head: std::iter::once("figure".to_owned()).chain(heads).chain(changes).collect(),
        rows,
        finding: footnote(loads.iter().map(|(variant, load)| ((*variant).to_owned(), *load))),
    };
    let events = variants.iter().flat_map(|(_, repeats)| repeats).next().map(events).unwrap_or_default();
    (Charted { table, chart: variant_charts(&loads, &events) }, conclusions)
}

/// All repeats as one load.
fn merged<'a>(repeats: &[Repeat<'a>]) -> Option<Load<'a>> {
    let phases = repeats.iter().flat_map(|(_, load)| load.phases.iter().copied()).collect();
    Some(Load { phases, ..repeats.first()?.1.clone() })
}

/// The faults during a repeat, timed from the start of its load.
fn events((measured, load): &Repeat) -> Vec<Event> {
    let Phase { at_seconds, window_seconds, .. } = load.first();
    let all = measured.faults.iter().map(|it| Event { at_seconds: it.at_seconds - at_seconds, ..it.clone() });
    all.filter(|it| 0.0 <= it.at_seconds + it.for_seconds && it.at_seconds < *window_seconds).collect()
}

/// The table's rows, and what they say in sentences.
fn compare(variants: &[(&str, Vec<Repeat>)]) -> (Vec<Vec<Cell>>, Vec<String>) {
    let all: Vec<Vec<Figure>> =
        variants.iter().map(|(_, repeats)| repeats.iter().flat_map(figures).collect()).collect();
    let counts = variants.iter().map(|(_, repeats)| Cell::text(repeats.len().to_string()));
    let blanks = variants.iter().skip(1).map(|_| Cell::default());
    let mut rows =
        vec![std::iter::once(Cell::text("repeats")).chain(counts).chain(blanks).collect::<Vec<_>>()];
    let mut exceeding = vec![Vec::new(); variants.len() - 1];
    for Figure { name, words, .. } in all.iter().flatten() {
        if rows.iter().any(|row| row[0].text == *name) {
            continue;
        }
        let ranges: Vec<Option<Range>> = all.iter().map(|figures| Range::of(figures, name)).collect();
        let mut row = vec![Cell::text(name)];
        row.extend(ranges.iter().map(|range| Cell::text(range.map_or("–".to_owned(), |it| it.text(*words)))));
        for (range, exceeding) in ranges[1..].iter().zip(&mut exceeding) {
            row.push(Cell::text(ranges[0].zip(*range).map_or("–".to_owned(), |(base, own)| {
                let change = own.change_from(base, *words);
                match own.exceeds_spread(base, *words) {
                    None => change,
                    Some(false) => format!("{change}, within the spread"),
                    Some(true) => {
                        let [old, new] = [base.median, own.median].map(*words);
                        exceeding.push(format!("{name}: from {old} to {new} ({change})"));
                        format!("{change}, exceeds the spread")
                    }
                }
            })));
        }
        rows.push(row);
    }
    let mut lines = Vec::new();
    for ((variant, repeats), exceeding) in variants[1..].iter().zip(exceeding) {
        let (baseline, repeats) = (variants[0].0, repeats.len().min(variants[0].1.len()));
        let verdict = match (repeats, exceeding.is_empty()) {
            (0 | 1, _) => {
                "the spread is unknown, because a variant has fewer than two complete repeats.".to_owned()
            }
            (_, true) => format!("no difference exceeds the spread of {repeats} repeats."),
            (..REPEATS_MIN, false) => {
                format!("these differences exceed the spread, but {repeats} repeats cannot rule out chance:")
            }
            (_, false) => format!("only these differences exceed the spread of {repeats} repeats:"),
        };
        lines.push(format!("With {variant} instead of {baseline}, {verdict}"));
        lines.extend(exceeding);
    }
    lines.extend(lines.is_empty().then(|| "Only one variant has a result.".to_owned()));
    (rows, lines)
}

/// The figures of a repeat's whole load, and of each period that its faults divide it into.
fn figures((measured, load): &Repeat) -> Vec<Figure> {
    let (mut all, counts) = (Vec::new(), load.counts());
    let mut add = |name: String, value: Option<f64>, words: fn(f64) -> String| {
        all.extend(value.map(|value| Figure { name, value, words }))
    };
    let count: fn(f64) -> String = |count| words::count(count.round() as u64);
    add("goodput".into(), Some(load.rate(Phase::good_per_second)), words::rate);
    add("timeouts and errors".into(), Some((counts.timed_out + counts.refused) as f64), count);
    add("wrong answers".into(), Some(counts.wrong as f64), count);
    for &part in load.parts() {
        let latency = load.latency_of(part, Kind::Corrected);
        for at in [50.0, 99.0] {
            add(
                part.figure(&format!("p{at}")),
                (!latency.is_empty()).then(|| latency.ms(at)),
                words::latency,
            );
        }
    }
    add("CPU per answer".into(), median(load.cost_us().into_iter()), |us| format!("{us:.1} µs"));
    for (phase, (period, span)) in load
        .phases
        .iter()
        .flat_map(|it| faults::spans(it, &measured.faults).into_iter().map(move |span| (it, span)))
    {
        let seconds: Vec<&Second> =
            phase.seconds_by_start.iter().filter(|it| span.contains(&it.at)).collect();
        let good = seconds.iter().map(|it| it.good).sum::<u64>() as f64;
        let period = if period == "before" { "before the faults".to_owned() } else { period };
        add(
            format!("goodput {period}"),
            (!seconds.is_empty()).then(|| good / seconds.len() as f64),
            words::rate,
        );
        for &part in load.parts() {
            for (name, ms) in ["p50", "p99"].into_iter().zip(faults::percentiles(phase, &span, part)) {
                add(format!("{} {period}", part.figure(name)), ms, words::latency);
            }
        }
    }
    all
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    Estimate::of(&values.collect::<Vec<_>>()).map(|it| it.median)
}

impl Range {
    fn of(figures: &[Figure], name: &str) -> Option<Self> {
        let values = || figures.iter().filter(|it| it.name == name).map(|it| it.value);
        let (low, high) = (values().reduce(f64::min)?, values().reduce(f64::max)?);
        Some(Self { median: median(values())?, low, high, repeats: values().count() })
    }

    fn text(self, words: fn(f64) -> String) -> String {
        let [median, low, high] = [self.median, self.low, self.high].map(words);
        if low == high { median } else { format!("{median} ({low} to {high})") }
    }

    fn change_from(self, base: Self, words: fn(f64) -> String) -> String {
        match base.median {
            0.0 => format!("+{}", words(self.median)),
            base => format!("{:+.1} %", 100.0 * (self.median / base - 1.0)),
        }
    }

    /// `None` if a side has only one repeat. A difference that is too small to be printed does not count.
    fn exceeds_spread(self, base: Self, words: fn(f64) -> String) -> Option<bool> {
        (1 < self.repeats.min(base.repeats)).then(|| {
            (self.high < base.low || base.high < self.low) && words(self.median) != words(base.median)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::sample;
    use super::*;

    /// The conclusion on two variants with these p99 latencies. A negative one stands for an incomplete run.
    fn check(first: &[f64], second: &[f64]) -> String {
        let run = |(variant, ms): (&str, &f64)| Measured {
            sweep: Some(1),
            variant: Some(variant.to_owned()),
            has_lost_node: *ms < 0.0,
            ..sample("eu", 1, ms.abs(), 0)
        };
        let runs = first.iter().map(|ms| ("x=b", ms)).chain(second.iter().map(|ms| ("x=a", ms)));
        let [(section, conclusion)] = &sections(&runs.map(run).collect::<Vec<_>>())[..] else {
            panic!("one section")
        };
        assert!(section.table.rows.iter().all(|row| row.len() == section.table.head.len()));
        assert_eq!(section.chart.contains(r#"data-series="x=a""#), second.iter().any(|ms| 0.0 < *ms));
        conclusion.join(" ")
    }

    #[test]
    fn a_difference_counts_only_if_it_exceeds_the_spread_of_complete_repeats() {
        let base = [100.0, 98.0, 102.0, 100.0];
        let clear = check(&base, &[40.0, 45.0, 55.0, 97.0]);
        assert!(clear.ends_with("spread of 4 repeats: p99: from 100 ms to 50.0 ms (-50.0 %)"), "{clear}");
        assert!(clear.contains("With x=a instead of x=b"));
        assert!(
            check(&base, &[50.0, 50.0, 50.0, 99.0])
                .ends_with("no difference exceeds the spread of 4 repeats.")
        );
        let few = check(&base, &[50.0, 50.0, -99.0]);
        assert!(few.contains("Left out: 1 run") && few.contains("2 repeats cannot rule out chance"), "{few}");
        assert!(check(&base, &[50.0]).contains("the spread is unknown"));
        assert!(check(&base, &[-50.0]).contains("the spread is unknown"));
    }
}
