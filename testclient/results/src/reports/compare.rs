//! Compares two or three results load by load, and tests whether the differences are significant.
//!
//! A metric of each repetition on one side is divided by that of each repetition on the other. The difference is
//! significant if the ratio's confidence interval excludes 1, which takes four repetitions per side. With a single one,
//! the variance between runs is unknown, and only the variation between its seconds is shown. Loads that have different
//! settings, are incomplete, or were limited by the generator are not compared, and the reason is given. Deliberately
//! not here: the interleaved rounds of `bench`, which cancel drift.

use super::digest::{self, Kind, Load};
use crate::access::Access;
use crate::experiment::Experiment;
use crate::result::{Phase, RunResult};
use crate::statistics::{COVERAGE_MIN, Estimate, resampled_ratio};
use crate::table::Table;
use crate::verdict::{self, Tone};
use crate::words;

/// Settings that may differ between compared results, because they do not change what is measured.
/// The number of servers is compared for each load.
const HARMLESS_SETTINGS: [&str; 11] = [
    "cluster.nodes",
    "plan",
    "test client",
    "seed",
    "json",
    "html",
    "markdown",
    "csv",
    "hdr-log",
    "servers",
    "violet-binary",
];
/// Step settings (the part after the last dot) that may differ too, because they only select the loads or are compared
/// as each load's timing.
const HARMLESS_STEP_SETTINGS: [&str; 7] =
    ["rates", "clients", "cells", "from-rate", "factor", "rate-max", "simulated"];
/// A percentile is compared only if at least this many samples lie above it. With fewer, it is mostly noise.
const ANSWERS_ABOVE_MIN: f64 = 10.0;
/// The block length of the bootstrap over seconds. Blocks are needed because consecutive seconds are correlated.
const BLOCK_SECONDS: usize = 5;
/// The largest relative difference in measurement duration at which two loads are still compared.
const DURATION_TOLERANCE: f64 = 0.01;

/// The metric that is compared.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Measure {
    /// Correct replies per second.
    Goodput,
    /// A latency percentile, measured from the scheduled send time.
    Percentile(Access, f64),
    /// The fraction of sent requests that got a correct reply.
    Success,
    /// The servers' CPU time per correct reply.
    Cost,
    /// The number of incorrect replies.
    Wrong,
    /// Whether a check passed: 1 if so, otherwise 0.
    Check,
}

/// The outcome of comparing a metric with the baseline.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Significantly better than the baseline, which is the first result.
    Better,
    /// Significantly worse than the baseline.
    Worse,
    /// The noise is larger than the difference.
    NoDifference,
    /// No comparison is possible, for this reason.
    CannotBeCompared(String),
}

/// One metric of one load, compared between the baseline (the first result) and another result.
#[derive(Clone, Debug)]
pub struct Row {
    /// The load's name.
    pub load: String,
    /// The name of the result that is compared with the baseline.
    pub other: String,
    /// The metric that is compared.
    pub measure: Measure,
    /// The baseline's value and the other result's: medians over the repetitions, or totals for wrong replies.
    pub figures: [f64; 2],
    /// The other result's value divided by the baseline's.
    pub ratio: Option<Estimate>,
    /// If a side has only one repetition, the ratio's bootstrap interval over seconds. It ignores variance between
    /// runs.
    pub within: Option<(f64, f64)>,
    /// The outcome of comparing a metric with the baseline.
    pub verdict: Verdict,
    /// Whether the metric has regressed by more than the tolerance.
    pub exceeds_tolerance: bool,
}

/// The outcome of comparing results with a baseline.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Footnotes to the table, such as why loads were not compared.
    pub notes: Vec<String>,
    /// One row per compared result, load and metric.
    pub rows: Vec<Row>,
}

/// How to compare.
#[derive(Clone, Debug)]
pub struct Rules {
    /// The tolerated regression, as a fraction.
    pub tolerance: f64,
    /// Settings that are meant to differ.
    pub meant: Vec<String>,
}

impl Verdict {
    /// The verdict's text in reports.
    pub fn text(&self) -> String {
        match self {
            Self::Better => "better".to_owned(),
            Self::Worse => "worse".to_owned(),
            Self::NoDifference => "no difference can be told".to_owned(),
            Self::CannotBeCompared(why) => format!("cannot be compared because {why}"),
        }
    }
}

