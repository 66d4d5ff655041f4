//! Replacements for the standard print macros that ignore write errors.
//!
//! The standard macros panic on a closed pipe, a lost terminal or a full disk. Losing a line is less harmful for a node,
//! for a program that runs nodes, and for a run that has yet to write its files. `#[macro_use] extern crate
//! violet_cli_support` applies the replacements to a whole crate.

/// Like `std::print!`, but ignores write errors.
#[macro_export]
macro_rules! print {
    ($($arguments:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!($($arguments)*));
    }};
}

/// Like `std::println!`, but ignores write errors.
#[macro_export]
macro_rules! println {
    ($($arguments:tt)*) => { $crate::print!("{}\n", format_args!($($arguments)*)) };
}

/// Like `std::eprint!`, but ignores write errors.
#[macro_export]
macro_rules! eprint {
    ($($arguments:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($arguments)*));
    }};
}

/// Like `std::eprintln!`, but ignores write errors.
#[macro_export]
macro_rules! eprintln {
    ($($arguments:tt)*) => { $crate::eprint!("{}\n", format_args!($($arguments)*)) };
}
