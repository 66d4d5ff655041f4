//! A progress bar on standard error, if that is a terminal.

use std::io::{self, IsTerminal, Write};

/// The width of the bar, chosen to keep the line under 60 columns.
const CELLS: usize = 30;
const LINE_COLUMNS: usize = 56;

/// One line that is redrawn in place, and erased when this is dropped.
pub struct Bar {
    is_visible: bool,
    shown: Option<usize>,
}

impl Bar {
    pub fn on_terminal() -> Self {
        Self { is_visible: io::stderr().is_terminal(), shown: None }
    }

    /// Redraws the bar if its text has changed.
    pub fn show(&mut self, fraction: f64) {
        let percent = ((fraction * 100.0) as usize).min(100);
        if self.is_visible && self.shown.replace(percent) != Some(percent) {
            draw(&line(percent));
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        if self.shown.is_some() {
            draw("");
        }
    }
}

fn line(percent: usize) -> String {
    format!("reading keys [{:CELLS$}] {percent:3}%", "#".repeat(percent * CELLS / 100))
}

fn draw(line: &str) {
    let _ = io::stderr().write_all(format!("\r{line:LINE_COLUMNS$}\r").as_bytes());
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_bar_keeps_its_width() {
        assert_eq!(super::line(50), "reading keys [###############               ]  50%");
        assert_eq!(super::line(100), "reading keys [##############################] 100%");
    }
}
