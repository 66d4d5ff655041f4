//! Each exception applies to its own faults and settings, and to no others.

use super::*;
use crate::config::{Config, WhenFull};
use crate::sim::fault_log::{FaultLog, OutageKind, Partition};
use Verb::{Delete, Expire, Set};

fn at(second: u64) -> Instant {
    BEGIN + Duration::from_secs(second)
}

fn config(memory_mib: u64) -> Config {
    Config { memory_mib, ..Config::default() }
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

/// The claim that a read breaks, after acknowledged writes at these seconds. From second 100 on, it is final.
fn claim_of(
    config: &Config,
    faults: &FaultLog,
    writes: &[(u64, Verb)],
    (second, found): (u64, Option<usize>),
) -> &'static str {
    let window = |second| Window { since: at(second), until: at(second) };
    let writes: Vec<_> = writes
        .iter()
        .map(|&(second, verb)| Write { verb, window: window(second), reply: Reply::Done, last_hit: None })
        .collect();
    // The read follows the writes of its second.
    let now = at(second) + Duration::from_nanos(1);
    let read = Read { via: 0, window: Window { since: now, until: now }, found, is_final: 100 <= second };
    check("k", &writes, read, &Exceptions { config, faults, nodes: 3, now }).map_or("", |it| it.claim)
}

#[test]
fn a_write_is_lost_only_in_a_crash_before_its_fsync() {
    for (crashed, written, claim) in [(3, 20, ""), (3, 19, NO_LOSS), (0, 20, NO_LOSS)] {
        assert_eq!(claim_of(&config(512), &crashes(crashed), &[(written, Set)], (100, None)), claim);
    }
}

#[test]
fn a_full_node_revives_only_what_was_written_around_an_absence_and_expired_in_it() {
    for (memory_mib, writes, claim) in [
        (32, [(16, Set), (30, Expire)], ""),
        (32, [(14, Set), (30, Expire)], NO_REVIVAL),
        (32, [(16, Set), (70, Expire)], NO_REVIVAL),
        (32, [(16, Set), (30, Delete)], NO_REVIVAL),
        (32, [(16, Set), (30, Set)], NO_LOSS),
        (512, [(16, Set), (30, Expire)], NO_REVIVAL),
    ] {
        let config = config(memory_mib);
        assert_eq!(claim_of(&config, &crashes(1), &writes, (100, Some(0))), claim, "{writes:?}");
    }
}

#[test]
fn a_value_counts_as_stored_when_a_restored_node_copies_it() {
    for (node, restored, claim) in [(0, 45, ""), (1, 45, NO_REVIVAL), (0, 30, NO_REVIVAL)] {
        let mut faults = FaultLog::default();
        faults.note_disk_loss(node, at(restored));
        for (node, since, until) in [(node, restored, restored + 1), (0, 50, 70)] {
            faults.begin_outage(node, OutageKind::Down, at(since));
            faults.end_outage(node, at(until));
        }
        assert_eq!(claim_of(&config(32), &faults, &[(1, Set), (60, Expire)], (100, Some(0))), claim);
    }
}

#[test]
fn a_backup_revives_only_what_a_fallback_replica_had_just_stored() {
    for (replicas, written, copied, claim) in
        [(2, 48, 49, ""), (3, 48, 49, NO_REVIVAL), (2, 40, 49, NO_REVIVAL), (2, 55, 56, NO_REVIVAL)]
    {
        let mut faults = crashes(1);
        faults.backups.push((1, at(copied)));
        faults.note_disk_loss(1, at(90));
        let config = Config { replicas, ..config(32) };
        assert_eq!(claim_of(&config, &faults, &[(written, Set), (70, Delete)], (100, Some(0))), claim);
    }
}

#[test]
fn a_network_partition_excuses_a_stale_read_but_no_expired_item() {
    let (config, mut split) = (config(512), FaultLog::default());
    split.partitions.push(Partition::new([(0, 1)].into(), at(20)));
    let writes = [(10, Set), (30, Expire)];
    assert_eq!(claim_of(&config, &crashes(2), &writes, (30, Some(0))), REGULAR);
    assert_eq!(claim_of(&config, &split, &writes, (30, Some(0))), "");
    assert_eq!(claim_of(&config, &split, &writes, (32, Some(1))), NO_EXPIRED_ITEM);
}

#[test]
fn a_value_counts_as_stored_when_a_read_in_a_cache_refreshes_it() {
    let window = |second| Window { since: at(second), until: at(second) };
    for (when_full, hit, may_revive) in
        [(WhenFull::Evict, 19, true), (WhenFull::Evict, 14, false), (Config::default().when_full, 19, false)]
    {
        let value = Write { verb: Set, window: window(5), reply: Reply::Done, last_hit: Some(window(hit)) };
        let removal = Write { verb: Expire, window: window(30), last_hit: None, ..value };
        let (config, faults) = (&Config { when_full, ..config(32) }, &crashes(1));
        let exceptions = Exceptions { config, faults, nodes: 3, now: at(100) };
        assert_eq!(exceptions.may_revive(&value, &removal, &[value, removal]), may_revive);
    }
}
