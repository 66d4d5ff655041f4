//! Records a command on the nodes as a [fault](crate::faults) of the runs that are open.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use clap::ArgMatches;

use super::record::Run;
use crate::faults::{self, Applied};
use crate::{files, inventory, when};

/// Runs a subcommand that acts on the nodes, and records it as a fault of the open runs.
///
/// # Errors
/// Those of `run`.
pub fn of_subcommand(
    name: &str,
    matches: &ArgMatches,
    run: fn(&ArgMatches) -> Result<ExitCode>,
) -> Result<ExitCode> {
    let hosts: Vec<&str> =
        matches.get_many::<String>("only").into_iter().flatten().map(String::as_str).collect();
    let hosts = if hosts.is_empty() { "*".to_owned() } else { hosts.join(",") };
    during(&inventory::local_dir(matches), &format!("{name} {hosts}"), || run(matches))
}

/// Calls `apply`, and records that as a fault of the open runs, unless it returns an error.
///
/// # Errors
/// Those of `apply`. A fault that cannot be recorded is applied nevertheless, with a warning.
pub fn during<T>(directory: &Path, command: &str, apply: impl FnOnce() -> Result<T>) -> Result<T> {
    if !Run::load_all(directory).unwrap_or_default().iter().any(Run::is_open) {
        return apply();
    }
    let began = when::now_precisely();
    let file = faults::file_of(directory, began);
    let record = |until_unix_seconds| {
        let fault = Applied { command: command.to_owned(), unix_seconds: began, until_unix_seconds };
        let text = serde_json::to_vec(&fault).expect("it has only text and numbers");
        if let Err(error) = files::write(&file, &text) {
            eprintln!("warning: the report will not name this fault: {error:#}");
        }
    };
    // The run may end before this command does.
    record(None);
    let outcome = apply();
    match &outcome {
        Ok(_) => record(Some(when::now_precisely())),
        Err(_) => drop(fs::remove_file(&file)),
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::record::Ending;
    use crate::faults::recorded;
    use crate::report::tests::some_run;

    #[test]
    fn only_a_command_that_acts_during_an_open_run_is_recorded() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        some_run(Ending::Ended(0)).save(directory).unwrap();
        during(directory, "stop early", || Ok(())).unwrap();
        some_run(Ending::Open).save(directory).unwrap();
        during(directory, "stop mistyped", || Err::<(), _>(anyhow::anyhow!("no such host"))).unwrap_err();
        let meanwhile = during(directory, "restart n2", || Ok(recorded(directory))).unwrap();
        let [fault] = &recorded(directory)[..] else { panic!("one fault") };
        assert!(fault.command == "restart n2" && fault.until_unix_seconds.is_some());
        assert_eq!(meanwhile, [Applied { until_unix_seconds: None, ..fault.clone() }]);
    }
}
