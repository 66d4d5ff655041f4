//! Looks for the rate at which servers are saturated, and for the one at which they are overwhelmed.
//!
//! Rates of an open loop rise by a constant factor; each is a phase. The *peak* is the largest goodput seen. The
//! *overwhelmed point* is the first rate above all that were served well at which goodput is [`COLLAPSED_SHARE`] below
//! that peak, or failures pass [`FAILURE_SHARE_MAX`]. The rate of the peak is then looked at more closely, between its
//! neighbours. After a rate that was too much, the servers are given time to work off their queues ([`crate::calm`]).
//!
//! A step that misses its rate says something about the servers only if the generator kept up. If the generator was the
//! bottleneck, the step is *spoiled* and repeated once. If that happens again, the search ends, because higher rates
//! would measure only the generator.

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use crate::calm::Calm;
use crate::interrupt::Stop;
use crate::load::{Observer, PhasePlan, run_phase};
use crate::workload::Keys;
use violet_results::result::Phase;

/// How far goodput falls below the peak when servers are overwhelmed.
const COLLAPSED_SHARE: f64 = 0.1;
/// The fraction of skipped requests above which the generator counts as the bottleneck.
const SKIPPED_SHARE_MAX: f64 = 0.01;
/// The fraction of failed requests above which the servers count as overwhelmed.
const FAILURE_SHARE_MAX: f64 = 0.01;

/// How a search is done.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct SearchPlan {
    /// The template for each step. The search sets the rate; `seconds` is the length of one step.
    pub step: PhasePlan,
    /// The first rate, in requests a second.
    pub from_rate: f64,
    /// No rate above this is tried.
    pub to_rate: f64,
    /// The ratio between consecutive rates.
    pub factor: f64,
}

impl Default for SearchPlan {
    fn default() -> Self {
        Self {
            step: PhasePlan { name: "search".to_owned(), seconds: 3.0, warm_up: 1.0, ..PhasePlan::default() },
            from_rate: 1_000.0,
            to_rate: 2_000_000.0,
            factor: 1.4,
        }
    }
}

/// The result of a saturation search.
#[derive(Clone, Debug)]
pub struct Found {
    /// All steps, in the order of their rates, one group.
    pub phases: Vec<Phase>,
    /// The largest goodput, in good answers a second.
    pub peak_goodput: f64,
    /// The offered rate at the peak goodput.
    pub peak_rate: f64,
    /// The first rate at which the servers were overwhelmed, and how that showed.
    pub overwhelmed: Option<(f64, String)>,
    /// Why the search ended early, if it did.
    pub unfinished: Option<String>,
}

/// Runs a saturation search. `observer` sees each step as it runs and may stop it, which ends the search, as `stop`
/// does.
///
/// # Errors
/// If the plan is invalid or a socket fails.
pub fn search(plan: &SearchPlan, keys: &mut Keys, stop: &Stop, observer: Observer<'_>) -> Result<Found> {
    let calm = Calm::new(&keys.target.servers, keys.target.format)?;
    let make = &mut |step: &PhasePlan| {
        let mut is_stopped = false;
        let phase = run_phase(step, keys, &mut |progress| {
            let wish = observer(progress);
            is_stopped |= wish.is_break();
            wish
        })?;
        Ok((phase, is_stopped))
    };
    search_with(plan, make, &mut || calm.wait(stop))
}

/// Runs one step. The bool is true if it was stopped early, which ends the search.
type Make<'a> = &'a mut dyn FnMut(&PhasePlan) -> Result<(Phase, bool)>;
/// Waits until the servers have drained a step's backlog.
type Settle<'a> = &'a mut dyn FnMut() -> Result<()>;