impl Measure {
    /// The metric's name in reports.
    pub fn name(self) -> String {
        match self {
            Self::Goodput => "goodput".to_owned(),
            Self::Percentile(part, percent) => part.figure(&format!("p{percent}")),
            Self::Success => "requests that end well".to_owned(),
            Self::Cost => "server CPU per request".to_owned(),
            Self::Wrong => "wrong answers".to_owned(),
            Self::Check => "passed".to_owned(),
        }
    }

    /// Formats a value of this metric with its unit.
    pub fn text(self, figure: f64) -> String {
        match self {
            _ if figure.is_nan() => "-".to_owned(),
            Self::Goodput => words::rate(figure),
            Self::Percentile(..) => words::latency(figure),
            Self::Success => words::percent(figure),
            Self::Cost => format!("{figure:.2} µs"),
            Self::Wrong => words::count(figure as u64),
            Self::Check => super::text::holds(Some(figure == 1.0)).to_owned(),
        }
    }

    fn is_larger_better(self) -> bool {
        matches!(self, Self::Goodput | Self::Success)
    }

    /// The metric's value in one repetition; `None` if there is too little data.
    fn of(self, phase: &Phase) -> Option<f64> {
        match self {
            Self::Goodput => Some(phase.good_per_second()),
            Self::Percentile(part, percent) => {
                let latency = digest::latency_of(phase, part, Kind::Corrected);
                let above = latency.all().0.len() as f64 * (1.0 - percent / 100.0);
                (ANSWERS_ABOVE_MIN <= above).then(|| latency.ms(percent))
            }
            Self::Success => {
                (0 < phase.counts.sent).then(|| phase.counts.good as f64 / phase.counts.sent as f64)
            }
            Self::Cost => digest::cost_us(phase),
            Self::Wrong => Some(phase.counts.wrong as f64),
            Self::Check => None,
        }
    }

    /// The metric's per-second series, if results record one.
    fn by_second(self, phase: &Phase) -> Option<Vec<f64>> {
        let of = |figure: &dyn Fn(&crate::result::Second) -> f64| phase.seconds.iter().map(figure).collect();
        match self {
            Self::Goodput => Some(of(&|second| second.good as f64)),
            Self::Percentile(part, 50.0) => Some(of(&|second| part.in_second(second).p50_ms)),
            Self::Percentile(part, 99.0) => Some(of(&|second| part.in_second(second).p99_ms)),
            Self::Percentile(..) | Self::Success | Self::Cost | Self::Wrong | Self::Check => None,
        }
    }
}

impl Comparison {
    /// Compares each named result with the first.
    pub fn of(results: &[(String, RunResult)], rules: &Rules) -> Self {
        let mut notes = Vec::new();
        let mut rows = Vec::new();
        if let Some(((first_name, first), others)) = results.split_first() {
            for (name, other) in others {
                notes.extend(machine_note(first_name, first, name, other));
                let whole = refusal(first_name, first, name, other, rules);
                rows.extend(pair(first, name, other, whole.as_deref(), rules));
                notes.extend(unmatched(first_name, first, name, other));
            }
        }
        for (name, result) in results {
            let verdict = verdict::Verdict::without_figures(result);
            notes.extend((verdict.tone != Tone::Good).then(|| format!("{name}: {verdict}")));
        }
        let reasons = reasons(&rows);
        let reasons =
            (1..).zip(reasons).map(|(number, why)| format!("({number}) Not compared because {why}."));
        notes.splice(0..0, reasons);
        if rows.iter().any(|row| row.within.is_some()) {
            notes.push(
                "Intervals in brackets are estimated from the per-second samples of two single runs."
                    .to_owned(),
            );
        }
        let judged = rows.iter().filter(|row| row.is_judged() && row.measure != Measure::Check).count();
        if 1 < judged {
            let expected = judged as f64 * (1.0 - COVERAGE_MIN);
            notes.push(format!(
                "{judged} metrics were tested at {:.0} % confidence: expect about {expected:.1} false \
                 positives if nothing changed.",
                100.0 * COVERAGE_MIN
            ));
        }
        Self { notes, rows }
    }

    /// Whether anything is worse by more than is tolerated.
    pub fn is_worse(&self) -> bool {
        self.rows.iter().any(|row| row.exceeds_tolerance)
    }

