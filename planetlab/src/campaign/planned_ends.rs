//! The nodes that a run's plan has ended on purpose. They are not lost.

use std::path::Path;

use violet_results::result::RunResult;
use violet_results::result_file;

use super::record::Run;
use crate::setup::Setup;

/// Removes those nodes from the lost ones, as far as the run's results have been downloaded.
pub fn excuse(setup: &mut Setup, run: &Run, directory: &Path) {
    let files = run.from.iter().map(|from| run.folder(directory).join(&from.name).join("result.json"));
    let results: Vec<RunResult> = files.filter_map(|file| result_file::read(&file).ok()).collect();
    for server in &run.servers {
        if results.iter().any(|result| has_ended(result, &server.address.to_string())) {
            setup.lost.retain(|name| *name != server.name);
        }
    }
}

/// Whether a `faults` step or the stage `crash` has ended the server and not started it again.
fn has_ended(result: &RunResult, server: &str) -> bool {
    let events = result.events.iter().filter(|event| event.servers.iter().any(|it| it == server));
    let last =
        events.map(|event| event.kind.as_str()).rfind(|kind| ["kill", "shutdown", "start"].contains(kind));
    last.is_some_and(|kind| kind != "start")
}

#[cfg(test)]
mod tests {
    use violet_results::result::Event;

    use super::*;

    #[test]
    fn a_server_that_the_plan_started_again_must_run() {
        let event = |(kind, server): (&str, &str)| Event {
            at_seconds: 0.0,
            for_seconds: 0.0,
            kind: kind.into(),
            servers: vec![server.into()],
            outcome: String::new(),
        };
        let events =
            [("shutdown", "a:1"), ("kill", "b:1"), ("start", "b:1"), ("suspend", "c:1")].map(event).to_vec();
        let result = RunResult { events, ..RunResult::default() };
        assert_eq!(
            ["a:1", "b:1", "c:1", "d:1"].map(|it| has_ended(&result, it)),
            [true, false, false, false]
        );
    }
}
