//! Items: counters and expiry under faults, and eviction.

use super::strict_tests::{check_shows, options};
use violet_base::config::Consistency::{Available, Strict};
use violet_sim::Bugs;
use violet_sim::faults::profile::FaultProfile::{Calm, Churn, Clocks, Cold, Everything, Rough, Split};
use violet_sim::report::story_of;
use violet_sim::runs::script::play;
use violet_sim::runs::swarm::{self, Options};

#[test]
fn counters_and_expiry_hold_under_faults() {
    for (profile, consistency, backups) in [
        (Calm, Available, 0),
        (Everything, Available, 0),
        (Cold, Available, 0),
        (Rough, Strict, 0),
        (Clocks, Strict, 0),
        (Churn, Strict, 0),
        (Split, Strict, 2),
    ] {
        let size = Some(violet_sim::faults::size::Size::exactly(4));
        let options = Options { has_items: true, consistency, backups, size, ..options(1_000, profile) };
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

#[test]
fn an_increment_that_executes_twice_is_found() {
    let bugs = Bugs { no_dedup: true, ..Bugs::default() };
    let options = |seed| Options { has_items: true, consistency: Available, bugs, ..options(seed, Rough) };
    let mut violations = (0..20).flat_map(|seed| swarm::run(&options(seed)).findings.violations);
    assert!(violations.any(|it| it.claim.contains("increment")));
}

#[test]
fn a_new_cluster_without_most_of_its_seeds_logs_why_it_refuses_scans() {
    let played =
        play("nodes 1 spares=4\nlist n1 n1-n4\nlist n2 n1-n4\nstart n1-n2\nrun 15s\nwarnings n1\n").unwrap();
    assert!(played.contains("only 2 of 4 seeds have started"), "{played}");
}

#[test]
fn a_full_cache_keeps_what_is_read_and_converges() {
    let round = |round: usize| {
        let sets: String =
            (0..10).map(|it| format!("set c{round}.{it} 0 0 50000 noreply; x*50000; ")).collect();
        format!("mc n{} {sets}mg hot s; mg cold{round}\nrun 100ms\n", round % 3)
    };
    let rounds: String = (0..50).map(round).collect();
    let start = "nodes 3 when-full=evict memory-mib=32\nmc n0 set hot 0 0 1; x; set cold49 0 0 1; x\n";
    let played =
        play(&format!("{start}{rounds}rest\nmc n0 mg c49.9 s; mg c0.0\ncount refused_space")).unwrap();
    assert_eq!(played.matches("  HD s1; EN\n").count(), 50, "{played}");
    assert!(
        played.ends_with("rest\nmc n0 mg c49.9 s; mg c0.0\n  HD s50000; EN\ncount refused_space\n  0\n"),
        "{played}"
    );
}

#[test]
fn flushes_beyond_the_limit_are_shed_and_retried() {
    let (start, flush) =
        ("nodes 3 memcached-flush=on\nmc n0 mg first\nbad n1 delay=40ms\nrun 2s\n", "mc-send n0 flush_all\n");
    let count = "run 10ms\ncount shed_pending\n";
    let played = play(&format!("{start}{}{count}{flush}{count}mc-await", flush.repeat(64))).unwrap();
    let end = format!("{count}  0\n{flush}{count}  1\nmc-await\n{}", "  OK\n".repeat(65));
    assert!(played.ends_with(&end), "{played}");
}

#[test]
fn a_flush_that_waits_too_long_is_dropped_and_retried() {
    let script = "nodes 3 memcached-flush=on suspect-after-ms=5000\nmc n0 mg first\n  EN\npause n1\nmc-send n0 flush_all\n\
        run 1900ms\ncount dropped_unavailable\n  0\nrun 500ms\ncount dropped_unavailable\n  1\nresume n1\nmc-await\n  OK\n";
    assert_eq!(play(script).unwrap(), script);
}

#[test]
fn a_flush_erases_a_counter_that_is_being_incremented() {
    let increment = |id| format!("send-incr k id={id} via k.0\nrun 5ms\n");
    let [before, increments] = [1..10, 10..70].map(|ids| ids.map(increment).collect::<String>());
    for (flush, wait_ms) in [("flush_all", 0), ("flush_all 1", 650)] {
        let script = format!(
            "nodes 3 memcached-flush=on\nset delay=10ms\nmc n0 set @k 0 0 4; 1000\nrun 1037ms\n\
            {before}mc-send k.1 {flush}\nrun {wait_ms}ms\n{increments}mc-await\nmc n0 get @k\n"
        );
        // The counter has started over if it has two digits.
        let played = play(&script).unwrap();
        assert!(played.contains("VALUE k 0 2"), "{played}");
    }
}

#[test]
fn sustained_increments_do_not_time_out() {
    let (keys, increments) = (32, 4_500);
    let client = |key| {
        let increments = format!("incr n{key} 1 noreply; ").repeat(increments);
        format!("mc-send n0 set n{key} 0 0 1; 0; {increments}get n{key}\n")
    };
    let clients: String = (0..keys).map(client).collect();
    for nodes in ["2", "1 data=yes consistency=strict"] {
        let start = format!("nodes {nodes} memory-mib=32");
        let played = play(&format!("{start}\n{clients}run 60s\nmc-await\ncount memcached_timeouts")).unwrap();
        let number = |line: &str| line.trim_end_matches("; END").rsplit(' ').next().unwrap().parse().unwrap();
        let numbers: Vec<usize> = played.lines().filter(|line| line.starts_with(' ')).map(number).collect();
        assert_eq!(numbers[keys], 0, "{nodes}: {numbers:?}");
        assert_eq!(numbers.iter().sum::<usize>(), keys * increments, "{nodes}: {numbers:?}");
    }
}

#[test]
fn absence_needs_no_proof() {
    let bugs = Bugs { absence_needs_no_proof: true, ..Bugs::default() };
    check_shows(bugs, include_str!("../scenarios/items_lacking_copy.txt"), "NOT_STORED");
}
