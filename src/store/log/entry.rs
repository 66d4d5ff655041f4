//! Log entries and their encoding (value logging).
//!
//! Invariant: an entry records a result, not an operation. Siblings are logged after merging, so a release with
//! different merge rules still restores the same state.
//!
//! The kinds of record format 2 leave the header's log format at 1. They are written only from the activation on, or in
//! strict mode, and of them only a counter's result may be skipped.
//!
//! An entry other than an item must stay below 512 KiB. That is not enforced; the cluster state does so by limiting its
//! list of absent members.

use violet_base::ids::{Form, RequestKey, Version};
use violet_wire::bulk::item::Item;
use violet_wire::{Key, Value};

/// Entries begin at multiples of this.
const UNIT_BYTES: usize = 8;
/// What an entry has before its own fields: its length in units, its kind and its flags.
const PREFIX_BYTES: usize = 4;

const RECORD: u8 = 1;
const GONE: u8 = 2;
const FORGOTTEN: u8 = 3;
const DONE: u8 = 4;
const CLUSTER: u8 = 5;
/// The fields of [`CLUSTER`], in an entry that early 0.1.0 must not skip.
const CLUSTER_WITH_OWN_IDS: u8 = 6;
const STRICT: u8 = 7;
/// The kinds of record format 2. An item has the fields of a record.
const ITEM: u8 = 8;
const FLOOR: u8 = 9;
const NUMBER: u8 = 10;
const STRICT_NOTE: u8 = 11;
const UNREPLICATED: u8 = 12;
const RECEIPTS: u8 = 13;
const LATE_VALUE: u8 = 14;

const REMOVED: u8 = 1;
const SET: u8 = 2;
/// The position in an item's flags of the five high bits of its value's length.
const LENGTH_SHIFT: u32 = 2;
/// Stored in the length field of an item that is too long for that field. The length is then computed from the other
/// fields.
const LONG: u16 = 1;
/// The flag of a cluster entry that ends with an extension. Early 0.1.0 ignores both the flag and the bytes.
const EXTENDED: u8 = 1;
/// The flag that lets a release skip an entry whose kind it does not know.
const OPTIONAL: u8 = 128;

/// One logged change to a node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// Stores a value or tombstone under a key.
    Record {
        /// The record's key.
        key: Key,
        /// The version of the write.
        version: Version,
        /// The value; `None` is a tombstone.
        value: Option<Value<'a>>,
        /// How the value's bytes are to be read.
        form: Form,
        /// The client request that made the write; 0 if there is none, or it is too old to be retried.
        request: RequestKey,
    },
    /// Purges a key without leaving a tombstone.
    Gone {
        /// The purged key.
        key: Key,
    },
    /// Drops all records of a partition.
    Forgotten {
        /// The base-2 logarithm of the number of partitions.
        partitions_log2: u8,
        /// The dropped partition.
        partition: u16,
    },
    /// The completion record of a request that changed nothing.
    Done {
        /// The completed request.
        request: RequestKey,
        /// The completion time, in nanoseconds since the Unix epoch.
        time: u64,
        /// The protocol status code that the client was sent.
        status: u32,
    },
    /// The node's persisted cluster state.
    Cluster {
        /// The cluster's ID.
        name: u64,
        /// This node's [`violet_base::ids::MemberId`].
        me: u64,
        /// How many of `lists` belong to layouts that were being replaced.
        replaced: u8,
        /// The member lists of the layouts that held data, the current layout first, encoded as in messages between
        /// members.
        lists: &'a [u8],
        /// The members' addresses as text, one per line.
        addresses: &'a str,
        /// The departed members, each with the time at which it was last present, as pairs of 8-byte numbers.
        departed: &'a [u8],
        /// Tombstones before this time were eligible for GC.
        swept: u64,
        /// A bitmap of the partitions whose copy on this node was incomplete.
        incomplete: &'a [u8],
        /// More state, encoded by the node; empty in logs of early 0.1.0.
        extension: &'a [u8],
        /// Whether member IDs differ from addresses, so that early 0.1.0 must refuse the log.
        has_own_ids: bool,
    },
    /// The state of `consistency=strict`. A release without that mode must refuse the log.
    Strict {
        /// Encoded by the node.
        state: &'a [u8],
    },
    /// More state of `consistency=strict`, which older releases skip.
    StrictNote {
        /// Encoded by the node. It is read back with the entry's padding.
        note: &'a [u8],
    },
    /// Record format 2 is activated, and records up to this version time are evicted. An older release must refuse the log.
    Floor {
        /// The eviction floor, in nanoseconds since the Unix epoch.
        time: u64,
    },
    /// The result of an increment or decrement whose record is not in this log.
    Number {
        /// The partition of its key.
        partition: u16,
        /// The completed request.
        request: RequestKey,
        /// The completion time, in nanoseconds since the Unix epoch.
        time: u64,
        /// The counter's resulting value.
        number: u64,
    },
    /// Two periods whose acknowledged writes other replicas may lack, in nanoseconds since the epoch. Only old logs have
    /// these entries, and replay skips them.
    Unreplicated {
        /// When the latest series of writes that were acknowledged without one of their replicas began and ended.
        skipping: [u64; 2],
        /// The first and last version times of the writes that reached no other node; zeros if there are none.
        sole: [u64; 2],
    },
    /// A change of the node's receipts, which older releases skip.
    Receipts {
        /// Encoded by the node. It is read back with the entry's padding.
        note: &'a [u8],
    },
    /// A value follows that the receipts of other members do not cover, although its version is old enough.
    LateValue {
        /// The partition of its key.
        partition: u16,
        /// The last checkpoint for which receipts may exist.
        closed: u32,
        /// The checkpoint before its version.
        after: u32,
    },
}

