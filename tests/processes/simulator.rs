//! `violet sim` agrees with the simulator's tests.

use crate::fixture;

/// The result of this script depends on the size of the log's segments.
#[test]
fn a_script_plays_as_it_does_in_a_test() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/sim/scenarios/backups_quota.txt");
    let output = fixture::violet(&["sim", "--script", path]).output().expect("the binary runs");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), std::fs::read_to_string(path).unwrap());
}
