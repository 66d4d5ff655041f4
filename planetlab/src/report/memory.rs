//! Each node's resident memory: a table, and a chart over time.

use std::path::Path;

use anyhow::Result;
use violet_client::overview::MemoryOwners;
use violet_results::reports::{Trace, memory_charts};

use super::Charted;
use super::results::Measured;
use super::tables::{Cell, Table};
use crate::campaign::record::Run;
use crate::campaign::run_memory;
use crate::memory::{INTERVAL, SAMPLES_MAX, Sample, Traces};
use crate::probe::table::median;
use crate::when;

/// The samples that were taken during those of `runs` that have a result.
pub fn of_runs(directory: &Path, runs: &[Run], results: &[Measured]) -> Result<Traces> {
    let mut traces = Traces::new();
    for run in runs {
        let turns = results.iter().filter(|it| it.run == run.id).map(Measured::seconds);
        let Some(seconds) = turns.reduce(|sum, turn| sum + turn) else { continue };
        for (host, samples) in run_memory::load(directory, run, seconds as u64)? {
            traces.entry(host).or_default().extend(samples);
        }
    }
    Ok(traces)
}

/// The report's memory section, or `None` without samples.
pub fn section(traces: &Traces, results: &[Measured]) -> Option<Charted> {
    let start = traces.values().flatten().map(|sample| sample.unix_seconds).min()?;
    let since = |unix_seconds: u64| unix_seconds as f64 - start as f64;
    let mut hosts: Vec<_> = traces.iter().filter(|(_, samples)| !samples.is_empty()).collect();
    // n2 comes before n10.
    hosts.sort_by_key(|(name, _)| (name.trim_end_matches(|c: char| c.is_ascii_digit()), name.len()));
    let (mut rows, mut curves) = (Vec::new(), Vec::new());
    for (name, samples) in hosts {
        let series = |mib: &dyn Fn(&Sample) -> Option<f64>| -> Vec<Vec<(f64, f64)>> {
            let point = |it: &Sample| Some((since(it.unix_seconds), mib(it)?));
            samples
                .chunk_by(|a, b| a.pid == b.pid)
                .map(|process| process.iter().filter_map(point).collect())
                .collect()
        };
        let processes = series(&|it| Some(it.mib));
        let owners = MemoryOwners::NAMES
            .into_iter()
            .enumerate()
            .filter(|_| samples.iter().any(|it| it.owners.is_some()));
        let owners = owners.map(|(index, owner)| (owner, series(&|it| Some(it.owners?[index])))).collect();
        let sizes = || samples.iter().map(|sample| sample.mib);
        let figures = [sizes().next(), median(sizes()), sizes().reduce(f64::max)];
        let figures = figures.into_iter().flatten().map(|mib| format!("{mib:.1} MiB"));
        let counts = [name.clone(), samples.len().to_string(), processes.len().to_string()];
        rows.push(
            counts.into_iter().chain(figures).chain([largest_growth(samples)]).map(Cell::text).collect(),
        );
        curves.push(Trace { name: name.clone(), processes, owners });
    }
    let span =
        |it: &Measured| (since(it.started_unix_seconds), since(it.started_unix_seconds) + it.seconds());
    let table = Table {
        title: "Memory over time".to_owned(),
        about: format!(
            "Each node's resident set, sampled every {} s from {}. Beyond {SAMPLES_MAX} samples, the highest of each \
             stretch is kept. A curve breaks at a restart, and runs of plans are shaded. The rest of the resident set \
             is the program, its buffers and free pages.",
            INTERVAL.as_secs(),
            when::for_people(start)
        ),
        head: ["node", "samples", "starts", "first", "median", "peak", "grew most"]
            .map(str::to_owned)
            .to_vec(),
        rows,
        finding: String::new(),
    };
    Some(Charted { table, chart: memory_charts(&curves, &results.iter().map(span).collect::<Vec<_>>()) })
}

