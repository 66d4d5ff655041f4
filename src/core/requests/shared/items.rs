//! What an item command does to a record, and its reply. Both consistency modes use this.
//!
//! Invariant: a command is evaluated once, by the node that orders the key's writes. Only its result is replicated.

use crate::cluster::ClusterView;
use crate::ids::{Form, RequestKey, Version};
use crate::peer::{ITEMS_SINCE, Write, WriteOutcome};
use crate::replica::eviction::ACTIVATED;
use crate::replica::numbers::token_of;
use crate::requests::available::front_end::batch::connection_of;
use crate::requests::{Client, Shared, Turn};
use crate::storage::{ColdValue, Meta};
use crate::time::Instant;
use std::net::SocketAddr;
use violet_client::members::item::Item;
use violet_client::wire::VALUE_BYTES_MAX;
use violet_client::wire::item::{self, CONFLICT, Command, Expiry, Reply, Verb, number_of};
use violet_client::{Key, Response, Status, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The result of evaluating a mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Store the encoded item, with this client version.
    Store(i32),
    Remove,
    /// Change nothing, and reply with this status.
    Keep(Status),
}

/// What a coordinator has made of a mutation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Executed<'a> {
    /// The write that it has stored, and the record before.
    Changed(Write<'a>, Option<Meta>),
    /// The status, and the record that has decided it.
    Unchanged(Status, Option<Meta>),
    NoSpace,
}

/// A value that a read has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hit<'a> {
    pub(crate) value: Value<'a>,
    pub(crate) version: Version,
    /// The token and the expiry, if it is an item.
    pub(crate) item: Option<(u64, u64)>,
}

impl<'a> Hit<'a> {
    /// The result of [`Replica::read`](crate::replica::Replica::read).
    #[inline]
    pub(crate) fn of(meta: &Meta, bytes: &'a [u8]) -> Self {
        let item = (meta.form == Form::Item).then_some((meta.contents, meta.expires_at));
        Self { value: Value { bytes, version: meta.client_version }, version: meta.version, item }
    }
}

/// The token of a record that is no item.
fn token_of_version(version: Version) -> u64 {
    token_of(xxh3_64_with_seed(&version.time.to_le_bytes(), version.writer))
}

/// The version for a refresh, which changes nothing. It lies in the past, so that a concurrent write wins even if a failover or
/// layout change has given that another coordinator.
fn backdated(next: Version, held: Version) -> Version {
    /// Covers a failover. An eighth of the record's age costs it little of its place in the eviction order.
    const NANOS_MAX: u64 = 2_000_000_000;
    Version { time: next.time - (next.time.saturating_sub(held.time) / 8).min(NANOS_MAX), ..next }
}

/// Whether the outcome depends on the stored record.
pub(crate) fn is_conditional(command: &Command<'_>) -> bool {
    !matches!(command.verb, Verb::Set | Verb::Remove) || command.token != 0 || command.expiry == Expiry::Keep
}

