//! A record of a dump, and the choice of its stored form.

use violet_client::members::Version;
use violet_client::members::item::{EXPIRES_AT_MAX, Item};
use violet_client::members::questions::Copied;
use violet_client::wire::item::{LARGE_VALUE_BYTES_MAX, NAME_BYTES_MAX, key_of};
use violet_client::wire::{KEY_BYTES_MAX, Key, VALUE_BYTES_MAX, Value};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The length limit of an encoded sibling set. Nodes store none that is longer.
const SET_BYTES_MAX: usize = u16::MAX as usize;
/// The earliest expiry (March 1973) in a line without a token; a smaller number is probably a TTL or in seconds. Dumped
/// items are exempt, because nodes can hold such an expired item.
const EXPIRES_AT_MIN: u64 = 100_000_000_000;

/// One key and its value, parsed from a dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key under which it is stored: for a long name, its hash.
    pub key: Key,
    /// The version of the original write, if the line has a `written` field.
    pub written: Option<Version>,
    /// The value in its stored form.
    pub value: Vec<u8>,
    /// The client's version of the value.
    pub version: i32,
    pub form: Form,
}

/// How a value is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Plain,
    Siblings,
    Item,
}

/// The fields of a line.
#[derive(Default)]
pub(super) struct Fields {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    pub is_siblings: bool,
    pub version: i32,
    pub written: Option<Version>,
    pub expires_at: Option<u64>,
    pub token: Option<u64>,
}

impl Record {
    /// Validates a line. It becomes an item only if a plain record cannot hold it.
    pub(super) fn new(fields: Fields) -> Result<Self, String> {
        let Fields { name, value, is_siblings, version, written, expires_at, token } = fields;
        let key = key_of(&name).map_err(|_| format!("key: must be 1 to {NAME_BYTES_MAX} bytes"))?;
        let value_bytes_max = if is_siblings { SET_BYTES_MAX } else { LARGE_VALUE_BYTES_MAX };
        if value_bytes_max < value.len() {
            return Err(format!("value: {} bytes; allowed: up to {value_bytes_max}", value.len()));
        }
        let needs_item = KEY_BYTES_MAX < name.len() || expires_at.is_some() || token.is_some();
        if is_siblings && needs_item {
            return Err(format!(
                "siblings_hex: cannot have expires, a token or a key over {KEY_BYTES_MAX} bytes"
            ));
        }
        if is_siblings || (!needs_item && value.len() <= VALUE_BYTES_MAX) {
            let form = if is_siblings { Form::Siblings } else { Form::Plain };
            return Ok(Self { key, written, value, version, form });
        }
        let earliest = if token.is_some() { 1 } else { EXPIRES_AT_MIN };
        if let Some(time) = expires_at.filter(|time| !(earliest..=EXPIRES_AT_MAX).contains(time)) {
            return Err(format!("expires: {time} is not a Unix time in milliseconds; omit it for no expiry"));
        }
        // Derived from the line, so that repeating a load changes nothing. It has 53 bits, like the nodes' tokens.
        let token = token
            .unwrap_or_else(|| (xxh3_64_with_seed(&value, xxh3_64(&name) ^ version as u64) >> 11).max(1));
        let mut encoded = Vec::new();
        Item { name: &name, expires_at: expires_at.unwrap_or(0), token, is_counted: false, value: &value }
            .encode(&mut encoded);
        Ok(Self { key, written, value: encoded, version, form: Form::Item })
    }

    /// The item, if it is one.
    pub fn item(&self) -> Option<Item<'_>> {
        Item::decode(&self.value).filter(|_| self.form == Form::Item)
    }

    /// The key as clients know it.
    pub fn name(&self) -> &[u8] {
        self.item().map(|item| item.name).filter(|name| !name.is_empty()).unwrap_or(self.key.as_bytes())
    }

    /// The record as it is sent to a node.
    pub fn copied(&self, partition: u16, version: Version) -> Copied<'_> {
        let value = Some(Value { bytes: &self.value, version: self.version });
        Copied { partition, key: self.key, version, value, is_set: self.form != Form::Plain }
    }
}
