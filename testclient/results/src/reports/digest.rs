//! What every kind of report says about a result: loads with their repeats, key figures, caveats, and a
//! verdict in a few sentences.
//!
//! A [`Load`] is one setting of one group with all its repeats. Rates are medians over the repeats, latencies come from
//! the repeats' histograms added up. Anything that could make a figure misleading is a caveat, and every report prints
//! a load's caveats beside its figures. Deliberately not here: rendering, and comparisons between results.

use super::knee::Knee;
use super::scaling;
use crate::findings;
use crate::result::{Check, Counts, Loop, Phase, RunResult};
use crate::spread::Spread;
use crate::statistics::Estimate;
use crate::words;

/// The most names of failed checks in a verdict.
const FAILURES_NAMED_MAX: usize = 3;
/// The caveat label for closed loops, whose tail latencies are not comparable with an open loop's.
const CLOSED: &str = "closed loop";

/// The suffix, after the step's name, of a fault drill's check for lost keys.
pub const LOST: &str = ": keys lost";
/// The suffix, after the step's name, of a fault drill's check that goodput recovers.
pub const RECOVERS: &str = ": goodput recovers";

/// One load configuration with all its repetitions.
#[derive(Clone, Debug)]
pub struct Load<'a> {
    /// The group's name, plus any timing, server count or format that varies within the group.
    pub name: String,
    /// The [`Phase::group`] of all repetitions.
    pub group: &'a str,
    /// The repeats in order; at least one.
    pub phases: Vec<&'a Phase>,
}

/// A condition that could make a load's figures misleading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caveat {
    /// The short label shown next to the figures.
    pub word: &'static str,
    /// The full explanation, as a clause.
    pub text: String,
}

/// The point from which latency is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Latency from the scheduled send time, which corrects for coordinated omission.
    Corrected,
    /// Latency from the first attempt.
    Raw,
    /// Latency from the last attempt before the reply, which excludes retry timeouts.
    LastTry,
}

/// The overall status of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// All checks passed.
    Good,
    /// Nothing failed, but the figures have caveats.
    Doubtful,
    /// Something failed.
    Bad,
}

impl Caveat {
    /// The caveat's wording in the headline sentence: in full for a closed loop, otherwise only its label.
    fn quoted(self) -> String {
        if self.word == CLOSED { self.text } else { self.word.to_owned() }
    }
}

impl Tone {
    /// The status label at the top of a report.
    pub fn word(self) -> &'static str {
        match self {
            Self::Good => "Good",
            Self::Doubtful => "Read with care",
            Self::Bad => "Failed",
        }
    }
}

/// The summary at the top of a report.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// The overall status of a result.
    pub tone: Tone,
    /// A few sentences about checks, correctness and performance.
    pub sentences: Vec<String>,
}

/// The loads of a result in the order of their first phases.
pub fn loads(result: &RunResult) -> Vec<Load<'_>> {
    let mut loads: Vec<Load> = Vec::new();
    for phase in &result.phases {
        match loads.iter_mut().find(|load| load.is_repeated_by(phase)) {
            Some(load) => load.phases.push(phase),
            None => loads.push(Load { name: phase.group.clone(), group: &phase.group, phases: vec![phase] }),
        }
    }
    disambiguate_names(&mut loads);
    loads
}

