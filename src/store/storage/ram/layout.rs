//! The in-memory record format and its cost.
//!
//! ```text
//! head:  header | key | optional fields | addresses of the pieces | start of the value
//! piece: address of the head | more of the value
//! ```
//!
//! A record of up to [`HEAD_BYTES_MAX`] is only a head. A longer one adds pieces whose sizes are powers of two.
//! Header flags select the optional fields, so a record pays only for those it has: the hash of a sibling set, or the
//! expiry of an item. The head of a [large](super::large) value holds only that value's number.
//!
//! The header has 26 bytes. A head is rounded up to 8 bytes and at least 64. A piece has 256 to 8,192 bytes, and takes
//! 8 bytes of links.

use super::min_tree::NEVER;
use super::pool::PAGE_BYTES;
use crate::log::EPOCHS_MAX;
use crate::storage::Tombstone;
use crate::storage::siblings::SET_BYTES_MAX;
use crate::storage::{Meta, Record};
use violet_base::ids::{Form, Version};
use violet_wire::Key;
use violet_wire::bulk::item::{self, Item};
use violet_wire::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use xxhash_rust::xxh3::xxh3_64;

/// Sizes and addresses are multiples of this.
pub(super) const UNIT_BYTES: usize = 8;
pub(super) const ADDRESS_BYTES: usize = 4;
/// The smallest head. It fits any tombstone, and bounds the index memory per byte of records.
pub(super) const HEAD_BYTES_MIN: usize = PREFIX_BYTES_MAX.next_multiple_of(UNIT_BYTES);
pub(super) const HEAD_BYTES_MAX: usize = HEAD_BYTES_MIN + PIECE_BYTES_MIN;
pub(super) const PIECE_BYTES_MIN: usize = 256;
/// The most pieces per record. Computing [`COSTS`] proves at compile time that the longest record needs no more.
const PIECES_MAX: usize = 14;
const HEADER_BYTES: usize = 26;
/// A sibling set's extra field holds the upper half of [`Meta::contents`]. The lower half replaces the client version.
const SIBLINGS_FIELD_BYTES: usize = 4;
const ITEM_FIELD_BYTES: usize = 6;
const PREFIX_BYTES_MAX: usize = HEADER_BYTES + KEY_BYTES_MAX + ITEM_FIELD_BYTES;
/// The header has the length of a large value in units of this, rounded up.
const LARGE_UNIT_BYTES: usize = 32;
/// The number of a large value is padded to this length. Its head is then longer than a cold record, so eviction visits it.
const LARGE_FIELD_BYTES: usize = 64;
const LENGTH_MAX: usize = u16::MAX as usize;
const UNITS_MAX: usize = (PREFIX_BYTES_MAX + LENGTH_MAX).div_ceil(UNIT_BYTES);

const REMOVED: u8 = 1;
const SET: u8 = 2;
/// The `ITEM` and `LARGE` flags share a byte with the key's length.
const ITEM: u8 = 64;
const LARGE: u8 = 128;
/// The `TRANSIENT` and `ACKNOWLEDGED` flags share a field with the slot.
const TRANSIENT: u16 = 1 << 14;
const ACKNOWLEDGED: u16 = 1 << 15;
/// The bits above the flags hold the epoch of the record's last log entry.
const EPOCH_SHIFT: u32 = 2;

const _: () = assert!(VALUE_BYTES_MAX <= LENGTH_MAX && SET_BYTES_MAX <= LENGTH_MAX);
const _: () = assert!(item::BYTES_MAX <= LENGTH_MAX * LARGE_UNIT_BYTES);
const _: () = assert!(EPOCHS_MAX == 1 << (u8::BITS - EPOCH_SHIFT), "an epoch fits beside the flags");

/// Quota by record length in units, including the head's share of its page's unused end. It is a running maximum, so
/// that a shorter value always fits in place of a longer one.
static COSTS: [u32; UNITS_MAX + 1] = {
    let mut costs = [0; UNITS_MAX + 1];
    let mut units = 1;
    while units <= UNITS_MAX {
        let shape = Shape::of(units);
        let mut cost = PAGE_BYTES.div_ceil(PAGE_BYTES / shape.head_bytes) as u32;
        let mut piece = 0;
        while piece < shape.count {
            cost += shape.pieces[piece] as u32;
            piece += 1;
        }
        costs[units] = if cost < costs[units - 1] { costs[units - 1] } else { cost };
        units += 1;
    }
    costs
};

