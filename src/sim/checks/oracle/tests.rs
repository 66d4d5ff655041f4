//! Each exception applies to its own faults and settings, and to no others.

use super::*;
use crate::faults::fault_log::{FaultLog, OutageKind, Partition};
use Verb::{Delete, Expire, Set};
use violet_base::config::{Config, MinorityItems, WhenFull};

fn at(second: u64) -> Instant {
    BEGIN + Duration::from_secs(second)
}

/// Settings without the item guard.
fn config(memory_mib: u64) -> Config {
    Config { memory_mib, minority_items: MinorityItems::Serve, ..Config::default() }
}

/// These nodes are down from second 20 to second 50.
fn crashes(nodes: usize) -> FaultLog {
    let mut faults = FaultLog::default();
    for node in 0..nodes {
        faults.begin_outage(node, OutageKind::Down, at(20));
        faults.note_lossy_end(node, at(20), Some(Duration::from_millis(150)));
        faults.end_outage(node, at(50));
    }
    faults
}

/// One node is down from second 20 to second 300.
fn long_absence() -> FaultLog {
    let mut faults = FaultLog::default();
    faults.begin_outage(0, OutageKind::Down, at(20));
    faults.note_lossy_end(0, at(20), Some(Duration::from_millis(150)));
    faults.end_outage(0, at(300));
    faults
}

/// Acknowledged writes at these seconds.
fn acknowledged(writes: &[(u64, Verb)]) -> Vec<Write> {
    let write = |(value, &(second, verb)): (usize, &(u64, Verb))| Write {
        window: Window::at(at(second)),
        reply: Reply::Done,
        ..Write::new(verb, value, at(second))
    };
    writes.iter().enumerate().map(write).collect()
}

/// The exception that a read uses, or the claim that it breaks. From second 100 on, it is final.
fn verdict_on(
    config: &Config,
    faults: &FaultLog,
    writes: &[Write],
    (second, found): (u64, Option<usize>),
) -> &'static str {
    // The read follows the writes of its second.
    let now = at(second) + Duration::from_nanos(1);
    let read = Read { via: 0, window: Window::at(now), found, is_final: 100 <= second };
    let has_guard = crate::checks::checker::guards_items(config);
    let verdict = check(
        writes,
        read,
        &Exceptions { config, faults, nodes: 3, has_guard, now, allowed: Exception::ALL },
    );
    verdict.map_or("", |it| it.used.first().map_or(it.claim, |used| used.name()))
}

fn claim_of(
    config: &Config,
    faults: &FaultLog,
    writes: &[(u64, Verb)],
    read: (u64, Option<usize>),
) -> &'static str {
    verdict_on(config, faults, &acknowledged(writes), read)
}

#[test]
fn a_write_is_lost_only_in_a_crash_before_its_fsync() {
    for (crashed, written, claim) in [(3, 20, "copies-lost"), (3, 19, NO_LOSS), (0, 20, NO_LOSS)] {
        assert_eq!(claim_of(&config(512), &crashes(crashed), &[(written, Set)], (100, None)), claim);
    }
}

#[test]
fn a_full_node_revives_only_what_was_written_in_a_network_partition_and_expired_in_it() {
    let mut split = FaultLog::default();
    split.partitions.push(Partition { healed: at(50), ..Partition::new([(0, 1)].into(), at(20)) });
    for (memory_mib, writes, claim) in [
        (32, [(21, Set), (30, Expire)], "stored-apart"),
        (32, [(19, Set), (30, Expire)], NO_REVIVAL),
        (32, [(21, Set), (70, Expire)], NO_REVIVAL),
        (32, [(21, Set), (30, Delete)], NO_REVIVAL),
        (32, [(21, Set), (30, Set)], NO_LOSS),
        (512, [(21, Set), (30, Expire)], NO_REVIVAL),
    ] {
        assert_eq!(claim_of(&config(memory_mib), &split, &writes, (100, Some(0))), claim, "{writes:?}");
    }
}

#[test]
fn a_write_before_a_departure_is_revived_only_after_the_retained_tombstones_have_expired() {
    for (hint_keep_s, written, claim) in
        [(3_600, 19, NO_REVIVAL), (3_600, 25, NO_REVIVAL), (1, 19, "receipt-lag"), (1, 17, NO_REVIVAL)]
    {
        let config = Config { hint_keep_s, ..config(32) };
        assert_eq!(
            claim_of(&config, &long_absence(), &[(written, Set), (30, Expire)], (400, Some(0))),
            claim
        );
    }
}

#[test]
fn a_default_load_undoes_only_a_removal_whose_tombstone_is_collected() {
    for (memory_mib, between, is_shadowed, found, claim) in [
        (32, Delete, false, Some(0), ""),
        (32, Delete, false, None, NO_LOSS),
        (32, Delete, true, None, "held-tombstone"),
        (512, Delete, true, Some(0), NO_REVIVAL),
        (32, Set, true, Some(0), NO_LOSS),
        (32, Set, true, Some(1), ""),
    ] {
        let mut writes = acknowledged(&[(1, Set), (2, between), (30, Set)]);
        writes[2] = Write { value: 0, is_reload: true, is_shadowed, ..writes[2].clone() };
        assert_eq!(verdict_on(&config(memory_mib), &crashes(0), &writes, (100, found)), claim);
    }
}