/// Makes names unique within each group by appending the settings that differ.
fn disambiguate_names(loads: &mut [Load]) {
    let differs = |group: &str, of: &dyn Fn(&Phase) -> String| {
        let mut all = loads.iter().filter(|load| load.group == group).map(|load| of(load.first()));
        let first = all.next();
        all.any(|one| Some(one) != first)
    };
    // The short form of the timing is used if it distinguishes the group's loads.
    let is_brief_enough = |group: &str| {
        let of_group = || loads.iter().filter(|load| load.group == group).map(|load| load.first().timing);
        let mut brief: Vec<String> = of_group().map(|timing| words::brief_timing(&timing)).collect();
        let mut whole: Vec<String> = of_group().map(|timing| words::timing(&timing)).collect();
        [&mut brief, &mut whole].into_iter().for_each(|names| {
            names.sort();
            names.dedup();
        });
        brief.len() == whole.len()
    };
    let timing = |phase: &Phase| match is_brief_enough(&phase.group) {
        true => words::brief_timing(&phase.timing),
        false => words::timing(&phase.timing),
    };
    let servers = |phase: &Phase| words::several(phase.servers as u64, "server", "servers");
    let format = |phase: &Phase| phase.format.clone();
    let parts: [&dyn Fn(&Phase) -> String; 3] = [&timing, &servers, &format];
    let names: Vec<String> = loads
        .iter()
        .map(|load| {
            let differing = parts.iter().filter(|part| differs(load.group, *part));
            let mut name = load.group.to_owned();
            for (index, part) in differing.enumerate() {
                name += if index == 0 { " · " } else { ", " };
                name += &part(load.first());
            }
            name
        })
        .collect();
    loads.iter_mut().zip(names).for_each(|(load, name)| load.name = name);
}

impl<'a> Load<'a> {
    fn is_repeated_by(&self, phase: &Phase) -> bool {
        let first = self.first();
        self.group == phase.group
            && first.timing == phase.timing
            && first.servers == phase.servers
            && first.format == phase.format
    }

    /// The first repeat.
    pub fn first(&self) -> &'a Phase {
        self.phases[0]
    }

    /// All repeats' counts.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        self.phases.iter().for_each(|phase| counts.add(&phase.counts));
        counts
    }

    /// A rate of each repeat.
    pub fn rates(&self, rate: impl Fn(&Phase) -> f64) -> Vec<f64> {
        self.phases.iter().map(|phase| rate(phase)).filter(|rate| rate.is_finite()).collect()
    }

    /// The median of a rate over the repeats.
    pub fn rate(&self, rate: impl Fn(&Phase) -> f64) -> f64 {
        Estimate::of(&self.rates(rate)).map_or(0.0, |estimate| estimate.median)
    }

    /// All repeats' latencies of one operation, or of all.
    pub fn latency(&self, operation: Option<&str>, kind: Kind) -> Spread {
        let mut all = Spread::default();
        self.phases.iter().for_each(|phase| all.merge(&latency(phase, operation, kind)));
        all
    }

    /// The operations that any repeat has.
    pub fn operations(&self) -> Vec<&'a str> {
        let mut names: Vec<&str> =
            self.phases.iter().flat_map(|phase| phase.operations.keys().map(String::as_str)).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The servers' CPU microseconds per correct reply, for each repetition that recorded them.
    pub fn cost_us(&self) -> Vec<f64> {
        self.phases.iter().filter_map(|phase| cost_us(phase)).collect()
    }

    /// The conditions that could make this load's figures misleading.
    pub fn caveats(&self) -> Vec<Caveat> {
        let mut caveats = Vec::new();
        let mut push = |word, text| caveats.push(Caveat { word, text });
        if matches!(self.first().timing, Loop::Closed { .. }) {
            push(CLOSED, "closed loop: tails not comparable".to_owned());
        }
        if let Some(how) = self.phases.iter().find_map(|phase| phase.cut_short.as_ref()) {
            push("cut short", format!("cut short {how}"));
        }
        if let Some(text) = self.unreached() {
            push("rate not reached", text);
        }
        let limited: Vec<&str> =
            self.phases.iter().filter_map(|phase| phase.generator.limited.as_deref()).collect();
        if let Some(first) = limited.first() {
            push(
                "generator limited",
                format!("generator limited{}: {first}", self.of_repeats(limited.len())),
            );
        } else {
            // A "generator limited" caveat already covers send delay and skipped requests.
            let [corrected, raw] = [Kind::Corrected, Kind::Raw].map(|kind| self.latency(None, kind));
            if let Some(text) = corrected.own_lateness(&raw) {
                push("generator late", text);
            }
            let counts = self.counts();
            if 0 < counts.skipped {
                let share = words::percent(counts.skipped as f64 / counts.offered.max(1) as f64);
                push("not all sent", format!("{share} of the requests were never sent"));
            }
        }
        if self.phases.iter().any(|phase| !phase.counts.is_balanced()) {
            push("counts wrong", "counts do not add up: requests are unaccounted for".to_owned());
        }
        caveats
    }

    /// The short labels of all caveats, separated by commas.
    pub fn caveat_words(&self) -> String {
        self.caveats().iter().map(|caveat| caveat.word).collect::<Vec<_>>().join(", ")
    }

    /// All caveats in full.
    pub fn caveat_texts(&self) -> String {
        self.caveats().into_iter().map(|caveat| caveat.text).collect::<Vec<_>>().join("; ")
    }

    fn unreached(&self) -> Option<String> {
        let unreached: Vec<&&Phase> = self.phases.iter().filter(|phase| !phase.is_rate_reached()).collect();
        let worst = unreached.iter().min_by_key(|phase| phase.counts.good)?;
        let Loop::Open { rate, .. } = self.first().timing else { return None };
        Some(format!(
            "rate not reached{}: goodput {}, target {}",
            self.of_repeats(unreached.len()),
            words::rate(worst.good_per_second()),
            words::rate(rate)
        ))
    }

    fn of_repeats(&self, count: usize) -> String {
        match self.phases.len() {
            1 => String::new(),
            all => format!(" in {count} of {all} repeats"),
        }
    }

    /// Observations such as retries, error codes and unexpected replies.
    pub fn remarks(&self) -> Vec<String> {
        findings::of(&self.phases)
    }
}

