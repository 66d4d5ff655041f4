//! Two profiles in one unit: microseconds of CPU time per request or, unless both have that, percent of the samples.
//!
//! Shares alone mislead, because an unchanged cost looks larger when another one disappears.

use anyhow::{Result, ensure};
use violet_results::words::per_second;

use super::change::Change;
use super::groups::{self, Group};
use super::input::Input;
use super::record::{LoadRecord, Meta};
use super::stacks::Stacks;
use super::{conditions, noise};

/// Two profiles of the same load.
pub struct Comparison<'a> {
    /// The first profile.
    pub before: Side<'a>,
    /// The second profile.
    pub after: Side<'a>,
    /// Whether costs are microseconds per request. Otherwise they are percent of all samples.
    pub is_timed: bool,
    /// The change of CPU time per request, if both sides have rounds.
    pub cpu: Option<Change>,
    /// The name of the closed-loop load and the change of its rate, if that was measured.
    pub throughput: Option<(String, Change)>,
    /// Why the two sides did different work, if they did. No change then gets a verdict.
    pub obstacle: Option<String>,
}

impl<'a> Comparison<'a> {
    /// Compares the second profile with the first.
    ///
    /// # Errors
    /// Their recorded loads differ.
    pub fn new(pair: &'a [Input; 2]) -> Result<Self> {
        let [first, second] = pair;
        let metas = first.meta.as_ref().zip(second.meta.as_ref());
        let load = |meta: &Meta| LoadRecord { rounds: 0, ..meta.load.clone() };
        ensure!(
            metas.is_none_or(|(old, new)| load(old) == load(new)),
            "{} and {} were taken under different loads, so they cannot be compared",
            first.name,
            second.name
        );
        let obstacle = conditions::obstacle(pair);
        let is_timed = obstacle.is_none() && pair.iter().all(|input| input.cpu_us_per_request.is_some());
        let [before, after] = pair.each_ref().map(|input| Side {
            input,
            stacks: &input.stacks,
            samples: input.stacks.samples(),
            total: input.cpu_us_per_request.filter(|_| is_timed).unwrap_or(100.0),
        });
        Ok(Self {
            before,
            after,
            is_timed,
            cpu: metas.filter(|_| is_timed).and_then(|(old, new)| Change::of_cpu(old, new)),
            throughput: metas.and_then(|(old, new)| Change::of_throughput(old, new)),
            obstacle,
        })
    }

    /// The verdict on a group or frame, from its samples before and after. See [`noise::of_part`] for `hidden`.
    pub fn verdict(&self, samples: [u64; 2], hidden: [u64; 2]) -> &'static str {
        if self.obstacle.is_some() {
            return noise::UNKNOWN;
        }
        let ratio = self.after.total / self.before.total;
        let ratios = self.cpu.as_ref().map_or(ratio..=ratio, |cpu| cpu.range.clone());
        noise::verdict(
            &noise::of_part(&(1.0..=1.0), samples[0], hidden[0], self.before.samples),
            &noise::of_part(&ratios, samples[1], hidden[1], self.after.samples),
        )
    }

    /// The verdicts on CPU time and throughput, a paragraph each.
    pub fn findings(&self) -> Vec<String> {
        let (old, new) = (self.before.total, self.after.total);
        let total = format!("CPU time per request: {old:.1} to {new:.1} us");
        let cpu = match (&self.obstacle, &self.cpu) {
            (Some(why), _) => format!(
                "CPU time is not comparable, because {why}. The tables show only shares. Profile both sides at one fixed \
                 rate that the nodes keep up with."
            ),
            _ if !self.is_timed => {
                "Only shares are compared, because a profile was idle or lacks its .costs.json.".to_owned()
            }
            (_, Some(cpu)) => format!("{total}, {cpu}. {}", cpu.evidence()),
            (_, None) => format!("{total}, {:+.1} %.", 100.0 * (new / old - 1.0)),
        };
        let throughput = self.throughput.iter().map(|(load, rate)| {
            let (old, new) = (per_second(rate.before), per_second(rate.after));
            format!("Throughput, {load}: {old} to {new} requests/s, {rate}. {}", rate.evidence())
        });
        std::iter::once(cpu).chain(throughput).collect()
    }
}

/// One side of a comparison.
pub struct Side<'a> {
    /// The profile.
    pub input: &'a Input,
    /// Its stacks.
    pub stacks: &'a Stacks,
    /// The number of samples in them.
    pub samples: u64,
    /// The cost of all samples.
    pub total: f64,
}

impl Side<'_> {
    /// The share of some samples.
    pub fn percent(&self, samples: u64) -> f64 {
        100.0 * samples as f64 / self.samples as f64
    }

    /// The cost of some samples.
    pub fn cost(&self, samples: u64) -> f64 {
        self.total * samples as f64 / self.samples as f64
    }

    /// The samples of a group. It prefers the shares in `meta.json`, because the stored stacks are pruned.
    pub fn samples_of(&self, group: Group) -> u64 {
        let mut recorded = self.input.meta.iter().flat_map(|meta| &meta.sampling.groups);
        let share = recorded.find(|(name, _)| name == group.name()).map(|(_, share)| *share);
        let share = share.unwrap_or_else(|| self.stacks.share(|frames| groups::group_of(frames) == group));
        (share * self.samples as f64).round() as u64
    }
}
