//! Reports command-line errors in one line, with clap's suggestion. Requested help and version text go to standard
//! output.

use std::process::ExitCode;

use clap::error::ErrorKind;

use crate::text;

/// The exit code for a usage error.
pub const WRONG_USAGE: u8 = 2;
/// The exit code for output that a closed pipe has cut short. A shell reports the same for SIGPIPE.
pub const CLOSED_PIPE: u8 = 141;

/// Handles a command line that clap did not accept: prints the error, or the requested help or version, and returns the
/// program's exit code. It does not exit the process.
pub fn end(program: &str, error: &clap::Error) -> ExitCode {
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        // There is nowhere to report a failed write.
        let _ = error.print();
        return if error.use_stderr() { ExitCode::from(WRONG_USAGE) } else { ExitCode::SUCCESS };
    }
    crate::eprintln!("{program}: {}", text::shown(&line(&error.to_string())));
    ExitCode::from(WRONG_USAGE)
}

/// Reduces clap's multi-line error to its message and tip.
fn line(drawn: &str) -> String {
    let sentence = drawn.lines().map(str::trim).take_while(|line| !line.is_empty());
    let sentence = sentence.collect::<Vec<_>>().join(" ");
    let tip = drawn.lines().find_map(|line| line.trim().strip_prefix("tip: "));
    let tip = tip.map_or(String::new(), |tip| format!("; {tip}"));
    format!("{}{tip} (see --help)", sentence.trim_start_matches("error: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_one_line_with_its_tip() {
        let command = || clap::Command::new("x").arg(clap::Arg::new("replicas").long("replicas"));
        let said =
            |argument| line(&command().try_get_matches_from(["x", argument]).expect_err("wrong").to_string());
        assert_eq!(
            said("--replica"),
            "unexpected argument '--replica' found; a similar argument exists: '--replicas' (see --help)"
        );
        assert_eq!(said("more"), "unexpected argument 'more' found (see --help)");
    }
}
