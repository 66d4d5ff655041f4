//! Printing macros that escape control characters other than the line feed.
//!
//! Plans, server lists, result files and servers all contribute text to the output, and none of them may control the
//! terminal. With `#[macro_use] extern crate violet_results`, these macros replace the standard ones in a whole package.
//! Code that draws on the terminal on purpose calls those of `violet_cli_support` by their full path.

/// Prints escaped text to standard output, and ignores write errors.
#[macro_export]
macro_rules! print {
    ($($arguments:tt)*) => {
        violet_cli_support::print!("{}", violet_cli_support::text::lines_shown(&format!($($arguments)*)))
    };
}

/// Prints escaped text and a line feed to standard output, and ignores write errors.
#[macro_export]
macro_rules! println {
    ($($arguments:tt)*) => {
        violet_cli_support::println!("{}", violet_cli_support::text::lines_shown(&format!($($arguments)*)))
    };
}

/// Prints escaped text to standard error, and ignores write errors.
#[macro_export]
macro_rules! eprint {
    ($($arguments:tt)*) => {
        violet_cli_support::eprint!("{}", violet_cli_support::text::lines_shown(&format!($($arguments)*)))
    };
}

/// Prints escaped text and a line feed to standard error, and ignores write errors.
#[macro_export]
macro_rules! eprintln {
    ($($arguments:tt)*) => {
        violet_cli_support::eprintln!("{}", violet_cli_support::text::lines_shown(&format!($($arguments)*)))
    };
}
