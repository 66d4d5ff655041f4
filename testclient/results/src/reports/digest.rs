//! What every kind of report says about a result: loads with their repeats, key figures and caveats.
//!
//! A [`Load`] is one setting of one group with all its repeats. Rates are medians over the repeats, latencies come from
//! the repeats' histograms added up. Anything that could make a figure misleading is a caveat, and every report prints
//! a load's caveats beside its figures. Deliberately not here: rendering, and comparisons between results.

use std::collections::BTreeSet;

use crate::access::Access;
use crate::findings;
use crate::result::{Counts, Loop, Phase, RunResult};
use crate::spread::Spread;
use crate::statistics::Estimate;
use crate::words;

/// The caveat label for closed loops, whose tail latencies are not comparable with an open loop's.
const CLOSED: &str = "closed loop";
/// Begins the suffix that [`group_of_step`] adds.
const STEP: &str = " (step ";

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

impl Caveat {
    /// The caveat's wording in the headline sentence: in full for a closed loop, otherwise only its label.
    pub(crate) fn quoted(self) -> String {
        if self.word == CLOSED { self.text } else { self.word.to_owned() }
    }
}

/// The group for the loads of a plan's step, if an earlier step has used `group` with other settings.
pub fn group_of_step(group: &str, step: usize) -> String {
    format!("{group}{STEP}{step})")
}

/// The loads of a result in the order of their first phases.
pub fn loads(result: &RunResult) -> Vec<Load<'_>> {
    let mut loads: Vec<Load> = Vec::new();
    for phase in &result.phases {
        match loads.iter_mut().find(|load| phase.is_repetition_of(load.first())) {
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
    /// Whether a threshold's `in NAME` refers to this load.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.step_of_rounds() == Some(name)
            || [self.plain_group(), self.group, self.name.as_str()].contains(&name)
            || self.phases.iter().any(|phase| phase.name == name)
    }

    /// The step's name, if this load is from the rounds of a `faults` step. They have one group per operation.
    pub(crate) fn step_of_rounds(&self) -> Option<&'a str> {
        let (step, operation) = self.plain_group().rsplit_once(' ')?;
        (self.first().ends_with_keys && matches!(operation, "GET" | "PUT")).then_some(step)
    }

    /// The group without the suffix of [`group_of_step`].
    fn plain_group(&self) -> &'a str {
        self.group.rsplit_once(STEP).map_or(self.group, |(group, _)| group)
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

    /// Its reads and its writes, or all its requests if it has only one of the two.
    pub fn parts(&self) -> &'static [Access] {
        Access::parts(self.phases.iter().copied())
    }

    /// All repeats' latencies of some requests.
    pub fn latency_of(&self, part: Access, kind: Kind) -> Spread {
        let mut all = Spread::default();
        self.phases.iter().for_each(|phase| all.merge(&latency_of(phase, part, kind)));
        all
    }

    /// The median and the 99th percentile, of reads and writes apart.
    pub fn latency_text(&self) -> String {
        let text = |&part: &Access| {
            let latency = self.latency_of(part, Kind::Corrected);
            let [p50, p99] = [50.0, 99.0].map(|at| latency.text(at, words::latency));
            format!("{} {p50}, p99 {p99}", part.figure("p50"))
        };
        self.parts().iter().map(text).collect::<Vec<_>>().join("; ")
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
        if self.first().is_summary() {
            push("no histogram", "no histogram: this file has only p50, p99, p99.9 and max".to_owned());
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
    latency_where(phase, kind, |name| operation.is_none_or(|operation| operation == name))
}

/// A phase's latency distribution for its reads, its writes or both.
pub fn latency_of(phase: &Phase, part: Access, kind: Kind) -> Spread {
    latency_where(phase, kind, |name| part.includes(name))
}

fn latency_where(phase: &Phase, kind: Kind, wanted: impl Fn(&str) -> bool) -> Spread {
    let mut all = Spread::default();
    if phase.is_summary() && kind == Kind::LastTry {
        return all;
    }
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

/// Whether these loads failed over; `None` if there are none.
pub fn failover<'a>(phases: impl IntoIterator<Item = &'a Phase>) -> Option<String> {
    let (on, off): (Vec<&Phase>, Vec<&Phase>) = phases.into_iter().partition(|phase| phase.fails_over);
    let groups: BTreeSet<&str> = on.iter().map(|phase| phase.group.as_str()).collect();
    match (on.is_empty(), off.is_empty()) {
        (true, true) => None,
        (true, false) => Some("off, so each retry went to the same server".to_owned()),
        (false, true) => Some("on, so each retry went to another server".to_owned()),
        (false, false) => Some(format!("on in {}, and otherwise off", Vec::from_iter(groups).join(", "))),
    }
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

/// Converts the first letter to upper case.
pub fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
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
}
