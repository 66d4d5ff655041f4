//! Reduces a row's samples to its figure and verdict. Ratios are taken within a round, so drift cancels.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, anyhow};
use serde::Serialize;
use violet_measure::bench::Peer;
use violet_results::statistics::Estimate;

use super::rows::{Comparison, Goal, Method, Row, Scale, Storage};
use super::sample::{
    BARE_IO, BEST_CASE, DEFAULT_MODE, DEFAULT_SETTINGS, ECHO, ETCD, MEMCACHED, OTHER, PEAK, PROXIED,
    RESTARTED, Sample, VIOLET, WITHOUT_IO, WRITE_CALLS,
};
use crate::bench::noise::spread;
use crate::servers::client_loads::ClientLoad;
use violet_measure::load::IdKind;

/// The samples of a row, and a note on its setup.
pub type Measured = Result<(Vec<Sample>, String)>;

/// The median and range of some figures.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Summary {
    pub median: f64,
    pub min: f64,
    pub max: f64,
    /// The interquartile range, relative to the median.
    pub spread: f64,
}

impl Summary {
    /// Summarizes the finite figures, which excludes results of division by zero; `None` if there are none.
    pub fn of(figures: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = figures.into_iter().filter(|figure| figure.is_finite()).collect();
        sorted.sort_by(f64::total_cmp);
        let (median, last) = (Estimate::of(&sorted)?.median, sorted.len() - 1);
        Some(Self { median, min: sorted[0], max: sorted[last], spread: spread(&sorted) })
    }
}

/// How a row ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Reached,
    Missed,
    /// The row has no goal.
    Measured,
    /// Every run had a high steal time or spread.
    Undecided,
    /// A peer or a privilege is missing.
    Skipped,
    /// A server failed, a reply was wrong, a datagram was fragmented, or a steady row had a second without service.
    Failed,
}

/// A measured row.
#[derive(Debug, Serialize)]
pub struct Outcome {
    #[serde(flatten)]
    pub row: Row,
    pub figure: Option<Summary>,
    /// The series that the figure is relative to.
    pub baseline: Option<&'static str>,
    /// Violet relative to each other series.
    pub ratios: BTreeMap<&'static str, Summary>,
    /// The seconds without a successful reply. Only the steady rows have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds_without_service: Option<usize>,
    pub verdict: Verdict,
    pub notes: Vec<String>,
    /// In chronological order.
    pub samples: Vec<Sample>,
}

impl Outcome {
    pub fn unmeasured(row: Row, verdict: Verdict, reason: &anyhow::Error) -> Self {
        Self { verdict, notes: vec![format!("{reason:#}")], ..Self::of(row, Vec::new()) }
    }

    /// An error from [`skip`] skips the row; any other fails it.
    pub fn of_measured(row: Row, measured: Measured) -> Self {
        match measured {
            Ok((samples, note)) => {
                let mut outcome = Self::of(row, samples);
                outcome.notes.extend(Some(note).filter(|note| !note.is_empty()));
                outcome
            }
            Err(error) if error.is::<Skip>() => Self::unmeasured(row, Verdict::Skipped, &error),
            Err(error) => Self::unmeasured(row, Verdict::Failed, &error),
        }
    }

