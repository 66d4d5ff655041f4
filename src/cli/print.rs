//! The printing macros of the `violet` binary. They ignore write errors, like those of `violet_cli_support`.
//!
//! Invariant: no control character except newline and tab is printed, so text from a file cannot drive the terminal.

use violet_cli_support::text;
use violet_server::logging::stderr;

/// Like `std::print!`, but escapes control characters.
#[macro_export]
macro_rules! print {
    ($($arguments:tt)*) => { violet_cli_support::print!("{}", $crate::print::escaped(&format!($($arguments)*))) };
}

/// Like `std::println!`, but escapes control characters.
#[macro_export]
macro_rules! println {
    ($($arguments:tt)*) => { $crate::print!("{}\n", format_args!($($arguments)*)) };
}

/// Like `std::eprintln!`, but escapes control characters.
#[macro_export]
macro_rules! eprintln {
    ($($arguments:tt)*) => { $crate::print::to_stderr(&format!($($arguments)*)) };
}

/// The text with its control characters escaped, except newlines and tabs.
#[must_use]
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