    /// Whether anything could be compared at all.
    pub fn is_any_judged(&self) -> bool {
        self.rows.iter().any(Row::is_judged)
    }

    /// Why no metric was judged, as a clause; `None` if any was.
    pub fn obstacle(&self) -> Option<&'static str> {
        let lacks_repetitions =
            reasons(&self.rows).iter().any(|why| *why == SINGLE || why.starts_with(TOO_FEW));
        match (self.is_any_judged(), lacks_repetitions) {
            (true, _) => None,
            (false, true) => Some(
                "the ratios may be noise; to have them judged, measure each side with grid --repeats 4 or run \
                 --set repeats=4",
            ),
            (false, false) => Some("nothing could be compared; see the reasons in the report"),
        }
    }

    /// The verdict in a sentence.
    pub fn sentence(&self, tolerance: f64) -> String {
        let count = |verdict: &Verdict| self.rows.iter().filter(|row| row.verdict == *verdict).count();
        let beyond = self.rows.iter().filter(|row| row.exceeds_tolerance).count();
        let refused = self.rows.iter().filter(|row| !row.is_judged()).count();
        if let Some(why) = self.obstacle() {
            return digest::capitalised(why) + ".";
        }
        if self.rows.iter().all(|row| row.measure == Measure::Check) {
            let worse = words::several(count(&Verdict::Worse) as u64, "check", "checks");
            let (better, same) = (count(&Verdict::Better), count(&Verdict::NoDifference));
            return format!("{worse} worse, {better} better, {same} the same, {refused} not compared.");
        }
        format!(
            "{} worse ({beyond} by more than {}), {} better, {} with no significant difference, \
             {refused} not compared.",
            words::several(count(&Verdict::Worse) as u64, "figure", "figures"),
            words::percent(tolerance),
            count(&Verdict::Better),
            count(&Verdict::NoDifference),
        )
    }

    /// All rows as a table.
    pub fn table(&self) -> Table {
        let has_checks = self.rows.iter().any(|row| row.measure == Measure::Check);
        let subject = if has_checks { "check" } else { "load" };
        let mut table =
            Table::new(&[subject, "result", "figure", "first", "this", "ratio", "interval", "verdict"], 3)
                .with_words_last();
        let reasons = reasons(&self.rows);
        let number =
            |why: &str| reasons.iter().position(|reason| *reason == why).map_or(0, |place| place + 1);
        for row in &self.rows {
            let verdict = match &row.verdict {
                Verdict::CannotBeCompared(why) => format!("not compared ({})", number(why)),
                Verdict::NoDifference if row.measure == Measure::Check => "same".to_owned(),
                _ if row.exceeds_tolerance && row.measure != Measure::Check => {
                    "worse, beyond the tolerance".to_owned()
                }
                verdict => verdict.text(),
            };
            let ratio = |text: &dyn Fn(Estimate) -> String| row.ratio.map_or("-".to_owned(), text);
            table.row(vec![
                row.load.clone(),
                row.other.clone(),
                row.measure.name(),
                row.measure.text(row.figures[0]),
                row.measure.text(row.figures[1]),
                ratio(&|ratio| format!("{:.3}", ratio.median)),
                ratio(&|ratio| match (ratio.is_sure(), row.within) {
                    (true, _) => format!("{:.3}..{:.3}", ratio.low, ratio.high),
                    (false, Some((low, high))) => format!("({low:.3}..{high:.3})"),
                    (false, None) => "-".to_owned(),
                }),
                verdict,
            ]);
        }
        table
    }
}

impl Row {
    fn is_judged(&self) -> bool {
        !matches!(self.verdict, Verdict::CannotBeCompared(_))
    }
}

/// Why figures were not compared, each reason once, in the order of the rows.
fn reasons(rows: &[Row]) -> Vec<&str> {
    let mut reasons = Vec::new();
    for row in rows {
        if let Verdict::CannotBeCompared(why) = &row.verdict
            && !reasons.contains(&why.as_str())
        {
            reasons.push(why.as_str());
        }
    }
    reasons
}