    pub fn of(row: Row, samples: Vec<Sample>) -> Self {
        let is_ratio = !matches!(row.method, Method::Storage(storage) if storage.quantity().is_some());
        let ratios = if is_ratio { ratios(&samples) } else { BTreeMap::new() };
        let baseline = baseline(row.method, &ratios);
        let total = |count: fn(&Sample) -> u64| series(&samples, VIOLET).map(count).sum::<u64>();
        let unserved = total(|sample| sample.refused + sample.lost);
        let rates = || series(&samples, VIOLET).map(|sample| sample.answered_per_second);
        let (range, sum) = (Summary::of(rates()), rates().sum::<f64>());
        let mean = sum / rates().count() as f64;
        let figure = match row.method {
            Method::LoadCommand => Summary::of([unserved as f64 / (sum + unserved as f64)]),
            Method::SustainedBatches(IdKind::Session) => Summary::of(range.map(|range| mean / range.max)),
            Method::SustainedBatches(IdKind::Course)
            | Method::SustainedOpen(_)
            | Method::Steady(_)
            | Method::Scale(_, Scale::Steadiness) => Summary::of(range.map(|range| range.min / mean)),
            Method::Scale(_, Scale::Crash(_) | Scale::Pause | Scale::Start | Scale::Datagrams) => {
                Summary::of(samples.iter().map(compared))
            }
            // These rows have no peer, so their figure is a ratio only with `--other`.
            Method::Course(_) | Method::Scale(_, Scale::Rate | Scale::IdleCpu | Scale::IdleBytes) => baseline
                .map(|name| ratios[name])
                .or_else(|| Summary::of(series(&samples, VIOLET).map(compared))),
            Method::Compare(_)
            | Method::Scale(..)
            | Method::Overload(_)
            | Method::Memory
            | Method::Storage(Storage::GetRate)
            | Method::Clients(..)
            | Method::Bulk(_)
            | Method::Bursts(_)
            | Method::Unloaded
            | Method::Strict(_) => baseline.map(|name| ratios[name]),
            Method::Storage(Storage::ColdLatency | Storage::SyncLatency) => added_latency(&samples),
            Method::Storage(Storage::Amplification(_)) => Summary::of(series(&samples, VIOLET).map(compared)),
            Method::Storage(Storage::PeakRss(_)) => {
                Summary::of(samples.iter().map(compared).reduce(f64::max))
            }
        };
        let seconds_without_service = (matches!(row.method, Method::Steady(_)) && !samples.is_empty())
            .then(|| rates().filter(|rate| *rate == 0.0).count());
        let mut notes = faults(row.method, &samples);
        let verdict = match (figure.map(|figure| figure.median), row.goal) {
            _ if !notes.is_empty() || Some(0) < seconds_without_service => Verdict::Failed,
            (None, _) => Verdict::Skipped,
            (Some(_), None) => Verdict::Measured,
            (Some(median), Some(Goal::AtLeast(goal))) if goal <= median => Verdict::Reached,
            (Some(median), Some(Goal::AtMost(goal))) if median <= goal => Verdict::Reached,
            (Some(median), Some(Goal::LosslessAtLeast(goal))) if goal <= median && unserved == 0 => {
                Verdict::Reached
            }
            (Some(_), Some(_)) => Verdict::Missed,
        };
        notes.extend(seconds_without_service.map(|seconds| format!("{seconds} s without service")));
        notes.extend(baseline.and_then(|peer| busiest_nodes(&samples, peer)));
        notes.extend(caveats(row.method, &samples));
        Self { row, figure, baseline, ratios, seconds_without_service, verdict, notes, samples }
    }
}

/// Why this machine cannot measure a row.
#[derive(Debug)]
struct Skip(String);

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The error for a row that this machine cannot measure.
pub fn skip(reason: impl Into<String>) -> anyhow::Error {
    anyhow!(Skip(reason.into()))
}

/// The names of all series, in report order.
pub fn series_names() -> impl Iterator<Item = &'static str> {
    [
        VIOLET,
        PEAK,
        MEMCACHED,
        WITHOUT_IO,
        BARE_IO,
        WRITE_CALLS,
        RESTARTED,
        DEFAULT_MODE,
        DEFAULT_SETTINGS,
        BEST_CASE,
        PROXIED,
        ECHO,
        ETCD,
        OTHER,
    ]
    .into_iter()
    .chain(Peer::ALL.map(Peer::name))
}

pub fn series<'a>(samples: &'a [Sample], name: &'a str) -> impl Iterator<Item = &'a Sample> {
    samples.iter().filter(move |sample| sample.series == name)
}

fn compared(sample: &Sample) -> f64 {
    sample.quantity.or(sample.rss_growth_bytes_per_key).unwrap_or(sample.answered_per_second)
}

/// What waiting for the disk adds to a request, in units of the bare I/O.
fn added_latency(samples: &[Sample]) -> Option<Summary> {
    let p50 = |name| series(samples, name).map(compared);
    let rounds = p50(VIOLET).zip(p50(WITHOUT_IO)).zip(p50(BARE_IO));
    Summary::of(rounds.map(|((with, without), bare)| (with - without) / bare))
}

