//! The test client's results as reports need them: with whole histograms, so that those of several hosts and hours can
//! be added up.

use std::collections::BTreeMap;
use std::path::Path;

use violet_results::packed::Packed;
use violet_results::result::{self, Counts, Event, Latency, RunResult, ServerShare};
use violet_results::result_file;

use crate::campaign::record::{Ending, From, Run, Server};

/// One host's part of one run.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The run's name.
    pub run: String,
    /// The plan's name.
    pub plan: String,
    /// Start, in seconds from 1970.
    pub started_unix_seconds: u64,
    /// The host that made the load.
    pub from: From,
    /// The nodes under test.
    pub servers: Vec<Server>,
    /// The loads.
    pub phases: Vec<Phase>,
    /// Checks that did not hold, with what was seen.
    pub failed_checks: Vec<String>,
    /// Why the run stopped early, if it did.
    pub incomplete: Option<String>,
    /// The fault that a trial injected, with the whole result for its chart.
    pub faulted: Option<(Event, RunResult)>,
    /// The start time of its sweep, with the whole loads for the charts.
    pub swept: Option<(u64, Vec<result::Phase>)>,
    /// The plan's settings that differ from the defaults.
    pub settings: BTreeMap<String, String>,
    /// The time until its last load ended.
    pub seconds: f64,
}

/// One load.
#[derive(Clone, Debug)]
pub struct Phase {
    /// The name that all repetitions of this load share.
    pub group: String,
    /// The length of the measurement window, in which requests were scheduled.
    pub window_seconds: f64,
    /// Successful replies within the measurement window.
    pub good_in_window: u64,
    /// The counts of all requests, by outcome.
    pub counts: Counts,
    /// Latency of all operations.
    pub latency: Packed,
    /// The counts and latency by entry node, to which a request was first sent.
    pub by_server: Vec<ServerShare>,
    /// Whether the load generator was the bottleneck.
    pub is_limited: bool,
}

/// Reads the results of `runs`. Also returns a message for each that is missing or unreadable.
pub fn load(directory: &Path, runs: &[Run]) -> (Vec<Measured>, Vec<String>) {
    let (mut all, mut faults) = (Vec::new(), Vec::new());
    for run in runs {
        for from in &run.from {
            let file = run.folder(directory).join(&from.name).join("result.json");
            if !file.exists() {
                // A plan that is refused leaves no result; its status says so already.
                if from.ending == Ending::Ended(0) {
                    faults.push(format!("{}: {} is missing", run.id, file.display()));
                }
                continue;
            }
            match result_file::read(&file) {
                Ok(result) => all.push(measured(run, from, result)),
                Err(error) => faults.push(error),
            }
        }
    }
    (all, faults)
}

fn measured(run: &Run, from: &From, result: RunResult) -> Measured {
    let failed = result.checks.iter().filter(|check| check.passed != Some(true));
    Measured {
        run: run.id.clone(),
        plan: run.plan.clone(),
        started_unix_seconds: run.started_unix_seconds,
        from: from.clone(),
        servers: run.servers.clone(),
        failed_checks: failed.map(|check| format!("{}: {}", check.name, check.seen)).collect(),
        faulted: run.fault.clone().map(|fault| (fault, result.clone())),
        swept: run.sweep.map(|started| (started, result.phases.clone())),
        settings: result.settings,
        seconds: result.phases.last().map_or(0.0, |phase| phase.at_seconds + phase.window_seconds),
        phases: result.phases.into_iter().map(phase).collect(),
        incomplete: result.incomplete,
    }
}

/// Reduces a load to what the tables need.
pub fn phase(phase: result::Phase) -> Phase {
    let mut latency = Latency::new();
    phase.operations.values().for_each(|operation| latency.add(&operation.corrected.open()));
    Phase {
        group: if phase.group.is_empty() { phase.name } else { phase.group },
        window_seconds: phase.window_seconds,
        good_in_window: phase.in_window.map_or(phase.counts.good, |inside| inside.good),
        counts: phase.counts,
        latency: Packed::from(&latency),
        by_server: phase.by_server,
        is_limited: phase.generator.limited.is_some(),
    }
}

impl Measured {
    /// Whether it ran on the deployed cluster without an injected fault, so that it adds up with others.
    pub fn is_ordinary(&self) -> bool {
        self.faulted.is_none() && self.swept.is_none()
    }