/// Why an entry with a valid checksum cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// A later release wrote it, and it must not be skipped.
    #[error("an entry needs a later version of Violet")]
    Unknown,
    /// Its fields contradict each other.
    #[error("an entry is inconsistent")]
    Malformed,
}

impl<'a> Entry<'a> {
    /// The offset of the value in the encoding of a record with a key of this length.
    #[must_use]
    pub const fn value_offset(key_bytes: usize) -> usize {
        // The client's version, the version, the request, the value's length and the key's length.
        PREFIX_BYTES + 4 + 16 + 16 + 2 + 1 + key_bytes
    }

    /// The length of the encoding of a record.
    #[must_use]
    pub const fn record_bytes(key_bytes: usize, value_bytes: usize) -> usize {
        (Self::value_offset(key_bytes) + value_bytes).next_multiple_of(UNIT_BYTES)
    }

    /// The length of the entry that these bytes begin with.
    #[must_use]
    #[inline]
    pub fn encoded_bytes(bytes: &[u8]) -> Option<usize> {
        let [low, high, kind, flags] = *bytes.first_chunk()?;
        let units = u16::from_le_bytes([low, high]);
        if (units, kind) != (LONG, ITEM) {
            return Some(usize::from(units) * UNIT_BYTES);
        }
        let [low, high, key_bytes] = *bytes.get(..Self::value_offset(0))?.last_chunk()?;
        Some(Self::record_bytes(key_bytes.into(), item_bytes(flags, [low, high])))
    }

