//! The printing macros of `violet-testbed`. They ignore write errors, like those of `violet_cli_support`.
//!
//! Invariant: no control character except newline and tab is printed, so text from a file or a host cannot drive the terminal.

use violet_cli_support::text;

macro_rules! print {
    ($($arguments:tt)*) => { violet_cli_support::print!("{}", $crate::print::escaped(&format!($($arguments)*))) };
}

macro_rules! println {
    ($($arguments:tt)*) => { print!("{}\n", format_args!($($arguments)*)) };
}

macro_rules! eprint {
    ($($arguments:tt)*) => { violet_cli_support::eprint!("{}", $crate::print::escaped(&format!($($arguments)*))) };
}

macro_rules! eprintln {
    ($($arguments:tt)*) => { eprint!("{}\n", format_args!($($arguments)*)) };
}

/// Escapes control characters as `\uXXXX`, which keeps JSON and TOML output valid.
pub fn escaped(output: &str) -> String {
    let mut escaped = String::with_capacity(output.len());
    for character in output.chars() {
        let is_plain = matches!(character, ' '..='~' | '\n' | '\t')
            || text::shown(&character.to_string()).starts_with(character);
        if is_plain {
            escaped.push(character);
        } else {
            escaped += &format!("\\u{:04x}", u32::from(character));
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_json_has_the_same_value() {
        assert_eq!(escaped("größe\t✓\n\u{1b}[2J\r"), "größe\t✓\n\\u001b[2J\\u000d");
        let value = serde_json::json!("\u{7f}\u{9b}\u{202e}\\");
        let printed = escaped(&value.to_string());
        assert!(printed.is_ascii() && !printed.contains(char::is_control), "{printed:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&printed).unwrap(), value);
    }
}
