//! The report as one HTML file: style inside, no script, nothing fetched from anywhere. Wide tables scroll within
//! themselves, so that the page fits a narrow screen; colours follow the reader's choice of light or dark.

use std::fmt::Write as _;

use violet_results::escape::html as escaped;
use violet_results::page::Page;
use violet_results::reports::CHART_STYLE;
use violet_results::verdict::Tone;

use super::tables::{Cell, Table};
use super::{Charted, Report};

/// The number of shades in a heat map.
const SHADES: usize = 20;

/// Renders the report as an HTML page.
pub fn page(report: &Report) -> String {
    let tone = match report.verdict.tone {
        Tone::Good => "good",
        Tone::Doubtful => "doubtful",
        Tone::Bad => "bad",
    };
    let word = report.verdict.tone.word();
    let mut html = format!(
        "<h1>{}</h1>\n<p class=\"verdict {tone}\"><strong>{word}.</strong> {}</p>\n<p>{}</p>\n",
        escaped(&report.title),
        escaped(&report.verdict.sentences.join(" ")),
        escaped(&report.about)
    );
    list(&mut html, &report.findings);
    if !report.faults.is_empty() {
        html += "<h2>Errors and failed checks</h2>\n";
        list(&mut html, &report.faults);
    }
    report.results.iter().for_each(|it| section(&mut html, it));
    html += "<h2>Method</h2>\n<dl>\n";
    for (term, lines) in &report.method {
        let lines: Vec<String> = lines.iter().map(|line| escaped(line)).collect();
        let _ = writeln!(html, "<dt>{}</dt><dd>{}</dd>", escaped(term), lines.join("<br>"));
    }
    html += "</dl>\n";
    report.memory.iter().for_each(|it| section(&mut html, it));
    let shades = (1..=SHADES).map(|shade| format!(".v{shade} {{ --v: {}%; }}\n", 100 * shade / SHADES));
    let style = CHART_STYLE.to_owned() + include_str!("style.css") + &shades.collect::<String>();
    Page { title: &report.title, style: &style, ..Page::default() }.with(&html)
}

fn list(html: &mut String, sentences: &[String]) {
    if sentences.is_empty() {
        return;
    }
    *html += "<ul class=\"finding\">\n";
    for sentence in sentences {
        let _ = writeln!(html, "<li>{}</li>", escaped(sentence));
    }
    *html += "</ul>\n";
}

fn section(html: &mut String, Charted { table, chart }: &Charted) {
    let _ = writeln!(
        html,
        "<h2>{}</h2>\n<p class=\"about\">{}</p>",
        escaped(&table.title),
        escaped(&table.about)
    );
    if !table.finding.is_empty() {
        let _ = writeln!(html, "<p class=\"finding\">{}</p>", escaped(&table.finding));
    }
    if !table.rows.is_empty() {
        write_table(html, table);
    }
    *html += chart;
}

fn write_table(html: &mut String, table: &Table) {
    // A region that scrolls must be reachable by keyboard.
    let _ = writeln!(
        html,
        "<div class=\"wide-table map\" tabindex=\"0\" role=\"region\" aria-label=\"{}\">",
        escaped(&table.title)
    );
    *html += "<table>\n<thead><tr>";
    for head in &table.head {
        let _ = write!(html, "<th scope=\"col\">{}</th>", escaped(head));
    }
    *html += "</tr></thead>\n<tbody>\n";
    for row in &table.rows {
        *html += "<tr>";
        for (at, cell) in row.iter().enumerate() {
            write_cell(html, cell, at == 0);
        }
        *html += "</tr>\n";
    }
    *html += "</tbody>\n</table>\n</div>\n";
}

fn write_cell(html: &mut String, cell: &Cell, is_head: bool) {
    let tag = if is_head { "th scope=\"row\"" } else { "td" };
    let shade = cell.heat.map_or(0, |heat| (heat.clamp(0.0, 1.0) * SHADES as f64).round() as usize);
    let shade = if 0 < shade { format!("heat v{shade}") } else { String::new() };
    let classes = [shade, if cell.is_bad { "bad".to_owned() } else { String::new() }].join(" ");
    let class = match classes.trim() {
        "" => String::new(),
        classes => format!(" class=\"{classes}\""),
    };
    let more =
        if cell.more.is_empty() { String::new() } else { format!(" title=\"{}\"", escaped(&cell.more)) };
    let end = if is_head { "th" } else { "td" };
    let _ = write!(html, "<{tag}{class}{more}>{}</{end}>", escaped(&cell.text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_refers_to_nothing_outside_and_takes_no_markup_from_hosts() {
        let table = Table {
            title: "t".to_owned(),
            about: "a".to_owned(),
            head: vec!["n".to_owned(), "<b>".to_owned()],
            rows: vec![vec![
                Cell::text("<script>"),
                Cell { text: "1 ms".to_owned(), more: "\"x\"".to_owned(), heat: Some(2.0), is_bad: true },
            ]],
            finding: "f\u{1b}[1m".to_owned(),
        };
        let report = Report {
            title: "T".to_owned(),
            verdict: violet_results::verdict::Verdict { tone: Tone::Bad, sentences: vec!["V".to_owned()] },
            about: "A".to_owned(),
            findings: vec!["one".to_owned()],
            method: vec![("Kernel".to_owned(), vec!["<script>".to_owned()])],
            results: vec![table.into()],
            faults: vec!["two & three".to_owned()],
            ..Report::default()
        };
        let html = page(&report);
        for outside in ["http:", "https:", "src=", "href=", "url(", "@import", "<script"] {
            assert!(!html.contains(outside), "{outside}");
        }
        assert!(html.contains("<th scope=\"row\">&lt;script&gt;</th>"));
        assert!(html.contains("<td class=\"heat v20 bad\" title=\"&quot;x&quot;\">1 ms</td>"));
        let at = |text: &str| html.find(text).unwrap_or_else(|| panic!("{text}"));
        assert!(at("<p class=\"verdict bad\"><strong>Failed.</strong> V</p>") < at("<ul").min(at("<table")));
        assert!(html.contains("<meta name=\"viewport\" content=\"width=device-width"));
        assert!(at("two &amp; three") < at("<table") && !html.contains('\u{1b}'));
        assert!(html.contains("prefers-color-scheme: dark") && html.contains("max-width: 46rem"));
    }
}