/// Each distinct caveat of these loads, prefixed with the affected loads unless it applies to all.
pub fn notes(loads: &[&Load]) -> Vec<String> {
    let each = gathered(loads, |caveat| caveat.text.clone());
    let sentence = |(text, names): (String, Vec<&str>)| match names.len() == loads.len() {
        true => capitalised(&text),
        false => format!("{}: {text}", names.join(", ")),
    };
    each.into_iter().map(sentence).collect()
}

/// Like [`notes`], but with short labels and counts of loads, for a chart's caption.
pub fn brief_notes(loads: &[&Load]) -> Vec<String> {
    let word = |(word, names): (String, Vec<&str>)| match names.len() == loads.len() {
        true => capitalised(&word),
        false => format!("{} in {} of {} loads", capitalised(&word), names.len(), loads.len()),
    };
    gathered(loads, |caveat| caveat.word.to_owned()).into_iter().map(word).collect()
}

fn gathered<'a>(loads: &[&'a Load], of: impl Fn(&Caveat) -> String) -> Vec<(String, Vec<&'a str>)> {
    let mut all: Vec<(String, Vec<&str>)> = Vec::new();
    for load in loads {
        for text in load.caveats().iter().map(&of) {
            match all.iter_mut().find(|(known, _)| *known == text) {
                Some((_, names)) => names.push(&load.name),
                None => all.push((text, vec![&load.name])),
            }
        }
    }
    all
}

/// A phase's latency distribution for one operation, or for all if `operation` is `None`.
pub fn latency(phase: &Phase, operation: Option<&str>, kind: Kind) -> Spread {
    let mut all = Spread::default();
    let wanted = |name: &str| operation.is_none_or(|operation| operation == name);
    for (_, operation) in phase.operations.iter().filter(|(name, _)| wanted(name)) {
        let answered = match kind {
            Kind::Corrected => &operation.corrected,
            Kind::Raw => &operation.raw,
            Kind::LastTry => &operation.last_try,
        };
        all.add(&answered.open(), &operation.unanswered.open());
    }
    all
}

