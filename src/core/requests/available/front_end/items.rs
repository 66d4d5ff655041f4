//! Item commands at the front end, from datagrams and from memcached connections.
//!
//! Invariant: a command takes the local shortcut only if no other node and no fsync is involved. Nothing can then be lost or
//! duplicated, so it needs no completion record.

use super::batch;
use crate::config::ReadRule;
use crate::ids::{OwnAddress, RequestKey, Version};
use crate::metrics::Metric;
use crate::replica::state::{Network, Reader, ReplicaState};
use crate::requests::shared::items::{Executed, Hit, is_conditional};
use crate::requests::shared::mutation::Change;
use crate::requests::{Arrival, Client, FrontEnd, Shared, Turn};
use crate::time::{Duration, Instant};
use std::net::SocketAddr;
use violet_client::wire::item::{Command, Expiry, NOT_ACTIVATED, Reply, Verb};
use violet_client::{Format, Key, MessageId, Operation, Status};
use xxhash_rust::xxh3::xxh3_64_with_seed;

impl Client {
    /// A client inside this node, whose replies go to a synthetic address.
    pub(super) fn internal(address: SocketAddr, id: MessageId) -> Self {
        let (asked, format, front_end) = (OwnAddress::default(), Format::Raw, None);
        Self {
            address,
            asked,
            format,
            id,
            front_end,
            mutates: false,
            wants_item: false,
            needs_proxy: true,
            fast_path: 0,
        }
    }
}

fn count(turn: &mut Turn<'_>, received_at: Instant, verb: Verb) {
    turn.outbox.take_up(received_at).count(match verb {
        Verb::Get => Metric::RequestsGet,
        Verb::Remove => Metric::RequestsRemove,
        _ => Metric::RequestsPut,
    });
}

impl FrontEnd {
    /// Takes an encoded item command of a client inside this node. The reply goes to `address`, unless the request is lost.
    pub fn submit(&self, turn: &mut Turn<'_>, address: SocketAddr, id: MessageId, datagram: &[u8]) {
        turn.outbox.count(Metric::InternalRequests);
        let (client, request) = (Client::internal(address, id), RequestKey::of(datagram));
        let arrival = Arrival { client, request, datagram, waited: Duration::ZERO, hops: 0, fast_path: None };
        self.take_item(turn, &arrival, turn.now);
    }

    #[inline(never)]
    pub(super) fn take_item(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, received_at: Instant) {
        let shared = &*self.shared;
        let (key, command) = match Command::decode(arrival.client.format, arrival.datagram) {
            Ok(decoded) => decoded,
            Err(status) => return shared.answer_status(turn, &arrival.client, status),
        };
        count(turn, received_at, command.verb);
        if shared.item_bytes_max(&arrival.client) < command.value.bytes.len() {
            return shared.answer_status(turn, &arrival.client, Status::InvalidValue);
        }
        if shared.watch.is_on(turn.now) {
            let operation = match command.verb {
                Verb::Get => Operation::Get { key },
                Verb::Remove => Operation::Remove { key },
                _ => Operation::Put { key, value: command.value },
            };
            shared.watch.on_request(turn.now, arrival.waited, &operation, arrival.client.address);
        }
        let client = Client { mutates: command.verb != Verb::Get, wants_item: true, ..arrival.client };
        let arrival = &Arrival { client, ..*arrival };
        if let Some(strict) = &self.strict {
            strict.take_item(turn, arrival, key, command.verb);
        } else if self.may_route(turn, arrival, received_at) {
            self.dispatch_item(turn, arrival, key, &command);
        }
    }

    pub(super) fn dispatch_item(
        &self,
        turn: &mut Turn<'_>,
        arrival: &Arrival<'_>,
        key: Key,
        command: &Command<'_>,
    ) {
        if !self.is_activated(turn) {
            self.shared.answer_status(turn, &arrival.client, NOT_ACTIVATED);
        } else if command.verb == Verb::Get {
            self.start_read(turn, arrival, key);
        } else {
            self.route_write(turn, arrival, key, Change::of_item(command));
        }
    }

    /// Whether record format 2 is activated, if necessary now because the settings ask for it.
    pub fn is_activated(&self, turn: &Turn<'_>) -> bool {
        let shared = &*self.shared;
        shared.has_items()
            || (shared.settings.activates
                && shared.states.condition().has_joined()
                && shared.activate(turn.view).is_ok())
    }

