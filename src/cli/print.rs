//! The printing macros of the `violet` binary. They ignore write errors, like those of `violet_cli_support`.
//!
//! Invariant: no control character except newline and tab is printed, so text from a file cannot drive the terminal.

use violet::server::logging::stderr;
use violet_cli_support::text;

macro_rules! print {
    ($($arguments:tt)*) => { violet_cli_support::print!("{}", $crate::cli::print::escaped(&format!($($arguments)*))) };
}

macro_rules! println {
    ($($arguments:tt)*) => { print!("{}\n", format_args!($($arguments)*)) };
}

macro_rules! eprintln {
    ($($arguments:tt)*) => { $crate::cli::print::to_stderr(&format!($($arguments)*)) };
}

pub fn escaped(output: &str) -> String {
    output.split('\t').map(text::lines_shown).collect::<Vec<_>>().join("\t")
}

/// Prints a line on stderr. A node queues it, because the thread that prints also handles signals.
pub fn to_stderr(line: &str) {
    if stderr::is_queued() {
        stderr::write(escaped(line) + "\n");
    } else {
        violet_cli_support::eprintln!("{}", escaped(line));
    }
}
