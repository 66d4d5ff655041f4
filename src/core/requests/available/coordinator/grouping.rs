//! Builds a [write group](super::group) from a client batch, checking the node and each replica once per batch.
//!
//! Invariant: a write joins only if the single-request path would store it here and send it to exactly its replicas,
//! without a completion check or memory reservation. Any other write is left untouched.

use super::group::{GroupTarget, GroupedWrite, WriteGroup};
use super::write_op::Kind;
use crate::config::WriteRule;
use crate::ids::{Form, RequestKey, Token, Version};
use crate::metrics::Metric;
use crate::outbox::Datagram;
use crate::peer::{GroupEntry, SESSIONS_SINCE, Write, WriteOutcome};
use crate::replica::state::ReplicaState;
use crate::requests::available::front_end::batch::{Batch, BatchedRequest, places_in};
use crate::requests::shared::commit::Evidence;
use crate::requests::shared::reply_cache::{Admission, RequestId};
use crate::requests::{Coordinator, PerRequest, Shared, Turn};
use crate::storage::Meta;
use crate::time::Instant;
use smallvec::SmallVec;
use violet_client::wire::batch::REQUESTS_MAX;

/// A write group in the making.
pub(crate) struct Grouping<'a> {
    coordinator: &'a Coordinator,
    group: WriteGroup,
    /// How many more writes may join; 0 if the node is not healthy.
    room: usize,
    peers: SmallVec<[Candidate; 16]>,
    /// The encoded entries, and where each one starts.
    entries: Vec<u8>,
    starts: PerRequest<u32>,
    batch_bytes: usize,
}

struct Candidate {
    index: u16,
    /// The same for one replica.
    room: i64,
    places: u64,
}

impl<'a> Grouping<'a> {
    pub(crate) fn new(
        coordinator: &'a Coordinator,
        turn: &Turn<'_>,
        batch: Token,
        datagram: &Datagram<'_>,
    ) -> Self {
        let (shared, received_at) = (&coordinator.shared, datagram.received_at);
        let is_healthy = turn.view.is_settled()
            && turn.view.is_available(turn.view.me(), turn.now, turn.suspect_after)
            && !shared.replica.is_short()
            && !shared.replica.is_behind()
            && !shared.replica.is_read_only()
            && !shared.may_lack_completions(turn.now)
            && !coordinator.has_waited_long(turn.now.since(received_at), 0);
        Self {
            coordinator,
            group: WriteGroup {
                batch,
                received_at,
                sent_at: turn.now,
                writes: Vec::new(),
                targets: Vec::new(),
                existed: 0,
                logged_until: 0,
            },
            room: if is_healthy { coordinator.room_for_writes() } else { 0 },
            peers: SmallVec::new(),
            entries: Vec::new(),
            starts: PerRequest::new(),
            batch_bytes: datagram.bytes.len(),
        }
    }

    /// Executes a PUT or REMOVE if it is eligible, and returns whether it did. A write without other replicas is
    /// acknowledged at once.
    #[inline]
    pub(crate) fn try_add(
        &mut self,
        turn: &Turn<'_>,
        request: &BatchedRequest<'_>,
        batch: &mut Batch,
    ) -> bool {
        let BatchedRequest { place, format, id, key, partition, value, .. } = *request;
        let shared = &*self.coordinator.shared;
        let Some(others) = self.other_replicas(turn, request) else { return false };
        // Pacing would charge a write that `store` declines twice, so look first where that is likely or costly.
        if (value.is_none() || shared.reply_cache.is_nearly_full())
            && !is_plain(value.is_some(), shared.replica.meta(partition, &key))
        {
            return false;
        }
        let identity = RequestId::new(RequestKey::of(request.datagram), id);
        if shared.reply_cache.begin(turn.now, identity, Shared::cost(turn, 1 + others.len()))
            != Admission::New
        {
            return false;
        }
        let mut write =
            Write { key, version: Version::default(), value, form: Form::Plain, request: identity.key };
        let Some(replaced) = store(shared, turn.now, partition, &mut write) else {
            shared.reply_cache.forget(identity.key);
            return false;
        };
        turn.outbox.count(Metric::WritesCoordinated);
        if others.is_empty()
            && let Some(committed) = shared.commit(turn, Evidence::Grouped { targets: &[], logged_until: 0 })
        {
            self.coordinator.complete_grouped(turn, identity.key, &committed);
            batch.acknowledge(committed, [(place, format, id)].into_iter());
            return true;
        }
        let replaces = replaced.is_some_and(|meta| !meta.removed);
        self.push(others, &GroupEntry { place, replaces, session: identity.session, write });
        self.group.writes.push(GroupedWrite {
            place,
            format,
            id,
            request: identity.key,
            key,
            partition,
            kind: if value.is_some() { Kind::Put } else { Kind::Remove },
            version: write.version,
            replaced_tombstone: replaced.filter(|meta| meta.removed).map(|meta| meta.version),
        });
        true
    }