    /// Executes a command at once, if this node can do that alone. A new item gets `token`.
    #[inline]
    pub fn execute_locally<'a>(
        &self,
        turn: &mut Turn<'_>,
        (key, command, token): (&Key, &Command<'_>, u64),
        scratch: &'a mut Vec<u8>,
    ) -> Option<(Status, Option<Reply<'a>>)> {
        let (shared, partition) = (&*self.shared, Shared::partition_of(turn, key));
        let replicas = turn.view.replicas_of(partition);
        if self.strict.is_some()
            || shared.is_sync()
            || !shared.has_items()
            || !replicas.contains(&turn.view.me())
            || !shared.states.condition().has_joined()
            || shared.states.holds_requests_for().is_some()
            || shared.watch.is_on(turn.now)
            || !shared.rules.may_read(turn, partition, key, Reader::Local)
        {
            return None;
        }
        let is_only_holder = replicas.len() == 1
            && turn.view.is_settled()
            && shared.rules.state(turn.view, partition) == ReplicaState::InSync;
        scratch.clear();
        let result = if command.verb == Verb::Get {
            let meta = shared.replica.read(partition, key, scratch).ok()?.filter(|meta| !meta.removed);
            (is_only_holder || (meta.is_some() && shared.settings.read_rule == ReadRule::First))
                .then_some(())?;
            meta.iter().for_each(|meta| self.note_hit(turn, key, meta.version));
            let reply = meta.map(|meta| shared.reply_to_read(turn.now, &Hit::of(&meta, scratch)));
            (if meta.is_some() { Status::Success } else { Status::NoSuchKey }, reply)
        } else {
            // Deleting an absent key may need a tombstone for a member that has not handed it off.
            let may_be_elsewhere =
                command.verb == Verb::Remove && !is_conditional(command) && 1 < turn.view.members().len();
            (is_only_holder && !may_be_elsewhere && !shared.replica.is_behind()).then_some(())?;
            match shared
                .execute_item(turn.now, (partition, key), (command, token, RequestKey(0)), true, scratch)
                .ok()?
            {
                Executed::Changed(write, _) => {
                    (Status::Success, shared.reply_to_write(turn.now, write.value))
                }
                Executed::Unchanged(status, _) => (status, None),
                Executed::NoSpace => {
                    turn.outbox.count(Metric::RefusedSpace);
                    (Status::OutOfSpace, None)
                }
            }
        };
        count(turn, turn.now, command.verb);
        [Metric::InternalRequests, Metric::Answered].into_iter().for_each(|metric| turn.outbox.count(metric));
        Some(result)
    }

    /// Approximates LRU with `when-full=evict`: a hit in the older half of the records writes its record again.
    #[inline]
    pub(super) fn note_hit(&self, turn: &mut Turn<'_>, key: &Key, version: Version) {
        if self.shared.replica.eviction.is_aging(version.time) {
            self.refresh(turn, key, version);
        }
    }

    #[cold]
    fn refresh(&self, turn: &mut Turn<'_>, key: &Key, version: Version) {
        // On the minority side of a network partition, the new version would supersede the majority's writes.
        let is_cut_off = self.shared.states.condition().network != Network::Connected && {
            let members = (0..).zip(turn.view.members()).filter(|(_, member)| !member.has_left());
            2 * members.clone().filter(|(index, _)| turn.is_usable(*index)).count() < members.count()
        };
        let replicas = turn.view.replicas_of(Shared::partition_of(turn, key));
        if is_cut_off
            || (inject!(self.shared.replica, refreshes_need_equal_healthy_nodes)
                && !replicas.iter().all(|replica| turn.is_usable(*replica)))
        {
            return;
        }
        turn.outbox.count(Metric::ItemsRefreshed);
        let touch =
            Command { verb: Verb::Touch, name: key.as_bytes(), expiry: Expiry::Keep, ..Command::default() };
        if self.execute_locally(turn, (key, &touch, 1), &mut Vec::new()).is_none() {
            // The ID derives from the version, so the coordinator takes all refreshes of one record for one request.
            let hash = xxh3_64_with_seed(&version.time.to_le_bytes(), version.writer);
            let (id, mut datagram) =
                (MessageId((u128::MAX << 64 | u128::from(hash)).to_be_bytes()), Vec::new());
            touch.encode(Format::Raw, id, &mut datagram);
            self.submit(turn, batch::address_of(0, 0), id, &datagram);
        }
    }
}