fn ratios(samples: &[Sample]) -> BTreeMap<&'static str, Summary> {
    let ratio = |name| {
        let rounds = series(samples, VIOLET).zip(series(samples, name));
        Some((name, Summary::of(rounds.map(|(own, other)| compared(own) / compared(other)))?))
    };
    series_names().filter(|&name| name != VIOLET).filter_map(ratio).collect()
}

/// The least favourable comparison with a store.
fn baseline(method: Method, ratios: &BTreeMap<&'static str, Summary>) -> Option<&'static str> {
    let mut names: Vec<_> =
        ratios.keys().copied().filter(|name| ![ECHO, WITHOUT_IO].contains(name)).collect();
    names.sort_by(|a, b| ratios[a].median.total_cmp(&ratios[b].median));
    match method {
        Method::Memory => names.pop(),
        Method::Course(course) if course.quantity().is_some() => None,
        _ => names.first().copied(),
    }
}

/// The problems that fail a row: wrong replies, IP fragments despite an MTU, or no successful request.
fn faults(method: Method, samples: &[Sample]) -> Vec<String> {
    let mut faults = Vec::new();
    for name in series_names() {
        let total = |count: fn(&Sample) -> u64| series(samples, name).map(count).sum::<u64>();
        let (wrong, fragments) = (total(|sample| sample.wrong), total(|sample| sample.fragments));
        if 0 < wrong {
            let statuses = series(samples, name).flat_map(|sample| &sample.wrong_statuses);
            let statuses: String = statuses.map(|(status, count)| format!(", {count} x {status}")).collect();
            faults.push(format!("{name}: {wrong} wrong replies{statuses}"));
        }
        // Outside a private namespace, the counter includes other programs.
        if 0 < fragments
            && matches!(
                method,
                Method::Compare(Comparison { mtu: Some(_), .. })
                    | Method::Clients(ClientLoad { mtu: Some(_), .. }, _)
            )
        {
            faults.push(format!("{name}: {fragments} IP fragments"));
        }
        let rates = series(samples, name).filter(|sample| sample.quantity.is_none());
        if rates.map(compared).reduce(f64::max) == Some(0.0) {
            faults.push(format!("{name}: no request succeeded"));
        }
    }
    faults
}

/// The CPU time of each side's busiest node, which limits a cluster of separate machines. One node needs no such note.
fn busiest_nodes(samples: &[Sample], peer: &str) -> Option<String> {
    let is_cluster = |sample: &&Sample| 1 < sample.servers;
    let [own, other] = [VIOLET, peer].map(|name| {
        Summary::of(
            series(samples, name).filter(is_cluster).filter_map(|it| it.busiest_server_cpu_us_per_request),
        )
    });
    Some(format!("busiest node: {:.2} µs per request, {peer} {:.2}", own?.median, other?.median))
}

/// The goodput of the floods without and with a light client, and that client's replies.
fn light_client(samples: &[Sample]) -> Option<String> {
    let replies = Summary::of(samples.iter().filter_map(|sample| sample.light_client_share))?;
    let [alone, beside] = [false, true].map(|has_light_client| {
        let floods = series(samples, VIOLET).zip(series(samples, PEAK));
        let floods = floods.filter(|(flood, _)| flood.light_client_share.is_some() == has_light_client);
        Summary::of(floods.map(|(flood, peak)| compared(flood) / compared(peak))).map_or(0.0, |it| it.median)
    });
    Some(format!(
        "{alone:.2} alone, {beside:.2} beside a light client, which got {:.1}% of its replies",
        100.0 * replies.median
    ))
}

/// Notes that qualify a row's figure, such as refused requests or a missing peer.
fn caveats(method: Method, samples: &[Sample]) -> Vec<String> {
    let mut notes = Vec::new();
    let rounds = series(samples, VIOLET).zip(series(samples, PEAK));
    let offered = Summary::of(rounds.map(|(open, peak)| open.sent_per_second / peak.answered_per_second));
    notes.extend(offered.map(|offered| format!("sent {:.1} x peak", offered.median)));
    notes.extend(light_client(samples));
    // An overloaded node is expected to shed load.
    let own =
        if matches!(method, Method::Overload(_) | Method::Scale(_, Scale::Goodput)) { PEAK } else { VIOLET };
    for name in [own, MEMCACHED, DEFAULT_MODE, DEFAULT_SETTINGS, BEST_CASE, ETCD, OTHER] {
        let total = |count: fn(&Sample) -> u64| series(samples, name).map(count).sum::<u64>();
        let (refused, lost) = (total(|sample| sample.refused), total(|sample| sample.lost));
        if 0 < refused + lost || (name == own && matches!(method, Method::Steady(_))) {
            notes.push(format!("{name}: {refused} refused, {lost} lost"));
        }
    }
    if matches!(method, Method::Compare(_) | Method::Memory | Method::Bursts(_) | Method::Unloaded) {
        let missing = Peer::ALL.into_iter().filter(|peer| series(samples, peer.name()).next().is_none());
        notes.extend(missing.map(|peer| format!("{} was not measured", peer.name())));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::super::rows::named;
    use super::*;

    fn rates(series: &'static str, rates: &[f64]) -> Vec<Sample> {
        rates.iter().map(|&rate| Sample { series, answered_per_second: rate, ..Sample::default() }).collect()
    }

    #[track_caller]
    fn check(row: &str, samples: &[Sample], median: Option<f64>, verdict: Verdict) {
        let outcome = Outcome::of(named(row).unwrap()[0], samples.to_vec());
        assert_eq!((outcome.figure.map(|figure| figure.median), outcome.verdict), (median, verdict));
    }

    #[test]
    fn a_second_without_service_fails_a_steady_row() {
        check("steady-incr", &rates(VIOLET, &[3.0, 5.0]), Some(0.75), Verdict::Reached);
        check("steady-ttl", &rates(VIOLET, &[1.0, 7.0]), Some(0.25), Verdict::Missed);
        let stalled = Outcome::of(named("steady").unwrap()[2], rates(VIOLET, &[0.0, 8.0, 0.0]));
        assert_eq!(stalled.verdict, Verdict::Failed);
        assert_eq!(stalled.notes, ["2 s without service", "violet: 0 refused, 0 lost"]);
    }

    #[test]
    fn a_row_without_a_peer_is_relative_only_to_another_build() {
        let samples = [rates(VIOLET, &[6.0]), rates(OTHER, &[4.0])].concat();
        for row in ["course-busy", "r64-n40", "idle-cpu-n60", "idle-bytes-n60"] {
            check(row, &samples, Some(1.5), Verdict::Measured);
            check(row, &samples[..1], Some(6.0), Verdict::Measured);
        }
    }

    #[test]
    fn retries_are_absolute() {
        for (retries, verdict) in [(0.0, Verdict::Reached), (0.3, Verdict::Missed)] {
            check(
                "course-retries",
                &[Sample::of_quantity(VIOLET, retries), Sample::of_quantity(OTHER, 3.0)],
                Some(retries),
                verdict,
            );
        }
    }

    #[test]
    fn each_comparison_uses_its_baseline() {
        let mut samples =
            [rates(VIOLET, &[6.0, 60.0]), rates("redis", &[3.0, 30.0]), rates("valkey", &[2.0, 20.0])]
                .concat();
        check("n1-d16", &samples, Some(2.0), Verdict::Reached);
        check("n1-d64", &samples, Some(2.0), Verdict::Missed);
        check("memory", &samples, Some(3.0), Verdict::Missed);
        check("n15-d64", &samples, Some(2.0), Verdict::Reached);
        check("n1-d64-mtu", &samples, Some(2.0), Verdict::Measured);
        samples[0].fragments = 1;
        check("n1-d64-mtu", &samples, Some(2.0), Verdict::Failed);
        samples[5].wrong = 1;
        check("n1-d16", &samples, Some(2.0), Verdict::Failed);
    }

    #[test]
    fn a_cluster_row_names_the_cost_at_both_busiest_nodes() {
        let notes = |servers| {
            let sample = |series, micros| Sample {
                servers,
                busiest_server_cpu_us_per_request: Some(micros),
                ..rates(series, &[1.0]).remove(0)
            };
            Outcome::of(named("calls-n15").unwrap()[0], vec![sample(VIOLET, 0.3), sample("redis", 0.5)]).notes
        };
        assert_eq!(notes(15), ["busiest node: 0.30 µs per request, redis 0.50"]);
        assert!(notes(1).is_empty());
    }

    #[test]
    fn client_rows_have_goals_and_use_the_faster_baseline() {
        let rows = named("clients").unwrap();
        assert_eq!((rows.len(), rows.iter().filter_map(|row| row.goal).count()), (33, 23));
        let mut samples = [rates(VIOLET, &[6.0]), rates("redis", &[6.0]), rates("valkey", &[2.0])].concat();
        check("n15-d64-mtu", &samples, Some(1.0), Verdict::Reached);
        samples[0].fragments = 1;
        check("application", &samples, Some(1.0), Verdict::Failed);
        check(
            "items",
            &[rates(VIOLET, &[6.0]), rates(BEST_CASE, &[8.0])].concat(),
            Some(0.75),
            Verdict::Reached,
        );
    }

    #[test]
    fn storage_rows_subtract_the_baseline_and_take_the_higher_peak() {
        let latency = |p50| [(VIOLET, p50), (WITHOUT_IO, 20.0), (BARE_IO, 40.0)];
        let samples = |all: &[(&'static str, f64)]| -> Vec<Sample> {
            all.iter().map(|&(series, quantity)| Sample::of_quantity(series, quantity)).collect()
        };
        check("disk-cold-p50", &samples(&latency(80.0)), Some(1.5), Verdict::Reached);
        check("sync-p50", &samples(&latency(80.0)), Some(1.5), Verdict::Missed);
        check("rss-disk", &samples(&[(VIOLET, 0.0), (RESTARTED, 9.0)]), Some(9.0), Verdict::Missed);
        check("disk-get", &rates(VIOLET, &[5.0]), None, Verdict::Skipped);
    }

    #[test]
    fn strict_mode_is_relative_to_the_other_cluster() {
        let against = |name, rate| [rates(VIOLET, &[6.0]), rates(name, &[rate])].concat();
        check("strict", &against(DEFAULT_MODE, 8.0), Some(0.75), Verdict::Reached);
        check("strict", &against(DEFAULT_MODE, 12.0), Some(0.5), Verdict::Missed);
        check("strict-etcd", &against(ETCD, 1.5), Some(4.0), Verdict::Reached);
        check("strict-etcd", &against(ETCD, 0.0), None, Verdict::Failed);
    }

    #[test]
    fn stalls_and_refusals_miss_the_sustained_goals() {
        check("sustained-course", &rates(VIOLET, &[9.0, 0.0, 9.0]), Some(0.0), Verdict::Missed);
        check("sustained-course", &rates(VIOLET, &[0.0]), None, Verdict::Failed);
        let mut samples = rates(VIOLET, &[10.0, 9.0]);
        check("sustained-session", &samples, Some(0.95), Verdict::Reached);
        check("load", &samples, Some(0.0), Verdict::Reached);
        samples[1].refused = 1;
        check("sustained-session", &samples, Some(0.95), Verdict::Missed);
        check("load", &samples, Some(0.05), Verdict::Missed);
    }

    #[test]
    fn a_flood_reports_its_multiple_its_light_client_and_the_status_of_wrong_replies() {
        let row = super::super::rows::named("goodput-n15").unwrap()[0];
        let peak = Sample { answered_per_second: 90.0, ..Sample::of_quantity(PEAK, 100.0) };
        let flood = |goodput, light_client_share| Sample {
            sent_per_second: 315.0,
            light_client_share,
            ..Sample::of_quantity(VIOLET, goodput)
        };
        let mut samples = vec![peak.clone(), flood(80.0, None), peak, flood(90.0, Some(0.995))];
        let notes = Outcome::of(row, samples.clone()).notes;
        assert_eq!(
            notes,
            ["sent 3.5 x peak", "0.80 alone, 0.90 beside a light client, which got 99.5% of its replies"]
        );
        (samples[1].wrong, samples[1].wrong_statuses) = (2, [("Get: NoSuchKey".to_owned(), 2)].into());
        let outcome = Outcome::of(row, samples);
        assert_eq!(
            (outcome.verdict, &*outcome.notes[0]),
            (Verdict::Failed, "violet: 2 wrong replies, 2 x Get: NoSuchKey")
        );
    }
}