    /// Hour of the day at the host, or of UTC if its time zone is not known.
    pub fn hour(&self) -> u32 {
        let minutes = i64::from(self.from.local_minutes.unwrap_or(0));
        let local = self.started_unix_seconds as i64 + minutes * 60;
        u32::try_from(local.rem_euclid(86_400) / 3_600).expect("a remainder of a day is some hour of it")
    }

    /// Region of the host, or its site.
    pub fn region(&self) -> &str {
        if self.from.region.is_empty() { &self.from.site } else { &self.from.region }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::campaign::record;
    use crate::files;
    use violet_results::fake;
    use violet_results::result::Check;

    /// A histogram of `times` requests that each took `ms` milliseconds.
    pub fn latency_of(ms: f64, times: u64) -> Packed {
        let mut latency = Latency::new();
        latency.0.record_n((ms * 1e6) as u64, times).unwrap();
        Packed::from(&latency)
    }

    /// A result from one host that asked two nodes; the second takes `slow_ms` and loses `lost` of 100.
    pub fn sample(region: &str, hour: u64, slow_ms: f64, lost: u64) -> Measured {
        let names = ["fra", "nyc"];
        let servers = names.iter().enumerate().map(|(at, name)| Server {
            name: (*name).to_owned(),
            address: ([10, 0, 0, at as u8 + 1], 4_410).into(),
            site: format!("site-{name}"),
            region: region.to_owned(),
        });
        let share = |server: &str, ms: f64, lost: u64| {
            let latency = latency_of(ms, 100 - lost);
            let counts =
                Counts { offered: 100, sent: 100, good: 100 - lost, timed_out: lost, ..Counts::default() };
            ServerShare { server: server.to_owned(), counts, latency }
        };
        let by_server = vec![share("10.0.0.1:4410", 10.0, 0), share("10.0.0.2:4410", slow_ms, lost)];
        let (mut counts, mut latency) = (Counts::default(), Packed::default());
        by_server.iter().for_each(|share| {
            counts.add(&share.counts);
            latency.add(&share.latency);
        });
        let phase = Phase {
            group: "R16".to_owned(),
            window_seconds: 10.0,
            good_in_window: counts.good,
            counts,
            latency,
            by_server,
            is_limited: false,
        };
        Measured {
            run: format!("run-{hour}"),
            plan: "grid".to_owned(),
            started_unix_seconds: hour * 3_600,
            from: From {
                name: "fra".to_owned(),
                site: "site-fra".to_owned(),
                region: region.to_owned(),
                local_minutes: Some(60),
                ending: Ending::Ended(0),
            },
            servers: servers.collect(),
            phases: vec![phase],
            failed_checks: Vec::new(),
            incomplete: None,
            faulted: None,
            swept: None,
            settings: BTreeMap::new(),
            seconds: 10.0,
        }
    }

    #[test]
    fn hours_are_those_of_the_place() {
        assert_eq!(sample("eu", 23, 1.0, 0).hour(), 0);
        assert_eq!(sample("eu", 5, 1.0, 0).hour(), 6);
    }

    #[test]
    fn a_file_that_is_no_result_is_named_and_the_rest_goes_on() {
        let directory = tempfile::tempdir().unwrap();
        let from = sample("eu", 1, 1.0, 0).from;
        let run = Run {
            layout: record::LAYOUT,
            id: "1-x".to_owned(),
            plan: "x".to_owned(),
            started_unix_seconds: 0,
            servers: Vec::new(),
            fault: None,
            sweep: None,
            from: vec![From { name: "a".to_owned(), ..from.clone() }, From { name: "b".to_owned(), ..from }],
        };
        let mut result = fake::result(Vec::new());
        result.checks = vec![Check { name: "c".to_owned(), passed: Some(false), seen: "d".to_owned() }];
        let good = serde_json::to_string(&result).unwrap();
        files::write(&run.folder(directory.path()).join("a/result.json"), b"{").unwrap();
        files::write(&run.folder(directory.path()).join("b/result.json"), good.as_bytes()).unwrap();
        let (all, faults) = load(directory.path(), &[run]);
        assert_eq!((all.len(), faults.len()), (1, 1));
        assert_eq!(all[0].failed_checks, ["c: d"]);
        assert!(faults[0].contains("a/result.json: EOF"), "{faults:?}");
    }
}
