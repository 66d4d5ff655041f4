//! The test client's results, each with the hosts and conditions of its run.

use std::path::Path;

use violet_results::experiment::Experiment;
use violet_results::result::{Check, Event, RunResult};
use violet_results::result_file;

use super::conditions;
use crate::campaign::record::{Ending, From, Run, Server};
use crate::inventory::label;
use crate::setup::{Setup, Subject};

/// One host's part of one run.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The run's name.
    pub run: String,
    /// The plan's name.
    pub plan: String,
    /// Start, in seconds from 1970.
    pub started_unix_seconds: u64,
    /// The host that made or directed the load.
    pub from: From,
    /// The nodes under test.
    pub servers: Vec<Server>,
    /// The number of hosts that generated the load together; 0 without agents.
    pub agents: usize,
    /// The result, with host names in place of addresses, and `faults` among its events.
    pub result: RunResult,
    /// Only results that agree in this are merged.
    pub experiment: Experiment,
    /// Whether a node was lost during the run.
    pub has_lost_node: bool,
    /// Whether the test client failed a check only because a recorded command had stopped nodes. `result` omits that check.
    pub is_excused: bool,
    /// The faults that were applied through the testbed during this result.
    pub faults: Vec<Event>,
    /// The start time of its sweep.
    pub sweep: Option<u64>,
    /// The node setting that its sweep varies, as `name=value`.
    pub variant: Option<String>,
    /// Whether an entry of its timeline failed, or its effect is unknown.
    pub has_failed_timeline: bool,
}

/// Reads the results of `runs`. Also returns a message for each that is missing or unreadable.
pub fn load(directory: &Path, runs: &[Run]) -> (Vec<Measured>, Vec<String>) {
    let (mut all, mut faults) = (Vec::new(), Vec::new());
    for run in runs {
        let setup = Setup::load(directory, Subject::Run(&run.id));
        let setup = setup.inspect_err(|error| faults.push(format!("{error:#}"))).unwrap_or_default();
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
                Ok(result) => all.push(measured(run, from, setup.as_ref(), result)),
                Err(error) => faults.push(error),
            }
        }
    }
    (all, faults)
}

fn measured(run: &Run, from: &From, setup: Option<&Setup>, mut result: RunResult) -> Measured {
    for share in result.phases.iter_mut().flat_map(|phase| &mut phase.by_server) {
        if let Some(server) = run.servers.iter().find(|server| server.address.to_string() == share.server) {
            share.server.clone_from(&server.name);
        }
    }
    for (name, address) in &run.agents {
        result.incomplete = result
            .incomplete
            .map(|why| why.replace(&format!("agent {address} "), &format!("load host {name} ")));
    }
    let is_excused = setup.is_some_and(|setup| excuse_stopped_nodes(&mut result, run, setup));
    let (mut faults, commands) =
        setup.map(|setup| super::faults::during(&result, setup, &from.name)).unwrap_or_default();
    faults.extend(run.fault.clone());
    result.events.extend(faults.iter().cloned());
    result.events.sort_by(|a, b| a.at_seconds.total_cmp(&b.at_seconds));
    result.mark_faults();
    let experiment = conditions::experiment(run, setup, &result);
    Measured {
        run: run.id.clone(),
        // On its host, every plan file has this name. A plan without a name of its own gets that of its file.
        plan: if result.name == "plan" || run.sweep.is_some() {
            run.plan.clone()
        } else {
            result.name.clone()
        },
        started_unix_seconds: run.started_unix_seconds,
        from: from.clone(),
        servers: run.servers.clone(),
        agents: run.agents.len(),
        experiment: experiment
            .with("faults", if commands.is_empty() { "none".into() } else { commands.join("; ") }),
        has_lost_node: setup.is_some_and(|setup| !setup.lost.is_empty()),
        is_excused,
        faults,
        sweep: run.sweep,
        variant: run.variant.clone(),
        has_failed_timeline: setup
            .is_some_and(|it| !it.timeline_failures.is_empty() || !it.open_timeline.is_empty()),
        result,
    }
}

/// Removes the checks that found servers silent, if recorded commands had stopped all of those. The test client cannot know
/// of such commands. Returns whether it removed any.
fn excuse_stopped_nodes(result: &mut RunResult, run: &Run, setup: &Setup) -> bool {
    let stopped = run.servers.iter().filter(|server| setup.stopped.contains(&server.name));
    let stopped: Vec<String> = stopped.map(|server| server.address.to_string()).collect();
    let silent = &result.silent_servers;
    let is_explained = !silent.is_empty() && silent.iter().all(|server| stopped.contains(server));
    result.checks.extract_if(.., |check| is_explained && check.name == Check::STILL_ANSWER).count() != 0
}

impl Measured {
    /// Whether it ran on the deployed cluster without an injected fault.
    pub fn is_ordinary(&self) -> bool {
        self.faults.is_empty() && self.sweep.is_none()
    }

