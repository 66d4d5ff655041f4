//! The printing macros of the `violet` binary. They ignore write errors, like those of `violet_cli_support`.
//!
//! Invariant: no control character except newline and tab is printed, so text from a file cannot drive the terminal.

use violet_cli_support::text;

macro_rules! print {
    ($($arguments:tt)*) => { violet_cli_support::print!("{}", $crate::cli::print::escaped(&format!($($arguments)*))) };
}

macro_rules! println {
    ($($arguments:tt)*) => { print!("{}\n", format_args!($($arguments)*)) };
}

macro_rules! eprintln {
    ($($arguments:tt)*) => { violet_cli_support::eprintln!("{}", $crate::cli::print::escaped(&format!($($arguments)*))) };
}

pub fn escaped(output: &str) -> String {
    output.split('\t').map(text::lines_shown).collect::<Vec<_>>().join("\t")
}
