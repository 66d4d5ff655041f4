//! The report as Markdown, for a pull request or a mail.

use std::fmt::Write as _;

use violet_results::escape::markdown as plain;

use super::Report;
use super::tables::Table;

/// Renders the report as Markdown.
pub fn text(report: &Report) -> String {
    let mut text = format!(
        "# {}\n\n**{}**\n\n{}\n",
        plain(&report.title),
        plain(&report.verdict.to_string()),
        plain(&report.about)
    );
    list(&mut text, &report.findings);
    if !report.faults.is_empty() {
        text += "\n## Errors and failed checks\n";
        list(&mut text, &report.faults);
    }
    report.results.iter().for_each(|it| section(&mut text, &it.table));
    text += "\n## Method\n\n";
    for (term, lines) in &report.method {
        let _ = writeln!(text, "- **{}:** {}", plain(term), plain(&lines.join("; ")));
    }
    report.memory.iter().for_each(|it| section(&mut text, &it.table));
    text
}

fn list(text: &mut String, sentences: &[String]) {
    if !sentences.is_empty() {
        text.push('\n');
    }
    for sentence in sentences {
        let _ = writeln!(text, "- {}", plain(sentence));
    }
}

fn section(text: &mut String, table: &Table) {
    let _ = write!(text, "\n## {}\n\n{}\n", plain(&table.title), plain(&table.about));
    if !table.finding.is_empty() {
        let _ = write!(text, "\n**{}**\n", plain(&table.finding));
    }
    if table.rows.is_empty() {
        return;
    }
    let row =
        |cells: &mut dyn Iterator<Item = String>| format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "));
    text.push('\n');
    *text += &row(&mut table.head.iter().map(|head| plain(head)));
    *text += &row(&mut table
        .head
        .iter()
        .enumerate()
        .map(|(at, _)| if at == 0 { ":--" } else { "--:" }.to_owned()));
    for cells in &table.rows {
        *text += &row(&mut cells.iter().map(|cell| match cell.is_bad {
            true => format!("**{}**", plain(&cell.text)),
            false => plain(&cell.text),
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::super::tables::Cell;
    use super::*;

    #[test]
    fn tables_are_tables_whatever_stands_in_them() {
        let table = Table {
            title: "t".to_owned(),
            about: "a".to_owned(),
            head: vec!["n".to_owned(), "p99".to_owned()],
            rows: vec![vec![Cell::text("a|b"), Cell { is_bad: true, ..Cell::text("1 ms") }]],
            finding: "slow_one".to_owned(),
        };
        let report = Report {
            title: "T".to_owned(),
            about: "A".to_owned(),
            findings: vec!["one\ntwo".to_owned()],
            method: vec![("K".to_owned(), vec!["v".to_owned()])],
            results: vec![table.into()],
            ..Report::default()
        };
        let expected = "# T\n\n**Good.**\n\nA\n\n- one two\n\n## t\n\na\n\n**slow\\_one**\n\n| n | p99 |\n| :-- | --: |\n| a\\|b | **1 ms** |\n\n## Method\n\n- **K:** v\n";
        assert_eq!(text(&report), expected);
    }
}
