//! Reads the local copy of a key for a client. The protocol decides beforehand whether that copy may be served.
//!
//! Invariant: with `durability=sync`, the handler's replies wait for the last change of every key that it has read.

use super::RequestContext;
use super::evaluate::token_of_version;
use super::items::encoded;
use crate::cluster::Turn;
use crate::requests::op::{ReplyShape, Requester};
use violet_base::ids::{Form, Version};
use violet_base::metrics::Metric;
use violet_base::time::Instant;
use violet_store::storage::{ColdValue, Record};
use violet_wire::VALUE_BYTES_MAX;
use violet_wire::item::Reply;
use violet_wire::{Key, Response, Status, Value};

/// How much of a record a read needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Want {
    Version,
    /// What a client gets: the newest sibling of a set, or the value in an item.
    Value,
    /// The stored bytes.
    Record,
}

/// What the local copy has for a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lookup<'a> {
    Hit(Hit<'a>),
    /// No value. `removed` is the version of its tombstone, or zero.
    Miss {
        removed: Version,
    },
    /// The value is only on disk.
    Cold(ColdValue),
}

/// A value that a read has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hit<'a> {
    pub(crate) value: Value<'a>,
    pub(crate) version: Version,
    pub(crate) form: Form,
    /// The item's compare-and-set token. It and `expires_at` are valid only for an item.
    pub(crate) token: u64,
    pub(crate) expires_at: u64,
}

impl<'a> Hit<'a> {
    /// The value in another member's response.
    #[inline]
    pub(crate) fn from_wire(value: Value<'a>, version: Version, item: Option<(u64, u64)>) -> Self {
        let form = if item.is_some() { Form::Item } else { Form::Plain };
        let (token, expires_at) = item.unwrap_or_default();
        Self { value, version, form, token, expires_at }
    }

    /// The token and expiry of an item, as a response carries them.
    #[inline]
    pub(crate) fn item_to_wire(&self) -> Option<(u64, u64)> {
        (self.form == Form::Item).then_some((self.token, self.expires_at))
    }
}

impl<'a> Lookup<'a> {
    /// The result of [`Want::Record`].
    pub(crate) fn into_record(self) -> Result<Record<'a>, ColdValue> {
        match self {
            Self::Hit(Hit { value, version, form, .. }) => {
                Ok(Record { version, value: Some(value), form, ..Record::default() })
            }
            Self::Miss { removed } => Ok(Record { version: removed, ..Record::default() }),
            Self::Cold(cold) => Err(cold),
        }
    }
}

impl RequestContext {
    /// Looks a key up. The value is copied into `bytes`.
    #[inline(always)]
    pub(crate) fn read<'a>(
        &self,
        turn: &Turn<'_>,
        partition: u16,
        key: &Key,
        want: Want,
        bytes: &'a mut Vec<u8>,
    ) -> Lookup<'a> {
        bytes.clear();
        let mut skipped = 0;
        let found = match want {
            Want::Version => Ok(self.replica.meta(partition, key)),
            Want::Value => self.replica.read_in_place(partition, key, bytes, &mut skipped),
            Want::Record => self.replica.read_stored(partition, key, bytes),
        };
        let found = match &found {
            Ok(found) => found,
            Err(cold) => return Lookup::Cold(*cold),
        };
        self.reveal(turn, key);
        match found {
            None => Lookup::Miss { removed: Version::default() },
            Some(meta) if meta.removed => Lookup::Miss { removed: meta.version },
            Some(meta) => Lookup::Hit(Hit {
                value: Value { bytes: &bytes[skipped..], version: meta.client_version },
                version: meta.version,
                form: meta.form,
                token: meta.contents,
                expires_at: meta.expires_at,
            }),
        }
    }

    /// The reply to an item's `Get`.
    #[inline]
    pub(crate) fn reply_to_read<'a>(&self, now: Instant, hit: &Hit<'a>) -> Reply<'a> {
        let (token, expires_at) = match hit.form {
            Form::Item => (hit.token, hit.expires_at),
            Form::Plain | Form::Set => (token_of_version(hit.version), 0),
        };
        Reply { token, ttl_ms: self.ttl_ms(now, expires_at), value: hit.value }
    }

    /// Passes the response to a read to `send`. A value that is too long for the client's command is an error.
    #[inline(always)]
    pub(crate) fn respond_with(
        &self,
        now: Instant,
        client: &Requester,
        hit: &Hit<'_>,
        send: impl FnOnce(&Response<'_>),
    ) {
        let payload;
        let value = match client.shape {
            ReplyShape::Plain => Some(hit.value).filter(|value| value.bytes.len() <= VALUE_BYTES_MAX),
            ReplyShape::Item if self.item_bytes_max(client) < hit.value.bytes.len() => None,
            ReplyShape::Item => {
                payload = encoded(&self.reply_to_read(now, hit));
                Some(Value { bytes: &payload, version: 0 })
            }
        };
        let status = if value.is_some() { Status::Success } else { Status::InvalidValue };
        send(&Response { value, ..Response::of_status(client.id, status) });
    }

    /// Answers a read.
    #[inline(always)]
    pub(crate) fn answer_hit(&self, turn: &mut Turn<'_>, client: &Requester, hit: &Hit<'_>) {
        turn.outbox.count(Metric::ReadHits);
        self.respond_with(turn.now, client, hit, |response| self.answer(turn, client, response));
    }
}