/// A decoded header with its optional fields.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) version: Version,
    /// [`Meta::contents`] for a set, else the client version. An item has the low half of its expiry above that.
    detail: u64,
    expiry_high: u16,
    /// The partition's slot in its shard, which leads to the index entry when the record moves.
    slot: u16,
    value_bytes: u16,
    /// The key's length, combined with the [`ITEM`] and [`LARGE`] flags.
    key_bytes: u8,
    flags: u8,
}

impl Header {
    #[inline(always)]
    pub(super) fn of(slot: usize, key: &Key, record: &Record<'_>) -> Self {
        let value = record.value.unwrap_or_default();
        let header = Self {
            version: record.version,
            detail: u64::from(value.version as u32),
            expiry_high: 0,
            slot: slot as u16,
            value_bytes: value.bytes.len() as u16,
            key_bytes: key.as_bytes().len() as u8,
            flags: if record.value.is_none() { REMOVED } else { 0 },
        };
        match record.form {
            Form::Plain => header.known_plain(),
            Form::Set => Self { detail: xxh3_64(value.bytes).max(1), flags: header.flags | SET, ..header },
            Form::Item => header.of_item(value.bytes),
        }
    }

    fn of_item(mut self, bytes: &[u8]) -> Self {
        let expires_at = Item::decode(bytes).map_or(0, |item| item.expires_at);
        (self.detail, self.expiry_high) = (self.detail | expires_at << 32, (expires_at >> 32) as u16);
        self.key_bytes |= ITEM;
        self.with_value_bytes(bytes.len())
    }

    /// Sets the epoch of the record's last log entry.
    pub(super) fn in_epoch(self, epoch: u64) -> Self {
        Self { flags: self.flags & (REMOVED | SET) | ((epoch % EPOCHS_MAX) as u8) << EPOCH_SHIFT, ..self }
    }

    /// The six bits that hold the epoch. `values=disk` keeps its own state there.
    pub(super) fn epoch_bits(&self) -> u8 {
        self.flags >> EPOCH_SHIFT
    }

    /// Whether the record's last log entry is of this epoch.
    pub(super) fn is_of(&self, epoch: u64) -> bool {
        u64::from(self.flags >> EPOCH_SHIFT) == epoch % EPOCHS_MAX
    }

    #[inline(always)]
    pub(super) fn encode(&self, head: &mut [u8]) {
        let head = &mut head[..HEAD_BYTES_MIN];
        (head[0], head[1]) = (self.key_bytes, self.flags);
        head[2..4].copy_from_slice(&self.value_bytes.to_le_bytes());
        head[4..8].copy_from_slice(&(self.detail as u32).to_le_bytes());
        head[8..16].copy_from_slice(&self.version.time.to_le_bytes());
        head[16..24].copy_from_slice(&self.version.writer.to_le_bytes());
        head[24..26].copy_from_slice(&self.slot.to_le_bytes());
        if !self.is_plain() {
            let field = &mut head[self.key_end()..];
            field[..SIBLINGS_FIELD_BYTES].copy_from_slice(&self.detail.to_le_bytes()[4..]);
            if self.is_item() {
                field[SIBLINGS_FIELD_BYTES..ITEM_FIELD_BYTES]
                    .copy_from_slice(&self.expiry_high.to_le_bytes());
            }
        }
    }

    #[inline(always)]
    pub(super) fn decode(head: &[u8]) -> Self {
        let head = &head[..HEAD_BYTES_MIN];
        let (time, writer) = (u64::from_le_bytes(field(head, 8)), u64::from_le_bytes(field(head, 16)));
        let mut header = Self {
            version: Version { time, writer },
            detail: u32::from_le_bytes(field(head, 4)).into(),
            expiry_high: 0,
            slot: u16::from_le_bytes(field(head, 24)),
            value_bytes: u16::from_le_bytes(field(head, 2)),
            key_bytes: head[0],
            flags: head[1],
        };
        if !header.is_plain() {
            header.detail |= u64::from(u32::from_le_bytes(field(head, header.key_end()))) << 32;
            if header.is_item() {
                header.expiry_high = u16::from_le_bytes(field(head, header.key_end() + SIBLINGS_FIELD_BYTES));
            }
        }
        header
    }