/// Why two results cannot be compared at all.
fn refusal(
    first_name: &str,
    first: &RunResult,
    name: &str,
    other: &RunResult,
    rules: &Rules,
) -> Option<String> {
    for (name, result) in [(first_name, first), (name, other)] {
        if let Some(why) = &result.incomplete {
            return Some(format!("{name} is incomplete: {why}"));
        }
    }
    // Plans prefix a setting with its step's name: `open.value-bytes`.
    let word = |name: &str| name.rsplit_once('.').map_or(name, |(_, word)| word).to_owned();
    let is_free = |name: &str| {
        HARMLESS_SETTINGS.contains(&name)
            || HARMLESS_STEP_SETTINGS.contains(&word(name).as_str())
            || rules.meant.iter().any(|meant| *meant == *name || *meant == word(name))
    };
    let [first, other] = [first, other].map(Experiment::of);
    let describe = |name: &String| {
        let [one, two] = [&first, &other].map(|experiment| experiment.value(name).unwrap_or("not set"));
        format!("{name}: {one} / {two}")
    };
    let differing: Vec<String> =
        first.differences(&other).iter().filter(|name| !is_free(name)).map(describe).collect();
    (!differing.is_empty()).then(|| format!("the settings differ ({})", differing.join(", ")))
}

fn machine_note(first_name: &str, first: &RunResult, name: &str, other: &RunResult) -> Option<String> {
    let machines = |result: &RunResult| {
        let kind =
            |machine: &crate::result::Machine| format!("{} × {}", machine.processors, machine.processor);
        result.machines.iter().map(kind).collect::<Vec<_>>().join(", ")
    };
    let (one, two) = (machines(first), machines(other));
    // Older files of `check` and `grid` record no machine.
    (one != two && !one.is_empty() && !two.is_empty())
        .then(|| format!("{first_name} and {name} were measured on different machines: {one} / {two}."))
}

/// Loads that only one side has.
fn unmatched(first_name: &str, first: &RunResult, name: &str, other: &RunResult) -> Vec<String> {
    let lacking = |own: &RunResult, own_name: &str, theirs: &RunResult| {
        let theirs = digest::loads(theirs);
        let alone = digest::loads(own).into_iter().filter(|load| partner(load, &theirs).is_none());
        let names: Vec<String> = alone.map(|load| load.name).collect();
        (!names.is_empty()).then(|| format!("Only in {own_name}: {}.", names.join(", ")))
    };
    [lacking(first, first_name, other), lacking(other, name, first)].into_iter().flatten().collect()
}

/// The counterpart of `load` in the same group of `others`: an exact match, else one with the same timing, else the
/// group's only load.
fn partner<'a, 'b>(load: &Load, others: &'b [Load<'a>]) -> Option<&'b Load<'a>> {
    let (one, mut candidates) = (load.first(), others.iter().filter(|other| other.group == load.group));
    let same_timing: Vec<_> = candidates.clone().filter(|other| other.first().timing == one.timing).collect();
    let is_same = |other: &&&Load| other.first().servers == one.servers && other.first().format == one.format;
    if let Some(found) = same_timing.iter().find(is_same).or(same_timing.first()) {
        return Some(found);
    }
    // If the other side's group has only one load, that must be the intended counterpart.
    let only = candidates.next()?;
    candidates.next().is_none().then_some(only)
}

fn pair(first: &RunResult, name: &str, other: &RunResult, whole: Option<&str>, rules: &Rules) -> Vec<Row> {
    let others = digest::loads(other);
    let mut rows = Vec::new();
    for load in digest::loads(first) {
        let Some(partner) = partner(&load, &others) else { continue };
        let refused = whole.map(str::to_owned).or_else(|| setting_difference(&load, partner, rules));
        let percentiles =
            load.parts().iter().flat_map(|&part| [50.0, 99.0, 99.9].map(|at| Measure::Percentile(part, at)));
        for measure in
            [Measure::Goodput].into_iter().chain(percentiles).chain([Measure::Success, Measure::Cost])
        {
            rows.extend(row(&load, partner, name, measure, refused.as_deref(), rules.tolerance));
        }
        rows.extend(wrong_row(&load, partner, name, refused.as_deref()));
    }
    if first.phases.is_empty() && other.phases.is_empty() {
        // Checks are compared only without loads, so that equal checks never pass for equal performance.
        let added = other.checks.iter().filter(|check| has_passed(first, &check.name).is_none());
        let checks = first.checks.iter().chain(added);
        rows.extend(checks.map(|check| check_row(&check.name, [first, other], name, whole)));
    }
    rows
}

