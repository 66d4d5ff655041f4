//! What a stored record means to a reader: evicted and expired records are gone, and sets and items are unwrapped.

use super::Replica;
use violet_base::ids::Form;
use violet_store::storage::siblings::Siblings;
use violet_store::storage::{ColdValue, Meta, Record};
use violet_wire::Key;
use violet_wire::bulk::item::Item;

impl Replica {
    /// Looks a key up and appends its value to `value`: the newest sibling of a set, or the value in an item.
    ///
    /// # Errors
    /// The value is only on disk.
    pub fn read(&self, partition: u16, key: &Key, value: &mut Vec<u8>) -> Result<Option<Meta>, ColdValue> {
        let (start, mut skipped) = (value.len(), 0);
        let read = self.read_in_place(partition, key, value, &mut skipped);
        value.drain(start..start + skipped);
        read
    }

    /// [`Self::read`] without moving an item's value: its header and name stay before it, and `skipped` is set to their length.
    #[inline(always)]
    pub(crate) fn read_in_place(
        &self,
        partition: u16,
        key: &Key,
        value: &mut Vec<u8>,
        skipped: &mut usize,
    ) -> Result<Option<Meta>, ColdValue> {
        let start = value.len();
        let mut read = self.engine.read(partition, key, value);
        if let Ok(found) = &mut read
            && found.as_ref().is_some_and(|meta| meta.form != Form::Plain || self.is_evicted(meta))
        {
            *skipped = self.unwrap(found, value, start);
        }
        read
    }

    /// Reads a record for replication: a set or an item stays encoded.
    ///
    /// # Errors
    /// The value is only on disk.
    pub fn read_record<'a>(
        &self,
        partition: u16,
        key: &Key,
        bytes: &'a mut Vec<u8>,
    ) -> Result<Option<Record<'a>>, ColdValue> {
        bytes.clear();
        let stored = self.engine.read(partition, key, bytes)?;
        // Without the median clock an expired item is returned as stored. Its tombstone would delete it on the other
        // replicas, based on one clock that may be wrong.
        let uncertain = stored.filter(|meta| !self.expiry.is_certain() && !self.is_evicted(meta));
        Ok(uncertain.or_else(|| self.visible(stored)).map(|meta| Record::of(&meta, bytes)))
    }

    /// Looks a key up and appends its stored bytes, which mean nothing if the result is no value.
    ///
    /// # Errors
    /// The value is only on disk.
    pub fn read_stored(
        &self,
        partition: u16,
        key: &Key,
        bytes: &mut Vec<u8>,
    ) -> Result<Option<Meta>, ColdValue> {
        Ok(self.visible(self.engine.read(partition, key, bytes)?))
    }

    /// Looks a key up without its bytes.
    #[must_use]
    pub fn meta(&self, partition: u16, key: &Key) -> Option<Meta> {
        self.visible(self.engine.meta(partition, key))
    }

    /// Whether a record is at or below the eviction floor.
    #[must_use]
    #[inline]
    pub fn is_evicted(&self, meta: &Meta) -> bool {
        meta.version.time <= self.eviction.floor()
    }

    /// A record as readers see it: `None` if it is evicted, and in the default mode a tombstone if it has expired.
    #[inline]
    pub(super) fn visible(&self, mut meta: Option<Meta>) -> Option<Meta> {
        self.make_visible(&mut meta);
        meta
    }

    /// [`Self::visible`] in place, which copies nothing for an unchanged record.
    #[inline(always)]
    pub(super) fn make_visible(&self, found: &mut Option<Meta>) {
        match found {
            Some(meta) if self.is_evicted(meta) => *found = None,
            Some(meta) if self.expiry.has_expired(meta) && self.expiry.hides => {
                *meta = Meta::of_tombstone(meta.version.expiry());
            }
            Some(_) | None => {}
        }
    }

    /// Makes the stored bytes from `start` on end with the value that a client gets. Returns how many precede it.
    #[inline(never)]
    fn unwrap(&self, found: &mut Option<Meta>, value: &mut Vec<u8>, start: usize) -> usize {
        *found = self.visible(*found);
        match found {
            Some(meta) if meta.form == Form::Set => {
                let siblings = Siblings::decode(&value.split_off(start)).unwrap_or_default();
                let newest = siblings.newest();
                value.extend_from_slice(newest.unwrap_or_default().bytes);
                (meta.removed, meta.client_version) = (newest.is_none(), newest.unwrap_or_default().version);
            }
            Some(meta) if meta.form == Form::Item => {
                let item = Item::decode(&value[start..]).unwrap_or_default();
                meta.contents = item.token;
                return value.len() - item.value.len() - start;
            }
            Some(_) | None => value.truncate(start),
        }
        0
    }
}
