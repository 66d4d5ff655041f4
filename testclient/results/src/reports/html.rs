//! A result as one file for a browser: the verdict and failed checks first, then the run over time, then tables and plots (inline SVG), and
//! the setting.
//!
//! The page loads nothing from anywhere, and its Content Security Policy allows only the style sheet and the script
//! that are in the page, by their digests. Without the script the page is complete; with it, hovering over a plot shows
//! its values and a click on a name in the legend hides its curve. Everything from a result is escaped. Deliberately
//! not here: figures that no other report has.

mod curves;
mod distribution;
mod grid;
mod knee;
mod memory;
mod scaling;
mod servers;
mod standalone;
mod svg;
mod timeline;
mod variants;

pub use memory::{Trace, memory_charts};
pub use scaling::scaling_charts;
pub use standalone::write_charts;
pub use variants::variant_charts;

use std::fmt::Write as _;

use super::compare::Comparison;
use super::digest::{self, Load};
use super::{cost, text};
use crate::escape::html as escape;
use crate::page::Page;
use crate::result::{Check, RunResult};
use crate::table::Table;
use crate::verdict::{Tone, Verdict};

/// The style sheet of reports and their charts.
pub const STYLE: &str = concat!(include_str!("html/chart.css"), include_str!("html/style.css"));
/// The CSS classes of the curves that one chart can tell apart.
pub const SERIES: [&str; 6] = ["l1", "l2", "l3", "l4", "l5", "l6"];

/// A run's charts of rate and latency over time, with its events, and of each load's latency distribution. They are for a
/// page that has this style sheet, and need no script.
pub fn run_charts(result: &RunResult) -> String {
    let loads = digest::loads(result);
    let caveats = |loads: &[&Load]| caveats(result, loads);
    timeline::chart(result, &caveats(&loads.iter().collect::<Vec<_>>()))
        + &distribution::charts(&loads, &caveats)
}

/// A report about results; each comes with its name.
pub fn page(results: &[(String, RunResult)]) -> String {
    let title = results.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    let mut body = String::new();
    if 1 < results.len() {
        // The navigation shows each verdict, because a reader may never scroll to the last result.
        let link = |(index, (name, result)): (usize, &(String, RunResult))| {
            let tone = Verdict::of(result).tone;
            let (name, class, word) = (escape(name), class_of(tone), tone.word());
            format!(
                r##"<span><a href="#result-{index}">{name}</a> <strong class="{class}">{word}</strong></span>"##
            )
        };
        let links: Vec<String> = results.iter().enumerate().map(link).collect();
        let _ = write!(body, "<nav>{}</nav>", links.join(" "));
    }
    for (index, (name, result)) in results.iter().enumerate() {
        let _ = write!(body, r#"<article id="result-{index}">{}</article>"#, article(name, result));
    }
    framed(&title, &body)
}

fn framed(title: &str, body: &str) -> String {
    Page { title, style: STYLE, script: include_str!("html/script.js"), has_pictures: false }.with(body)
}

fn article(name: &str, result: &RunResult) -> String {
    let loads = digest::loads(result);
    let verdict = Verdict::of(result);
    let tone = class_of(verdict.tone);
    let mut body = format!("<header><h1>{}</h1>", escape(name));
    let _ = write!(
        body,
        r#"<p class="verdict {tone}"><strong>{}.</strong> {}</p></header>"#,
        verdict.tone.word(),
        escape(&verdict.sentences.join(" "))
    );
    let caveats = |loads: &[&Load]| caveats(result, loads);
    let all: Vec<&Load> = loads.iter().collect();
    let [failed, passed, advice] = result.check_sections();
    body += &checks(failed, ("bad", "✗ failed"));
    body += &timeline::section(result, &caveats(&all));
    if !loads.is_empty() {
        body += &key_table(&loads);
    }
    body += &knee::section(&loads, &caveats);
    body += &grid::section(&loads, &caveats);
    body += &scaling::section(result, &loads, &caveats);
    body += &distribution::section(&loads, &caveats);
    if let Some(used) = cost::table(&loads) {
        let used = table(&used, "cards");
        let _ = write!(body, "<section><h2>Server resource usage</h2>{used}</section>");
    }
    body += &servers::section(&loads, &caveats);
    body += &checks(passed, ("bad", "✗ failed"));
    body += &checks(advice, ("doubtful", "! advice"));
    if !loads.is_empty() {
        let operations = table(&text::operations_table(&loads), "cards");
        let _ = write!(body, "<section><h2>Operations</h2>{operations}{}</section>", remarks(&loads));
    }
    body += &setting(result);
    body
}

/// The CSS class for a result's status.
fn class_of(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "good",
        Tone::Doubtful => "doubtful",
        Tone::Bad => "bad",
    }
}

