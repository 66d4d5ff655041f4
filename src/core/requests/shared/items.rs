//! The activation of record format 2, and the replies to item commands.

use super::RequestContext;
use crate::cluster::ClusterView;
use crate::replica::eviction::ACTIVATED;
use crate::replica::expiry::ExpiryTime;
use crate::replica::numbers::token_of;
use crate::requests::op::{Extension, ReplyTo, Requester};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use violet_base::peer::{ITEMS_SINCE, LEASES_SINCE};
use violet_base::time::Instant;
use violet_wire::bulk::item::Item;
use violet_wire::item::{self, Command, Reply, Verb};
use violet_wire::{Key, Status, Value};

/// The result of an item command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome<'a> {
    pub(crate) status: Status,
    pub(crate) reply: Reply<'a>,
}

impl From<Status> for Outcome<'_> {
    fn from(status: Status) -> Self {
        Self { status, reply: Reply::default() }
    }
}

impl RequestContext {
    /// Whether item commands are allowed.
    #[must_use]
    #[inline]
    pub fn has_items(&self) -> bool {
        self.is_activated() || self.founding.offers_items.load(SeqCst)
    }

    /// Whether record format 2 is activated, which is final. In a new cluster the first stored item does that.
    #[must_use]
    #[inline]
    pub fn is_activated(&self) -> bool {
        self.replica.eviction.floor() != 0 || self.settings.starts_with_items
    }

    /// [`RequestContext::has_items`], after an activation if the settings ask for one.
    pub fn accepts_items(&self, view: &ClusterView) -> bool {
        self.is_activated()
            || (self.settings.activates
                && self.states.condition().has_joined()
                && self.activate(view).is_ok())
            || self.has_items()
    }

    /// Activates record format 2 on this node, from where it spreads.
    ///
    /// # Errors
    /// A member that may run a release without it.
    pub fn activate(&self, view: &ClusterView) -> Result<(), SocketAddr> {
        if !self.is_activated() {
            let me = view.member(view.me()).id;
            let mut others = view.members().iter().filter(|it| {
                it.id != me && !it.has_left() && (view.is_placed(it.id) || it.peer.newest_frames() != 0)
            });
            if let Some(old) = others.find(|it| !self.link.speaks(&it.peer, ITEMS_SINCE)) {
                return Err(old.address);
            }
            self.raise_floor(ACTIVATED);
        }
        Ok(())
    }

    /// Whether no live member is known to run a release that would drop an extended command.
    pub(crate) fn has_extensions(&self, view: &ClusterView) -> bool {
        (0..).zip(view.members()).all(|(index, member)| {
            self.link.speaks(&member.peer, LEASES_SINCE)
                || member.peer.newest_frames() == 0
                || !view.is_up(index)
        })
    }

    /// Raises the eviction floor, and keeps new versions above it.
    pub fn raise_floor(&self, floor: u64) {
        self.clock.observe(floor);
        self.replica.raise_floor(floor);
    }

    /// The longest value that this client can send or receive in an item command.
    pub(crate) fn item_bytes_max(&self, client: &Requester) -> usize {
        match client.reply_to {
            ReplyTo::Connection(_) => self.settings.item_bytes_max,
            ReplyTo::Datagram(_) | ReplyTo::Encrypted(_) | ReplyTo::BatchSlot { .. } | ReplyTo::Discard => {
                item::VALUE_BYTES_MAX
            }
        }
    }

    pub(super) fn ttl_ms(&self, now: Instant, expires_at: u64) -> u64 {
        if expires_at == 0 {
            0
        } else {
            expires_at.saturating_sub(self.clock.time_for_ttl(now).as_millis() + 1).max(1)
        }
    }

    /// The reply to the mutation that has stored this value, if that is an item.
    pub(crate) fn reply_to_write<'a>(&self, now: Instant, value: Option<Value<'a>>) -> Option<Reply<'a>> {
        let (item, version) = (Item::decode(value?.bytes)?, value?.version);
        let value = Value { bytes: if item.is_counted { item.value } else { &[] }, version };
        Some(Reply { token: item.token, ttl_ms: self.ttl_ms(now, item.expires_at), value })
    }

    /// The value of the reply to the retry of a mutation that has succeeded. A counter whose result is lost gets none.
    pub(crate) fn reply_to_retry(
        &self,
        now: Instant,
        partition: u16,
        key: &Key,
        command: &Command<'_>,
        request: u64,
    ) -> Option<Box<[u8]>> {
        let (Command { verb, .. }, extension) =
            Extension::split(command).unwrap_or((*command, Extension::default()));
        let bytes = match verb {
            Verb::Remove | Verb::Touch => return None,
            _ if verb.counts() => self.replica.numbers.get(request)?.to_string().into_bytes(),
            _ if extension.returns_value => {
                self.value_written_by(partition, key, request).unwrap_or_default()
            }
            _ => Vec::new(),
        };
        let (expires_at, version) =
            self.replica.meta(partition, key).map_or((0, 0), |it| (it.expires_at, it.client_version));
        let value = Value { bytes: &bytes, version };
        Some(encoded(&Reply { token: token_of(request), ttl_ms: self.ttl_ms(now, expires_at), value }))
    }

    /// The value that a request has written, if that is still the key's and in memory.
    fn value_written_by(&self, partition: u16, key: &Key, request: u64) -> Option<Vec<u8>> {
        let mut stored = Vec::new();
        self.replica.read_stored(partition, key, &mut stored).ok()?;
        Item::decode(&stored).filter(|item| item.token == token_of(request)).map(|item| item.value.to_vec())
    }

    /// Sets the time against which expiry is checked.
    pub(crate) fn update_expiry_time(&self, now: Instant) {
        let median = self.clock.time_for_expiry(now).filter(|_| self.states.condition().has_joined());
        self.replica.expiry.set_now(match median {
            Some(median) => ExpiryTime::Median(median.as_millis()),
            None if inject!(self.replica, unsure_nodes_serve_expired_items) => ExpiryTime::Local(0),
            None => ExpiryTime::Local(now.as_millis()),
        });
    }
}

/// Encodes an item reply as the value of a response.
pub(crate) fn encoded(reply: &Reply<'_>) -> Box<[u8]> {
    let mut bytes = Vec::with_capacity(encoded_bytes(reply));
    reply.encode(&mut bytes);
    bytes.into()
}

/// The length of an [`encoded`] reply.
#[inline]
pub(crate) fn encoded_bytes(reply: &Reply<'_>) -> usize {
    20 + reply.value.bytes.len()
}
