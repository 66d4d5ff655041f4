//! Compares the collections and the sort with those of the standard library.

use super::sort::INSERTION_MAX;
use super::{CompactSort, VecMap, VecSet};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

fn random(seed: usize) -> [u8; 8] {
    xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()).to_le_bytes()
}

fn stored(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, Vec::new()).unwrap()
}

#[test]
fn maps_and_sets_behave_print_and_serialize_like_b_trees() {
    let (mut map, mut map_model) = (VecMap::new(), BTreeMap::new());
    let (mut set, mut set_model) = (VecSet::new(), BTreeSet::new());
    for step in 0..5_000 {
        let [action, key, value, start, end, ..] = random(step).map(|byte| byte % 32);
        match action {
            0 => {
                map.retain(|key, kept| key ^ *kept > value);
                map_model.retain(|key, kept| key ^ *kept > value);
            }
            2 => {
                let expected = map_model.extract_if(.., |_, it| *it < value).take(3);
                assert!(map.extract_if(|_, it| *it < value).take(3).eq(expected));
            }
            3..8 => assert_eq!(map.entry(key).or_insert(value), map_model.entry(key).or_insert(value)),
            8..16 => {
                assert_eq!(map.remove(&key), map_model.remove(&key));
                assert_eq!(set.remove(&key), set_model.remove(&key));
            }
            _ => {
                assert_eq!(map.insert(key, value), map_model.insert(key, value));
                assert_eq!(set.insert(key), set_model.insert(key));
            }
        }
        let bound =
            |kind: u8, at| [Bound::Included(at), Bound::Excluded(at), Bound::Unbounded][kind as usize % 3];
        let range = (bound(start, key), bound(end, key + 1 + value));
        assert!(map.range(range).eq(map_model.range(range)) && set.range(range).eq(set_model.range(range)));
        assert_eq!(
            (map.get(&value), set.contains(&value)),
            (map_model.get(&value), set_model.contains(&value))
        );
        assert_eq!(format!("{map:?} {set:?}"), format!("{map_model:?} {set_model:?}"));
        let (other, other_model) = (VecSet::from([start, end]), BTreeSet::from([start, end]));
        assert!(set.union(&other).eq(set_model.union(&other_model)));
        assert_eq!(other.is_disjoint(&set), other_model.is_disjoint(&set_model));
        let bytes = stored(&(&map_model, &set_model));
        assert_eq!(stored(&(&map, &set)), bytes);
        assert_eq!(postcard::from_bytes(&bytes), Ok((map.clone(), set.clone())));
    }
}

#[test]
fn unordered_and_repeated_input_is_normalized() {
    let entries = stored(&vec![(2_u8, 1_u8), (1, 2), (2, 3)]);
    assert_eq!(postcard::from_bytes(&entries), Ok(VecMap::from([(1_u8, 2_u8), (2, 3)])));
    assert_eq!(postcard::from_bytes(&stored(&vec![2_u8, 1, 2])), Ok(VecSet::from([1_u8, 2])));
}

#[test]
fn short_and_long_slices_are_sorted_stably() {
    for length in (0..4 * INSERTION_MAX).chain([5_000]) {
        let mut sorted: Vec<_> = (length..2 * length).map(random).collect();
        let mut expected = sorted.clone();
        sorted.compact_sort_by_key(|bytes| bytes[0] % 8);
        expected.sort_by_key(|bytes| bytes[0] % 8);
        assert_eq!(sorted, expected);
    }
}
