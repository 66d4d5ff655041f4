//! One operation on a key, whichever entry point it came through.
//!
//! [`decode`] makes an [`Op`] of a datagram, and [`OwnedOp`] keeps one that must wait.
//!
//! Invariant: the bytes of an action lie within its operation's datagram.

mod client;
mod decode;
mod extension;
mod owned;

pub(crate) use client::{ReplyRoute, ReplyShape};
pub use client::{ReplyTo, Requester};
pub(crate) use decode::{Decoded, decode, decode_into, decode_item, peek_key};
pub(crate) use extension::{Extension, is_extended};
pub(crate) use owned::OwnedOp;

use crate::cluster::link::SMALL_BYTES_MAX;
use violet_base::ids::RequestKey;
use violet_base::metrics::Metric;
use violet_base::time::Instant;
use violet_wire::item::{Command, Expiry, Verb};
use violet_wire::{Key, Value};

/// Requests that are prefetched together. More would evict each other from the L1 cache and TLB before they execute.
pub const STAGE_REQUESTS: usize = 16;

/// A decoded request for one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Op<'a> {
    pub(crate) client: Requester,
    pub(crate) key: Key,
    pub(crate) partition: u16,
    pub(crate) action: Action<'a>,
    /// The encoded request. Its hash identifies retries, and members forward it.
    pub(crate) datagram: &'a [u8],
}

impl Op<'_> {
    /// The digest that identifies the operation and its retries. A local read does not need it.
    #[inline(always)]
    pub(crate) fn request_key(&self) -> RequestKey {
        RequestKey::of(self.datagram)
    }
}

/// What an operation asks for. Unlike the client's `Operation`, this is no public API and may gain variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// A separate tag is cheaper to test than one in the spare values of a field.
#[repr(u8)]
pub(crate) enum Action<'a> {
    Get,
    GetSiblings,
    Locate,
    Put(Value<'a>),
    PutWithContext { context: &'a [u8], value: Value<'a> },
    Remove,
    Item(Command<'a>),
}

impl Action<'_> {
    /// Whether it may store a value of more than one packet. Some short commands replicate a whole item.
    pub(crate) fn may_write_much(&self) -> bool {
        match self {
            Self::Get | Self::GetSiblings | Self::Locate | Self::Remove => false,
            Self::Item(Command {
                verb: Verb::Append | Verb::Prepend | Verb::Touch | Verb::Extended, ..
            }) => true,
            Self::Put(value) | Self::PutWithContext { value, .. } | Self::Item(Command { value, .. }) => {
                SMALL_BYTES_MAX < value.bytes.len()
            }
        }
    }
}

/// What a mutating action does to its key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    /// Replaces all values.
    Put(Value<'a>),
    /// Replaces the values that its causal context covers.
    PutWithContext {
        context: &'a [u8],
        value: Value<'a>,
    },
    Remove,
    /// Stores what the command evaluates to.
    Item(&'a Command<'a>),
}

/// An item command of a client in this process. It becomes an [`Op`] only if it needs a request ID and a datagram.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalCommand<'a> {
    pub(crate) key: &'a Key,
    pub(crate) command: &'a Command<'a>,
    /// The compare-and-set token of a new item.
    pub(crate) token: u64,
    /// When it reached this host.
    pub(crate) received_at: Instant,
}

impl Action<'_> {
    /// Its change, unless it only reads.
    #[inline(always)]
    pub(crate) fn change(&self) -> Option<Change<'_>> {
        match *self {
            Self::Get | Self::GetSiblings | Self::Locate => None,
            Self::Put(value) => Some(Change::Put(value)),
            Self::PutWithContext { context, value } => Some(Change::PutWithContext { context, value }),
            Self::Remove => Some(Change::Remove),
            Self::Item(ref command) => Change::of_item(command),
        }
    }

    /// The name of its item, or nothing.
    pub(crate) fn name(&self) -> &[u8] {
        if let Self::Item(command) = self { command.name } else { &[] }
    }

    /// Whether a batch may contain it.
    pub(crate) fn is_batchable(&self) -> bool {
        match self {
            Self::Get | Self::Put(_) | Self::Remove | Self::Item(_) => true,
            Self::GetSiblings | Self::Locate | Self::PutWithContext { .. } => false,
        }
    }

    /// The request counter that it increments.
    #[inline]
    pub(crate) fn metric(&self) -> Metric {
        match self {
            Self::Get => Metric::RequestsGet,
            Self::Put(_) => Metric::RequestsPut,
            Self::Remove => Metric::RequestsRemove,
            Self::Item(command) => metric_of(command.verb),
            Self::GetSiblings | Self::Locate | Self::PutWithContext { .. } => Metric::RequestsOther,
        }
    }
}

impl<'a> Change<'a> {
    /// The change of an item command, unless it only reads.
    #[inline]
    pub(crate) fn of_item(command: &'a Command<'a>) -> Option<Self> {
        match command.verb {
            Verb::Get => None,
            Verb::Remove if !is_conditional(command) => Some(Self::Remove),
            _ => Some(Self::Item(command)),
        }
    }

    /// The value of a PUT; `None` for a removal or an item command.
    pub(crate) fn value(&self) -> Option<Value<'a>> {
        match *self {
            Self::Put(value) | Self::PutWithContext { value, .. } => Some(value),
            Self::Remove | Self::Item(_) => None,
        }
    }

    pub(crate) fn is_removal(&self) -> bool {
        matches!(self, Self::Remove)
    }

    /// Like [`Self::is_removal`], but includes conditional removals.
    pub(crate) fn asks_removal(&self) -> bool {
        matches!(self, Self::Remove | Self::Item(Command { verb: Verb::Remove, .. }))
    }

    /// Whether it only writes the stored record again, as a cache does after a hit.
    #[inline]
    pub(crate) fn is_refresh(&self) -> bool {
        matches!(self, Self::Item(Command { verb: Verb::Touch, expiry: Expiry::Keep, .. }))
    }

    /// Whether its effect or its status depends on the stored record.
    #[inline]
    pub(crate) fn depends_on_record(&self) -> bool {
        match self {
            Self::Put(_) | Self::PutWithContext { .. } => false,
            Self::Remove => true,
            Self::Item(command) => is_conditional(command),
        }
    }

    /// Whether this is an increment or decrement. Its reply is a number, which a retry must get too.
    pub(crate) fn counts(&self) -> bool {
        matches!(self, Self::Item(command) if command.verb.counts())
    }
}

/// Whether the outcome depends on the stored record.
pub(crate) fn is_conditional(command: &Command<'_>) -> bool {
    !matches!(command.verb, Verb::Set | Verb::Remove) || command.token != 0 || command.expiry == Expiry::Keep
}

/// The word for the requests of a counter, in traces and the slow log.
pub(crate) fn kind_of(metric: Metric) -> &'static str {
    match metric {
        Metric::RequestsGet => "get",
        Metric::RequestsRemove => "remove",
        _ => "put",
    }
}

/// The request counter of an item command.
pub(crate) fn metric_of(verb: Verb) -> Metric {
    match verb {
        Verb::Get => Metric::RequestsGet,
        Verb::Remove => Metric::RequestsRemove,
        _ => Metric::RequestsPut,
    }
}
