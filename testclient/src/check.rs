//! The `check` command: detects the wire formats, runs the stages in each, and reports.

mod listing;
pub mod stages;

use std::time::Instant;

use anyhow::{Result, bail};
use serde::Serialize;
use violet_client::{Format, Operation};

use crate::load::host;
use crate::recording;
use crate::session::cluster::{Cluster, Finding};
use crate::session::formats::choose_formats;
use crate::session::watch::{BadReply, Suspect};
use crate::settings::CheckArguments;
use listing::Listing;
pub use listing::lines;
use stages::{Grading, Needs, Outcome, Runner, STAGES, Stage};
use violet_measure::batch;
use violet_measure::interrupt::{INTERRUPTED, Stop};
use violet_measure::load::phase::format_name;
use violet_measure::machine::Ticks;
use violet_measure::report::Progress;
use violet_measure::values::Random;
use violet_measure::wiping::Wiping;
use violet_results::result::{Check, StageVerdict};
use violet_results::table::Table;

/// What a stage found.
#[derive(Clone, Debug, Serialize)]
pub struct StageRecord {
    /// Its name.
    pub stage: &'static str,
    about: &'static str,
    /// `raw` or `protobuf`.
    pub format: String,
    /// How it ended.
    pub verdict: StageVerdict,
    /// Why it did not pass.
    pub reason: Option<String>,
    /// Notes that do not affect the verdict.
    pub notes: Vec<String>,
    /// The requests that may have killed a server.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    suspects: Vec<Suspect>,
    /// The invalid reply that failed the stage.
    #[serde(skip_serializing_if = "Option::is_none")]
    bad_reply: Option<Box<BadReply>>,
    /// The grading plans that check its subject in this format; `None` for a stage that a plan runs.
    #[serde(flatten)]
    grade: Option<Grade>,
    seconds: f64,
}

#[derive(Clone, Debug, Serialize)]
struct Grade {
    graded: bool,
    graded_by: Vec<&'static str>,
}

impl StageRecord {
    /// The stage as a check of a result, unless it was skipped.
    pub fn check(&self) -> Option<Check> {
        Check::of_stage(self.stage, &self.format, self.verdict, self.reason.iter().chain(&self.notes))
    }

    fn has_failed(&self) -> bool {
        matches!(self.verdict, StageVerdict::Fail | StageVerdict::Undecided)
    }

    fn is_ungraded(&self) -> bool {
        self.grade.as_ref().is_some_and(|grade| !grade.graded)
    }
}

/// The fields that only the result file of `check` has.
#[derive(Serialize)]
struct Details {
    stages: Vec<StageRecord>,
}

/// Runs the command. Returns whether every stage that ran passed.
///
/// # Errors
/// Wrong usage, or servers whose access control refuses this host, in one sentence.
pub fn run(arguments: &CheckArguments, grading: &Grading) -> Result<bool> {
    let chosen = chosen_stages(arguments)?;
    if arguments.list {
        print_list(&chosen, grading);
        return Ok(true);
    }
    let servers = arguments.common.servers()?;
    violet_results::result_file::check_writable(&arguments.common.run.json)?;
    let seed = arguments.common.run.seed.unwrap_or_else(Random::fresh_seed);
    let (mut result, ticks) = (recording::begin("check", seed, &servers), Ticks::now());
    let mut progress = Progress::begin();
    progress.line(&format!("check: {}", recording::heading(&result)));
    let mut cluster = Cluster::new(servers, Format::Protobuf, seed, arguments.clone(), Stop::on_signals()?);
    let formats = choose_formats(&cluster, &mut progress)?;
    cluster.format = formats[0];
    cluster.wiping = learn_wiping(&cluster)?;
    let mut listing = Listing::default();
    let records = run_all(
        &mut Runner::default(),
        &mut cluster,
        &chosen,
        &formats,
        Some(grading),
        &mut |sign| match sign {
            Sign::Begun(stage) => progress.show(&format!("{stage} …")),
            Sign::Ended(record) => listing.add(record).iter().for_each(|line| progress.line(line)),
        },
    );
    listing.flush().iter().for_each(|line| progress.line(line));
    if cluster.stop.is_set() {
        result.incomplete = Some(INTERRUPTED.to_owned());
        progress.line(&format!("incomplete: {INTERRUPTED}"));
    }
    still_there(clean_up(&mut cluster, formats[0])?).iter().for_each(|text| progress.line(text));
    progress.line(&totals(&records));
    ungraded_failures(&records).iter().for_each(|text| progress.line(text));
    result.checks = records.iter().filter_map(StageRecord::check).collect();
    host::after(&mut result.machines[0], ticks);
    if let Some(path) = &arguments.common.run.json {
        recording::write_detailed(path, &result, Details { stages: records })?;
    }
    Ok(result.has_passed())
}

/// Finds out whether the servers may be wiped.
fn learn_wiping(cluster: &Cluster) -> Result<Wiping> {
    let is_allowed = cluster.options.wiping.wipe || cluster.options.destructive;
    if !is_allowed {
        // Most servers do not know this command, and it may kill them.
        for server in cluster.live() {
            cluster.watch.sent_operation(server, cluster.format, Operation::GetStats);
        }
    }
    Wiping::learn(&cluster.servers, cluster.format, is_allowed)
}