/// The owner that rose furthest above its first sample. "other" is the growth of the resident set that no owner explains.
fn largest_growth(samples: &[Sample]) -> String {
    let known = || samples.iter().filter_map(|sample| sample.owners);
    let growth = MemoryOwners::NAMES.into_iter().enumerate().filter_map(|(index, owner)| {
        Some((owner, known().map(|mib| mib[index]).reduce(f64::max)? - known().next()?[index]))
    });
    let mut growth: Vec<(&str, f64)> = growth.collect();
    let resident = || samples.iter().filter(|sample| sample.owners.is_some()).map(|sample| sample.mib);
    let owned: f64 = growth.iter().map(|(_, mib)| mib).sum();
    growth.extend(
        resident()
            .reduce(f64::max)
            .zip(resident().next())
            .map(|(peak, first)| ("other", peak - first - owned)),
    );
    let most = growth.into_iter().filter(|(_, mib)| 0.05 <= *mib).max_by(|a, b| a.1.total_cmp(&b.1));
    most.map_or("–".to_owned(), |(owner, mib)| format!("{owner}, +{mib:.1} MiB"))
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::{run_of, sample};
    use super::*;
    use crate::campaign::record::Ending;
    use crate::files;

    #[test]
    fn each_node_has_a_chart_that_breaks_at_restarts() {
        let samples = [(10, 1, 20.0), (12, 1, 50.0), (20, 2, 30.0)].map(|(unix_seconds, pid, mib)| Sample {
            unix_seconds,
            pid,
            mib,
            owners: None,
        });
        let traces =
            [("n10", 1), ("n2", 3), ("n3", 0)].map(|(name, count)| (name.into(), samples[..count].to_vec()));
        let Charted { table, chart } = section(&traces.into(), &[]).unwrap();
        assert_eq!(table.texts()[0], ["n2", "3", "2", "20.0 MiB", "30.0 MiB", "50.0 MiB", "–"]);
        assert_eq!((chart.matches("<svg").count(), chart.matches("<path").count()), (2, 3));
        assert_eq!(section(&Traces::new(), &[]), None);
    }

    #[test]
    fn the_owner_that_grew_is_named_and_drawn() {
        let sample = |unix_seconds, cache| Sample {
            unix_seconds,
            pid: 1,
            mib: 17.0 + cache,
            owners: Some([9.0, cache, 0.0]),
        };
        let Charted { table, chart } =
            section(&[("n1".into(), vec![sample(1, 0.0), sample(3, 7.5)])].into(), &[]).unwrap();
        assert_eq!(table.texts()[0][6], "reply cache, +7.5 MiB");
        assert!(chart.contains(r#"data-series="reply cache""#), "{chart}");
        assert_eq!(
            largest_growth(&[sample(1, 0.0), Sample { mib: 27.0, ..sample(3, 2.0) }]),
            "other, +8.0 MiB"
        );
    }

    #[test]
    fn a_chosen_run_shows_only_its_own_samples_after_a_later_trial() {
        let (directory, results) = (tempfile::tempdir().unwrap(), [sample("eu", 1, 1.0, 0)]);
        let runs = [Run { started_unix_seconds: 100, ..run_of(&results[0], Ending::Ended(0)) }];
        let download = |times: &[u64]| {
            let samples = Vec::from_iter(times.iter().map(|it| Sample {
                unix_seconds: *it,
                pid: 1,
                mib: 1.0,
                owners: None,
            }));
            for file in ["memory/fra.json", "memory/unused.json"] {
                files::write(&directory.path().join(file), &serde_json::to_vec(&samples).unwrap()).unwrap();
            }
        };
        let shown = || {
            let traces = of_runs(directory.path(), &runs, &results).unwrap();
            Vec::from_iter(traces.values().flatten().map(|it| it.unix_seconds))
        };
        download(&[99, 105, 112]);
        assert_eq!(shown(), [105], "only the 10 s of load are known to be the run's");
        run_memory::save(directory.path(), &runs[0]).unwrap();
        download(&[115, 117]);
        assert_eq!(shown(), [105, 112]);
    }
}
