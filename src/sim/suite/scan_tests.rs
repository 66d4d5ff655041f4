//! Scans under random faults, and an injected bug that makes one miss names.

use crate::strict_tests::check_shows;
use violet_link::Rng;
use violet_sim::Bugs;
use violet_sim::runs::script::play;

const MISSING: &str = "NAMES ARE MISSING";

#[test]
fn a_scan_of_a_syncing_copy_is_caught() {
    let bugs = Bugs { scans_trust_syncing_copies: true, ..Bugs::default() };
    check_shows(bugs, include_str!("../scenarios/scan_syncing.txt"), MISSING);
}

/// Faults hit one node at a time, so no scan has to fail. Pages and writes go through the others.
fn random_script(seed: u64, settings: &str) -> String {
    let mut rng = Rng::new(seed);
    let mut lines = vec![
        format!("nodes 5 spares=1 scan=on {settings}"),
        "sets 100 prefix=crowded length=240 partitions=2 via n0".into(),
        "sets 100 length=200 via n0".into(),
        "set loss=2%".into(),
    ];
    let mut resizes = [("join n5 via n0", "run 1s"), ("leave n5", "run 1s")].into_iter();
    for round in 0..5 {
        let victim = 1 + rng.below(4);
        let others: Vec<String> =
            (0..5).filter(|node| *node != victim).map(|node| format!("n{node}")).collect();
        let others = others.join(" ");
        let (fault, repair) = match rng.below(5) {
            0 => (format!("crash n{victim}"), format!("start n{victim}")),
            1 => (format!("pause n{victim}"), format!("resume n{victim}")),
            2 => (format!("partition n{victim}|{others}"), "heal".into()),
            _ => {
                let (fault, repair) = resizes.next().unwrap_or(("set loss=10%", "set loss=2%"));
                (fault.into(), repair.into())
            }
        };
        let writes = format!("sets 10 prefix=round{round} length=240 partitions=2 via n0");
        for step in [fault, writes, repair, "rest".into()] {
            lines.extend([
                step,
                format!("run {}ms", rng.below(400)),
                format!("scan pages={} via {others}", 1 + rng.below(6)),
            ]);
        }
    }
    lines.join("\n") + "\nscan via n0"
}

#[test]
fn scans_under_random_faults_miss_no_key() {
    let modes = [
        "",
        "replicas=2 data=yes durability=sync",
        "write-rule=quorum",
        "when-full=evict",
        "data=yes values=disk",
        "consistency=strict",
        "backups=2",
        "delay=5ms",
        "delay=5ms consistency=strict",
    ];
    for (seed, settings) in (1..).zip(modes) {
        let played = play(&random_script(seed, settings)).unwrap();
        let has_failed = played.contains("cannot be completed") || played.contains("no answer");
        assert!(!played.contains(MISSING) && !has_failed && 3 <= played.matches(" of ").count(), "{played}");
    }
}
