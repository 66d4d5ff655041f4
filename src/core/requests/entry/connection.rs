//! The commands of a memcached connection, which its parser has decoded.

use super::Requests;
use crate::cluster::link::Demand;
use crate::cluster::link::retry::PROCESSING_TIME;
use crate::cluster::{ClusterView, Turn};
use crate::requests::access::Permission;
use crate::requests::available::staging::Upcoming;
use crate::requests::op::{LocalCommand, Op, ReplyTo, kind_of, metric_of};
use crate::requests::shared::items::Outcome;
use crate::requests::shared::queue_delay::TARGET;
use crate::requests::shared::watch::Sample;
use std::net::SocketAddr;
use violet_base::config::BatchExecution;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_wire::item::{Command, Verb};
use violet_wire::{Key, MessageId, Status};

impl Requests {
    /// Executes a command at once, if this node can do that alone. Otherwise it must be submitted.
    #[inline]
    pub(crate) fn execute_alone<'a>(
        &self,
        turn: &mut Turn<'_>,
        (permission, client): (Permission, &Option<SocketAddr>),
        local: LocalCommand<'_>,
        scratch: &'a mut Vec<u8>,
    ) -> Option<Outcome<'a>> {
        let LocalCommand { key, command, received_at, .. } = local;
        let outcome = self.protocol.execute_alone(turn, permission, local, scratch)?;
        if self.shared.watch.needs_attention(turn.now, received_at) {
            self.report_local(turn.now, client, key, command, received_at);
        }
        Some(outcome)
    }

    #[cold]
    #[inline(never)]
    fn report_local(
        &self,
        now: Instant,
        client: &Option<SocketAddr>,
        key: &Key,
        command: &Command<'_>,
        received_at: Instant,
    ) {
        let request =
            Sample { key, name: command.name, is_write: command.verb != Verb::Get, client: *client };
        let kind = kind_of(metric_of(command.verb));
        self.shared.watch.on_request(now, now.since(received_at), (kind, None), request);
    }

    /// The outcome of a read whose item is to be touched next, if that is certain without asking any holder.
    pub(crate) fn decide_read_to_touch(&self, turn: &Turn<'_>, key: &Key) -> Option<Outcome<'static>> {
        let misses = self.protocol.available()?.front_end.misses_before_touch(turn, key);
        misses.then(|| Status::NoSuchKey.into())
    }

    /// Starts up to 64 operations in order. Like a datagram, each may be lost, so the caller retries them.
    pub(crate) fn submit(
        &self,
        turn: &mut Turn<'_>,
        client: (Permission, &SocketAddr),
        ops: &[Op<'_>],
        received_at: Instant,
    ) {
        turn.outbox.count_many(Metric::InternalRequests, ops.len() as u64);
        for op in ops {
            self.shared.note_received(turn, op, Some(client.1), received_at);
        }
        self.start(turn, client, ops, turn.now, None);
    }

    /// How long the network may take for an operation with a value of this length: to its coordinator, and from there to the
    /// other replicas.
    pub(crate) fn network_time(&self, turn: &Turn<'_>, op: &Op<'_>, bytes: usize) -> Duration {
        let timeouts =
            turn.view.other_replicas(op.partition).map(|to| turn.view.member(to).peer.flow.timeout(bytes));
        2 * (timeouts.max().unwrap_or_default() + self.shared.local_delay(turn).min(TARGET))
    }

    /// A [network time](Self::network_time) that covers any small operation, if every link is near, prompt and unloaded. No
    /// first try then needs a [delay](Self::delay_of).
    pub(crate) fn idle_lan_time(&self, turn: &Turn<'_>) -> Option<Duration> {
        let mut longest = Duration::ZERO;
        for (index, member) in (0..).zip(turn.view.members()) {
            let flow = &member.peer.flow;
            if index != turn.view.me() && !member.has_left() {
                if flow.is_far() || flow.is_loaded() {
                    return None;
                }
                longest = longest.max(flow.timeout(0));
            }
        }
        // One slow member must not postpone the retries to all others.
        (longest <= PROCESSING_TIME / 2 && !self.shared.peer_queue.is_standing(turn.now))
            .then(|| 2 * (longest + self.shared.local_delay(turn).min(TARGET)))
    }

    /// Prefetches the keys that [`Self::execute_alone`] is about to get.
    pub(crate) fn prefetch(&self, view: &ClusterView, keys: &[Key], mutates: bool) {
        if let Some(available) = self.protocol.available() {
            available.coordinator().prefetch(
                view,
                keys.iter().map(|key| Upcoming {
                    partition: view.partition_of(key.as_bytes()),
                    key,
                    mutates,
                }),
            );
        }
    }

    /// How long to delay an operation that has waited from `since`, if at all. A connection can wait where the protocol
    /// would have to shed: a write for room on its first links, and the retry of a read for a reply that is arriving.
    pub(crate) fn delay_of(&self, turn: &Turn<'_>, op: &Op<'_>, since: Instant) -> Option<Duration> {
        let (view, flow) = (turn.view, |to: u16| &turn.view.member(to).peer.flow);
        // The commands in progress queue among the members' frames.
        if self.shared.peer_queue.is_standing(turn.now) {
            return Some(PROCESSING_TIME);
        }
        if !op.client.mutates {
            let is_arriving = since < turn.now
                && view.other_replicas(op.partition).any(|to| flow(to).may_be_replying(turn.now, since));
            return is_arriving.then_some(PROCESSING_TIME);
        }
        let is_sent_to_all =
            view.replicas_of(op.partition).first() == Some(&view.me()) && self.protocol.strict().is_none();
        let demand = || Demand {
            is_large: op.action.may_write_much(),
            is_forwarded: false,
            waited: turn.now.since(since),
        };
        let is_full = |to: &u16| {
            !self.shared.link.admits(turn, *to, demand) && !view.member(*to).peer.member_status().ejected
        };
        let full = view
            .other_replicas(op.partition)
            .take(if is_sent_to_all { usize::MAX } else { 1 })
            .find(is_full)?;
        Some(
            (flow(full).transfer_time(0) / 2)
                .clamp(PROCESSING_TIME / 10, PROCESSING_TIME)
                .max(flow(full).rtt.path() / 4),
        )
    }

    /// Whether commands may be merged before they are submitted. A trace would not show them.
    pub(crate) fn allows_merging(&self, turn: &Turn<'_>, key: &Key) -> bool {
        self.shared.settings.batch_execution == BatchExecution::Grouped
            && !self.shared.watch.traces(turn.now, key)
    }

    /// Counts a command that another one's request will answer.
    pub(crate) fn note_merged(
        &self,
        turn: &mut Turn<'_>,
        client: &Option<SocketAddr>,
        (key, command): (&Key, &Command<'_>),
        received_at: Instant,
    ) {
        if self.shared.watch.needs_attention(turn.now, received_at) {
            self.report_local(turn.now, client, key, command, received_at);
        }
        turn.outbox.take_up(received_at).count(Metric::RequestsPut);
        [Metric::InternalRequests, Metric::Answered, Metric::MemcachedMerged]
            .into_iter()
            .for_each(|it| turn.outbox.count(it));
    }

    /// Starts a `flush_all`, unless it is running already.
    pub(crate) fn flush(
        &self,
        turn: &mut Turn<'_>,
        permission: Permission,
        connection: u64,
        id: MessageId,
        delay: Duration,
    ) {
        self.protocol.flush(turn, permission, ReplyTo::Connection(connection), id, delay);
    }
}
