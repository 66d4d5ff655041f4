//! Control characters in a user's files are escaped in everything that the test client prints.

use std::fs;

use violet_results::result::RunResult;

use crate::reference::{Defect, Reference};
use crate::{said, testclient};

const HOSTILE: &str = "evil\u{1b}[2J\u{7}\u{9b}\u{202e}";
/// The same in a TOML or JSON string.
const QUOTED: &str = r"evil\u001b[2J\u0007\u009b\u202e";

#[test]
fn no_command_prints_control_characters_from_a_file() {
    let directory = std::env::temp_dir().join(format!("violet-terminal-{}", std::process::id()));
    fs::create_dir_all(&directory).unwrap();
    let write = |name: &str, text: &str| {
        fs::write(directory.join(name), text).unwrap();
        directory.join(name).display().to_string()
    };
    let cluster = Reference::start(1, Defect::None);
    let steps = "[[step]]\ndo = \"load\"\nrates = [100]\nseconds = 0.1\nwarm-up = 0\nkeys = 10";
    let plan = write("plan.toml", &format!("name = \"p\"\ndescription = \"{QUOTED}\"\n{steps}"));
    let broken = write("broken.toml", &format!("\t{HOSTILE} = 1"));
    let threshold = write("threshold.toml", &format!("name = \"p\"\nthresholds = [\"{QUOTED}\"]\n{steps}"));
    let list = write("servers.txt", HOSTILE);
    let json = write("result.json", "");
    testclient(&format!("run {plan} --servers {} --json {json}", cluster.list()));
    let mut result: RunResult = serde_json::from_str(&fs::read_to_string(&json).unwrap()).unwrap();
    result.name = HOSTILE.to_owned();
    result.phases.iter_mut().for_each(|phase| phase.name += HOSTILE);
    result.checks.iter_mut().for_each(|check| check.seen += HOSTILE);
    result.incomplete = Some(HOSTILE.to_owned());
    write("result.json", &serde_json::to_string(&result).unwrap());
    for command in [
        format!("run {plan} --dry-run"),
        format!("run {broken} --show"),
        format!("run {threshold} --dry-run"),
        format!("check --servers {list}"),
        format!("report {json}"),
    ] {
        let said = said(&testclient(&command));
        assert!(said.contains("evil"), "{command}: {said:?}");
        assert!(!said.contains(['\u{1b}', '\u{7}', '\u{9b}', '\u{202e}']), "{command}: {said:?}");
    }
    fs::remove_dir_all(&directory).unwrap();
}