#[test]
fn a_value_returns_with_a_loaded_key_only_if_it_is_later_and_an_absent_member_has_it() {
    for (crashed, is_shadowed, loaded, found, claim) in [
        (1, true, 0, 1, "held-value"),
        (0, true, 0, 1, NO_REVIVAL),
        (1, false, 0, 1, NO_REVIVAL),
        (1, true, 1, 0, NO_REVIVAL),
    ] {
        let mut writes = acknowledged(&[(1, Set), (2, Set), (30, Expire), (40, Set)]);
        writes[3] = Write { value: loaded, is_reload: true, is_shadowed, ..writes[3].clone() };
        assert_eq!(verdict_on(&config(32), &crashes(crashed), &writes, (100, Some(found))), claim);
    }
}

#[test]
fn a_backup_revives_only_what_a_fallback_replica_had_just_stored() {
    for (replicas, written, copied, claim) in [
        (2, 48, 49, "fallback-backup"),
        (3, 48, 49, NO_REVIVAL),
        (2, 46, 49, NO_REVIVAL),
        (2, 55, 56, NO_REVIVAL),
    ] {
        let mut faults = crashes(1);
        faults.backups.push((1, at(copied)));
        faults.note_disk_loss(1, at(90));
        let config = Config { replicas, ..config(32) };
        assert_eq!(claim_of(&config, &faults, &[(written, Set), (70, Delete)], (100, Some(0))), claim);
    }
}

#[test]
fn a_network_partition_excuses_a_stale_read_and_one_repeated_ttl() {
    let (config, mut split) = (config(512), FaultLog::default());
    split.partitions.push(Partition::new([(0, 1)].into(), at(20)));
    let writes = [(10, Set), (30, Expire)];
    assert_eq!(claim_of(&config, &crashes(2), &writes, (30, Some(0))), REGULAR);
    assert_eq!(claim_of(&config, &split, &writes, (30, Some(0))), "other-side");
    assert_eq!(claim_of(&config, &crashes(2), &writes, (32, Some(1))), NO_EXPIRED_ITEM);
    assert_eq!(claim_of(&config, &split, &writes, (32, Some(1))), "other-side");
    assert_eq!(claim_of(&config, &split, &writes, (34, Some(1))), NO_EXPIRED_ITEM);
}

#[test]
fn the_guard_leaves_no_stale_read_unless_the_last_copy_is_given_up() {
    let (mut split, mut forgotten) = (FaultLog::default(), crashes(3));
    split.partitions.push(Partition::new([(0, 1)].into(), at(20)));
    forgotten.note_disk_loss(2, at(30));
    for (faults, unguarded, guarded) in [
        (&split, "other-side", REGULAR),
        (&crashes(3), "copies-unavailable", REGULAR),
        (&forgotten, "copies-unavailable", "copies-lost"),
    ] {
        let claim = |config| claim_of(&config, faults, &[(10, Set), (15, Set)], (51, Some(0)));
        assert_eq!((claim(config(512)), claim(Config::default())), (unguarded, guarded));
    }
}

#[test]
fn a_guarded_write_is_lost_only_if_its_whole_side_is_forgotten_and_emptied() {
    for (forgotten, claim) in [(&[0][..], NO_LOSS), (&[1], NO_LOSS), (&[1, 2], "copies-lost")] {
        let mut faults = FaultLog::default();
        faults.partitions.push(Partition::new([(0, 1), (1, 0), (0, 2), (2, 0)].into(), at(20)));
        for &node in forgotten {
            faults.forgotten.push((node, at(40)));
            faults.note_disk_loss(node, at(90 + 20 * node as u64));
        }
        assert_eq!(claim_of(&Config::default(), &faults, &[(10, Set), (30, Set)], (200, Some(0))), claim);
    }
}

#[test]
fn the_guard_may_refuse_only_while_half_of_the_members_are_away() {
    for (nodes, down, has_returned, may_refuse) in
        [(2, 1, false, true), (3, 1, false, false), (3, 2, false, true), (3, 2, true, false)]
    {
        let (config, mut faults) = (&Config::default(), FaultLog::default());
        (0..down).for_each(|node| faults.begin_outage(node, OutageKind::Down, at(20)));
        (0..down).filter(|_| has_returned).for_each(|node| faults.end_outage(node, at(50)));
        let (faults, now, allowed) = (&faults, at(60), Exception::ALL);
        assert_eq!(
            Exceptions { config, faults, nodes, has_guard: true, now, allowed }.may_refuse(),
            may_refuse
        );
    }
}

#[test]
fn a_value_counts_as_stored_when_a_read_in_a_cache_refreshes_it() {
    let faults = long_absence();
    for (when_full, hit, claim) in [
        (WhenFull::Evict, 19, "receipt-lag"),
        (WhenFull::Evict, 14, NO_REVIVAL),
        (Config::default().when_full, 19, NO_REVIVAL),
    ] {
        let mut writes = acknowledged(&[(5, Set), (30, Expire)]);
        writes[0].last_hit = Some(Window::at(at(hit)));
        assert_eq!(
            verdict_on(&Config { when_full, hint_keep_s: 1, ..config(32) }, &faults, &writes, (400, Some(0))),
            claim
        );
    }
}