/// The servers' CPU microseconds per correct reply.
pub fn cost_us(phase: &Phase) -> Option<f64> {
    let cost = phase.cost.as_ref()?;
    (0 < phase.counts.good).then(|| 1e6 * cost.processor_seconds / phase.counts.good as f64)
}

/// The verdict on a result. Only [`RunResult::has_passed`] can make it [`Tone::Bad`].
pub fn verdict(result: &RunResult) -> Verdict {
    let loads = loads(result);
    let mut sentences = Vec::new();
    if let Some(why) = &result.incomplete {
        sentences.push(format!("Incomplete: {why}. The results below are partial."));
    }
    let mut counts = Counts::default();
    loads.iter().for_each(|load| counts.add(&load.counts()));
    sentences.extend(checks_sentence(result));
    sentences.extend(answers_sentence(result, &counts));
    let drills = drills(result);
    match (drills.is_empty(), scaling::sentence(result, &loads)) {
        (false, _) => sentences.extend(drills),
        (true, Some(sentence)) => sentences.push(sentence),
        (true, None) => sentences.extend(speed_sentence(&loads)),
    }
    let doubtful = doubts(&loads);
    if !doubtful.is_empty() {
        sentences.push(capitalised(&doubtful.join("; ")) + ".");
    }
    let is_silent = counts.answered == 0 && !loads.is_empty();
    let needs_care = !doubtful.is_empty() || is_silent || 0 < counts.wrong || !named(result, None).is_empty();
    let tone = match (result.has_passed(), needs_care) {
        (false, _) => Tone::Bad,
        (true, true) => Tone::Doubtful,
        (true, false) => Tone::Good,
    };
    Verdict { tone, sentences }
}

fn checks_sentence(result: &RunResult) -> Option<String> {
    let failed: Vec<&str> = named(result, Some(false));
    let unknown = named(result, None).len();
    let all = result.checks.len() as u64;
    let mut parts = Vec::new();
    if !failed.is_empty() {
        let shown = failed.iter().take(FAILURES_NAMED_MAX).copied().collect::<Vec<_>>().join(", ");
        let more = if FAILURES_NAMED_MAX < failed.len() { ", …" } else { "" };
        parts.push(format!(
            "{} of {} failed: {shown}{more}",
            failed.len(),
            words::several(all, "check", "checks")
        ));
    }
    if 0 < unknown {
        parts.push(format!("{} could not be decided", words::several(unknown as u64, "check", "checks")));
    }
    match all {
        0 => None,
        _ if !parts.is_empty() => Some(parts.join("; ") + "."),
        1 => Some("The only check passed.".to_owned()),
        all => Some(format!("All {} checks passed.", words::count(all))),
    }
}

fn answers_sentence(result: &RunResult, counts: &Counts) -> Option<String> {
    let answered = words::count(counts.answered);
    if 0 < counts.wrong {
        let tolerated = if result.has_passed() { ", which the checks tolerate" } else { "" };
        return Some(format!("{} among {answered} replies{tolerated}.", wrong_answers(counts)));
    }
    // A check may have seen wrong answers outside the loads.
    named(result, Some(false)).is_empty().then(|| match counts.answered {
        _ if result.phases.is_empty() => "No load was generated.".to_owned(),
        0 => "No replies were received.".to_owned(),
        _ => format!("None of {answered} answers was wrong."),
    })
}

/// Counts the misses and the other wrong answers.
pub fn wrong_answers(counts: &Counts) -> String {
    let others = counts.wrong.saturating_sub(counts.misses);
    let misses = words::several(counts.misses, "miss of a stored key", "misses of stored keys");
    let wrong = words::several(others, "wrong answer", "wrong answers");
    match (counts.misses, others) {
        (0, _) => wrong,
        (_, 0) => misses,
        _ => format!("{misses} and {wrong}"),
    }
}

fn named(result: &RunResult, passed: Option<bool>) -> Vec<&str> {
    result.checks.iter().filter(|check| check.passed == passed).map(|check| check.name.as_str()).collect()
}

