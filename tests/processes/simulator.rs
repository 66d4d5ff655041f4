//! `violet sim` agrees with the simulator's tests.

use crate::fixture;

/// The result of this script depends on the size of the log's segments.
#[test]
fn a_script_plays_as_it_does_in_a_test() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/sim/scenarios/backups_quota.txt");
    let output = fixture::violet(&["sim", "--script", path]).output().expect("the binary runs");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), std::fs::read_to_string(path).unwrap());
}

#[test]
fn a_printed_script_plays_and_a_failed_check_is_status_1() {
    let printed =
        fixture::violet(&["sim", "--scripts=1", "--print"]).output().expect("the binary runs").stdout;
    let lossy = b"nodes 1 data=yes durability=sync\nwrite set k via n0\ndisk n0 dies\nstart n0\nverify\n";
    for (script, status) in [(&printed[..], 0), (lossy, 1)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, script).unwrap();
        let output = fixture::violet(&["sim", "--script", file.path().to_str().unwrap()]).output().unwrap();
        let failures = String::from_utf8(output.stdout).unwrap().matches("verify\n  FAILED: ").count();
        assert_eq!((output.status.code(), failures as i32), (Some(status), status));
    }
}

#[test]
fn seeds_beyond_the_last_one_are_refused() {
    let output = fixture::violet(&["sim", "--scripts=2", "--seed", &u64::MAX.to_string()]).output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0));
}