    pub(super) fn is_siblings(&self) -> bool {
        self.flags & SET != 0
    }

    #[inline(always)]
    pub(super) fn is_plain(&self) -> bool {
        (self.flags & SET | self.key_bytes & ITEM) == 0
    }

    /// Clears the set and item bits of a header that is already plain, so that the compiler knows that it is.
    #[inline(always)]
    pub(super) fn known_plain(self) -> Self {
        debug_assert!(self.is_plain());
        Self { flags: self.flags & !SET, key_bytes: self.key_bytes % ITEM, expiry_high: 0, ..self }
    }

    fn is_item(&self) -> bool {
        self.key_bytes & ITEM != 0
    }

    /// The item's expiry as a Unix time in milliseconds, or [`NEVER`] if the record does not expire.
    #[inline(always)]
    pub(super) fn expiry(&self) -> u64 {
        if self.is_item() && self.stored_expiry() != 0 { self.stored_expiry() } else { NEVER }
    }

    #[inline(always)]
    fn stored_expiry(&self) -> u64 {
        u64::from(self.expiry_high) << 32 | self.detail >> 32
    }

    pub(super) fn is_large(&self) -> bool {
        self.key_bytes & LARGE != 0
    }

    pub(super) fn is_removed(&self) -> bool {
        self.flags & REMOVED != 0
    }

    pub(super) fn slot(&self) -> usize {
        (self.slot % TRANSIENT).into()
    }

    /// Whether the key was created while members were absent, so that its delete is [`Tombstone::Transient`].
    pub(super) fn is_transient(&self) -> bool {
        self.slot & TRANSIENT != 0
    }

    /// The kind of tombstone, if the record is one.
    pub(super) fn tombstone(&self) -> Tombstone {
        match Tombstone::of(self.version) {
            Tombstone::Delete if self.slot & ACKNOWLEDGED != 0 => Tombstone::Acknowledged,
            Tombstone::Delete if self.is_transient() => Tombstone::Transient,
            kind => kind,
        }
    }

    /// A copy of the header, flagged as this kind of tombstone.
    pub(super) fn marked_as(self, kind: Tombstone) -> Self {
        let flag = match kind {
            Tombstone::Transient => TRANSIENT,
            Tombstone::Acknowledged => ACKNOWLEDGED,
            Tombstone::Delete | Tombstone::Expiry => 0,
        };
        Self { slot: (self.slot % TRANSIENT) | flag, ..self }
    }

    /// The value's length. For a large value it is rounded up to a multiple of [`LARGE_UNIT_BYTES`].
    pub(super) fn value_bytes(&self) -> usize {
        usize::from(self.value_bytes) * if self.is_large() { LARGE_UNIT_BYTES } else { 1 }
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.key_bytes() + self.value_bytes()
    }

    pub(super) fn key_bytes(&self) -> usize {
        (self.key_bytes % ITEM).into()
    }

    /// A copy of the header for a value of another length.
    pub(super) fn with_value_bytes(self, value_bytes: usize) -> Self {
        if LENGTH_MAX < value_bytes {
            Self {
                key_bytes: self.key_bytes | LARGE,
                value_bytes: value_bytes.div_ceil(LARGE_UNIT_BYTES) as u16,
                ..self
            }
        } else {
            Self { key_bytes: self.key_bytes & !LARGE, value_bytes: value_bytes as u16, ..self }
        }
    }

    fn key_end(&self) -> usize {
        HEADER_BYTES + self.key_bytes()
    }

    /// The length of the header, the key and the optional fields.
    pub(super) fn prefix_bytes(&self) -> usize {
        self.key_end()
            + usize::from(self.is_siblings()) * SIBLINGS_FIELD_BYTES
            + usize::from(self.is_item()) * ITEM_FIELD_BYTES
    }

    fn units(&self) -> usize {
        let value_bytes = if self.is_large() { LARGE_FIELD_BYTES } else { self.value_bytes.into() };
        (self.prefix_bytes() + value_bytes).max(HEAD_BYTES_MIN).div_ceil(UNIT_BYTES)
    }

    /// Whether some of the value is outside the head.
    pub(super) fn has_pieces(&self) -> bool {
        HEAD_BYTES_MAX < self.prefix_bytes() + usize::from(self.value_bytes)
    }