/// Converts the first letter to upper case.
pub fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
}

/// One sentence per fault drill, with its lost keys and recovery time, taken from the checks of the `faults` step.
fn drills(result: &RunResult) -> Vec<String> {
    let drill = |check: &Check| {
        let step = check.name.strip_suffix(LOST)?;
        let lost = check.seen.split(" (").next()?;
        let recovery = result.checks.iter().find(|other| other.name.strip_suffix(RECOVERS) == Some(step));
        let back = recovery.map_or(String::new(), |check| match check.seen.split_once(" after the fault") {
            Some((seconds, _)) => format!(", goodput recovered after {seconds}"),
            None => format!(", goodput recovery: {}", check.seen),
        });
        Some(format!("{}: {lost} keys lost{back}.", capitalised(step)))
    };
    result.checks.iter().filter_map(drill).collect()
}

/// The figure that most readers look for: the knee if there is one, else the load with most good answers.
fn speed_sentence(loads: &[Load]) -> Option<String> {
    if let Some(knee) = Knee::all(loads).into_iter().next() {
        return Some(knee.sentence());
    }
    let best = loads.iter().max_by(|one, other| {
        one.rate(Phase::good_per_second).total_cmp(&other.rate(Phase::good_per_second))
    })?;
    if best.counts().answered == 0 {
        return None;
    }
    let latency = best.latency(None, Kind::Corrected);
    // People quote this sentence, so it includes the caveats.
    let caveats: Vec<String> = best.caveats().into_iter().map(Caveat::quoted).collect();
    let caveat = if caveats.is_empty() { String::new() } else { format!(" ({})", caveats.join("; ")) };
    let which = if loads.len() == 1 { String::new() } else { format!("Highest in {}: ", best.name) };
    Some(format!(
        "{which}{} successful requests per second; median latency {}, 99th percentile {}{caveat}.",
        words::per_second(best.rate(Phase::good_per_second)),
        latency.text(50.0, words::latency),
        latency.text(99.0, words::latency),
    ))
}

fn doubts(loads: &[Load]) -> Vec<String> {
    let of = |count: usize| format!("{count} of {}", words::several(loads.len() as u64, "load", "loads"));
    let any = |is: &dyn Fn(&Phase) -> bool| {
        loads.iter().filter(|load| load.phases.iter().any(|phase| is(phase))).count()
    };
    let mut doubts = Vec::new();
    for (count, what) in [
        (any(&|phase| !phase.is_rate_reached()), "the rate was not reached in"),
        (any(&|phase| phase.generator.limited.is_some()), "the generator was the bottleneck in"),
        (any(&|phase| !phase.counts.is_balanced()), "the counts do not add up in"),
    ] {
        if 0 < count {
            doubts.push(format!("{what} {}", of(count)));
        }
    }
    doubts
}

#[cfg(test)]
mod tests {
    use super::super::samples;
    use super::*;

    #[test]
    fn repeats_are_one_load_and_rates_of_a_group_are_told_apart() {
        let result = samples::grid();
        let loads = loads(&result);
        let names: Vec<&str> = loads.iter().map(|load| load.name.as_str()).collect();
        assert_eq!(names, ["S1", "S16", "R1", "R16", "R64"]);
        assert!(loads.iter().all(|load| load.phases.len() == 3));
        let scan = samples::scan();
        let names: Vec<String> = super::loads(&scan).into_iter().map(|load| load.name).collect();
        assert_eq!(names[0], "search · 5,000 /s");
    }

