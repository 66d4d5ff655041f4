//! Analyses a sweep over offered rates: how goodput and latency change, where goodput peaks, and where overload begins.
//!
//! The overwhelmed point is the first load above all that were served well at which goodput falls a tenth below the
//! peak, or at which more than one request of a hundred fails. Deliberately not here: the search that makes the loads.

use super::digest::{Kind, Load};
use crate::result::{Loop, Phase};
use crate::spread::Spread;
use crate::words;

/// The fewest offered rates for which a group gets a knee curve.
const RATES_MIN: usize = 3;
/// Past the peak, goodput below this fraction of it indicates overload.
const OVERLOAD_GOODPUT_SHARE: f64 = 0.9;
/// A larger fraction of failed requests indicates overload.
const FAILURE_SHARE_MAX: f64 = 0.01;

/// One group's goodput and latency as a function of the offered rate.
#[derive(Clone, Debug)]
pub struct Knee {
    /// The group.
    pub group: String,
    /// The measurements, by ascending offered rate.
    pub points: Vec<Point>,
    /// The index of the point with the highest goodput.
    pub peak: usize,
    /// The index of the point at which overload begins, with the symptom.
    pub overwhelmed: Option<(usize, String)>,
}

/// The measurements at one offered rate.
#[derive(Clone, Debug)]
pub struct Point {
    /// The target rate in requests per second.
    pub offered: f64,
    /// Correct replies per second, as the median of the repetitions.
    pub good: f64,
    /// The lowest goodput of any repetition.
    pub good_min: f64,
    /// The highest goodput of any repetition.
    pub good_max: f64,
    /// Latency from the scheduled send time.
    pub latency: Spread,
    /// The fraction of sent requests that failed.
    pub failures: f64,
    /// Whether the generator was the limit, so that failures say nothing about the servers.
    pub is_spoiled: bool,
    /// The labels of the load's caveats.
    pub caveats: String,
}

impl Knee {
    /// The knee curve of every group that has enough distinct rates.
    pub fn all(loads: &[Load]) -> Vec<Self> {
        let mut groups: Vec<&str> = loads.iter().map(|load| load.group).collect();
        groups.dedup();
        let mut seen = Vec::new();
        groups.retain(|group| {
            !seen.contains(group) && {
                seen.push(*group);
                true
            }
        });
        groups.into_iter().filter_map(|group| Self::of(group, loads)).collect()
    }

    fn of(group: &str, loads: &[Load]) -> Option<Self> {
        let of_group = loads.iter().filter(|load| load.group == group);
        let mut points: Vec<Point> = of_group.filter_map(Point::of).collect();
        points.sort_by(|one, other| one.offered.total_cmp(&other.offered));
        if points.len() < RATES_MIN || points.windows(2).any(|pair| pair[0].offered == pair[1].offered) {
            return None;
        }
        let by_good = |one: &(usize, &Point), other: &(usize, &Point)| one.1.good.total_cmp(&other.1.good);
        let (peak, _) = points.iter().enumerate().max_by(by_good)?;
        let overwhelmed = overwhelmed(&points, peak);
        Some(Self { group: group.to_owned(), points, peak, overwhelmed })
    }

    /// Peak and overwhelmed point in words.
    pub fn sentence(&self) -> String {
        let peak = &self.points[self.peak];
        let overwhelmed = match &self.overwhelmed {
            Some((index, why)) => {
                format!("overloaded at {} and above: {why}", words::rate(self.points[*index].offered))
            }
            None if self.points.iter().any(|point| point.is_spoiled) => {
                "the overload point is unknown because the generator was the bottleneck".to_owned()
            }
            None => "not overloaded at any tested rate".to_owned(),
        };
        let caveats = &peak.caveats;
        let caveat = if caveats.is_empty() { String::new() } else { format!("; {caveats}") };
        format!(
            "Goodput in {} peaks at {} with {} offered (p99 {}{caveat}); {overwhelmed}.",
            self.group,
            words::rate(peak.good),
            words::rate(peak.offered),
            peak.latency.text(99.0, words::latency),
        )
    }
}