/// Runs a saturation search in which `make` executes each step.
///
/// # Errors
/// If the plan is invalid, or `make` or `settle` fails.
pub fn search_with(plan: &SearchPlan, make: Make<'_>, settle: Settle<'_>) -> Result<Found> {
    plan.check()?;
    let mut search = Search {
        plan,
        make,
        settle,
        found: Found {
            phases: Vec::new(),
            peak_goodput: 0.0,
            peak_rate: 0.0,
            overwhelmed: None,
            unfinished: None,
        },
        served_up_to: 0.0,
        too_much: Vec::new(),
    };
    while search.too_much.is_empty() && search.found.unfinished.is_none() {
        search.climb()?;
        // Refine the peak by trying the geometric midpoint to each neighbouring rate.
        let (middle, peak) = (plan.factor.sqrt(), search.found.peak_rate);
        for rate in [peak / middle, peak * middle] {
            search.step(rate)?;
        }
        // A failure below a rate that was served well was transient, and the climb continues.
        search.too_much.retain(|(rate, _)| search.served_up_to < *rate);
    }
    Ok(search.end())
}

/// A search under way.
struct Search<'a> {
    plan: &'a SearchPlan,
    make: Make<'a>,
    settle: Settle<'a>,
    found: Found,
    /// The largest rate that was served well.
    served_up_to: f64,
    /// The rates that overwhelmed the servers, each with the symptom.
    too_much: Vec<(f64, String)>,
}

/// How the servers coped with one step's rate.
enum Judgement {
    /// Nearly all requests were answered correctly and in time.
    Served,
    /// The rate was missed, but goodput did not collapse and few requests failed.
    Strained,
    /// The servers were overwhelmed, and how that showed.
    TooMuch(String),
    /// The generator was the bottleneck, for this reason, so the step is inconclusive.
    Spoiled(String),
}

impl Search<'_> {
    /// Raises the rate until the servers are overwhelmed or the search cannot continue.
    fn climb(&mut self) -> Result<()> {
        let mut rate = self.plan.from_rate.max(self.served_up_to * self.plan.factor);
        while self.too_much.is_empty() && self.found.unfinished.is_none() {
            if self.plan.to_rate < rate {
                self.found.unfinished =
                    Some(format!("the search reached its limit of {:.0}/s", self.plan.to_rate));
                break;
            }
            if let Some(why) = self.step(rate)? {
                self.found.unfinished = Some(format!("at {rate:.0}/s {why}"));
            }
            rate *= self.plan.factor;
        }
        Ok(())
    }

    /// Runs one step, and repeats it once if the generator was the bottleneck. Returns the reason if it was both times.
    fn step(&mut self, rate: f64) -> Result<Option<String>> {
        let mut spoiled = None;
        for _ in 0..2 {
            if self.found.unfinished.is_some() {
                break;
            }
            let (phase, is_stopped) = (self.make)(&self.plan.at(rate))?;
            if is_stopped {
                self.found.unfinished = Some("the search was stopped".to_owned());
                self.found.phases.push(phase);
                return Ok(None);
            }
            let judgement = self.judge(rate, &phase);
            if !matches!(judgement, Judgement::Served) {
                (self.settle)()?;
            }
            if let Judgement::Spoiled(why) = judgement {
                spoiled = Some((phase, why));
                continue;
            }
            self.note(rate, phase, judgement);
            return Ok(None);
        }
        let Some((phase, why)) = spoiled else { return Ok(None) };
        // The goodput still counts towards the peak, although the generator was the bottleneck.
        self.note(rate, phase, Judgement::Strained);
        Ok(Some(why))
    }

    fn judge(&self, rate: f64, phase: &Phase) -> Judgement {
        if phase.is_rate_reached() {
            return Judgement::Served;
        }
        let (counts, generator) = (&phase.counts, &phase.generator);
        let share = |count: u64, of: u64| count as f64 / of.max(1) as f64;
        if phase.is_spoiled() {
            return Judgement::Spoiled(format!(
                "the generator was the bottleneck: it sent {:.0} requests/s with a 99th percentile \
                 send delay of {:.0} ms",
                phase.per_second(counts.sent),
                generator.lateness_p99_ms
            ));
        }
        let failures = share(counts.timed_out + counts.refused + counts.wrong, counts.sent);
        if FAILURE_SHARE_MAX < failures {
            return Judgement::TooMuch(format!("{:.1} % of the requests failed", 100.0 * failures));
        }
        let skipped = share(counts.skipped, counts.offered);
        if SKIPPED_SHARE_MAX < skipped {
            return Judgement::Spoiled(format!(
                "the generator was the bottleneck: {:.1} % of the slots were skipped because too many \
                 requests were in flight",
                100.0 * skipped
            ));
        }
        let (goodput, peak) = (phase.good_per_second(), self.found.peak_goodput);
        // Below the peak's rate less is asked for, so less goodput there says nothing.
        if self.found.peak_rate < rate && goodput < (1.0 - COLLAPSED_SHARE) * peak {
            let below = 100.0 * (1.0 - goodput / peak);
            return Judgement::TooMuch(format!("goodput {goodput:.0}/s is {below:.0} % below the peak"));
        }
        Judgement::Strained
    }

    fn note(&mut self, rate: f64, phase: Phase, judgement: Judgement) {
        let goodput = phase.good_per_second();
        if self.found.peak_goodput < goodput {
            (self.found.peak_goodput, self.found.peak_rate) = (goodput, rate);
        }
        self.found.phases.push(phase);
        match judgement {
            Judgement::Served => self.served_up_to = self.served_up_to.max(rate),
            Judgement::TooMuch(how) => self.too_much.push((rate, how)),
            Judgement::Strained | Judgement::Spoiled(_) => {}
        }
    }

    fn end(self) -> Found {
        let Self { mut found, too_much, .. } = self;
        found.overwhelmed = too_much.into_iter().min_by(|(one, _), (other, _)| one.total_cmp(other));
        found.phases.sort_by(|one, other| rate_of(one).total_cmp(&rate_of(other)));
        found
    }
}

