//! The `check` command: detects the wire formats, runs the stages in each, and reports.

pub mod stages;

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use serde::Serialize;
use violet_client::{Format, Operation};

use crate::batch;
use crate::machine;
use crate::report::{Preamble, Progress};
use crate::session::cluster::{Cluster, Finding};
use crate::session::watch::{self, BadReply, Life, Suspect};
use crate::settings::CheckArguments;
use crate::values::Random;
use stages::{Grading, Needs, Outcome, Runner, STAGES, Stage};
use violet_measure::load::phase::format_name;
use violet_measure::wiping::Wiping;
use violet_results::table::Table;

/// How long format detection waits for a reply. It sends at least 30 probes in that time.
const DETECTION_PATIENCE: Duration = Duration::from_secs(3);

/// How a stage ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Verdict {
    /// The servers behaved correctly.
    Pass,
    /// A server did what it must not.
    Fail,
    /// Inconclusive, for example because of timeouts or a failed precondition.
    Undecided,
    /// Not run.
    Skipped,
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Self::Pass => "PASS",
            Self::Fail => "FAIL",
            Self::Undecided => "UNDECIDED",
            Self::Skipped => "SKIPPED",
        }
    }
}

/// What a stage found.
#[derive(Clone, Debug, Serialize)]
pub struct StageRecord {
    /// Its name.
    pub stage: &'static str,
    about: &'static str,
    /// `raw` or `protobuf`.
    pub format: String,
    /// How it ended.
    pub verdict: Verdict,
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
    fn has_failed(&self) -> bool {
        matches!(self.verdict, Verdict::Fail | Verdict::Undecided)
    }

    fn is_ungraded(&self) -> bool {
        self.grade.as_ref().is_some_and(|grade| !grade.graded)
    }
}

#[derive(Serialize)]
struct CheckRecord {
    #[serde(flatten)]
    preamble: Preamble,
    stages: Vec<StageRecord>,
    load_average_at_end: Option<f64>,
    failed: bool,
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
    let preamble = Preamble::new(seed, &servers);
    let mut progress = Progress::begin();
    progress.line(&format!("check: {}", preamble.summary()));
    let mut cluster = Cluster::new(servers, Format::Protobuf, seed, arguments.clone());
    let formats = choose_formats(&cluster, &mut progress)?;
    cluster.format = formats[0];
    cluster.wiping = learn_wiping(&cluster)?;
    let records = run_all(
        &mut Runner::default(),
        &mut cluster,
        &chosen,
        &formats,
        Some(grading),
        &mut |sign| match sign {
            Sign::Begun(stage) => progress.show(&format!("{stage} …")),
            Sign::Ended(record) => lines(record).iter().for_each(|line| progress.line(line)),
        },
    );
    still_there(clean_up(&mut cluster, formats[0])?).iter().for_each(|text| progress.line(text));
    progress.line(&format!("\n{}\n", table(&records, &formats, grading).text()));
    progress.line(&totals(&records));
    ungraded_failures(&records).iter().for_each(|text| progress.line(text));
    let failed = records.iter().any(StageRecord::has_failed);
    if let Some(path) = &arguments.common.run.json {
        let load_average_at_end = machine::load_average();
        violet_results::result_file::write_json(
            path,
            &CheckRecord { preamble, stages: records, load_average_at_end, failed },
        )?;
    }
    Ok(!failed)
}

/// The formats to check: the one given, or else those in which a server answers.
fn choose_formats(cluster: &Cluster, progress: &mut Progress) -> Result<Vec<Format>> {
    if let Some(format) = cluster.options.common.run.format.map(Format::from) {
        detect(cluster, format)?;
        return Ok(vec![format]);
    }
    let mut detected = Vec::new();
    for format in [Format::Protobuf, Format::Raw] {
        detected.push((format, detect(cluster, format)?));
        // Silence in the second format may mean that its probe has killed the server.
        if !cluster.watch.confirm(&cluster.live()) {
            progress.line(&format!(
                "formats: a server died during detection of the {} format; use --format to skip detection",
                format_name(format)
            ));
            return Ok(vec![format]);
        }
    }
    // A server of one format may answer the other with nonsense, so only the best evidence counts.
    let best = detected.iter().map(|&(_, evidence)| evidence).max().filter(|&best| best != Evidence::None);
    let formats: Vec<Format> = detected
        .into_iter()
        .filter(|&(_, evidence)| Some(evidence) == best)
        .map(|(format, _)| format)
        .collect();
    progress.line(&match formats[..] {
        [] => "formats: no server answers in protobuf or raw".to_owned(),
        [one] => format!("formats: detected {} only; use --format to override", format_name(one)),
        _ => "formats: detected protobuf and raw".to_owned(),
    });
    Ok(if formats.is_empty() { vec![Format::Protobuf, Format::Raw] } else { formats })
}

