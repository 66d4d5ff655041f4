//! Reports about results: on a terminal, as a page, Markdown, CSV and HdrHistogram logs; comparisons; thresholds;
//! and a live view while load is made.
//!
//! All of them read [`crate::result::RunResult`] and share one analysis of it ([`digest`]): figures, each with its
//! caveats. This file has the two commands, `report` and `compare`. Deliberately not here: making load.

mod compare;
pub mod cost;
mod csv;
pub mod digest;
mod hdr_log;
mod html;
pub(crate) mod knee;
mod markdown;
pub mod samples;
pub mod scaling;
mod servers;
mod text;
pub mod thresholds;

pub use html::{
    SERIES as CHART_SERIES, STYLE as CHART_STYLE, Trace, memory_charts, run_charts, scaling_charts,
    variant_charts, write_charts,
};

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, bail};
use clap::Args;

use crate::result::{Check, RunResult};
use crate::result_file::{self, check_writable};

/// Options of `report`.
#[derive(Clone, Debug, Args)]
pub struct ReportArguments {
    /// Result files written with --json by `check`, `grid`, `load` or `run`.
    #[arg(required = true, value_name = "RESULT.json")]
    pub results: Vec<PathBuf>,
    /// Output formats in addition to the text report.
    #[command(flatten)]
    pub outputs: Outputs,
    /// A condition to check, such as 'p99 < 20 ms', 'get.p99.9 < 50 ms in R16', 'failures < 1 %',
    /// 'goodput > 10000 /s' or 'wrong = 0'. Repeatable. Exits with status 1 unless all are met.
    #[arg(long = "threshold", value_name = "STATEMENT")]
    pub thresholds: Vec<String>,
}

/// Files that a report can be written to; for every command that has a result.
#[derive(Clone, Debug, Default, Args)]
pub struct Outputs {
    /// Writes a self-contained HTML report with all plots.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Writes Markdown, for a pull request.
    #[arg(long, value_name = "FILE")]
    pub markdown: Option<PathBuf>,
    /// Writes phases.csv, seconds.csv, operations.csv, events.csv and settings.csv into this directory.
    #[arg(long, value_name = "DIR")]
    pub csv: Option<PathBuf>,
    /// Writes each chart of the HTML report as an SVG file into this directory.
    #[arg(long, value_name = "DIR")]
    pub svg: Option<PathBuf>,
    /// Writes an interval log for HdrHistogram's tools.
    #[arg(long, value_name = "FILE")]
    pub hdr_log: Option<PathBuf>,
}

impl Outputs {
    /// Checks that the outputs are writable, so that a long run does not fail at its end.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn check(&self) -> Result<()> {
        check_writable([&self.html, &self.markdown, &self.hdr_log].into_iter().flatten())?;
        let made = self.csv.as_ref().map_or(Ok(()), fs::create_dir_all);
        made.context("cannot write to the --csv directory")?;
        self.svg.as_ref().map_or(Ok(()), fs::create_dir_all).context("cannot write to the --svg directory")
    }
}

/// Options of `compare`.
#[derive(Clone, Debug, Args)]
pub struct CompareArguments {
    /// The baseline result, then one or two results to compare with it.
    #[arg(required = true, num_args = 2..=3, value_name = "RESULT.json")]
    pub results: Vec<PathBuf>,
    /// Allowed regression in percent. Exits with status 1 if a metric is significantly worse than that.
    #[arg(long, default_value_t = 5.0, value_name = "PERCENT")]
    pub tolerance: f64,
    /// Settings that may differ, comma separated, such as value-bytes, servers, timing, format or window.
    /// Results that differ in any other setting are not compared.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub differs: Vec<String>,
    /// Writes an HTML report.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Writes Markdown.
    #[arg(long, value_name = "FILE")]
    pub markdown: Option<PathBuf>,
}

