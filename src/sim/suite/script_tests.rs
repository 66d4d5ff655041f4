//! Plays every transcript in `scenarios/`, and checks how scripts are parsed.

use std::path::PathBuf;
use violet_sim::runs::script::play;

#[test]
fn every_scenario_plays_as_written() {
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/sim/scenarios");
    let mut files: Vec<PathBuf> = std::fs::read_dir(directory)
        .expect("the directory is there")
        .map(|entry| entry.expect("it can be read").path())
        .collect();
    let wanted = std::env::var("VIOLET_SCENARIO").unwrap_or_default();
    files.retain(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&wanted)));
    files.sort();
    assert!(!files.is_empty(), "no scenario begins with {wanted:?}");
    let files = std::sync::Mutex::new(files);
    let next = || files.lock().expect("nothing panics under the lock").pop();
    let play_all = || {
        for file in std::iter::from_fn(next) {
            let text = std::fs::read_to_string(&file).expect("it can be read");
            let played = play(&text).unwrap_or_else(|why| panic!("{}: {why}", file.display()));
            assert!(!played.contains("\n  FAILED: "), "{}:\n{played}", file.display());
            expect_test::expect_file![file].assert_eq(&played);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(play_all);
        play_all();
    });
}

#[test]
fn blanks_at_the_end_of_a_line_mean_nothing() {
    assert_eq!(play("nodes 1\t\nput k=v via n0  \n").as_deref(), Ok("nodes 1\nput k=v via n0\n  ok\n"));
}

#[test]
fn what_cannot_be_executed_is_named() {
    let error = |text| play(text).expect_err("it is wrong");
    assert_eq!(error("run 5s"), "line 1: run 5s: 'nodes' comes first");
    assert_eq!(error("nodes 1\n\nrun 5"), "line 3: run 5: '5' is not a duration; use e.g. 50ms or 5s");
    assert_eq!(error("nodes 1\nget k via n1"), "line 2: get k via n1: there is no n1");
    assert_eq!(error("nodes 1\ndance"), "line 2: dance: no such command");
    assert_eq!(
        error("nodes 1 n0:release=new"),
        "line 1: nodes 1 n0:release=new: release: there is no such setting"
    );
    assert_eq!(error("nodes 1 n1:replicas=2"), "line 1: nodes 1 n1:replicas=2: no such node");
}
