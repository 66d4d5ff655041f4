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
use crate::{files, memory, when};

/// Defines the `report` subcommand.
pub fn command() -> Command {
    let file = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("file").help(help).value_parser(value_parser!(PathBuf))
    };
    Command::new("report")
        .about("Write a self-contained HTML report of all saved probes and runs, with CSV and SVG files")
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
        .arg(
            file("svg", "Directory for the charts as SVG files [default: svg beside the HTML file].")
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
    let path = |name| matches.get_one::<PathBuf>(name).cloned();
    let outputs = Outputs {
        html: path("html"),
        markdown: path("markdown"),
        csv: path("csv"),
        svg: path("svg"),
        hdr_log: None,
    };
    write_all(directory, chosen(directory, matches)?, matches.contains_id("run"), outputs)?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the report of one sweep into a folder of its own.
///
/// # Errors
/// A file cannot be read or written.
pub fn of_sweep(directory: &Path, started: u64) -> Result<()> {
    let mut runs = Run::load_all(directory)?;
    runs.retain(|run| run.sweep == Some(started));
    let html = Some(directory.join("sweeps").join(when::in_name(started)).join("report.html"));
    if runs.is_empty() {
        Ok(())
    } else {
        write_all(directory, runs, true, Outputs { html, ..Outputs::default() })
    }
}

/// Writes the report's files, and prints its summary. A selection of runs is reported without other measurements.
fn write_all(directory: &Path, runs: Vec<Run>, is_selection: bool, outputs: Outputs) -> Result<()> {
    let probes = store::load_all(directory)?;
    let (latencies, journal) = match is_selection {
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
    let memory = match is_selection {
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
    let (page, text) = (outputs.html.unwrap_or_else(|| directory.join("report.html")), html::page(&report));
    write(&page, &text)?;
    if let Some(file) = &outputs.markdown {
        write(file, &markdown::text(&report))?;
    }
    if !measured.is_empty() {
        let [csv, svg] = [(outputs.csv, "csv"), (outputs.svg, "svg")]
            .map(|(given, name)| given.unwrap_or_else(|| page.with_file_name(name)));
        let named: Vec<_> = measured
            .iter()
            .map(|it| (format!("{} from {}", it.run, it.from.name), it.as_reported()))
            .collect();
        reports::write(&Outputs { csv: Some(csv.clone()), ..Outputs::default() }, &named)?;
        reports::write_charts(&svg, &text)?;
        println!("Written to {}\nWritten to {}", csv.display(), svg.display());
    }
    println!("{}", report.verdict);
    report.findings.iter().for_each(|finding| println!("{finding}"));
    Ok(())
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