/// How strongly replies suggest that the servers speak a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    None,
    /// A reply that does not look like the format.
    AnyReply,
    /// An invalid raw reply. The format has too little structure to be sure.
    Plausible,
    /// A valid reply, or a protobuf envelope with a defect.
    Certain,
}

/// Probes the servers in one format. A refusal by access control is an error.
fn detect(cluster: &Cluster, format: Format) -> Result<Evidence> {
    let lives = cluster.watch.probe(&cluster.live(), format, DETECTION_PATIENCE)?;
    let evidence = lives.iter().map(|life| match life {
        Life::Answers(_) => Evidence::Certain,
        Life::Garbles(reply) if !reply.is_in_format => Evidence::AnyReply,
        Life::Garbles(_) if format == Format::Raw => Evidence::Plausible,
        Life::Garbles(_) => Evidence::Certain,
        Life::Silent | Life::Closed { .. } => Evidence::None,
    });
    let evidence = evidence.max().unwrap_or(Evidence::None);
    watch::refusal(cluster.servers.iter().copied().zip(lives)).map_or(Ok(evidence), |why| Err(anyhow!(why)))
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
        Wiping::Allowed => !cluster.is_admin_refused.get(),
        // Servers that do not answer have been reported by a stage.
        Wiping::FoundEmpty => batch::failed_wipes(&cluster.servers, &cluster.live(), format)?
            .iter()
            .all(|(_, status)| status.is_none()),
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
        cluster.format = format;
        tell(Sign::Begun(format!("{} {}", format_name(format), stage.name)));
        let started = Instant::now();
        let outcome = runner.run(cluster, stage);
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
        None => (Verdict::Pass, None),
        Some(Finding::Fail(text)) => (Verdict::Fail, Some(text)),
        Some(Finding::BadReply(what, reply)) => {
            (Verdict::Fail, Some(format!("{what}: {}", bad_reply.insert(reply).text())))
        }
        Some(Finding::Undecided(text)) => (Verdict::Undecided, Some(text)),
        Some(Finding::Skip(text)) => (Verdict::Skipped, Some(text)),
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

/// Formats a stage's result for the terminal.
pub fn lines(record: &StageRecord) -> Vec<String> {
    let StageRecord { stage, format, verdict, seconds, .. } = record;
    let reason = match (verdict, &record.reason) {
        (Verdict::Skipped, Some(reason)) => format!("({reason})"),
        _ => format!("{seconds:.2} s"),
    };
    let mark = if record.is_ungraded() { " [not graded]" } else { "" };
    let mut lines = vec![format!("{:<9} {format:<8} {stage:<20} {reason}{mark}", verdict.word())];
    if let (Verdict::Fail | Verdict::Undecided, Some(reason)) = (verdict, &record.reason) {
        lines.extend(reason.lines().map(|line| format!("          {line}")));
    }
    for note in &record.notes {
        lines.extend(format!("note: {note}").lines().map(|line| format!("          {line}")));
    }
    lines
}

/// A row per stage, a column per format.
fn table(records: &[StageRecord], formats: &[Format], grading: &Grading) -> Table {
    let names: Vec<&str> = formats.iter().map(|&format| format_name(format)).collect();
    let mut headings = vec!["stage"];
    headings.extend(&names);
    headings.extend(["s", "graded in"]);
    let mut table = Table::new(&headings, 1 + names.len()).with_words_last();
    for stage in STAGES {
        let of_stage = || records.iter().filter(|record| record.stage == stage.name);
        if of_stage().next().is_none() {
            continue;
        }
        let mut row = vec![stage.name.to_owned()];
        row.extend(names.iter().map(|name| {
            let record = of_stage().find(|record| record.format == *name);
            record.map_or("-", |record| record.verdict.word()).to_owned()
        }));
        row.push(format!("{:.1}", of_stage().map(|record| record.seconds).sum::<f64>()));
        row.push(grading.years(stage.name, formats));
        table.row(row);
    }
    table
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
        count(Verdict::Pass),
        count(Verdict::Fail),
        count(Verdict::Undecided),
        count(Verdict::Skipped)
    )
}