impl SearchPlan {
    /// Validates the settings.
    ///
    /// # Errors
    /// If a setting is invalid. The message names the field and its valid values.
    pub fn check(&self) -> Result<()> {
        let place = &self.step.name;
        if !(1.01..=10.0).contains(&self.factor) {
            bail!("{place}: factor {} must be 1.01 to 10", self.factor);
        }
        if !(0.0 < self.from_rate && self.from_rate <= self.to_rate && self.to_rate <= 1e7) {
            let (from, to) = (self.from_rate, self.to_rate);
            bail!(
                "{place}: from-rate {from} and to-rate {to} must be in ascending order, above 0 and \
                 at most 10000000"
            );
        }
        self.at(self.from_rate).check()
    }

    fn at(&self, rate: f64) -> PhasePlan {
        let name = format!("{} {rate:.0}/s", self.step.name);
        PhasePlan {
            name,
            group: self.step.name.clone(),
            rate: Some(rate),
            clients: None,
            ..self.step.clone()
        }
    }
}

fn rate_of(phase: &Phase) -> f64 {
    match phase.timing {
        violet_results::result::Loop::Open { rate, .. } => rate,
        violet_results::result::Loop::Closed { .. } => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_results::fake;

    /// Searches on servers that answer so much at a rate: good requests and failed ones.
    fn search_on(servers: impl Fn(f64) -> (u64, u64)) -> Found {
        let plan = SearchPlan { from_rate: 400.0, to_rate: 10_000.0, factor: 1.5, ..SearchPlan::default() };
        let mut make = |step: &PhasePlan| {
            let rate = step.rate.unwrap();
            let (good, failed) = servers(rate);
            Ok((fake::phase(rate, good, failed), false))
        };
        search_with(&plan, &mut make, &mut || Ok(())).unwrap()
    }

    #[test]
    fn a_collapse_of_goodput_is_found_above_the_peak_and_never_below_it() {
        let found = search_on(|rate| if rate < 1_000.0 { (rate as u64, 0) } else { (500, 0) });
        // 400, 600, 900, 1350; and the neighbours of 900.
        assert_eq!(found.phases.len(), 6);
        assert_eq!(found.peak_rate, 900.0);
        let (rate, why) = found.overwhelmed.unwrap();
        assert!((1_102.0..1_103.0).contains(&rate), "{rate}");
        assert_eq!(why, "goodput 500/s is 44 % below the peak");
    }

    #[test]
    fn failures_overwhelm_as_well_and_a_limit_of_rates_is_told() {
        let found =
            search_on(|rate| if rate < 1_000.0 { (rate as u64, 0) } else { (1_000, rate as u64 - 1_000) });
        assert!(found.overwhelmed.unwrap().1.ends_with("of the requests failed"));
        let found = search_on(|rate| (rate as u64, 0));
        assert_eq!(
            (found.overwhelmed, found.unfinished.unwrap()),
            (None, "the search reached its limit of 10000/s".to_owned())
        );
    }

    /// Searches on servers that take 1,000 requests a second. `change` alters each step, given its rate and how often
    /// that was tried.
    fn search_changed(change: impl Fn(f64, usize, &mut Phase)) -> Found {
        let plan = SearchPlan { from_rate: 400.0, to_rate: 10_000.0, factor: 1.5, ..SearchPlan::default() };
        let mut rates: Vec<f64> = Vec::new();
        let mut make = |step: &PhasePlan| {
            let rate = step.rate.unwrap();
            let tries = rates.iter().filter(|tried| **tried == rate).count();
            rates.push(rate);
            let mut phase = fake::phase(rate, (rate as u64).min(1_000), (rate as u64).saturating_sub(1_000));
            change(rate, tries, &mut phase);
            Ok((phase, false))
        };
        search_with(&plan, &mut make, &mut || Ok(())).unwrap()
    }

    #[test]
    fn a_rate_below_one_that_was_served_well_never_overwhelms() {
        // What is left of the step before spoils the first closer look.
        let found = search_changed(|rate, _, phase| {
            if (700.0..800.0).contains(&rate) {
                *phase = fake::phase(rate, 0, rate as u64);
            }
        });
        assert!(1_000.0 < found.overwhelmed.unwrap().0);
    }

    #[test]
    fn what_the_generator_spoils_is_made_once_more_and_never_laid_to_the_servers() {
        let stall = |phase: &mut Phase| {
            phase.counts.skipped = phase.counts.sent / 2;
            phase.counts.offered += phase.counts.skipped;
            phase.generator.skipped_late = phase.counts.skipped;
        };
        let found = search_changed(|rate, tries, phase| {
            if rate == 600.0 && tries == 0 {
                stall(phase);
            }
        });
        assert!(1_000.0 < found.overwhelmed.unwrap().0);
        let found = search_changed(|rate, _, phase| {
            if rate == 600.0 {
                stall(phase);
            }
        });
        assert_eq!(found.overwhelmed, None);
        let why = found.unfinished.unwrap();
        assert!(
            why.starts_with("at 600/s the generator was the bottleneck: it sent 600 requests/s"),
            "{why}"
        );
    }

    #[test]
    fn the_search_continues_after_a_transient_failure() {
        let found = search_changed(|rate, _, phase| {
            if rate == 600.0 {
                *phase = fake::phase(rate, 550, 50);
            }
        });
        assert!(1_000.0 < found.overwhelmed.unwrap().0);
    }

    #[test]
    fn slots_that_are_skipped_end_the_search() {
        let found = search_changed(|rate, _, phase| {
            if 800.0 < rate {
                *phase = fake::phase(rate, 800, 0);
                phase.counts.skipped = rate as u64 - 800;
                phase.counts.offered += phase.counts.skipped;
            }
        });
        assert_eq!((found.overwhelmed, found.peak_goodput), (None, 800.0));
        assert!(found.unfinished.unwrap().contains("% of the slots were skipped"));
    }
}