/// Runs the `report` command. Returns whether all thresholds are met.
///
/// # Errors
/// If a threshold is invalid, or a file cannot be read or written.
pub fn report(arguments: &ReportArguments) -> Result<bool> {
    let thresholds = thresholds::parse_all(&arguments.thresholds)?;
    let Outputs { html, markdown, csv, hdr_log, .. } = arguments.outputs.clone();
    let tables = csv.iter().flat_map(|directory| csv::FILES.map(|name| directory.join(name)));
    protect_inputs(&arguments.results, [html, markdown, hdr_log].into_iter().flatten().chain(tables))?;
    let mut results = read_all(&arguments.results)?;
    let mut checks: Vec<Check> = Vec::new();
    for (_, result) in &mut results {
        let found = thresholds::check_all(&thresholds, result);
        result.checks.extend(found.iter().cloned());
        checks.extend(found);
    }
    let pages: Vec<String> = results.iter().map(|(name, result)| text::page(name, result)).collect();
    println!("{}", pages.join("\n\n\n"));
    write(&arguments.outputs, &results)?;
    Ok(thresholds::all_hold(&checks))
}

/// Writes the files that were asked for; each result comes with its name.
///
/// # Errors
/// If a file cannot be written, or `--hdr-log` is used with other than one result.
pub fn write(outputs: &Outputs, results: &[(String, RunResult)]) -> Result<()> {
    if let Some(path) = &outputs.html {
        write_text(path, &html::page(results))?;
    }
    if let Some(path) = &outputs.markdown {
        let pages: Vec<String> = results.iter().map(|(name, result)| markdown::page(name, result)).collect();
        write_text(path, &pages.join("\n"))?;
    }
    if let Some(path) = &outputs.csv {
        csv::write(path, results)?;
    }
    if let Some(path) = &outputs.svg {
        write_charts(path, &html::page(results))?;
    }
    if let Some(path) = &outputs.hdr_log {
        let [(_, result)] = results else {
            bail!("--hdr-log takes one result, because its timestamps belong to a single run");
        };
        hdr_log::write(path, result)?;
    }
    Ok(())
}

/// The text report that is printed at the end of a run.
pub fn summary(name: &str, result: &RunResult) -> String {
    text::page(name, result)
}

/// Runs the `compare` command. Returns false if a metric has regressed beyond the tolerance.
///
/// # Errors
/// If the tolerance is invalid, a file cannot be read or written, or nothing could be compared.
pub fn compare(arguments: &CompareArguments) -> Result<bool> {
    if !(0.0..100.0).contains(&arguments.tolerance) {
        bail!("--tolerance {}: must be at least 0 and below 100 percent", arguments.tolerance);
    }
    let rules = compare::Rules { tolerance: arguments.tolerance / 100.0, meant: arguments.differs.clone() };
    protect_inputs(&arguments.results, arguments.html.iter().chain(&arguments.markdown).cloned())?;
    let results = read_all(&arguments.results)?;
    let comparison = compare::Comparison::of(&results, &rules);
    let sentence = comparison.sentence(rules.tolerance);
    println!("{sentence}\n\n{}", comparison.table().text());
    comparison.notes.iter().for_each(|note| println!("\n{note}"));
    if let Some(path) = &arguments.html {
        write_text(path, &html::comparison_page(&results, &comparison, rules.tolerance))?;
    }
    if let Some(path) = &arguments.markdown {
        write_text(path, &markdown::comparison(&results, &comparison, rules.tolerance))?;
    }
    if let Some(why) = comparison.obstacle() {
        bail!(why);
    }
    Ok(!comparison.is_worse())
}

/// Fails if an output is one of the inputs, under any name.
fn protect_inputs(inputs: &[PathBuf], outputs: impl Iterator<Item = PathBuf>) -> Result<()> {
    let inode =
        |path: &PathBuf| fs::metadata(path).ok().filter(fs::Metadata::is_file).map(|it| (it.dev(), it.ino()));
    let inputs: Vec<_> = inputs.iter().filter_map(inode).collect();
    for output in outputs {
        if inode(&output).is_some_and(|it| inputs.contains(&it)) {
            bail!("cannot write {}: it is also an input; choose another file", output.display());
        }
    }
    Ok(())
}

fn write_text(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Reads results and names them by their file stems, or by their paths if the stems are not unique.
fn read_all(paths: &[PathBuf]) -> Result<Vec<(String, RunResult)>> {
    let stem = |path: &PathBuf| path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let whole = |path: &PathBuf| path.display().to_string();
    let is_told_apart = {
        let mut stems: Vec<String> = paths.iter().map(stem).collect();
        stems.sort();
        stems.windows(2).all(|pair| pair[0] != pair[1])
    };
    let name = |path| if is_told_apart { stem(path) } else { whole(path) };
    paths.iter().map(|path| Ok((name(path), result_file::read(path).map_err(Error::msg)?))).collect()
}