    /// The other replicas of a key, if this node leads it and all of them can take the write.
    #[inline]
    fn other_replicas<'v>(&mut self, turn: &Turn<'v>, request: &BatchedRequest<'_>) -> Option<&'v [u16]> {
        let (shared, partition) = (&*self.coordinator.shared, request.partition);
        let (first, others) = turn.view.replicas_of(partition).split_first()?;
        let is_eligible = 0 < self.room
            && *first == turn.view.me()
            && shared.rules.state(turn.view, partition) == ReplicaState::InSync
            && !turn.view.is_new_replica(partition)
            && !shared.replica.witnesses.awaits(&request.key)
            && others.iter().all(|other| self.has_room_at(turn, *other));
        is_eligible.then_some(others)
    }

    fn has_room_at(&mut self, turn: &Turn<'_>, index: u16) -> bool {
        if let Some(known) = self.peers.iter().find(|peer| peer.index == index) {
            return 0 < known.room;
        }
        let (Shared { settings, link, .. }, peer) =
            (&*self.coordinator.shared, &turn.view.member(index).peer);
        let is_healthy = settings.write_rule == WriteRule::AllLive
            && turn.view.is_available(index, turn.now, turn.suspect_after)
            && link.speaks(peer, SESSIONS_SINCE)
            && !peer.member_status().short
            && !peer.refused_space_within(turn.now, super::put::SPACE_PAUSE)
            && !peer.was_unreachable(turn.now, settings.reply_window);
        let room = if is_healthy { settings.peer_pending_max - peer.in_flight() } else { 0 };
        self.peers.push(Candidate { index, room, places: 0 });
        0 < room
    }

    fn push(&mut self, others: &[u16], entry: &GroupEntry<'_>) {
        if self.starts.is_empty() {
            self.entries.reserve(self.batch_bytes * 3 / 2);
            self.group.writes.reserve(REQUESTS_MAX.min(self.batch_bytes / 64));
        }
        self.starts.push(self.entries.len() as u32);
        entry.encode(&mut self.entries);
        self.room -= 1;
        self.group.existed |= u64::from(entry.replaces) << entry.place;
        for other in others {
            let peer =
                self.peers.iter_mut().find(|peer| peer.index == *other).expect("`has_room_at` has added it");
            peer.room -= 1;
            peer.places |= 1 << entry.place;
        }
    }

    /// Sends the group to its replicas.
    pub(crate) fn replicate(self, turn: &mut Turn<'_>) {
        let Self { coordinator, mut group, peers, entries, starts, .. } = self;
        // Unlike a counter, a version does not repeat after a restart, so a late response cannot match another group.
        let Some(token) = group.writes.first().map(|write| write.version.time) else { return };
        let all = peers.iter().fold(0, |all, peer| all | peer.places);
        let entry_at = |place: usize| {
            let rank = (all & ((1 << place) - 1)).count_ones() as usize;
            &entries[starts[rank] as usize..starts.get(rank + 1).map_or(entries.len(), |end| *end as usize)]
        };
        group.targets.reserve(peers.len());
        for &Candidate { index, places, .. } in peers.iter().filter(|peer| peer.places != 0) {
            coordinator.shared.link.send_writes(turn, index, token, places_in(places).map(entry_at));
            group.targets.push(GroupTarget {
                member: turn.view.member(index).id,
                sent: places,
                waiting: places,
            });
        }
        group.logged_until = coordinator.shared.log_end();
        coordinator.insert_group(turn, token, group);
    }
}

/// Whether a write is neither a PUT over siblings nor a REMOVE that finds no value.
fn is_plain(is_put: bool, held: Option<Meta>) -> bool {
    if is_put { held.is_none_or(|meta| !meta.is_set()) } else { held.is_some_and(|meta| !meta.removed) }
}

/// Versions and stores a plain write if it fits, and returns the record that it replaced.
#[inline]
fn store(shared: &Shared, now: Instant, partition: u16, write: &mut Write<'_>) -> Option<Option<Meta>> {
    let (mut replaced, mut version) = (None, write.version);
    let outcome = shared.replica.apply_if(partition, write, |meta| {
        shared.clock.observe(meta.map_or(0, |meta| meta.version.time));
        (replaced, version) = (meta, shared.clock.next(now));
        is_plain(write.value.is_some(), meta).then_some(version)
    });
    write.version = version;
    (outcome == Some(WriteOutcome::Applied)).then_some(replaced)
}
