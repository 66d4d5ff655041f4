//! `stats` and its subcommands.

use super::*;

#[test]
fn statistics_count_each_command_once_until_they_are_reset() {
    let commands = "ms a 1; 1; ms a 1; 2; cas a 0 0 1 7; x; cas b 0 0 1 7; x; incr a 1; incr a 1; decr b 1; \
        touch a 9; gat 9 a; get b; delete a; delete a; stats";
    let counted = "cmd_get 2, cmd_set 4, cmd_touch 1, get_hits 1, get_misses 1, delete_hits 1, delete_misses 1, \
        incr_hits 2, decr_misses 1, cas_misses 1, cas_badval 1, touch_hits 1";
    let is_counter = |line: &&str| ["cmd_", "_hits", "_misses", "_badval"].iter().any(|it| line.contains(it));
    for settings in ["", "replicas=1", STRICT] {
        let mut world = cluster(settings);
        for (lines, expected) in [(commands, counted), ("stats reset; stats", ""), (commands, counted)] {
            let replies = run(&mut world, &text(lines)).0.replace("STAT ", "");
            let counters: Vec<_> =
                replies.lines().filter(is_counter).filter(|it| !it.ends_with(" 0")).collect();
            assert_eq!(counters.join(", "), expected, "{settings}");
        }
        assert_eq!(world.hosts[0].process.as_ref().unwrap().metrics.total(Metric::MemcachedSets), 4);
    }
}

#[test]
fn every_subcommand_ends_its_list_in_both_protocols() {
    let mut world = cluster("memcached-connections=77");
    check(
        &mut world,
        0,
        "ms a 1; x; stats other; lru_crawler metadump all; mn",
        "HD; ERROR; ERROR metadump not allowed",
    );
    for (topic, name, value) in [
        ("", "server", "violet"),
        ("settings", "maxconns", "77"),
        ("items", "items:1:number", "1"),
        ("slabs", "active_slabs", "0"),
        ("sizes", "sizes_status", "disabled"),
    ] {
        let lines = run(&mut world, &text(&format!("stats {topic}"))).0;
        assert!(lines.contains(&format!("STAT {name} {value}\r\n")) && lines.ends_with("END\r\n"), "{lines}");
        let packets = run(&mut world, &packet(0x10, 0, topic)).0;
        assert!(
            packets.contains(&format!("{name}{value}")) && packets.ends_with(&"\0".repeat(22)),
            "{packets:?}"
        );
    }
}

#[test]
fn the_version_is_three_numbers_in_both_protocols() {
    let mut world = cluster("");
    check(&mut world, 0, "version", "VERSION 1.6.27");
    assert!(run(&mut world, &packet(0x0b, 0, "")).0.ends_with("\x001.6.27"));
}
