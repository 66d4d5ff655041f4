//! What a load of items needs beyond one of plain keys: names, a TTL, and knowing which misses are right.

use std::io::Write;
use std::time::{Duration, Instant};

use violet_client::Key;

/// An item may be missed this long before its TTL has passed. That covers overlapping writes, and servers that count whole seconds.
const EARLY_MAX: Duration = Duration::from_secs(2);
/// A name is 32 bytes, and 8 to 28 bytes of this.
const NAME_SUFFIX: &[u8; 28] = b":profile:settings:appearance";
const NAME_SUFFIX_BYTES_MIN: usize = 8;

/// How a load sends items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Items {
    /// The TTL of every write.
    pub ttl: Duration,
    /// The servers evict, so any miss is right.
    pub is_cache: bool,
    /// With memcached's text protocol, the connections of each thread to each server.
    pub memcached_connections: Option<usize>,
}

/// What follows the first 32 bytes in the name of an item with this number.
pub fn name_suffix(number: u64) -> &'static [u8] {
    let choices = (NAME_SUFFIX.len() - NAME_SUFFIX_BYTES_MIN + 1) as u64;
    &NAME_SUFFIX[..NAME_SUFFIX_BYTES_MIN + (number % choices) as usize]
}

/// Appends the name of the item that stands for a numbered key. The key's last four bytes are the tag of its run.
pub(super) fn write_name(key: &Key, number: u64, out: &mut Vec<u8>) {
    let tag = key.as_bytes().last_chunk().map_or(0, |tag| u32::from_le_bytes(*tag));
    let _ = write!(out, "violet:load:{tag:08x}:{number:011}");
    out.extend_from_slice(name_suffix(number));
}

/// When the items of one thread expire.
pub(super) struct Expiries {
    pub(super) items: Items,
    /// For each key, when its last acknowledged write began.
    written_at: Vec<Option<Instant>>,
}

impl Expiries {
    pub(super) fn new(items: Items, keys: usize) -> Self {
        Self { items, written_at: vec![None; keys] }
    }

    pub(super) fn on_written(&mut self, index: usize, began: Instant) {
        self.written_at[index] = Some(began);
    }

    /// Whether the item may have expired or been evicted.
    pub(super) fn may_be_gone(&self, index: usize) -> bool {
        self.items.is_cache
            || self.written_at[index].is_some_and(|at| self.items.ttl <= at.elapsed() + EARLY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_is_right_only_near_the_end_of_the_ttl_or_in_a_cache() {
        let is_right = |(seconds, is_cache)| {
            let items = Items { ttl: Duration::from_secs(seconds), is_cache, memcached_connections: None };
            let mut expiries = Expiries::new(items, 1);
            expiries.on_written(0, Instant::now());
            expiries.may_be_gone(0)
        };
        assert_eq!([(3_600, false), (1, false), (3_600, true)].map(is_right), [false, true, true]);
    }
}
