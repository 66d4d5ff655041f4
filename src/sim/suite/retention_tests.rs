//! What merges, returning members and full nodes must keep and must not bring back.

use violet_sim::Bugs;
use violet_sim::runs::script::{play, play_with};

/// A test that a scenario no longer plays as written with one injected bug.
macro_rules! breaks {
    ($($name:ident: $bug:ident, $scenario:literal, $lost:literal;)*) => {$(
        #[test]
        fn $name() {
            let scenario = include_str!(concat!("../scenarios/", $scenario, ".txt"));
            let played = play_with(scenario, Bugs { $bug: true, ..Bugs::default() }).unwrap();
            assert!(scenario.contains($lost) && !played.contains($lost), "{played}");
        }
    )*};
}

breaks! {
    a_foreign_flush_erases_the_cluster: foreign_floors_are_adopted, "merge_flushed", "20 keys on 3 nodes";
    a_foreign_wipeout_refuses_keys: foreign_floors_are_adopted, "merge_wiped", "100 keys on 3 nodes";
    an_unsure_node_renews_expired_items: unsure_nodes_serve_expired_items, "items_unsure_time", "END; END; NOT_FOUND";
}

#[test]
fn a_crash_just_after_gc_loses_no_retained_tombstone() {
    const STEP: &str = "run 10ms\nrecords\n";
    for (memory, removal) in [
        ("memory=short", "write expire k*8 via n0"),
        ("", "write delete k*8 via n0\nforget n1 via n0\nrun 10s"),
    ] {
        let start = format!(
            "nodes 3 data=yes hint-keep-s=10 merge-clusters=on {memory} durability=sync\n\
             run 3s\nwrite set k*8 via n0\nterminate n1\nrun 3s\n{removal}\n"
        );
        let played = play(&(start.clone() + &STEP.repeat(500))).unwrap();
        let counts: Vec<_> = played.lines().filter(|line| line.starts_with("  n0 ")).collect();
        let collected = counts.iter().rposition(|count| Some(count) != counts.last()).unwrap() + 1;
        // GC has been written to the log by then, and the next tick has not run.
        let steps = STEP.repeat(collected + 3);
        let end = "crash n0\ncrash n2\nstart n0\nstart n2\nrun 5s\nstart n1\nrun 2s\nverify\nexceptions";
        let played = play(&format!("{start}{steps}{end}")).unwrap();
        assert!(played.ends_with("verify\nexceptions\n  none\n"), "{:?}", played.rsplit_once("verify"));
    }
}

#[test]
fn a_hot_key_survives_beside_a_smaller_or_forgotten_node() {
    let round = |round: usize| {
        let sets: String =
            (0..8).map(|it| format!("set c{round}.{it} 0 0 20000 noreply; x*20000; ")).collect();
        format!("mc n0 {sets}mg hot s\nrun 100ms\n")
    };
    let rounds: String = (0..100).map(round).collect();
    for fault in [
        "memory-mib=64 n2:memory-mib=32 n2:batch-datagrams=124",
        "memory-mib=32 batch-datagrams=96 forget-after-ms=600000\ncrash n2\nrun 5s\nforget n2 via n0\nrun 25s",
    ] {
        let script =
            format!("nodes 3 when-full=evict {fault}\nmc n0 set hot 0 0 1; x\n{rounds}mc n0 mg c0.0");
        let played = play(&script).unwrap();
        assert!(played.matches("  HD s1\n").count() == 100 && played.ends_with("  EN\n"), "{fault}");
    }
}

#[test]
fn a_node_full_of_expired_items_refuses_no_write() {
    let old: String = (0..60_000).map(|it| format!("set o{it} 0 20 30 noreply; x*30; ")).collect();
    let new: String = (0..500).map(|it| format!("set n{it} 0 0 9000; x*9000; ")).collect();
    for mode in ["", "consistency=strict"] {
        // All items expire during the pause, so the background sweep has had no time.
        let script = format!(
            "nodes 1 memory-mib=32 batch-datagrams=112 {mode}\nmc n0 {old}mn\npause n0\nrun 30s\nresume n0\nrun 100ms\nmc n0 {new}mn"
        );
        assert_eq!(play(&script).unwrap().matches("STORED").count(), 500, "{mode}");
    }
}

#[test]
fn expiry_and_flushes_take_many_short_steps_beside_clients() {
    let requests = |count: usize| "gets 5 via n0\nrun 5ms\nrecords\n".repeat(count);
    let flush = format!("{}mc n0 flush_all", requests(40));
    for (mode, removal) in [("", "run 19700ms"), ("consistency=strict", "run 19700ms"), ("", &flush)] {
        let sets: String = (0..60_000).map(|it| format!("set o{it} 0 20 1 noreply; x; ")).collect();
        let script =
            format!("nodes 1 memcached-flush=on {mode}\nmc n0 {sets}mn\n{removal}\n{}", requests(150));
        let played = play(&script).unwrap();
        let keys: Vec<usize> = played
            .lines()
            .filter_map(|line| line.strip_prefix("  n0 ")?.split_once('+')?.0.parse().ok())
            .collect();
        let is_gradual = keys.windows(2).all(|pair| pair[0] - pair[1] < 5_000);
        assert!(keys[0] == 60_000 && is_gradual && keys.last() == Some(&0), "{mode}: {keys:?}");
    }
}

#[test]
fn a_full_node_keeps_the_tombstones_that_an_absent_member_lacks() {
    let script = "nodes 3 memory=short\nputs 20 via n0\nrun 1s\ncrash n2\nrun 3s\n\
                  removes 20 via n0\nrun 30s\nfill 9000 via n0\nrun 2s\nfill 9000 via n0\ntombstones";
    let played = play(script).unwrap();
    assert!(played.ends_with("  n0 20, n1 20\n"), "{played}");
}

#[test]
fn a_restarted_node_gives_its_writes_another_writer_and_later_times() {
    let text = "nodes 1 data=yes\nput before=v via n0\nrun 1s\ncrash n0\nclock n0 -10s\nstart n0\nrun 2s\nput after=v via n0";
    let world = violet_sim::runs::script::run(text, Bugs::default(), false).unwrap().world.unwrap();
    let [before, after] = ["before", "after"]
        .map(|key| world.hosts[0].version_of(&violet_sim::world::client::key_of(key)).unwrap());
    assert!(before.writer != after.writer && before.time < after.time, "{before:?} {after:?}");
}