    /// Hour of the day at the host, or of UTC if its time zone is not known.
    pub fn hour(&self) -> u32 {
        let minutes = i64::from(self.from.local_minutes.unwrap_or(0));
        let local = self.started_unix_seconds as i64 + minutes * 60;
        u32::try_from(local.rem_euclid(86_400) / 3_600).expect("a remainder of a day is some hour of it")
    }

    /// Where the load came from.
    pub fn origin(&self) -> String {
        let From { name, site, region, .. } = &self.from;
        match self.agents {
            0 | 1 => label(name, if region.is_empty() { site } else { region }),
            agents => format!("{agents} hosts together"),
        }
    }

    /// The second of its run at which the first measured load began.
    pub fn first_load_seconds(&self) -> f64 {
        self.result.measured_phases().next().map_or(0.0, |load| load.at_seconds)
    }

    /// The result with the experiment's conditions as its settings, and with its times counted from the first measured load.
    pub fn as_reported(&self) -> RunResult {
        let (mut result, origin) = (self.result.clone(), self.first_load_seconds());
        result.phases.iter_mut().for_each(|phase| phase.at_seconds -= origin);
        result.events.iter_mut().for_each(|event| event.at_seconds -= origin);
        RunResult { settings: self.experiment.conditions().clone(), ..result }
    }

    /// The time until its last load ended.
    pub fn seconds(&self) -> f64 {
        self.result.phases.last().map_or(0.0, |phase| phase.at_seconds + phase.window_seconds)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::campaign::record;
    use crate::files;
    use violet_results::fake;
    use violet_results::packed::Packed;
    use violet_results::result::{Check, Counts, Latency, Loop, Phase, ServerShare};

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
        let by_server = vec![share("fra", 10.0, 0), share("nyc", slow_ms, lost)];
        let mut latency = Packed::default();
        by_server.iter().for_each(|share| latency.add(&share.latency));
        let mut phase = Phase {
            group: "R16".to_owned(),
            window_seconds: 10.0,
            timing: Loop::Closed { clients: 16 },
            by_server,
            ..fake::phase(1.0, 200 - lost, lost)
        };
        let get = phase.operations.get_mut("get").unwrap();
        (get.corrected, get.raw) = (latency.clone(), latency);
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
            agents: 0,
            has_lost_node: false,
            is_excused: false,
            result: fake::result(vec![phase]),
            experiment: Experiment::default(),
            faults: Vec::new(),
            sweep: None,
            variant: None,
            has_failed_timeline: false,
        }
    }

    /// The run that a result is from.
    pub fn run_of(measured: &Measured, ending: Ending) -> Run {
        Run {
            layout: record::LAYOUT,
            id: measured.run.clone(),
            plan: measured.plan.clone(),
            started_unix_seconds: 1_000_300,
            servers: measured.servers.clone(),
            from: vec![From { ending, ..measured.from.clone() }],
            agents: Default::default(),
            fault: None,
            sweep: measured.sweep,
            variant: None,
        }
    }

    #[test]
    fn only_the_silence_of_stopped_nodes_is_excused() {
        let run = run_of(&sample("eu", 1, 1.0, 0), Ending::Ended(1));
        let [stopped, other] = [0, 1].map(|index| &run.servers[index]);
        let setup = Setup { stopped: [stopped.name.clone()].into(), ..Setup::default() };
        let passes = |silent: &[&Server]| {
            let (seen, silent_servers) =
                (String::new(), silent.iter().map(|it| it.address.to_string()).collect());
            let checks = vec![Check { name: Check::STILL_ANSWER.to_owned(), passed: Some(false), seen }];
            let measured = measured(
                &run,
                &run.from[0],
                Some(&setup),
                RunResult { checks, silent_servers, ..fake::result(Vec::new()) },
            );
            assert_eq!(measured.is_excused, measured.result.has_passed());
            measured.is_excused
        };
        assert!(passes(&[stopped]));
        assert!(!passes(&[stopped, other]));
    }

    #[test]
    fn hours_are_those_of_the_place() {
        assert_eq!(sample("eu", 23, 1.0, 0).hour(), 0);
        assert_eq!(sample("eu", 5, 1.0, 0).hour(), 6);
    }

    #[test]
    fn a_file_that_is_no_result_is_named_and_the_rest_goes_on() {
        let directory = tempfile::tempdir().unwrap();
        let mut run = run_of(&sample("eu", 1, 1.0, 0), Ending::Ended(0));
        run.from = ["a", "b"].map(|name| From { name: name.to_owned(), ..run.from[0].clone() }).to_vec();
        let mut result = fake::result(Vec::new());
        result.checks = vec![Check { name: "c".to_owned(), passed: Some(false), seen: "d".to_owned() }];
        let good = serde_json::to_string(&result).unwrap();
        files::write(&run.folder(directory.path()).join("a/result.json"), b"{").unwrap();
        files::write(&run.folder(directory.path()).join("b/result.json"), good.as_bytes()).unwrap();
        let (all, faults) = load(directory.path(), &[run]);
        assert_eq!((all.len(), faults.len()), (1, 1));
        assert_eq!(all[0].result.checks[0].seen, "d");
        assert!(faults[0].contains("a/result.json: EOF"), "{faults:?}");
    }
}
