//! `violet-testbed undeploy`: removes the testbed's files from the hosts.
//!
//! It removes the binaries, the cluster key, logs and run results, and keeps other files and everything on this
//! machine. A host is left unchanged if its node has not been stopped or a run is in progress.

use crate::campaign::runs_script;
use crate::deploy::force;
use crate::inventory::{Host, Inventory, args, at_once};
use crate::remote::{Fleet, SHORT_DEADLINE, locked_if_possible, print_failures};
use anyhow::Result;
use clap::{ArgMatches, Command};
use std::process::ExitCode;

/// The removal script, which needs the `runs` function of [`runs_script`]. It also removes the directory if that ends
/// up empty.
const REMOVE: &str = r#"
busy=$(runs "$D")
[ -z "$busy" ] || { echo "$busy is in progress" >&2; exit 1; }
[ ! -e "$D/node/node.pid" ] || { echo "the node was not stopped; run 'violet-testbed stop' first" >&2; exit 1; }
trap 'unlock 2>/dev/null; rmdir "$D" 2>/dev/null' EXIT
rm -rf "$D/current" "$D/releases" "$D/node" "$D/runs"
"#;

/// Defines the subcommand and its arguments.
#[must_use]
pub fn command() -> Command {
    Command::new("undeploy")
        .about("Remove binaries, cluster key, logs and results from all hosts; stop the nodes first")
        .args(args())
        .arg(force())
}

/// Runs the sub-command.
///
/// # Errors
/// Invalid input or a local failure. Failures on hosts are printed instead, and give exit status 1.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let (inventory, fleet) = (Inventory::from_matches(matches)?, Fleet::new()?);
    let is_forced = matches.get_flag("force");
    let results = fleet.on_all(&inventory.all(), at_once(matches), |host| {
        fleet.run(host, &script(host, is_forced), &[], SHORT_DEADLINE)
    });
    let failed = results.iter().filter(|(_, result)| result.is_err()).count();
    println!("removed from {} hosts, failed on {failed}", results.len() - failed);
    Ok(ExitCode::from(u8::from(!print_failures(&results))))
}

fn script(host: &Host, is_forced: bool) -> String {
    locked_if_possible(host, "undeploy", is_forced, &(runs_script(host) + REMOVE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn what_is_not_the_testbeds_stays_and_so_does_a_node_that_runs() {
        let dir = tempfile::tempdir().unwrap();
        let mut host = Host::new("a", "h");
        let at = dir.path().join("violet");
        host.dir = at.display().to_string();
        let run = || {
            let output =
                std::process::Command::new("sh").arg("-c").arg(script(&host, false)).output().unwrap();
            (output.status.code(), String::from_utf8(output.stderr).unwrap())
        };
        fs::create_dir_all(at.join("node")).unwrap();
        fs::create_dir_all(at.join("releases/x")).unwrap();
        fs::write(at.join("node/node.pid"), "{}").unwrap();
        fs::write(at.join("mine"), "").unwrap();
        let (status, said) = run();
        assert!(status == Some(1) && said.starts_with("the node was not stopped"), "{said}");
        fs::remove_file(at.join("node/node.pid")).unwrap();
        assert_eq!(run(), (Some(0), String::new()));
        let left: Vec<_> = fs::read_dir(&at).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["mine"]);
        fs::remove_file(at.join("mine")).unwrap();
        assert_eq!(run(), (Some(0), String::new()));
        assert!(!at.exists());
    }
}
