//! The search for old and expired records: it is complete, and its cost does not depend on the other records.

use super::*;
use violet_base::ids::Form;
use violet_wire::bulk::item::Item;

fn put_item(engine: &Ram, number: u32, time: u64, expires_at: u64, value_bytes: usize) {
    let mut bytes = Vec::new();
    Item { expires_at, value: &vec![7; value_bytes], ..Item::default() }.encode(&mut bytes);
    let value = Some(Value { bytes: &bytes, version: 0 });
    let record = Record { version: at(time), value, form: Form::Item, ..Record::default() };
    // As in a replay, an older version may replace a newer one.
    let (shard, place) = engine.locate(partition_of(number), &key(number));
    assert_ne!(shard.lock().replace(place, &key(number), &record, Limit::Normal), Written::NoSpace);
}

/// Drops all records up to a version time. Returns the victims of each visited page.
fn evict(engine: &Ram, floor: u64) -> Vec<usize> {
    std::iter::from_fn(|| engine.drop_older(&mut 1, &|| floor)).collect()
}

/// Drops the items that have expired by `now_ms`. Returns the victims of each visited page.
fn expire(engine: &Ram, now_ms: u64) -> Vec<usize> {
    let visit = || {
        let mut expired = Vec::new();
        engine.list_expired(PageId::new(1, 2), now_ms, &mut expired)?;
        assert!(expired.iter().all(|item| engine.undo(item.partition, &item.key, item.version)));
        Some(expired.len())
    };
    std::iter::from_fn(visit).collect()
}

#[test]
fn only_the_pages_of_victims_are_visited() {
    let (engine, _) = engine(64 << 20);
    (0..20_000).for_each(|number| put_item(&engine, number, 9, 9, 100));
    put_item(&engine, 7_000, 1, 9, 100);
    put_item(&engine, 13_000, 9, 1, 100);
    assert_eq!((evict(&engine, 8), expire(&engine, 8)), (vec![1], vec![1, 0]));
    assert_eq!((evict(&engine, 8), expire(&engine, 8)), (vec![], vec![]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn exactly_the_victims_are_found_wherever_records_have_moved(
        steps in proptest::collection::vec((0..100_u8, 0..600_u32, 1..50_u64, 0..50_u64), 1..1_500),
    ) {
        let (engine, _) = engine(64 << 20);
        let mut model = BTreeMap::new();
        for (kind, number, time, expires_at) in steps {
            // Two shards, so that each has several pages of one class.
            let (number, limit) = (2 * number, time / 3);
            match kind {
                0 => {
                    evict(&engine, limit);
                    model.retain(|_, (time, _)| limit < *time);
                }
                1 => {
                    expire(&engine, limit);
                    model.retain(|_, (_, expires_at)| !(1..=limit).contains(expires_at));
                }
                2 => {
                    engine.free_detached(3);
                    engine.detach_partition(partition_of(number));
                    model.retain(|other, _| partition_of(*other) != partition_of(number));
                }
                _ => {
                    let value_bytes = match kind { 3 => 70_000, 4..10 => 1_000, 10..30 => 10, _ => 250 };
                    put_item(&engine, number, time, expires_at, value_bytes);
                    model.insert(number, (time, expires_at));
                    continue;
                }
            }
            let held = (0..1_200).step_by(2).filter(|number| engine.meta(partition_of(*number), &key(*number)).is_some());
            prop_assert!(held.eq(model.keys().copied()));
        }
    }
}
