//! `backups`: the fault profiles are linearizable, a master may die at any step of a rollover, and injected bugs are detected.

use super::strict_tests::{check_shows, options};
use violet_sim::Bugs;
use violet_sim::faults::profile::FaultProfile::{Churn, Disks, FarCrashes, Guests, Rough, Split};
use violet_sim::report::story_of;
use violet_sim::runs::script::play;
use violet_sim::runs::swarm::{self, Options};

#[test]
fn fault_profiles_are_linearizable() {
    for (profile, backups) in [(Rough, 2), (Split, 2), (Guests, 1), (Churn, 2), (Disks, 3)] {
        let options = Options {
            backups,
            size: Some(violet_sim::faults::size::Size::exactly(5)),
            ..options(1_000, profile)
        };
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

#[test]
fn a_small_disk_stands_by_whenever_the_reports_arrive() {
    for delay_ms in (2_000..2_500).step_by(50) {
        let script = format!(
            "nodes 3 spares=1 backups=2 durability=sync geometry=small\nputs 100*9000 via n0\nrun {delay_ms}ms\n\
             segment-space n3 400000\njoin n3 via n0\nrun 5s\nready n3 within 0s\n"
        );
        let played = play(&script).unwrap();
        assert!(played.contains("n3: standing by"), "{played}");
    }
}

#[test]
fn a_master_may_be_deposed_while_its_reply_is_in_flight() {
    let trouble = violet_base::time::Duration::from_secs(10);
    let options = Options { backups: 2, trouble, ..options(87, FarCrashes) };
    let run = swarm::run(&options);
    assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
}

#[test]
fn a_master_may_die_at_any_step_of_a_rollover() {
    // The first value fills the head, and each step of the rollover takes an RTT.
    let crash_after = |micros: usize| {
        format!(
            "let m = k.0\nput k=old*600 via m\nrun {micros}us\ncrash m\nrun 600ms\nstart m\nrest\nget k via m\nremove k via m\n"
        )
    };
    let steps: String = (0..12).map(|step| crash_after(500 * step)).collect();
    let played = play(&format!("nodes 4 backups=2 segment-bytes=512 delay=1ms\n{steps}")).unwrap();
    assert_eq!(played.matches("get k via m\n  oldoldol").count(), 12, "{played}");
}

#[test]
fn a_cold_start_works_whichever_nodes_come_first() {
    // Every ordered pair of nodes starts first once.
    let orders = (0..4).flat_map(|first| {
        (1..4).map(move |step| [0, step, step % 3 + 1, (step + 1) % 3 + 1].map(|it| (first + it) % 4))
    });
    let restart = |order: [usize; 4]| {
        let starts = order.map(|node| format!("start n{node}\nrun 500ms\n")).concat();
        format!("power n0-n3\n{starts}rest\ngets 40 via n0\n")
    };
    let restarts: String = orders.map(restart).collect();
    let played =
        play(&format!("nodes 4 backups=2 durability=sync segment-bytes=512\nputs 40 via n0\n{restarts}"))
            .unwrap();
    assert_eq!(played.matches("rest\ngets 40 via n0\n  40 of 40").count(), 12, "{played}");
}

#[test]
fn a_master_without_backups_bounds_its_entries_and_replies() {
    // Its backups get no large datagram, so no round ends until it gives them up.
    let script = "nodes 3 backups=2\nlet m = k.0\nput k=v*9000 via m\ndrop-above 600 m>n0-n2\n";
    let requests = "send put k=v*9000 via m once\nsend get k via m once\nrun 1ms\n".repeat(100);
    let played = play(&format!("{script}{requests}count shed_disk\ncount commit_queue_dropped")).unwrap();
    let counts: Vec<usize> =
        played.lines().rev().step_by(2).take(2).map(|it| it.trim().parse().unwrap()).collect();
    // The simulator's log buffer has 4 MiB, which leaves room for 58 of these entries and 29 of these replies.
    assert!((95..=135).contains(&counts[0]) && (40..=44).contains(&counts[1]), "{counts:?}");
}

#[test]
fn more_members_recover_the_same_data_faster() {
    let millis = |nodes: usize| -> u64 {
        let script = format!(
            "nodes {nodes} backups=2 segment-bytes=40000 partitions-log2=8\ntime-recovery n0 bytes=600000 cpu=10000 read=200 write=200 link=100"
        );
        let played = play(&script).unwrap();
        played
            .split("600 keys recovered in ")
            .nth(1)
            .and_then(|it| it.split(' ').next()?.parse().ok())
            .expect(&played)
    };
    let (few, many) = (millis(4), millis(10));
    assert!(2_000 < few && 3 * many < 2 * few, "{few} ms and {many} ms");
}

#[test]
fn a_recovery_replicates_only_live_values() {
    let recovery_kilobytes = |writes: usize| {
        let puts = "puts 40*5000 via n0\n".repeat(writes);
        let script = format!("nodes 4 backups=2\n{puts}crash n3\nsent write\nrun 2s\nsent write\n");
        let played = play(&script).unwrap();
        let number = |output: &str| output.split_whitespace().next()?.parse::<u64>().ok();
        let sent: Vec<_> = played.split("sent write\n").filter_map(number).collect();
        sent[1] - sent[0]
    };
    let (once, often) = (recovery_kilobytes(1), recovery_kilobytes(10));
    assert!(50 < once && often < once * 6 / 5, "{once} and {often} kB");
}

/// A test that plays a scenario with one injected bug.
macro_rules! shows {
    ($($bug:ident: $scenario:literal, $wrong:literal;)*) => {$(
        #[test]
        fn $bug() {
            let scenario = include_str!(concat!("../scenarios/backups_", $scenario, ".txt"));
            check_shows(Bugs { $bug: true, ..Bugs::default() }, scenario, $wrong);
        }
    )*};
}

shows! {
    one_backup_commits: "quorum", "once: ok";
    anchors_are_ignored: "anchor", "get k via b once\n  buffered";
    crashed_backups_are_trusted: "restart", "get k via n0 once\n  old";
}
