//! Which commands of one connection may be in progress together (`memcached-order`).
//!
//! Commands start in the order of the stream, so one that waits holds back all later ones. Invariant: under every setting,
//! a write overlaps no other request for its key.

use crate::config::MemcachedOrder;
use crate::time::Instant;
use violet_client::Key;
use violet_client::wire::item::{Command, Expiry, Verb};
use xxhash_rust::xxh3::xxh3_64;

/// What a request does to which key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Access {
    pub(super) key: Key,
    pub(super) verb: Verb,
    class: Class,
    /// A hash of the key. Each command is compared with all those in progress.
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
