//! Item commands and expiry in strict mode. The head evaluates a mutation, and its result travels the chain like a PUT.
//!
//! Invariant: an item is absent only after the head has ordered its deletion. A member that finds it expired asks for that,
//! so clocks decide when an item expires, but cannot make it reappear.

use super::Strict;
use super::message::{Effect, Write};
use super::stored::request_key;
use crate::cluster::Turn;
use crate::ids::{Form, RequestKey, Version};
use crate::metrics::Metric;
use crate::replica::numbers::token_of;
use crate::requests::shared::items::{Decision, write_of};
use crate::storage::ColdValue;
use crate::time::Instant;
use violet_client::wire::item::Command;
use violet_client::{Key, Status};

impl Strict {
    /// Decides the outcome of an item mutation and applies it here.
    #[inline(never)]
    pub(super) fn execute_item<'a>(
        &self,
        now: Instant,
        (partition, key): (u16, Key),
        (command, hash): (&Command<'_>, u64),
        is_full: bool,
        item: &'a mut Vec<u8>,
    ) -> Result<Write<'a>, ColdValue> {
        let (decision, seen) =
            self.shared.evaluate(now, (partition, &key), (command, token_of(hash)), item)?;
        Ok(match decision {
            Decision::Keep(Status::NoSuchKey) if seen.is_some() => {
                self.execute(now, partition, (key, None, Form::Plain), 0, is_full)
            }
            Decision::Keep(status) => Write { request: None, status, effect: None, epoch: None },
            Decision::Store(_) | Decision::Remove => {
                let write = write_of(&key, Version::default(), decision, request_key(partition, hash), item);
                self.execute(now, partition, (key, write.value, write.form), hash, is_full)
            }
        })
    }

    /// Deletes some of the expired items in the chains that this node heads.
    pub fn delete_expired(&self, turn: &mut Turn<'_>) {
        let (replica, clock) = (&self.shared.replica, &self.shared.clock);
        let may_order =
            |partition| self.slots.get(partition).is_some_and(|slot| self.import_obstacle(&slot).is_none());
        replica.find_expired(may_order, |partition, key, expired| {
            let slot = &mut *self.slots.lock(partition);
            if replica.meta(partition, key).is_none_or(|meta| meta.version != expired) {
                return true;
            }
            clock.observe(expired.time);
            let effect = Effect { key: *key, version: clock.next(turn.now), value: None, form: Form::Plain };
            if self.import_obstacle(slot).is_some()
                || replica.is_read_only()
                || !self.store(partition, &effect, RequestKey(0), true)
            {
                return false;
            }
            let (epoch, mut bytes) = (Some(slot.link.epoch()), Vec::new());
            let write = Write { request: None, status: Status::Success, effect: Some(effect), epoch };
            write.encode(&mut bytes);
            self.pass_on(turn, partition, slot, &write, &bytes);
            turn.outbox.count(Metric::ItemsExpired);
            true
        });
        self.ramcloud.iter().for_each(|cloud| self.pump(turn, cloud));
    }
}
