//! The macros of the standard library that print, with one difference: a write that fails is ignored.
//!
//! Those of the standard library panic when the reader has closed the pipe, as `head` does, when the terminal is gone,
//! or when the disk is full. A lost line is the lesser harm for a node, for a program that runs nodes, and for a run
//! whose files are still to be written. With `#[macro_use] extern crate violet_cli_support` they apply everywhere in a
//! package.

/// As that of the standard library.
#[macro_export]
macro_rules! print {
    ($($arguments:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!($($arguments)*));
    }};
}

/// As that of the standard library.
#[macro_export]
macro_rules! println {
    ($($arguments:tt)*) => { $crate::print!("{}\n", format_args!($($arguments)*)) };
}

/// As that of the standard library.
#[macro_export]
macro_rules! eprint {
    ($($arguments:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($arguments)*));
    }};
}

/// As that of the standard library.
#[macro_export]
macro_rules! eprintln {
    ($($arguments:tt)*) => { $crate::eprint!("{}\n", format_args!($($arguments)*)) };
}