/// Applies a mutation to the `held` item and its client version. `new` has the name, token and expiry of a new item.
fn decide(
    command: &Command<'_>,
    held: Option<(Item<'_>, i32)>,
    new: Item<'_>,
    bytes_max: usize,
    out: &mut Vec<u8>,
) -> Decision {
    let Command { verb, value, .. } = *command;
    let Some((held, client_version)) = held else {
        match (verb, command.initial) {
            _ if command.token != 0 => return Decision::Keep(Status::NoSuchKey),
            (Verb::Set | Verb::Add, _) | (Verb::Append | Verb::Prepend, Some(_)) => {
                Item { value: value.bytes, ..new }.encode(out)
            }
            (Verb::Increment | Verb::Decrement, Some(initial)) => encode_number(new, initial, out),
            _ => return Decision::Keep(Status::NoSuchKey),
        }
        return Decision::Store(value.version);
    };
    if verb == Verb::Add
        || ![0, held.token, crate::replica::numbers::short_token(held.token)].contains(&command.token)
    {
        return Decision::Keep(CONFLICT);
    }
    let expires_at = if command.expiry == Expiry::Keep { held.expires_at } else { new.expires_at };
    let changed = Item { token: new.token, is_counted: false, ..held };
    match verb {
        Verb::Remove => return Decision::Remove,
        Verb::Touch => Item { expires_at, token: held.token, ..changed }.encode(out),
        Verb::Append | Verb::Prepend if bytes_max < held.value.len() + value.bytes.len() => {
            return Decision::Keep(CONFLICT);
        }
        Verb::Append | Verb::Prepend => {
            let [first, second] =
                if verb == Verb::Append { [held.value, value.bytes] } else { [value.bytes, held.value] };
            Item { value: first, ..changed }.encode(out);
            out.extend_from_slice(second);
        }
        Verb::Increment | Verb::Decrement => match number_of(held.value) {
            Some(number) if verb == Verb::Increment => {
                encode_number(changed, number.wrapping_add(command.delta), out)
            }
            Some(number) => encode_number(changed, number.saturating_sub(command.delta), out),
            None => return Decision::Keep(CONFLICT),
        },
        _ => {
            Item { value: value.bytes, expires_at, ..new }.encode(out);
            return Decision::Store(value.version);
        }
    }
    Decision::Store(client_version)
}

fn encode_number(item: Item<'_>, number: u64, out: &mut Vec<u8>) {
    Item { is_counted: true, value: number.to_string().as_bytes(), ..item }.encode(out);
}

impl Shared {
    /// Whether item commands are allowed. Strict mode needs no activation, because no older release can open its data.
    #[must_use]
    #[inline]
    pub fn has_items(&self) -> bool {
        self.replica.eviction.floor() != 0 || self.settings.is_strict
    }

    /// Activates record format 2 on this node, from where it spreads.
    ///
    /// # Errors
    /// A member that may run a release without it.
    pub fn activate(&self, view: &ClusterView) -> Result<(), SocketAddr> {
        if !self.has_items() {
            let me = view.member(view.me()).id;
            let mut others = view.members().iter().filter(|it| {
                it.id != me && !it.has_left() && (view.is_placed(it.id) || it.peer.newest_frames() != 0)
            });
            if let Some(old) = others.find(|it| {
                !self.link.speaks(&it.peer, ITEMS_SINCE) && !inject!(self.replica, old_members_are_activated)
            }) {
                return Err(old.address);
            }
            self.raise_floor(ACTIVATED);
        }
        Ok(())
    }

    /// Raises the eviction floor, and keeps new versions above it.
    pub fn raise_floor(&self, floor: u64) {
        self.clock.observe(floor);
        self.replica.raise_floor(floor);
    }

    /// The longest value that this client can send or receive in an item command.
    pub(crate) fn item_bytes_max(&self, client: &Client) -> usize {
        if connection_of(client.address).is_some() {
            self.settings.item_bytes_max
        } else {
            item::VALUE_BYTES_MAX
        }
    }

    /// Evaluates a mutation against the local record, which it returns too. A new item is appended to `out`.
    pub(crate) fn evaluate(
        &self,
        now: Instant,
        (partition, key): (u16, &Key),
        (command, token): (&Command<'_>, u64),
        out: &mut Vec<u8>,
    ) -> Result<(Decision, Option<Meta>), ColdValue> {
        let expires_at = match command.expiry {
            Expiry::Never | Expiry::Keep => 0,
            Expiry::AfterMs(ms) => {
                self.clock.time_for_ttl(now).as_millis().saturating_add(ms).saturating_add(1)
            }
            Expiry::AtMs(ms) => ms.max(1),
        };
        let (new, mut bytes) =
            (Item { name: command.name, expires_at, token, ..Item::default() }, Vec::new());
        let needs_value = command.token != 0
            || !matches!(command.verb, Verb::Set | Verb::Add | Verb::Replace | Verb::Remove);
        let meta = match command.verb {
            Verb::Set if !is_conditional(command) => None,
            _ if needs_value => self.replica.read_stored(partition, key, &mut bytes)?,
            _ => self.replica.meta(partition, key),
        };
        let live = meta.filter(|meta| !meta.removed && !self.replica.expiry.has_expired(meta));
        if live.is_some_and(|meta| meta.is_set()) && is_conditional(command) {
            return Ok((Decision::Keep(CONFLICT), meta));
        }
        let held = live.map(|meta| {
            let plain = || Item {
                token: token_of_version(meta.version),
                expires_at: meta.expires_at,
                value: &bytes,
                ..new
            };
            (
                Item::decode(&bytes).filter(|_| meta.form == Form::Item).unwrap_or_else(plain),
                meta.client_version,
            )
        });
        Ok((decide(command, held, new, self.settings.item_bytes_max, out), meta))
    }

    /// Evaluates a mutation and stores its result atomically, in the default mode. A new key is refused unless `may_add`.
    pub(crate) fn execute_item<'a>(
        &self,
        now: Instant,
        (partition, key): (u16, &Key),
        (command, token, request): (&Command<'_>, u64, RequestKey),
        may_add: bool,
        out: &'a mut Vec<u8>,
    ) -> Result<Executed<'a>, ColdValue> {
        let (mut version, mut previous) = (Version::default(), None);
        let decision = loop {
            out.clear();
            let (decision, seen) = self.evaluate(now, (partition, key), (command, token), out)?;
            if let Decision::Keep(status) = decision {
                return Ok(Executed::Unchanged(status, seen));
            }
            let mut is_refused = self.replica.is_read_only();
            let outcome =
                self.replica.apply_if(partition, &write_of(key, version, decision, request, out), |meta| {
                    let has_changed =
                        is_conditional(command) && meta.map(|it| it.version) != seen.map(|it| it.version);
                    is_refused |= !may_add && meta.is_none_or(|meta| meta.removed);
                    self.clock.observe(meta.map_or(0, |meta| meta.version.time));
                    (version, previous) = (self.clock.next(now), meta);
                    if command.verb == Verb::Touch && command.expiry == Expiry::Keep {
                        version = meta.map_or(version, |meta| backdated(version, meta.version));
                    }
                    (!has_changed && !is_refused).then_some(version)
                });
            match outcome {
                Some(WriteOutcome::Applied) => break decision,
                None if !is_refused => {}
                Some(_) | None => return Ok(Executed::NoSpace),
            }
        };
        Ok(Executed::Changed(write_of(key, version, decision, request, out), previous))
    }

    fn ttl_ms(&self, now: Instant, expires_at: u64) -> u64 {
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
        (partition, key): (u16, &Key),
        verb: Verb,
        request: u64,
    ) -> Option<Box<[u8]>> {
        let digits = match verb {
            Verb::Remove | Verb::Touch => return None,
            _ if verb.counts() => self.replica.numbers.get(request)?.to_string(),
            _ => String::new(),
        };
        let (expires_at, version) =
            self.replica.meta(partition, key).map_or((0, 0), |it| (it.expires_at, it.client_version));
        let value = Value { bytes: digits.as_bytes(), version };
        Some(encoded(&Reply { token: token_of(request), ttl_ms: self.ttl_ms(now, expires_at), value }))
    }

    /// The reply to an item's `Get`.
    #[inline]
    pub(crate) fn reply_to_read<'a>(&self, now: Instant, hit: &Hit<'a>) -> Reply<'a> {
        let (token, expires_at) = hit.item.unwrap_or_else(|| (token_of_version(hit.version), 0));
        Reply { token, ttl_ms: self.ttl_ms(now, expires_at), value: hit.value }
    }

    /// Passes the response to a read to `send`. A value that is too long for the client's command is an error.
    #[inline]
    pub(crate) fn respond_with(
        &self,
        now: Instant,
        client: &Client,
        hit: &Hit<'_>,
        send: impl FnOnce(&Response<'_>),
    ) {
        let payload;
        let value = match client.wants_item {
            false => Some(hit.value).filter(|value| value.bytes.len() <= VALUE_BYTES_MAX),
            true if self.item_bytes_max(client) < hit.value.bytes.len() => None,
            true => {
                payload = encoded(&self.reply_to_read(now, hit));
                Some(Value { bytes: &payload, version: 0 })
            }
        };
        let status = if value.is_some() { Status::Success } else { Status::InvalidValue };
        send(&Response { value, ..Response::of_status(client.id, status) });
    }

    /// Answers a read.
    #[inline(always)]
    pub(crate) fn answer_hit(&self, turn: &mut Turn<'_>, client: &Client, hit: &Hit<'_>) {
        if client.wants_item || VALUE_BYTES_MAX < hit.value.bytes.len() {
            return self.answer_item_hit(turn, client, (hit.value, hit.version, hit.item));
        }
        let response = Response { value: Some(hit.value), ..Response::of_status(client.id, Status::Success) };
        self.answer(turn, client, &response);
    }

    /// Takes the hit in parts, so that a plain read does not build it in memory.
    #[cold]
    #[inline(never)]
    fn answer_item_hit(
        &self,
        turn: &mut Turn<'_>,
        client: &Client,
        (value, version, item): (Value<'_>, Version, Option<(u64, u64)>),
    ) {
        let hit = &Hit { value, version, item };
        self.respond_with(turn.now, client, hit, |response| self.answer(turn, client, response));
    }
}

/// The value of a reply.
pub(crate) fn encoded(reply: &Reply<'_>) -> Box<[u8]> {
    let mut bytes = Vec::with_capacity(20 + reply.value.bytes.len());
    reply.encode(&mut bytes);
    bytes.into()
}

/// The write of a decision that changes the key.
pub(crate) fn write_of<'a>(
    key: &Key,
    version: Version,
    decision: Decision,
    request: RequestKey,
    item: &'a [u8],
) -> Write<'a> {
    let value =
        if let Decision::Store(version) = decision { Some(Value { bytes: item, version }) } else { None };
    Write { key: *key, version, value, form: if value.is_some() { Form::Item } else { Form::Plain }, request }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value, token and expiry after a command, given an item with token 1, expiry 100 and this value.
    fn after(held: Option<&str>, command: Command<'_>) -> Result<(String, u64, u64), Decision> {
        let held = held
            .map(|value| (Item { token: 1, expires_at: 100, value: value.as_bytes(), ..Item::default() }, 0));
        let (new, mut out) = (Item { token: 2, expires_at: 200, ..Item::default() }, Vec::new());
        let command = Command { value: Value { bytes: b"new", version: 0 }, delta: 5, ..command };
        let decision = decide(&command, held, new, 8, &mut out);
        Item::decode(&out)
            .map(|it| (String::from_utf8_lossy(it.value).into(), it.token, it.expires_at))
            .ok_or(decision)
    }

    #[test]
    fn a_token_matches_whole_or_in_its_32_bit_form() {
        let held = Item { token: 7 << 32 | 5, ..Item::default() };
        let is_stored = |token| {
            let command = Command { verb: Verb::Set, token, ..Command::default() };
            decide(&command, Some((held, 0)), held, 8, &mut Vec::new()) != Decision::Keep(CONFLICT)
        };
        assert_eq!(
            [7 << 32 | 5, 5, 6 << 32 | 5, 7 << 32, 6].map(is_stored),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn each_verb_follows_memcached() {
        let of = |verb| Command { verb, ..Command::default() };
        let (conflict, missing) = (Err(Decision::Keep(CONFLICT)), Err(Decision::Keep(Status::NoSuchKey)));
        for (held, command, expected) in [
            (None, of(Verb::Add), Ok(("new", 2, 200))),
            (Some("old"), of(Verb::Add), conflict),
            (None, of(Verb::Replace), missing),
            (Some("old"), Command { expiry: Expiry::Keep, ..of(Verb::Replace) }, Ok(("new", 2, 100))),
            (Some("old"), Command { token: 1, ..of(Verb::Set) }, Ok(("new", 2, 200))),
            (Some("old"), Command { token: 3, ..of(Verb::Set) }, conflict),
            (None, Command { token: 1, ..of(Verb::Set) }, missing),
            (Some("old"), Command { token: 1, ..of(Verb::Remove) }, Err(Decision::Remove)),
            (Some("old"), of(Verb::Touch), Ok(("old", 1, 200))),
            (Some("older"), of(Verb::Append), Ok(("oldernew", 2, 100))),
            (Some("oldest"), of(Verb::Append), conflict),
            (Some("old"), of(Verb::Prepend), Ok(("newold", 2, 100))),
            (Some("18446744073709551615"), of(Verb::Increment), Ok(("4", 2, 100))),
            (Some("3 "), of(Verb::Decrement), Ok(("0", 2, 100))),
            (Some("-1"), of(Verb::Increment), conflict),
            (None, of(Verb::Increment), missing),
            (None, Command { initial: Some(9), ..of(Verb::Increment) }, Ok(("9", 2, 200))),
        ] {
            assert_eq!(
                after(held, command),
                expected.map(|(value, token, at)| (value.to_owned(), token, at)),
                "{command:?}"
            );
        }
    }
}
