//! Tables of text, in Markdown.

use violet_cli_support::text::{lines_shown, shown};

/// A table in Markdown, its columns padded so that it also reads well as it is.
#[derive(Debug)]
pub struct Table {
    rows: Vec<Vec<String>>,
    left_columns: usize,
    is_last_left: bool,
}

impl Table {
    /// A table with these headings; the first `left_columns` are set flush left, the others flush right.
    pub fn new(headings: &[&str], left_columns: usize) -> Self {
        Self {
            rows: vec![headings.iter().map(ToString::to_string).collect()],
            left_columns,
            is_last_left: false,
        }
    }

    /// Left-aligns the last column too, for free text.
    pub fn with_words_last(mut self) -> Self {
        self.is_last_left = true;
        self
    }

    /// Whether a column is flush left.
    pub fn is_left(&self, column: usize) -> bool {
        column < self.left_columns || (self.is_last_left && column + 1 == self.rows[0].len())
    }

    /// Adds a row.
    pub fn row(&mut self, cells: Vec<String>) {
        // Cells may hold names from users' files, so control characters are escaped.
        self.rows.push(cells.iter().map(|cell| lines_shown(cell)).collect());
    }

    /// A copy of the table with `change` applied to every cell, including the headings.
    pub fn mapped(&self, change: impl Fn(&str) -> String) -> Self {
        let row = |row: &Vec<String>| row.iter().map(|cell| change(cell)).collect();
        Self { rows: self.rows.iter().map(row).collect(), ..*self }
    }

    /// The headings and the rows.
    pub fn parts(&self) -> (&[String], &[Vec<String>]) {
        self.rows.split_first().map_or((&[], &[]), |(headings, rows)| (headings, rows))
    }

    /// Renders the table, without a trailing newline.
    pub fn text(&self) -> String {
        // A line feed in a cell would end its row.
        let rows = self.mapped(shown).rows;
        let columns = rows[0].len();
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut lines: Vec<String> = rows.iter().map(|row| self.line(row, &widths)).collect();
        let dashes = widths.iter().enumerate().map(|(column, &width)| match self.is_left(column) {
            true => "-".repeat(width.max(3)),
            false => "-".repeat(width.max(3) - 1) + ":",
        });
        lines.insert(1, format!("| {} |", dashes.collect::<Vec<_>>().join(" | ")));
        lines.join("\n")
    }

    fn line(&self, row: &[String], widths: &[usize]) -> String {
        let cells = row.iter().enumerate().map(|(column, cell)| {
            let width = widths[column].max(3);
            if self.is_left(column) { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
        });
        format!("| {} |", cells.collect::<Vec<_>>().join(" | "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_one_line() {
        let mut table = Table::new(&["a\nb"], 1);
        table.row(vec!["c\nde".to_owned()]);
        assert_eq!(table.text(), "| a\\nb  |\n| ----- |\n| c\\nde |");
    }

    #[test]
    fn tables_line_up() {
        let mut table = Table::new(&["name", "count"], 1);
        table.row(vec!["a".to_owned(), "12345".to_owned()]);
        table.row(vec!["längere".to_owned(), "1".to_owned()]);
        assert_eq!(
            table.text(),
            "| name    | count |\n| ------- | ----: |\n| a       | 12345 |\n| längere |     1 |"
        );
    }
}
