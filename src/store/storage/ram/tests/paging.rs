//! Paged scans while the partition changes.

use super::*;
use std::collections::BTreeSet;
use std::ops::Range;

/// Records that exist throughout a scan.
const STABLE: u32 = 1_000;

fn insert(engine: &Ram, places: Range<u32>) {
    for number in places.map(|place| place * u32::from(PARTITIONS)) {
        assert_ne!(put(engine, number, 1, &number.to_le_bytes()), Written::NoSpace);
    }
}

fn erase(engine: &Ram, places: Range<u32>) {
    places.for_each(|place| _ = engine.undo(0, &key(place * u32::from(PARTITIONS)), at(1)));
}

/// Scans partition 0 with `extra` more records, calling `disturb` after each page; returns the number of visits.
fn check(extra: u32, leaves: u32, disturb: impl Fn(&Ram, u32)) -> usize {
    let (engine, _) = engine(16 << 20);
    insert(&engine, 0..STABLE + extra);
    let (mut seen, mut visits, mut page) = (BTreeSet::new(), 0_usize, 0);
    let mut next = Some(Cursor::default());
    while let Some(cursor) = next {
        next = engine.scan_page(
            0,
            Scan { leaves, cursor, values: crate::storage::ScanValues::All, since: 0 },
            &mut |key, _, value| {
                assert_eq!(Ok(key.as_bytes()), value);
                seen.insert(*key);
                visits += 1;
                !visits.is_multiple_of(100)
            },
        );
        disturb(&engine, page);
        page += 1;
        assert!(page < 1_000, "the scan does not end");
    }
    for key in numbers_of(0, STABLE).map(key) {
        assert_eq!(seen.contains(&key), leaves >> leaf_of(&key) & 1 == 1, "{key:?}");
    }
    visits
}

#[test]
fn an_undisturbed_scan_visits_each_record_of_its_leaves_once() {
    assert_eq!(check(9_000, ALL_LEAVES, |_, _| {}), 10_000);
    check(9_000, 0b100, |_, _| {});
}

#[test]
fn a_scan_survives_growth_shrinking_and_churn() {
    check(0, ALL_LEAVES, |engine, page| {
        if page == 5 {
            insert(engine, STABLE..20_000);
        }
    });
    check(19_000, ALL_LEAVES, |engine, page| {
        if page == 50 {
            erase(engine, STABLE..20_000);
        }
    });
    check(700, ALL_LEAVES, |engine, page| {
        let first = STABLE + 700 * page;
        erase(engine, first..first + 700);
        insert(engine, first + 700..first + 1_400);
    });
}

#[test]
fn a_scan_restarts_in_a_partition_that_was_emptied_and_refilled() {
    let ways: [fn(&Ram); 3] =
        [Ram::wipe, |engine| engine.forget_partition(0), |engine| erase(engine, 0..STABLE)];
    for empty in ways {
        let visits = check(0, ALL_LEAVES, |engine, page| {
            if page == 4 {
                empty(engine);
                insert(engine, 0..STABLE);
            }
        });
        assert_eq!(visits, 500 + STABLE as usize);
    }
}