/// Whether all checks of this name passed; `None` if there is none.
fn has_passed(result: &RunResult, name: &str) -> Option<bool> {
    let checks = result.checks.iter().filter(|check| check.name == name);
    checks.map(|check| check.passed == Some(true)).min()
}

fn check_row(check: &str, results: [&RunResult; 2], name: &str, refused: Option<&str>) -> Row {
    let passed = results.map(|result| has_passed(result, check));
    let refused = refused.or(passed.contains(&None).then_some("only one of the results has the check"));
    let figures = passed.map(|passed| passed.map_or(f64::NAN, f64::from));
    exact_row(check, name, Measure::Check, figures, passed.map(|passed| passed == Some(true)), refused)
}

/// Describes the first setting that differs between two loads, unless `rules` allow it.
fn setting_difference(load: &Load, other: &Load, rules: &Rules) -> Option<String> {
    let (one, two) = (load.first(), other.first());
    let is_meant = |name: &str| rules.meant.iter().any(|meant| meant == name);
    let windows = (one.window_seconds - two.window_seconds).abs() / one.window_seconds;
    let differs = [
        ("timing", one.timing != two.timing, words::timing(&one.timing), words::timing(&two.timing)),
        ("format", one.format != two.format, one.format.clone(), two.format.clone()),
        ("servers", one.servers != two.servers, one.servers.to_string(), two.servers.to_string()),
        (
            "window",
            DURATION_TOLERANCE < windows && !(one.ends_with_keys && two.ends_with_keys),
            words::seconds(one.window_seconds),
            words::seconds(two.window_seconds),
        ),
    ];
    let found = differs.into_iter().find(|(name, is_different, ..)| *is_different && !is_meant(name));
    found.map(|(name, _, one, two)| format!("the loads differ ({name}: {one} / {two})"))
}

/// Why a load's metric is unusable, if it is: the generator was the bottleneck, or a latency's target rate was missed.
fn spoiled(load: &Load, measure: Measure) -> Option<String> {
    if let Some(why) = load.phases.iter().find_map(|phase| phase.generator.limited.as_ref()) {
        return Some(format!("the generator was the bottleneck: {why}"));
    }
    let is_unreached = load.phases.iter().any(|phase| !phase.is_rate_reached());
    (is_unreached && matches!(measure, Measure::Percentile(..)))
        .then(|| "the rate was not reached".to_owned())
}

fn row(
    load: &Load,
    other: &Load,
    name: &str,
    measure: Measure,
    refused: Option<&str>,
    tolerance: f64,
) -> Option<Row> {
    let figures =
        |load: &Load| load.phases.iter().filter_map(|phase| measure.of(phase)).collect::<Vec<f64>>();
    let (own, theirs) = (figures(load), figures(other));
    let median = |figures: &[f64]| Estimate::of(figures).map(|estimate| estimate.median);
    let medians = [median(&own)?, median(&theirs)?];
    let ratio = Estimate::of_ratio(&theirs, &own);
    let refused =
        refused.map(str::to_owned).or_else(|| spoiled(load, measure)).or_else(|| spoiled(other, measure));
    let mut within = None;
    let verdict = match (refused, &ratio) {
        (Some(why), _) => Verdict::CannotBeCompared(why),
        (None, None) => Verdict::CannotBeCompared("one of them is zero".to_owned()),
        (None, Some(_)) if own.len() < 2 || theirs.len() < 2 => {
            within = seconds_ratio(load, other, measure);
            Verdict::CannotBeCompared(SINGLE.to_owned())
        }
        (None, Some(ratio)) => judge(ratio, measure),
    };
    let exceeds_tolerance =
        verdict == Verdict::Worse && ratio.is_some_and(|ratio| exceeds_tolerance(&ratio, measure, tolerance));
    Some(Row {
        load: load.name.clone(),
        other: name.to_owned(),
        measure,
        figures: medians,
        ratio,
        within,
        verdict,
        exceeds_tolerance,
    })
}

/// Begins the reason given when both sides have repetitions, but not enough.
const TOO_FEW: &str = "there are too few repetitions to separate a difference from noise";
/// The reason given when a side has only one repetition.
const SINGLE: &str = "there is only one repetition, so the variance between runs is unknown (use run --set \
    repeats=4, or grid --repeats 4)";