    #[test]
    fn caveats_stand_beside_what_they_spoil() {
        let scan = samples::scan();
        let loads = loads(&scan);
        assert_eq!(loads[0].caveats(), Vec::<Caveat>::new());
        let last = loads.last().unwrap();
        assert_eq!(last.caveat_words(), "rate not reached, generator limited");
        assert!(last.caveat_texts().starts_with("rate not reached: "), "{last:?}");
        assert!(last.caveat_texts().contains("; generator limited: "), "{last:?}");
        let grid = samples::grid();
        let cells = super::loads(&grid);
        assert_eq!(cells[0].caveat_texts(), "closed loop: tails not comparable");
        let all: Vec<&Load> = cells.iter().collect();
        assert_eq!(notes(&all), ["Closed loop: tails not comparable"], "said once of all");
        assert_eq!(brief_notes(&all), ["Closed loop"]);
    }

    #[test]
    fn a_drill_is_summed_up_by_what_it_cost() {
        let mut result = samples::faults();
        let check = |name: &str, seen: &str| Check {
            name: name.to_owned(),
            passed: Some(true),
            seen: seen.to_owned(),
        };
        result.checks = vec![
            check("kill: goodput recovers", "3 s after the fault for good (to the second)"),
            check("kill: keys lost", "0 of 300 (0.00 %, 0 allowed); all right 0.1 s after the load"),
        ];
        let said = verdict(&result).sentences;
        assert!(
            said.contains(&"Kill: 0 of 300 keys lost, goodput recovered after 3 s.".to_owned()),
            "{said:?}"
        );
    }

    #[test]
    fn a_poisson_count_may_miss_its_rate_by_chance() {
        let mut result = samples::scan();
        let phase = &mut result.phases[0];
        let lost = 2.0 * (phase.counts.offered as f64).sqrt();
        phase.counts.offered -= lost as u64;
        phase.counts.good = phase.counts.offered;
        assert!(phase.is_rate_reached());
        phase.counts.good = phase.counts.offered * 98 / 100;
        assert!(!phase.is_rate_reached());
    }

    #[test]
    fn the_verdict_names_what_failed_first() {
        let mut result = samples::faults();
        let said = |result: &RunResult| verdict(result).sentences.join(" ");
        assert_eq!(verdict(&result).tone, Tone::Bad);
        assert!(said(&result).contains("1 of 4 checks failed: no key is stale"), "{}", said(&result));
        result.checks.clear();
        result.incomplete = Some("it was interrupted".to_owned());
        assert!(said(&result).starts_with("Incomplete: it was interrupted."), "{}", said(&result));
        assert_eq!(verdict(&result).tone, Tone::Bad);
        let grid = samples::grid();
        assert_eq!(verdict(&grid).tone, Tone::Good);
        assert!(said(&grid).contains("closed loop: tails not comparable"), "{}", said(&grid));
        let scan = samples::scan();
        assert_eq!(verdict(&scan).tone, Tone::Doubtful);
        assert!(said(&scan).contains("overloaded at"), "{}", said(&scan));
    }

    #[test]
    fn the_headline_fails_exactly_when_the_checks_do() {
        let check = |name: &str, passed, good, wrong, misses| {
            let mut result = crate::fake::result(vec![crate::fake::phase(100.0, good, 100 - good)]);
            (result.phases[0].counts.wrong, result.phases[0].counts.misses) = (wrong, misses);
            result.checks = vec![Check { name: name.to_owned(), passed, seen: String::new() }];
            let Verdict { tone, sentences } = verdict(&result);
            assert_eq!(tone != Tone::Bad, result.has_passed());
            format!("{}: {}", tone.word(), sentences[1])
        };
        assert_eq!(
            check("c", Some(true), 100, 2, 2),
            "Read with care: 2 misses of stored keys among 100 replies, which the checks tolerate."
        );
        assert_eq!(
            check("c", Some(false), 100, 3, 1),
            "Failed: 1 miss of a stored key and 2 wrong answers among 100 replies."
        );
        assert_eq!(check("c", Some(true), 0, 0, 0), "Read with care: No replies were received.");
        assert!(check("c", None, 100, 0, 0).starts_with("Failed"));
        assert!(check(crate::result::OVERWHELMED_POINT, None, 100, 0, 0).starts_with("Read with care"));
    }
}
