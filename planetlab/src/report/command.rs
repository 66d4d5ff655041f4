//! The command `report`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use violet_results::reports::{self, Outputs};

use super::{Report, Sources, html, markdown, outcome, results};
use crate::campaign::record::Run;
use crate::journal::Journal;
use crate::latency::record::Measurement;
use crate::probe::store;
use crate::setup::{Setup, Subject};
use crate::{files, memory};

/// Defines the `report` subcommand.
pub fn command() -> Command {
    let file = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("file").help(help).value_parser(value_parser!(PathBuf))
    };
    Command::new("report")
        .about("Write a self-contained HTML report of all saved probes and runs, and CSV files")
        .arg(
            file("dir", "Directory of saved probes and runs.")
                .value_name("directory")
                .default_value(".violet/testbed"),
        )
        .arg(file("html", "HTML output file [default: report.html in the directory]."))
        .arg(
            file("csv", "Directory for the CSV files [default: csv beside the HTML file].")
                .value_name("directory"),
        )
        .arg(file("markdown", "Also write the report as Markdown."))
        .arg(
            Arg::new("run")
                .long("run")
                .value_name("run,…")
                .help("Include only these runs.")
                .value_delimiter(','),
        )
}

/// Runs `report`.
///
/// # Errors
/// Nothing to report, an unknown run, or a file that cannot be read or written.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let directory = matches.get_one::<PathBuf>("dir").expect("it has a default");
    let probes = store::load_all(directory)?;
    let runs = chosen(directory, matches)?;
    let (latencies, journal) = match matches.contains_id("run") {
        true => (Vec::new(), None),
        false => (Measurement::load_latest(directory)?, Journal::load(directory)?),
    };
    if probes.is_empty() && runs.is_empty() && latencies.is_empty() {
        bail!(
            "{} has no probes or runs; run 'violet-testbed probe' or 'violet-testbed run PLAN' first",
            directory.display()
        );
    }
    let (measured, faults) = results::load(directory, &runs);
    let memory = match matches.contains_id("run") {
        true => super::memory::of_runs(directory, &runs, &measured)?,
        false => memory::load(directory)?,
    };
    let subjects = runs
        .iter()
        .filter(|run| !outcome::never_started(Sources { results: &measured, ..Sources::default() }, run))
        .map(|run| Subject::Run(&run.id))
        .chain(latencies.iter().map(|it| Subject::Latency(it.started_unix_seconds)))
        .chain(probes.last().map(|probe| Subject::Probe(probe.started_unix_seconds)));
    let setups: Vec<_> =
        subjects.map(|it| Ok((it.name(), Setup::load(directory, it)?))).collect::<Result<_>>()?;
    let sources = Sources {
        probes: &probes,
        runs: &runs,
        results: &measured,
        latencies: &latencies,
        journal: journal.as_ref(),
        setups: &setups,
        memory: Some(&memory),
    };
    let report = Report::new(sources, faults);
    let page = matches.get_one::<PathBuf>("html").cloned().unwrap_or_else(|| directory.join("report.html"));
    write(&page, &html::page(&report))?;
    if let Some(file) = matches.get_one::<PathBuf>("markdown") {
        write(file, &markdown::text(&report))?;
    }
    if !measured.is_empty() {
        let csv = matches.get_one::<PathBuf>("csv").cloned().unwrap_or_else(|| page.with_file_name("csv"));
        let named: Vec<_> =
            measured.into_iter().map(|it| (format!("{} from {}", it.run, it.from.name), it.result)).collect();
        reports::write(&Outputs { csv: Some(csv.clone()), ..Outputs::default() }, &named)?;
        println!("Written to {}", csv.display());
    }
    println!("{}", report.verdict);
    report.findings.iter().for_each(|finding| println!("{finding}"));
    Ok(ExitCode::SUCCESS)
}

fn chosen(directory: &Path, matches: &ArgMatches) -> Result<Vec<Run>> {
    let mut runs = Run::load_all(directory)?;
    if let Some(names) = matches.get_many::<String>("run") {
        let names: Vec<&String> = names.collect();
        if let Some(name) = names.iter().find(|name| runs.iter().all(|run| run.id != ***name)) {
            bail!("--run {name}: {} has no such run", directory.display());
        }
        runs.retain(|run| names.contains(&&run.id));
    }
    Ok(runs)
}

fn write(file: &Path, text: &str) -> Result<()> {
    files::write(file, text.as_bytes())?;
    println!("Written to {}", file.display());
    Ok(())
}
