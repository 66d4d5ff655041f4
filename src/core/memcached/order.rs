//! Which commands of one connection may be in progress together (`memcached-order`).
//!
//! Commands start in the order of the stream, so one that waits holds back all later ones. Invariant: under every setting,
//! a write overlaps no other request for its key.

use violet_base::config::MemcachedOrder;
use violet_base::time::Instant;
use violet_wire::Key;
use violet_wire::item::{Command, Expiry, Verb};
use xxhash_rust::xxh3::xxh3_64;

/// What a request does to which key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Access {
    pub(super) key: Key,
    pub(super) verb: Verb,
    class: Class,
    /// A hash of the key, which is cheaper to compare.
    digest: u32,
}

/// With [`MemcachedOrder::Barriers`], only requests of one class overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// A get, or an unconditional set.
    Plain,
    Barrier {
        verb: Verb,
        has_token: bool,
    },
}

impl Access {
    /// Classifies a request.
    #[inline]
    pub(super) fn of(key: Key, command: &Command<'_>, now: Instant) -> Self {
        let (verb, has_token) = (command.verb, command.token != 0);
        // A set that has already expired deletes its key.
        let has_expired = matches!(command.expiry, Expiry::AtMs(ms) if ms <= now.as_millis());
        let class = match verb {
            Verb::Get => Class::Plain,
            Verb::Set if !has_token && !has_expired => Class::Plain,
            _ => Class::Barrier { verb, has_token },
        };
        Self { key, verb, class, digest: xxh3_64(key.as_bytes()) as u32 }
    }

    #[inline]
    pub(super) fn has_token(&self) -> bool {
        matches!(self.class, Class::Barrier { has_token: true, .. })
    }

    /// Whether this has the key and class of `earlier`, as merging requires. The merged request then obeys the same order.
    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        self.class == earlier.class && self.key == earlier.key
    }

    /// Whether this may start while `earlier` is in progress.
    #[inline]
    pub(super) fn may_overlap(&self, earlier: &Self, order: MemcachedOrder) -> bool {
        let is_allowed = match order {
            MemcachedOrder::Full => false,
            MemcachedOrder::Barriers => self.class == earlier.class,
            MemcachedOrder::PerKey => true,
        };
        (self.verb, earlier.verb) == (Verb::Get, Verb::Get)
            || (is_allowed && (self.digest != earlier.digest || self.key != earlier.key))
    }
}

/// A summary of the requests in progress, which spares most commands a comparison with each. It may include requests that
/// have ended.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// A Bloom filter of the keys.
    keys: [u64; 8],
    classes: Classes,
    has_writes: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Classes {
    #[default]
    None,
    One(Class),
    Several,
}

impl Summary {
    /// Adds a request. One without an access, a flush, overlaps no other.
    #[inline]
    pub(super) fn add(&mut self, access: Option<&Access>) {
        let Some(access) = access else {
            *self = Self { keys: [u64::MAX; 8], classes: Classes::Several, has_writes: true };
            return;
        };
        let (word, bits) = Self::bits_of(access);
        self.keys[word] |= bits;
        self.classes =
            if self.has_only(access.class) { Classes::One(access.class) } else { Classes::Several };
        self.has_writes |= access.verb != Verb::Get;
    }

    /// Whether it is certain that `next` [may overlap](Access::may_overlap) every request.
    #[inline]
    pub(super) fn clears(&self, next: &Access, order: MemcachedOrder) -> bool {
        let is_allowed = match order {
            MemcachedOrder::Full => self.classes == Classes::None,
            MemcachedOrder::Barriers => self.has_only(next.class),
            MemcachedOrder::PerKey => true,
        };
        let (word, bits) = Self::bits_of(next);
        (next.verb == Verb::Get && !self.has_writes) || (is_allowed && self.keys[word] & bits != bits)
    }

    #[inline]
    fn has_only(&self, class: Class) -> bool {
        self.classes == Classes::None || self.classes == Classes::One(class)
    }

    /// A key's word of the filter, and its three bits there.
    #[inline]
    fn bits_of(access: &Access) -> (usize, u64) {
        let bit = |shift: u32| 1 << (access.digest >> shift & 63);
        (access.digest as usize % 8, bit(3) | bit(9) | bit(15))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn access(key: u8, verb: Verb) -> Access {
        Access::of(Key::parse(&[key]).unwrap(), &Command { verb, ..Command::default() }, Instant::ZERO)
    }

    fn any_access() -> impl Strategy<Value = Access> {
        (0..6_u8, prop::sample::select(&[Verb::Get, Verb::Set, Verb::Remove][..]))
            .prop_map(|(key, verb)| access(key, verb))
    }

    proptest! {
        #[test]
        fn a_summary_clears_no_request_that_must_wait(
            earlier in prop::collection::vec(prop::option::weighted(0.9, any_access()), 0..4),
            next in any_access(),
        ) {
            let mut summary = Summary::default();
            earlier.iter().for_each(|it| summary.add(it.as_ref()));
            for order in [MemcachedOrder::Full, MemcachedOrder::Barriers, MemcachedOrder::PerKey] {
                let may_start = earlier.iter().all(|it| it.is_some_and(|it| next.may_overlap(&it, order)));
                prop_assert!(may_start || !summary.clears(&next, order));
            }
        }
    }

    #[test]
    fn a_summary_clears_most_sets_of_distinct_keys() {
        let (mut summary, mut cleared) = (Summary::default(), 0);
        for next in (0..64).map(|key| access(key, Verb::Set)) {
            cleared += usize::from(summary.clears(&next, MemcachedOrder::Barriers));
            summary.add(Some(&next));
        }
        assert!(60 <= cleared, "{cleared}");
    }
}