/// A bootstrap interval for the ratio, from the per-second values of each side's first repetition.
fn seconds_ratio(load: &Load, other: &Load, measure: Measure) -> Option<(f64, f64)> {
    let seconds = |load: &Load| measure.by_second(load.first());
    resampled_ratio(&seconds(other)?, &seconds(load)?, BLOCK_SECONDS)
}

fn judge(ratio: &Estimate, measure: Measure) -> Verdict {
    if ratio.low == 1.0 && ratio.high == 1.0 {
        return Verdict::NoDifference;
    }
    if !ratio.is_sure() {
        let coverage = 100.0 * ratio.coverage;
        return Verdict::CannotBeCompared(format!(
            "{TOO_FEW} (at most {coverage:.0} % confidence; use four per side)"
        ));
    }
    match (1.0 < ratio.low, ratio.high < 1.0, measure.is_larger_better()) {
        (true, _, true) | (_, true, false) => Verdict::Better,
        (true, _, false) | (_, true, true) => Verdict::Worse,
        (false, false, _) => Verdict::NoDifference,
    }
}

fn exceeds_tolerance(ratio: &Estimate, measure: Measure, tolerance: f64) -> bool {
    match measure.is_larger_better() {
        true => ratio.high < 1.0 - tolerance,
        false => 1.0 + tolerance < ratio.low,
    }
}

/// The row for wrong replies, if either side has any. It needs no significance test, because one is too many.
fn wrong_row(load: &Load, other: &Load, name: &str, refused: Option<&str>) -> Option<Row> {
    let figures = [load, other].map(|load| load.counts().wrong as f64);
    let is_right = figures.map(|wrong| wrong == 0.0);
    is_right.contains(&false).then(|| exact_row(&load.name, name, Measure::Wrong, figures, is_right, refused))
}

/// The row for a metric that is either right or wrong on each side.
fn exact_row(
    load: &str,
    name: &str,
    measure: Measure,
    figures: [f64; 2],
    is_right: [bool; 2],
    refused: Option<&str>,
) -> Row {
    let verdict = match (refused, is_right) {
        (Some(why), ..) => Verdict::CannotBeCompared(why.to_owned()),
        (None, [true, false]) => Verdict::Worse,
        (None, [false, true]) => Verdict::Better,
        (None, _) => Verdict::NoDifference,
    };
    let exceeds_tolerance = verdict == Verdict::Worse;
    let (load, other) = (load.to_owned(), name.to_owned());
    Row { load, other, measure, figures, ratio: None, within: None, verdict, exceeds_tolerance }
}

#[cfg(test)]
mod tests {
    use super::super::samples;
    use super::*;

    fn rules() -> Rules {
        Rules { tolerance: 0.05, meant: Vec::new() }
    }

    fn compare(first: RunResult, other: RunResult, rules: &Rules) -> Comparison {
        Comparison::of(&[("a".to_owned(), first), ("b".to_owned(), other)], rules)
    }

    fn verdict(comparison: &Comparison, load: &str, measure: Measure) -> String {
        let found = comparison.rows.iter().find(|row| row.load == load && row.measure == measure);
        found.unwrap_or_else(|| panic!("{comparison:?}")).verdict.text()
    }

    #[test]
    fn a_change_beyond_the_noise_is_told_and_one_within_it_is_not() {
        let (first, slower) = (samples::repeats(5, 1.0, 0), samples::repeats(5, 0.8, 50));
        let worse = compare(first.clone(), slower.clone(), &rules());
        assert_eq!(verdict(&worse, "R16", Measure::Goodput), "worse");
        assert_eq!(verdict(&worse, "R16", Measure::Percentile(Access::Reads, 99.0)), "worse");
        assert!(worse.is_worse());
        let better = compare(slower, first.clone(), &rules());
        assert_eq!(verdict(&better, "R16", Measure::Goodput), "better");
        assert!(!better.is_worse() && better.is_any_judged());
        let same = compare(first, samples::repeats(5, 1.0, 50), &rules());
        assert_eq!(verdict(&same, "R16", Measure::Goodput), "no difference can be told");
        assert!(!same.is_worse());
    }

