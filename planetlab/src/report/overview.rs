//! Results as lines of text, for the command that has just run.

use std::fmt::Write as _;
use std::path::Path;

use violet_results::reports::digest;
use violet_results::verdict::Tone;
use violet_results::words;

use super::loads::{caveats, goodput};
use super::results::{self, Measured};
use super::{Sources, outcome};
use crate::campaign::record::Run;
use crate::setup::{Setup, Subject};

/// Prints the loads of a run, and its verdict if it has a result. Returns whether that verdict is no failure.
pub fn print(directory: &Path, run: &Run) -> bool {
    let runs = std::slice::from_ref(run);
    let (results, unreadable) = results::load(directory, runs);
    unreadable.iter().for_each(|problem| eprintln!("{problem}"));
    let setups = &[(run.id.clone(), Setup::load(directory, Subject::Run(&run.id)).unwrap_or_default())];
    let (verdict, _) =
        outcome::of(Sources { runs, results: &results, setups, ..Sources::default() }, unreadable);
    if !results.is_empty() {
        println!("{}{verdict}", text(&results));
    }
    verdict.tone != Tone::Bad
}

/// Summarizes results, with one line for each client host and load.
fn text(all: &[Measured]) -> String {
    let mut text = String::new();
    for measured in all {
        let _ = writeln!(text, "{}:", measured.origin());
        for load in digest::loads(&measured.result) {
            let caveats = caveats(&load);
            let _ = writeln!(
                text,
                "  {}: {}, {}, {} failed{}{caveats}",
                load.name,
                goodput(&load),
                load.latency_text(),
                words::percent(load.counts().failure_share()),
                if caveats.is_empty() { "" } else { "; " },
            );
        }
        if let Some(how) = digest::failover(&measured.result.phases) {
            let _ = writeln!(text, "  failover was {how}");
        }
        for check in measured.result.failed_checks() {
            let _ = writeln!(text, "  check failed: {}: {}", check.name, check.seen);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn failures_stand_beside_the_percentiles() {
        let good = text(&[sample("eu", 0, 20.0, 0)]);
        assert_eq!(
            good,
            "fra (eu):\n  R16: 20.0 /s, p50 10.0 ms, p99 20.0 ms, 0 % failed\n  failover was off, so each retry went to the same server\n"
        );
        let lossy = text(&[sample("eu", 0, 20.0, 50)]);
        assert!(lossy.contains("25.0 % failed"), "{lossy}");
    }
}