    /// Appends the entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; PREFIX_BYTES]);
        let (kind, flags) = match *self {
            Self::Record { key, version, value, form, request } => {
                let Value { bytes, version: client_version } = value.unwrap_or_default();
                out.extend_from_slice(&client_version.to_le_bytes());
                out.extend_from_slice(&version.time.to_le_bytes());
                out.extend_from_slice(&version.writer.to_le_bytes());
                out.extend_from_slice(&request.0.to_le_bytes());
                out.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
                push_key(&key, out);
                out.extend_from_slice(bytes);
                let removed = if value.is_none() { REMOVED } else { 0 };
                match form {
                    Form::Plain => (RECORD, removed),
                    Form::Set => (RECORD, removed | SET),
                    Form::Item => (ITEM, ((bytes.len() >> u16::BITS) as u8) << LENGTH_SHIFT),
                }
            }
            Self::Gone { key } => {
                push_key(&key, out);
                (GONE, 0)
            }
            Self::Forgotten { partitions_log2, partition } => {
                out.extend_from_slice(&partition.to_le_bytes());
                out.push(partitions_log2);
                (FORGOTTEN, 0)
            }
            Self::Done { request, time, status } => {
                out.extend_from_slice(&request.0.to_le_bytes());
                out.extend_from_slice(&time.to_le_bytes());
                out.extend_from_slice(&status.to_le_bytes());
                (DONE, OPTIONAL)
            }
            Self::Unreplicated { skipping, sole } => {
                out.extend(skipping.into_iter().chain(sole).flat_map(u64::to_le_bytes));
                (UNREPLICATED, OPTIONAL)
            }
            Self::Receipts { note } => {
                out.extend_from_slice(note);
                (RECEIPTS, OPTIONAL)
            }
            Self::LateValue { partition, closed, after } => {
                out.extend_from_slice(&partition.to_le_bytes());
                out.extend([closed, after].into_iter().flat_map(u32::to_le_bytes));
                (LATE_VALUE, OPTIONAL)
            }
            Self::Floor { time } => {
                out.extend_from_slice(&time.to_le_bytes());
                (FLOOR, 0)
            }
            Self::Number { partition, request, time, number } => {
                out.extend_from_slice(&partition.to_le_bytes());
                out.extend_from_slice(&request.0.to_le_bytes());
                out.extend_from_slice(&time.to_le_bytes());
                out.extend_from_slice(&number.to_le_bytes());
                (NUMBER, OPTIONAL)
            }
            Self::StrictNote { note } => {
                out.extend_from_slice(note);
                (STRICT_NOTE, OPTIONAL)
            }
            Self::Strict { state } => {
                out.extend_from_slice(&(state.len() as u32).to_le_bytes());
                out.extend_from_slice(state);
                (STRICT, 0)
            }
            Self::Cluster {
                name,
                me,
                replaced,
                lists,
                addresses,
                departed,
                swept,
                incomplete,
                extension,
                has_own_ids,
            } => {
                out.extend_from_slice(&name.to_le_bytes());
                out.extend_from_slice(&me.to_le_bytes());
                out.push(replaced);
                out.extend_from_slice(&swept.to_le_bytes());
                for bytes in [lists, addresses.as_bytes(), departed, incomplete, extension] {
                    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
                    out.extend_from_slice(bytes);
                }
                if has_own_ids { (CLUSTER_WITH_OWN_IDS, EXTENDED) } else { (CLUSTER, OPTIONAL | EXTENDED) }
            }
        };
        let units = (out.len() - start).div_ceil(UNIT_BYTES);
        out.resize(start + units * UNIT_BYTES, 0);
        out[start..start + 2].copy_from_slice(&u16::try_from(units).unwrap_or(LONG).to_le_bytes());
        (out[start + 2], out[start + 3]) = (kind, flags);
    }

    /// Decodes the next entry and advances `bytes` past it. Returns `None` for an optional entry of an unknown kind.
    ///
    /// # Errors
    /// [`Unreadable`]; what follows cannot be read either.
    #[inline]
    pub fn decode(bytes: &mut &'a [u8]) -> Result<Option<Self>, Unreadable> {
        let length = Self::encoded_bytes(bytes).ok_or(Unreadable::Malformed)?;
        let (entry, rest) = bytes.split_at_checked(length).ok_or(Unreadable::Malformed)?;
        let (prefix, mut fields) = entry.split_at_checked(PREFIX_BYTES).ok_or(Unreadable::Malformed)?;
        *bytes = rest;
        let (kind, flags) = (prefix[2], prefix[3]);
        let entry = match kind {
            RECORD | ITEM => Self::decode_record(kind, flags, &mut fields),
            FLOOR => take_u64(&mut fields).map(|time| Self::Floor { time }),
            UNREPLICATED => Self::decode_unreplicated(&mut fields),
            RECEIPTS => Some(Self::Receipts { note: fields }),
            LATE_VALUE => Self::decode_late_value(&mut fields),
            NUMBER => Self::decode_number(&mut fields),
            GONE => take_key(&mut fields).map(|key| Self::Gone { key }),
            FORGOTTEN => Self::decode_forgotten(&mut fields),
            DONE => Self::decode_done(&mut fields),
            CLUSTER | CLUSTER_WITH_OWN_IDS => Self::decode_cluster(kind != CLUSTER, flags, &mut fields),
            STRICT => take_bytes(&mut fields).map(|state| Self::Strict { state }),
            STRICT_NOTE => Some(Self::StrictNote { note: fields }),
            _ if flags & OPTIONAL != 0 => return Ok(None),
            _ => return Err(Unreadable::Unknown),
        };
        entry.map(Some).ok_or(Unreadable::Malformed)
    }

    #[inline]
    fn decode_record(kind: u8, flags: u8, fields: &mut &'a [u8]) -> Option<Self> {
        let client_version = i32::from_le_bytes(take(fields)?);
        let version = Version { time: take_u64(fields)?, writer: take_u64(fields)? };
        let request = RequestKey(u128::from_le_bytes(take(fields)?));
        let (value_bytes, key) = (take(fields)?, take_key(fields)?);
        if kind == ITEM {
            let bytes =
                fields.get(..item_bytes(flags, value_bytes)).filter(|bytes| Item::decode(bytes).is_some())?;
            let value = Some(Value { bytes, version: client_version });
            return Some(Self::Record { key, version, value, form: Form::Item, request });
        }
        let bytes = fields.get(..u16::from_le_bytes(value_bytes).into())?;
        let value = (flags & REMOVED == 0).then_some(Value { bytes, version: client_version });
        let form = if flags & SET == 0 { Form::Plain } else { Form::Set };
        Some(Self::Record { key, version, value, form, request })
    }

    fn decode_number(fields: &mut &'a [u8]) -> Option<Self> {
        let (partition, request) =
            (u16::from_le_bytes(take(fields)?), RequestKey(u128::from_le_bytes(take(fields)?)));
        Some(Self::Number { partition, request, time: take_u64(fields)?, number: take_u64(fields)? })
    }

    fn decode_forgotten(fields: &mut &'a [u8]) -> Option<Self> {
        let (partition, [partitions_log2]) = (u16::from_le_bytes(take(fields)?), take(fields)?);
        let partitions = 1_u16.checked_shl(partitions_log2.into())?;
        (partition < partitions).then_some(Self::Forgotten { partitions_log2, partition })
    }

    fn decode_done(fields: &mut &'a [u8]) -> Option<Self> {
        let request = RequestKey(u128::from_le_bytes(take(fields)?));
        let (time, status) = (take_u64(fields)?, u32::from_le_bytes(take(fields)?));
        Some(Self::Done { request, time, status })
    }

    fn decode_late_value(fields: &mut &'a [u8]) -> Option<Self> {
        let partition = u16::from_le_bytes(take(fields)?);
        let [closed, after] = [take(fields)?, take(fields)?].map(u32::from_le_bytes);
        Some(Self::LateValue { partition, closed, after })
    }

    fn decode_unreplicated(fields: &mut &'a [u8]) -> Option<Self> {
        let mut period = || Some([take_u64(fields)?, take_u64(fields)?]);
        Some(Self::Unreplicated { skipping: period()?, sole: period()? })
    }

    fn decode_cluster(has_own_ids: bool, flags: u8, fields: &mut &'a [u8]) -> Option<Self> {
        let (name, me, [replaced]) = (take_u64(fields)?, take_u64(fields)?, take(fields)?);
        let swept = take_u64(fields)?;
        let (lists, addresses) = (take_bytes(fields)?, take_bytes(fields)?);
        let addresses = std::str::from_utf8(addresses).ok()?;
        let (departed, incomplete) = (take_bytes(fields)?, take_bytes(fields)?);
        let extension = if flags & EXTENDED == 0 { &[] } else { take_bytes(fields)? };
        Some(Self::Cluster {
            name,
            me,
            replaced,
            lists,
            addresses,
            departed,
            swept,
            incomplete,
            extension,
            has_own_ids,
        })
    }
}