/// Removes the run's keys, unless they are on servers that were wiped anyway. Returns how many may remain.
fn clean_up(cluster: &mut Cluster, format: Format) -> Result<usize> {
    let is_done = match cluster.wiping {
        // An interrupted stage may have left the servers full.
        Wiping::Allowed if !cluster.stop.is_set() => !cluster.is_admin_refused.get(),
        // Servers that do not answer have been reported by a stage.
        Wiping::Allowed | Wiping::FoundEmpty => {
            batch::failed_wipes(&cluster.servers, &cluster.live(), format)?
                .iter()
                .all(|(_, status)| status.is_none())
        }
        Wiping::Forbidden { .. } => false,
    };
    if is_done { Ok(0) } else { cluster.remove_written() }
}

/// The warning that `left` test keys could not be removed; `None` if all were.
pub fn still_there(left: usize) -> Option<String> {
    (0 < left)
        .then(|| format!("{left} test keys may remain on the servers: their REMOVEs got no valid reply"))
}

fn chosen_stages(arguments: &CheckArguments) -> Result<Vec<&'static Stage>> {
    let wanted: Vec<&str> = arguments.stages.iter().map(|name| name.trim()).collect();
    if let Some(unknown) = wanted.iter().find(|name| STAGES.iter().all(|stage| stage.name != **name)) {
        bail!("--stages: unknown stage {unknown:?}; see --list");
    }
    Ok(STAGES.iter().filter(|stage| wanted.is_empty() || wanted.contains(&stage.name)).collect())
}

fn print_list(stages: &[&Stage], grading: &Grading) {
    let mut table = Table::new(&["stage", "needs", "shows that", "graded in"], 4);
    for stage in stages {
        let needs = match (stage.needs, stage.only) {
            (Needs::Nothing, None) => "",
            (Needs::Nothing, Some(Format::Protobuf)) => "protobuf",
            (Needs::Nothing, Some(Format::Raw)) => "raw",
            (Needs::Suspend, _) => "--suspend",
            (Needs::Destructive, _) => "--destructive",
        };
        let years = grading.years(stage.name, &[Format::Raw, Format::Protobuf]);
        table.row(vec![stage.name.to_owned(), needs.to_owned(), stage.about.to_owned(), years]);
    }
    println!("{}", table.text());
}

/// A progress event from [`run_all`].
pub enum Sign<'a> {
    /// Format and name of a stage that begins.
    Begun(String),
    /// What a stage found.
    Ended(&'a StageRecord),
}

/// Runs the harmless stages in every format, and then those that pause, fill or kill servers in the first format only.
pub fn run_all(
    runner: &mut Runner,
    cluster: &mut Cluster,
    chosen: &[&'static Stage],
    formats: &[Format],
    grading: Option<&Grading>,
    tell: &mut dyn FnMut(Sign<'_>),
) -> Vec<StageRecord> {
    let mut records = Vec::new();
    let mut runs: Vec<(Format, &Stage)> = Vec::new();
    let harmless = |stage: &&&'static Stage| stage.needs == Needs::Nothing;
    for &format in formats {
        runs.extend(chosen.iter().filter(harmless).map(|&stage| (format, stage)));
    }
    runs.extend(chosen.iter().filter(|stage| !harmless(stage)).map(|&stage| (formats[0], stage)));
    for (format, stage) in runs {
        if cluster.stop.is_set() {
            break;
        }
        cluster.format = format;
        tell(Sign::Begun(format!("{} {}", format_name(format), stage.name)));
        let started = Instant::now();
        let outcome = runner.run(cluster, stage);
        // A stage that was cut short has no verdict.
        if cluster.stop.is_set() {
            break;
        }
        let mut record = record(stage, format, outcome, std::mem::take(&mut cluster.notes), started);
        record.grade = grading.map(|grading| {
            let graded_by = grading.plans(stage.name, &[format]);
            Grade { graded: !graded_by.is_empty(), graded_by }
        });
        tell(Sign::Ended(&record));
        let is_last = cluster.options.fail_fast && record.has_failed();
        records.push(record);
        if is_last {
            break;
        }
    }
    records
}

fn record(
    stage: &Stage,
    format: Format,
    Outcome { finding, suspects }: Outcome,
    notes: Vec<String>,
    started: Instant,
) -> StageRecord {
    let mut bad_reply = None;
    let (verdict, reason) = match finding {
        None => (StageVerdict::Pass, None),
        Some(Finding::Fail(text)) => (StageVerdict::Fail, Some(text)),
        Some(Finding::BadReply(what, reply)) => {
            (StageVerdict::Fail, Some(format!("{what}: {}", bad_reply.insert(reply).text())))
        }
        Some(Finding::Undecided(text)) => (StageVerdict::Undecided, Some(text)),
        Some(Finding::Skip(text)) => (StageVerdict::Skipped, Some(text)),
    };
    StageRecord {
        stage: stage.name,
        about: stage.about,
        format: format_name(format).to_owned(),
        verdict,
        reason,
        notes,
        suspects,
        bad_reply,
        grade: None,
        seconds: started.elapsed().as_secs_f64(),
    }
}

/// Names the stages that did not pass and that no grading plan checks.
fn ungraded_failures(records: &[StageRecord]) -> Option<String> {
    let failures = records.iter().filter(|record| record.has_failed() && record.is_ungraded());
    let names: Vec<String> = failures.map(|record| format!("{} ({})", record.stage, record.format)).collect();
    (!names.is_empty()).then(|| format!("no grading plan checks {}", names.join(", ")))
}

fn totals(records: &[StageRecord]) -> String {
    let count = |verdict| records.iter().filter(|record| record.verdict == verdict).count();
    format!(
        "{} passed, {} failed, {} undecided, {} skipped",
        count(StageVerdict::Pass),
        count(StageVerdict::Fail),
        count(StageVerdict::Undecided),
        count(StageVerdict::Skipped)
    )
}
