//! Decides whether a stage is worth running, so that the first failure of a run is its cause.
//!
//! A stage is skipped if a server has died, if a server does not answer in the stage's format, or if a stage that it depends
//! on did not pass.

use violet_client::Format;

use super::Stage;
use crate::cluster::{Cluster, Finding};
use crate::load::course_policy;
use crate::load::phase::format_name;
use crate::watch::{self, Death, Life, Suspect};

/// What earlier stages of a run have found.
#[derive(Debug, Default)]
pub struct Runner {
    /// The formats in which the servers were probed, and whether all of them answered.
    reachable: Vec<(Format, bool)>,
    /// Stages that did not pass, each with the stage that caused it.
    failed: Vec<(Format, &'static str, &'static str)>,
    /// Why no further stage is run.
    stopped: Option<String>,
}

/// How a stage ended.
#[derive(Debug, Default)]
pub struct Outcome {
    /// `None` if it passed.
    pub finding: Option<Finding>,
    /// The requests that may have killed a server during this stage.
    pub suspects: Vec<Suspect>,
}

impl Runner {
    /// Runs a stage in the cluster's current format, or says why not.
    pub fn run(&mut self, cluster: &mut Cluster, stage: &Stage) -> Outcome {
        if let Some(reason) = &self.stopped {
            return Outcome { finding: Some(Finding::Skip(reason.clone())), suspects: Vec::new() };
        }
        let finding = self.obstacle(cluster, stage).or_else(|| (stage.run)(cluster).err());
        if !cluster.watch.confirm(&cluster.live()) {
            return self.stop(cluster);
        }
        if matches!(finding, Some(Finding::Fail(_) | Finding::Undecided(_))) {
            self.failed.push((cluster.format, stage.name, stage.name));
        }
        Outcome { finding, suspects: Vec::new() }
    }

    fn obstacle(&mut self, cluster: &Cluster, stage: &Stage) -> Option<Finding> {
        let format = cluster.format;
        if cluster.watch.has_deaths() {
            return Some(Finding::Skip("a server is dead".to_owned()));
        }
        match self.reachable.iter().find(|(probed, _)| *probed == format) {
            Some((_, true)) => {}
            Some((_, false)) => return Some(Finding::Skip("a server failed the health check".to_owned())),
            None => {
                let trouble = unreachable(cluster);
                self.reachable.push((format, trouble.is_none()));
                if let Some(trouble) = trouble {
                    return Some(Finding::Undecided(trouble));
                }
            }
        }
        stage.reason_to_skip(cluster).or_else(|| {
            let &(_, _, cause) =
                self.failed.iter().find(|(of, name, _)| *of == format && stage.depends_on(name))?;
            self.failed.push((format, stage.name, cause));
            Some(Finding::Skip(format!("{cause} must pass first")))
        })
    }

    /// Replaces whatever the stage found with the deaths, which explain it.
    fn stop(&mut self, cluster: &mut Cluster) -> Outcome {
        let deaths = cluster.watch.deaths();
        cluster.killed.extend(deaths.iter().map(|death| death.server));
        cluster.notes.clear();
        self.stopped = deaths.first().map(|death| format!("{} is dead", death.address));
        let text = deaths.iter().map(Death::text).collect::<Vec<_>>().join("\n");
        Outcome {
            finding: Some(Finding::Fail(text)),
            suspects: deaths.iter().flat_map(Death::suspects).collect(),
        }
    }
}

/// Why the servers cannot be checked in the current format, if so.
fn unreachable(cluster: &Cluster) -> Option<String> {
    let (live, format) = (cluster.live(), cluster.format);
    let lives = match cluster.watch.probe(&live, format, course_policy(format).waits.iter().sum()) {
        Ok(lives) => live.iter().map(|&server| cluster.servers[server]).zip(lives),
        Err(error) => return Some(format!("{error:#}")),
    };
    let format = format_name(format);
    watch::refusal(lives.clone()).or_else(|| {
        { lives }.find_map(|(address, life)| match life {
            Life::Answers(_) => None,
            Life::Silent => Some(format!("{address} does not answer in the {format} format")),
            Life::Closed { .. } => Some(format!("{address} does not answer: nothing listens on its port")),
        })
    })
}