    /// Whether this record can overwrite `old` in place.
    #[inline]
    pub(super) fn has_layout_of(&self, old: &Self) -> bool {
        (self.value_bytes == old.value_bytes || self.units() == old.units())
            && self.prefix_bytes() == old.prefix_bytes()
            && (self.key_bytes | old.key_bytes) & LARGE == 0
    }

    #[inline]
    pub(super) fn shape(&self) -> Shape {
        Shape::of(self.units())
    }

    /// The quota that the record takes, in bytes.
    #[inline]
    pub(super) fn cost(&self) -> usize {
        if self.is_large() { cost_of_large(self.value_bytes()) } else { COSTS[self.units()] as usize }
    }

    #[inline(always)]
    pub(super) fn meta(&self) -> Meta {
        let plain = Meta {
            removed: self.is_removed(),
            client_version: self.detail as i32,
            ..Meta::of_tombstone(self.version)
        };
        if self.is_plain() {
            plain
        } else if self.is_siblings() {
            Meta { form: Form::Set, client_version: 0, contents: self.detail, ..plain }
        } else {
            Meta { form: Form::Item, expires_at: self.stored_expiry(), ..plain }
        }
    }
}

/// The sizes of a record's head and pieces.
pub(super) struct Shape {
    pub(super) head_bytes: usize,
    pieces: [u16; PIECES_MAX],
    count: usize,
}

impl Shape {
    /// Splits off the largest piece that the value fills, until the rest fits a head.
    #[inline]
    const fn of(units: usize) -> Self {
        /// The head and a piece hold each other's address.
        const LINK_BYTES: usize = 2 * ADDRESS_BYTES;
        let (mut pieces, mut count) = ([0; PIECES_MAX], 0);
        let (mut rest, mut head_min, mut piece) = (units * UNIT_BYTES, HEAD_BYTES_MIN, PAGE_BYTES);
        while HEAD_BYTES_MAX < rest {
            head_min += ADDRESS_BYTES;
            while PIECE_BYTES_MIN < piece && rest + LINK_BYTES < head_min + piece {
                piece /= 2;
            }
            rest -= piece - LINK_BYTES;
            pieces[count] = piece as u16;
            count += 1;
        }
        let head_bytes = if rest < head_min { head_min.next_multiple_of(UNIT_BYTES) } else { rest };
        Self { head_bytes, pieces, count }
    }

    pub(super) fn pieces(&self) -> &[u16] {
        &self.pieces[..self.count]
    }
}

/// The quota of a large value: its pages, and the longest head. That exceeds the quota of any shorter value.
#[cold]
fn cost_of_large(value_bytes: usize) -> usize {
    value_bytes.next_multiple_of(PAGE_BYTES).max(COSTS[UNITS_MAX] as usize) + HEAD_BYTES_MAX
}

/// The most quota that a stored value of up to this length takes, whatever its form.
pub(super) fn cost_max(key: &Key, value_bytes: usize) -> usize {
    if LENGTH_MAX < value_bytes {
        return cost_of_large(value_bytes);
    }
    let bytes = HEADER_BYTES + key.as_bytes().len() + ITEM_FIELD_BYTES + value_bytes;
    COSTS[bytes.div_ceil(UNIT_BYTES)] as usize
}

/// The quota of a plain value with this length of key plus value.
pub(super) fn cost_of_value(payload_bytes: usize) -> usize {
    if KEY_BYTES_MAX + LENGTH_MAX < payload_bytes {
        return cost_of_large(payload_bytes);
    }
    COSTS[(HEADER_BYTES + payload_bytes).max(HEAD_BYTES_MIN).div_ceil(UNIT_BYTES).min(UNITS_MAX)] as usize
}

#[inline]
pub(super) fn key_of(head: &[u8]) -> &[u8] {
    &head[HEADER_BYTES..][..usize::from(head[0] % ITEM)]
}

#[inline]
pub(super) fn set_key(head: &mut [u8], key: &Key) {
    head[HEADER_BYTES..][..key.as_bytes().len()].copy_from_slice(key.as_bytes());
}

#[inline(always)]
pub(super) fn field<const BYTES: usize>(bytes: &[u8], at: usize) -> [u8; BYTES] {
    *bytes[at..].first_chunk().expect("the field is inside the record")
}