    #[test]
    fn a_sure_difference_within_the_tolerance_is_worse_but_tolerated() {
        let rules = Rules { tolerance: 0.5, ..rules() };
        let found = compare(samples::repeats(5, 1.0, 0), samples::repeats(5, 0.8, 50), &rules);
        assert_eq!(verdict(&found, "R16", Measure::Goodput), "worse");
        assert!(!found.is_worse());
    }

    #[test]
    fn what_cannot_be_compared_says_why() {
        let first = || samples::repeats(5, 1.0, 0);
        let check = |other: RunResult, expected: &str| {
            let found = compare(first(), other, &rules());
            let text = verdict(&found, "R16", Measure::Percentile(Access::Reads, 99.0));
            assert!(text.starts_with("cannot be compared because ") && text.contains(expected), "{text}");
            assert!(!found.is_worse());
        };
        check(
            RunResult { incomplete: Some("interrupted".to_owned()), ..first() },
            "b is incomplete: interrupted",
        );
        let mut other = first();
        other.settings.insert("keys".to_owned(), "5".to_owned());
        check(other.clone(), "the settings differ (keys: 100000 / 5)");
        let meant = Rules { meant: vec!["keys".to_owned()], ..rules() };
        assert_eq!(
            verdict(&compare(first(), other, &meant), "R16", Measure::Goodput),
            "no difference can be told"
        );
        let mut other = first();
        other.settings.insert("open.value-bytes".to_owned(), "9".to_owned());
        check(other.clone(), "the settings differ (open.value-bytes: not set / 9)");
        let meant = Rules { meant: vec!["value-bytes".to_owned()], ..rules() };
        assert_eq!(
            verdict(&compare(first(), other, &meant), "R16", Measure::Goodput),
            "no difference can be told"
        );
        let mut other = first();
        other.phases[0].generator.limited = Some("late".to_owned());
        check(other, "the generator was the bottleneck: late");
        let mut other = first();
        other.phases.iter_mut().for_each(|phase| phase.servers = 9);
        check(other, "the loads differ (servers: 5 / 9)");
        check(samples::repeats(2, 0.5, 50), "too few");
    }

    #[test]
    fn how_long_a_fill_takes_is_a_result_and_no_setting() {
        let fills = |seconds: f64| {
            let mut fills = samples::repeats(5, 1.0, 0);
            fills.phases.iter_mut().for_each(|phase| {
                (phase.ends_with_keys, phase.window_seconds) = (true, seconds);
            });
            fills
        };
        assert_eq!(verdict(&compare(fills(5.0), fills(2.5), &rules()), "R16", Measure::Goodput), "better");
    }

    #[test]
    fn of_one_repeat_only_the_scatter_of_its_seconds_is_known() {
        let found = compare(samples::faults(), samples::faults(), &rules());
        let text = verdict(&found, "faults", Measure::Goodput);
        assert!(text.contains("only one repetition, so the variance between runs is unknown ("), "{text}");
        assert!(found.rows[0].within.is_some_and(|(low, high)| low <= 1.0 && 1.0 <= high));
        let table = found.table().text();
        assert!(table.contains("not compared (1)") && table.contains(".."), "{table}");
        assert!(
            found.notes[0].starts_with("(1) Not compared because there is only one"),
            "{:?}",
            found.notes
        );
        assert!(!found.is_any_judged());
        let sentence = found.sentence(0.05);
        assert!(sentence.starts_with("The ratios") && sentence.contains("grid --repeats 4"), "{sentence}");
        assert!(table.contains("| 1.000 |"), "{table}");
    }

    #[test]
    fn a_wrong_answer_is_worse_whatever_the_noise() {
        let mut other = samples::repeats(5, 1.0, 50);
        other.phases[0].counts.wrong = 1;
        let found = compare(samples::repeats(5, 1.0, 0), other, &rules());
        assert_eq!(verdict(&found, "R16", Measure::Wrong), "worse");
        assert!(found.is_worse());
    }

    #[test]
    fn loads_of_one_side_only_are_named() {
        let found = compare(samples::grid(), samples::repeats(3, 1.0, 0), &rules());
        assert!(found.notes.iter().any(|note| note == "Only in a: S1, S16, R1, R64."), "{:?}", found.notes);
        let text = verdict(&found, "R16", Measure::Goodput);
        assert!(text.contains("too few") && text.contains("90 % confidence"), "{text}");
    }
}