/// The length of an item's value.
fn item_bytes(flags: u8, low: [u8; 2]) -> usize {
    usize::from((flags & !OPTIONAL) >> LENGTH_SHIFT) << u16::BITS | usize::from(u16::from_le_bytes(low))
}

fn push_key(key: &Key, out: &mut Vec<u8>) {
    out.push(key.as_bytes().len() as u8);
    out.extend_from_slice(key.as_bytes());
}

fn take<const COUNT: usize>(fields: &mut &[u8]) -> Option<[u8; COUNT]> {
    let (taken, rest) = fields.split_first_chunk()?;
    *fields = rest;
    Some(*taken)
}

fn take_u64(fields: &mut &[u8]) -> Option<u64> {
    take(fields).map(u64::from_le_bytes)
}

fn take_bytes<'a>(fields: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_le_bytes(take(fields)?) as usize;
    let (bytes, rest) = fields.split_at_checked(length)?;
    *fields = rest;
    Some(bytes)
}

#[inline]
fn take_key(fields: &mut &[u8]) -> Option<Key> {
    let [length] = take(fields)?;
    let (key, rest) = fields.split_at_checked(usize::from(length))?;
    *fields = rest;
    Key::parse(key).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(bytes: &[u8]) -> Key {
        Key::parse(bytes).expect("short enough")
    }

    #[test]
    fn entries_are_read_as_they_were_written() {
        let version = Version { time: 7, writer: u64::MAX };
        let long = vec![9; 60_000];
        let items = [0, 100_000, 1 << 20].map(|bytes| {
            let mut item = Vec::new();
            Item { token: 1, value: &vec![8; bytes], ..Item::default() }.encode(&mut item);
            item
        });
        let value = |bytes| Some(Value { bytes, version: -3 });
        let record = |key, value, form| Entry::Record { key, version, value, form, request: RequestKey(5) };
        let entries = [
            record(key(&[1; 32]), value(&long), Form::Set),
            record(key(b"k"), value(&items[0]), Form::Item),
            record(key(b"k"), value(&items[1]), Form::Item),
            record(key(&[1; 32]), value(&items[2]), Form::Item),
            Entry::Floor { time: 3 },
            Entry::Unreplicated { skipping: [1, 4], sole: [2, 3] },
            Entry::Receipts { note: b"note" },
            Entry::LateValue { partition: 1, closed: 3, after: 2 },
            Entry::StrictNote { note: &[5; 28] },
            Entry::Number { partition: 1, request: RequestKey(2), time: 3, number: 4 },
            record(key(b"k"), value(b""), Form::Plain),
            record(key(b"k"), None, Form::Plain),
            Entry::Gone { key: key(b"gone") },
            Entry::Forgotten { partitions_log2: 11, partition: 2_047 },
            Entry::Done { request: RequestKey(u128::MAX), time: 1, status: 2 },
            Entry::Cluster {
                has_own_ids: true,
                name: 6,
                me: 7,
                replaced: 1,
                lists: &[3; 9],
                addresses: "[::1]:1",
                departed: &[7; 16],
                swept: 8,
                incomplete: &[9],
                extension: &[1, 2],
            },
        ];
        let mut bytes = Vec::new();
        entries.iter().for_each(|entry| entry.encode(&mut bytes));
        let mut rest = &bytes[..];
        for entry in entries {
            assert_eq!(Entry::decode(&mut rest), Ok(Some(entry)));
        }
        assert!(rest.is_empty());
    }

    #[test]
    fn an_unknown_kind_is_passed_over_only_if_it_says_so() {
        let mut bytes = Vec::new();
        Entry::Gone { key: key(b"k") }.encode(&mut bytes);
        let decode = |kind: u8, flags: u8| {
            let mut changed = bytes.clone();
            (changed[2], changed[3]) = (kind, flags);
            Entry::decode(&mut &changed[..]).map(|entry| entry.is_some())
        };
        assert_eq!(decode(200, OPTIONAL), Ok(false));
        assert_eq!(decode(200, 0), Err(Unreadable::Unknown));
        assert_eq!(decode(RECORD, 0), Err(Unreadable::Malformed));
        assert_eq!(Entry::decode(&mut &[0_u8; 8][..]), Err(Unreadable::Malformed));
    }

    #[test]
    fn a_reader_that_does_not_know_own_ids_cannot_skip_them() {
        for has_own_ids in [false, true] {
            let (none, mut bytes) = (&[][..], Vec::new());
            let (lists, departed, incomplete, extension) = (none, none, none, none);
            Entry::Cluster {
                name: 1,
                me: 2,
                replaced: 0,
                lists,
                addresses: "",
                departed,
                swept: 0,
                incomplete,
                extension,
                has_own_ids,
            }
            .encode(&mut bytes);
            assert_eq!((bytes[2] == CLUSTER, bytes[3] & OPTIONAL != 0), (!has_own_ids, !has_own_ids));
        }
    }
}