/// The table of loads. Each row has its caveats' labels, and a list below explains them.
fn key_table(loads: &[Load]) -> String {
    let notes = digest::notes(&loads.iter().collect::<Vec<_>>());
    let items: String = notes.iter().map(|note| format!("<li>{}</li>", escape(note))).collect();
    let notes = if items.is_empty() { items } else { format!(r#"<ul class="caveats">{items}</ul>"#) };
    format!("<section><h2>Loads</h2>{}{notes}</section>", table(&text::key_table(loads), "cards"))
}

/// A section of checks. `unmet` is the CSS class and the label of one that does not hold.
fn checks((title, checks): (&str, Vec<&Check>), unmet: (&str, &str)) -> String {
    if checks.is_empty() {
        return String::new();
    }
    let mut rows = String::new();
    for check in checks {
        let (class, sign) = match check.passed {
            Some(true) => ("good", "✓ passed"),
            Some(false) => unmet,
            None => ("doubtful", "? unknown"),
        };
        let _ = write!(
            rows,
            r#"<li><span class="sign {class}">{sign}</span> <strong>{}</strong> <span class="seen">{}</span></li>"#,
            escape(&check.name),
            escape(&check.seen)
        );
    }
    format!(r#"<section><h2>{title}</h2><ul class="checks">{rows}</ul></section>"#)
}

fn remarks(loads: &[Load]) -> String {
    let of_load = |load: &Load| {
        let remarks = load.remarks();
        let name = escape(&load.name);
        (!remarks.is_empty())
            .then(|| format!("<li><strong>{name}</strong>: {}</li>", escape(&remarks.join("; "))))
    };
    let items: String = loads.iter().filter_map(of_load).collect();
    if items.is_empty() { String::new() } else { format!("<h3>Observations</h3><ul>{items}</ul>") }
}

fn setting(result: &RunResult) -> String {
    let rows: String = text::settings(result)
        .into_iter()
        .map(|(name, value)| format!("<dt>{}</dt><dd>{}</dd>", escape(&name), escape(&value)))
        .collect();
    let mut generators = Table::new(
        &["phase", "generator cores", "threads", "lateness p50", "p99", "max", "receive buffer", "limited"],
        1,
    )
    .with_words_last();
    for phase in &result.phases {
        let generator = &phase.generator;
        let latency = crate::words::latency;
        generators.row(vec![
            phase.name.clone(),
            generator.processor_share.map_or("unknown".to_owned(), |share| format!("{share:.2}")),
            generator.threads.to_string(),
            latency(generator.lateness_p50_ms),
            latency(generator.lateness_p99_ms),
            latency(generator.lateness_max_ms),
            crate::words::bytes(generator.receive_buffer_bytes as f64),
            generator.limited.clone().unwrap_or("no".to_owned()),
        ]);
    }
    let generators = match result.phases.is_empty() {
        true => String::new(),
        false => format!(
            "<details><summary>Load generator by phase</summary>{}</details>",
            table(&generators, "cards")
        ),
    };
    format!("<section><h2>Configuration and machine</h2><dl>{rows}</dl>{generators}</section>")
}

/// A table; with the class `cards` its rows become cards on a narrow screen.
fn table(table: &Table, class: &str) -> String {
    let (headings, rows) = table.parts();
    let side = |column: usize| if table.is_left(column) { "" } else { r#" class="figure""# };
    let is_note = |column: usize| matches!(headings[column].as_str(), "note" | "verdict" | "limited");
    let side = |column: usize| if is_note(column) { r#" class="note""# } else { side(column) };
    let mut html = format!(r#"<div class="wide-table"><table class="{class}"><thead><tr>"#);
    for (column, heading) in headings.iter().enumerate() {
        let _ = write!(html, r#"<th scope="col"{}>{}</th>"#, side(column), escape(heading));
    }
    html += "</tr></thead><tbody>";
    for row in rows {
        html += "<tr>";
        for (column, cell) in row.iter().enumerate() {
            // Labels are narrow in the card layout, and browsers do not wrap at a slash without a zero-width space.
            let label = escape(&headings[column]).replace('/', "/\u{200b}");
            let tone = match headings[column].as_str() {
                "verdict" => tone_of(cell),
                _ => side(column),
            };
            let cell = escape(cell);
            let _ = match column {
                0 => write!(html, r#"<th scope="row" data-label="{label}">{cell}</th>"#),
                _ => write!(html, r#"<td data-label="{label}"{tone}>{cell}</td>"#),
            };
        }
        html += "</tr>";
    }
    html + "</tbody></table></div>"
}

/// The `class` attribute for a verdict cell of a comparison.
fn tone_of(verdict: &str) -> &'static str {
    match verdict {
        "better" => r#" class="note good""#,
        worse if worse.starts_with("worse") => r#" class="note bad""#,
        _ => r#" class="note""#,
    }
}

/// Short caveats for a chart's caption. The table of loads explains them in full.
fn caveats(result: &RunResult, loads: &[&Load]) -> Vec<String> {
    let incomplete = result.incomplete.iter().map(|_| "Incomplete".to_owned());
    incomplete.chain(digest::brief_notes(loads)).collect()
}

/// Renders a `figure` element with a legend of (CSS class, name) pairs, the chart, and its caveats as the caption.
fn figure(title: &str, legend: &[(&str, &str)], drawing: &str, caveats: &[String]) -> String {
    let mut html = format!("<figure><h3>{}</h3>", escape(title));
    if !legend.is_empty() {
        html += r#"<p class="legend">"#;
        for (class, name) in legend {
            let name = escape(name);
            let sample = match class.starts_with("bar") {
                true => format!(r#"<rect class="{class}" x="2" y="1" width="24" height="10"/>"#),
                false => format!(r#"<path class="{class}" d="M2 6L26 6"/>"#),
            };
            let _ = write!(
                html,
                r#"<span data-toggles="{name}"><svg class="sample" viewBox="0 0 28 12" aria-hidden="true">{sample}</svg>{name}</span>"#
            );
        }
        html += "</p>";
    }
    html += drawing;
    if !caveats.is_empty() {
        let _ = write!(html, r#"<figcaption class="caveats">{}</figcaption>"#, escape(&caveats.join(" · ")));
    }
    html + "</figure>"
}

/// A drawing for wide screens and one for narrow ones, where the text of the wide one would be too small to read.
fn for_both_widths(draw: impl Fn(&str, f64) -> String) -> String {
    draw("full middle-size", 560.0) + &draw("narrow", 400.0)
}

/// Wraps `body` in an `svg` element of (width, height) `size`. `plot` identifies it in tests.
fn drawing(
    plot: &str,
    class: &str,
    size: (f64, f64),
    label: &str,
    readings: &[Reading],
    body: &str,
) -> String {
    let (width, height) = size;
    let mut points = String::new();
    for (index, reading) in readings.iter().enumerate() {
        let comma = if index == 0 { "" } else { "\n" };
        let _ = write!(points, "{comma}{:.1}\t{}", reading.at, reading.text.replace(['\n', '\t'], " "));
    }
    let points = match points.is_empty() {
        true => String::new(),
        false => format!(r#" data-readings="{}""#, escape(&points)),
    };
    format!(
        r#"<svg class="plot {class}" data-plot="{plot}" viewBox="0 0 {width} {height}" role="img" aria-label="{}"{points}>{body}</svg>"#,
        escape(label)
    )
}

/// The hover text for one x coordinate of a chart.
struct Reading {
    at: f64,
    text: String,
}

/// Renders the HTML report of a comparison.
pub fn comparison_page(results: &[(String, RunResult)], comparison: &Comparison, tolerance: f64) -> String {
    let names: Vec<&str> = results.iter().map(|(name, _)| name.as_str()).collect();
    let title = names.join(" / ");
    let tone = match (comparison.is_worse(), comparison.is_any_judged()) {
        (true, _) => "bad",
        (false, false) => "doubtful",
        (false, true) => "good",
    };
    let mut body = format!("<article><header><h1>{}</h1>", escape(&title));
    let sentence = escape(&comparison.sentence(tolerance));
    let _ = write!(body, r#"<p class="verdict {tone}">{sentence}</p></header>"#);
    body += &distribution::overlay(results);
    let notes: String = comparison.notes.iter().map(|note| format!("<p>{}</p>", escape(note))).collect();
    let _ = write!(body, "<section><h2>Figures</h2>{}{notes}</section>", table(&comparison.table(), "cards"));
    for (name, result) in results {
        let heading = format!("<section><h2>Configuration of {}</h2>", escape(name));
        body += &setting(result).replacen("<section><h2>Configuration and machine</h2>", &heading, 1);
    }
    framed(&title, &(body + "</article>"))
}

#[cfg(test)]
mod tests;