impl Point {
    fn of(load: &Load) -> Option<Self> {
        let Loop::Open { rate, .. } = load.first().timing else { return None };
        let rates = load.rates(Phase::good_per_second);
        Some(Self {
            offered: rate,
            good: load.rate(Phase::good_per_second),
            good_min: rates.iter().copied().fold(f64::INFINITY, f64::min),
            good_max: rates.iter().copied().fold(0.0, f64::max),
            latency: load.latency(None, Kind::Corrected),
            failures: load.counts().failure_share(),
            is_spoiled: load.phases.iter().any(|phase| !phase.is_rate_reached() && phase.is_spoiled()),
            caveats: load.caveat_words(),
        })
    }
}

/// The index and symptom of the first overloaded point above all healthy ones, skipping generator-limited points.
fn overwhelmed(points: &[Point], peak: usize) -> Option<(usize, String)> {
    let why = |(index, point): (usize, &Point)| {
        if FAILURE_SHARE_MAX < point.failures {
            return Some(format!("{} of the requests fail", words::percent(point.failures)));
        }
        let share = point.good / points[peak].good;
        let is_fallen = peak < index && share < OVERLOAD_GOODPUT_SHARE;
        is_fallen.then(|| format!("goodput falls to {} of the peak", words::percent(share)))
    };
    let reasons: Vec<Option<String>> = points.iter().enumerate().map(why).collect();
    let first = reasons.iter().rposition(Option::is_none).map_or(0, |last| last + 1);
    let mut above = reasons.into_iter().enumerate().skip(first);
    above.find_map(|(index, why)| Some((index, why.filter(|_| !points[index].is_spoiled)?)))
}

#[cfg(test)]
mod tests {
    use super::super::{digest, samples};
    use super::*;

    fn point(offered: f64, good: f64, failures: f64) -> Point {
        let (good_min, good_max, caveats) = (good, good, String::new());
        let latency = Spread::default();
        Point { offered, good, good_min, good_max, latency, failures, is_spoiled: false, caveats }
    }

    #[test]
    fn a_fall_of_a_tenth_or_a_failure_of_a_hundredth_overwhelms() {
        let of = |points: &[Point], peak| overwhelmed(points, peak).map(|(index, _)| index);
        let falls =
            [point(1.0, 1.0, 0.0), point(2.0, 2.0, 0.01), point(3.0, 1.85, 0.0), point(4.0, 1.7, 0.0)];
        assert_eq!(of(&falls, 1), Some(3));
        let fails = [point(1.0, 1.0, 0.0), point(2.0, 1.9, 0.02), point(3.0, 2.0, 0.5)];
        assert_eq!(of(&fails, 2), Some(1));
        assert_eq!(of(&falls[..2], 1), None);
        let recovers =
            [point(1.0, 1.0, 0.0), point(2.0, 0.0, 1.0), point(3.0, 3.0, 0.0), point(4.0, 2.0, 0.3)];
        assert_eq!(
            of(&recovers, 2),
            Some(3),
            "what is served at a higher rate is not too much at a lower one"
        );
        let mut late = fails.clone();
        late[1].is_spoiled = true;
        assert_eq!(of(&late, 2), Some(2), "what the generator spoiled says nothing");
        // Before the peak, less is no fall.
        assert_eq!(of(&[point(1.0, 1.0, 0.0), point(2.0, 2.0, 0.0)], 1), None);
    }

    #[test]
    fn curves_are_drawn_of_groups_with_several_rates_only() {
        let scan = samples::scan();
        let knees = Knee::all(&digest::loads(&scan));
        assert_eq!(knees.len(), 1);
        let (index, _) = knees[0].overwhelmed.as_ref().unwrap();
        assert!(knees[0].peak < *index);
        assert_eq!(Knee::all(&digest::loads(&samples::grid())).len(), 0);
    }
}
