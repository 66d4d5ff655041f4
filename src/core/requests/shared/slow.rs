//! The entries of the slow log: who asked for what, and what the request spent most of its time on.
//!
//! A request has three phases on a node: before the node executes it, until the last answer of another member arrives, and
//! until the node handles that answer. The longest one is the cause, so a node that stalls does not blame its replicas.
//!
//! A request may leave several entries, also on several members. `violet-client slow` merges them by their ID.

use super::RequestContext;
use super::pending::Disposition;
use super::watch::{millis, to_hex};
use crate::cluster::{ClusterView, Turn};
use crate::requests::op::{Op, ReplyTo, Requester, kind_of};
use std::net::SocketAddr;
use violet_base::ids::MemberId;
use violet_base::time::{Duration, Instant};
use violet_stats::watch::SlowRequest;
use violet_wire::{Key, MessageId};
use xxhash_rust::xxh3::xxh3_64;

/// The cause of a request that this node took up late.
pub(crate) const QUEUED: &str = "waited in this node's queue";

/// A request, or an fsync, that has taken long.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slow {
    pub(crate) at: Instant,
    pub(crate) took: Duration,
    pub(crate) kind: &'static str,
    pub(crate) id: Option<MessageId>,
    pub(crate) key: Option<Key>,
    /// The name of its item, or nothing.
    pub(crate) name: Box<[u8]>,
    pub(crate) client: String,
    pub(crate) how: String,
    /// How much of the time that cause certainly explains.
    pub(crate) explained: Duration,
}

impl Slow {
    pub(super) fn report(self) -> SlowRequest {
        let key = self.key.as_ref().map_or(&[][..], Key::as_bytes);
        SlowRequest {
            at_ms: self.at.as_millis(),
            client: self.client,
            explained_ms: millis(self.explained),
            how: self.how,
            id: self.id.map_or(0, |id| xxh3_64(&id.0)),
            key: to_hex(key),
            name: if *self.name == *key { String::new() } else { to_hex(&self.name) },
            request: self.kind.into(),
            took_ms: millis(self.took),
        }
    }
}

/// A request that has waited for other members, and is answered now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finished<'a> {
    pub(crate) client: &'a Requester,
    pub(crate) key: Option<&'a Key>,
    pub(crate) kind: &'static str,
    /// When its front end received it.
    pub(crate) began: Instant,
    /// When this node asked the other members, if it knows that.
    pub(crate) asked_at: Option<Instant>,
    /// How long a member has held back its report that it answered the client.
    pub(crate) held: Duration,
}

/// Describes a wait for members in some role, such as "replica".
pub(crate) fn waited_for(
    view: &ClusterView,
    role: &str,
    members: impl IntoIterator<Item = MemberId>,
) -> String {
    let addresses =
        members.into_iter().filter_map(|id| Some(view.member(view.index_of(id)?).address.to_string()));
    match addresses.collect::<Vec<_>>().join(" and ") {
        addresses if addresses.is_empty() => "waited for other members".to_owned(),
        addresses => format!("waited for {role} {addresses}"),
    }
}

/// Describes a wait for the member whose frame is being handled.
pub(crate) fn waited_for_sender(turn: &Turn<'_>, role: &str) -> String {
    let sender = turn.outbox.frame_at(turn.now).map(|frame| frame.from);
    waited_for(turn.view, role, sender)
}

impl RequestContext {
    /// Logs the writes of the frame that is being handled, if that has waited long.
    #[inline]
    pub(crate) fn note_forwarded(&self, turn: &Turn<'_>, ops: &[Op<'_>]) {
        if self.watch.needs_attention(turn.now, turn.outbox.frame.received_at) {
            self.report_forwarded(turn, ops);
        }
    }

    #[cold]
    #[inline(never)]
    fn report_forwarded(&self, turn: &Turn<'_>, ops: &[Op<'_>]) {
        for op in ops {
            self.note_queued(turn, &op.client, Some(&op.key), kind_of(op.action.metric()), op.action.name());
        }
    }

    /// Logs a request in the frame that is being handled, if that frame has waited long.
    pub(crate) fn note_queued(
        &self,
        turn: &Turn<'_>,
        client: &Requester,
        key: Option<&Key>,
        kind: &'static str,
        name: &[u8],
    ) {
        let took = turn.outbox.frame_at(turn.now).map(|frame| turn.now.since(frame.received_at));
        if let Some(took) = took.filter(|took| self.watch.is_slow(turn.now, *took)) {
            self.watch.log(Slow {
                at: turn.now,
                took,
                kind,
                id: Some(client.id),
                key: key.copied(),
                name: name.into(),
                client: self.describe(turn.view, client),
                how: QUEUED.to_owned(),
                explained: took,
            });
        }
    }

    /// Logs a request if it was slow. `awaited` describes its wait for other members. The caller must not hold a batch.
    #[cold]
    #[inline(never)]
    pub(crate) fn note_finished(&self, turn: &Turn<'_>, request: Finished<'_>, awaited: &dyn Fn() -> String) {
        let Finished { client, key, kind, began, asked_at, held } = request;
        let took = turn.now.since(began).saturating_sub(held);
        if client.reply_to == ReplyTo::Discard || !self.watch.is_slow(turn.now, took) {
            return;
        }
        let before = asked_at.map_or(Duration::ZERO, |at| at.since(began));
        let after =
            turn.outbox.frame_at(turn.now).map_or(Duration::ZERO, |it| turn.now.since(it.received_at));
        let between = took.saturating_sub(before + after);
        let (how, explained) = if before.max(after) <= between {
            (awaited(), if asked_at.is_some() { between } else { Duration::ZERO })
        } else if before <= after {
            (QUEUED.to_owned(), after)
        } else {
            ("waited before this node executed it".to_owned(), Duration::ZERO)
        };
        let (at, id, key) = (turn.now, Some(client.id), key.copied());
        let client = self.describe(turn.view, client);
        self.watch.log(Slow { at, took, kind, id, key, name: Box::default(), client, how, explained });
    }

    /// A client's address. Only its front end knows that of a connection, a batch or an encrypting client.
    fn describe(&self, view: &ClusterView, client: &Requester) -> String {
        let front_end = client.front_end.and_then(|id| view.index_of(id)).filter(|it| *it != view.me());
        match (client.reply_to, front_end) {
            (ReplyTo::Datagram(address), _) => address.to_string(),
            (_, Some(front_end)) => format!("via {}", view.member(front_end).address),
            (local, None) => self.address_of(local).map(|it| it.to_string()).unwrap_or_default(),
        }
    }

    fn address_of(&self, client: ReplyTo) -> Option<SocketAddr> {
        match client {
            ReplyTo::Datagram(address) => Some(address),
            ReplyTo::Encrypted(to) => self.access.address_of_encrypted(to),
            ReplyTo::BatchSlot { batch, .. } => {
                self.address_of(self.batches.update(batch, |it| (Disposition::Keep, it.client.reply_to))?.0)
            }
            // A connection logs its own entry.
            ReplyTo::Connection(_) | ReplyTo::Discard => None,
        }
    }
}
