//! Builds a [write group](super::group) from a client batch, checking the node and each replica once per batch.
//!
//! Invariant: a write joins only if the single-request path would store it here and send it to exactly its replicas,
//! without a completion check or memory reservation. Any other write is left untouched.

use super::Coordinator;
use super::group::{GroupedWrite, WriteGroup};
use super::write_op::Kind;
use crate::cluster::Turn;
use crate::config::WriteRule;
use crate::ids::{RequestKey, Token};
use crate::metrics::Metric;
use crate::peer::{GroupEntry, SESSIONS_SINCE};
use crate::replica::state::ReplicaState;
use crate::requests::available::execute::Executed;
use crate::requests::available::reply_cache::{Admission, Cost, RequestId};
use crate::requests::op::{Change, Client, Op};
use crate::requests::shared::batch::{Batch, places_in};
use crate::requests::shared::commit::Evidence;
use crate::requests::shared::evaluate::Decision;
use crate::requests::shared::store::{Update, Versioning};
use crate::requests::shared::targets::GroupTarget;
use crate::requests::shared::{PerRequest, Shared};
use crate::time::Instant;
use smallvec::SmallVec;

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
    /// The whole batch, which bounds those buffers.
    ops: &'a [Op<'a>],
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
        ops: &'a [Op<'a>],
        received_at: Instant,
    ) -> Self {
        let shared = &coordinator.shared;
        let is_healthy = turn.view.is_settled()
            && turn.view.is_available(turn.view.me(), turn.now, turn.suspect_after)
            && !shared.replica.is_short()
            && !shared.replica.is_behind()
            && !shared.replica.is_read_only()
            && !coordinator.holder.may_lack_completions(turn.now)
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
            ops,
        }
    }

    /// Executes a PUT or REMOVE if it is eligible, and returns whether it did. A write without other replicas is
    /// acknowledged at once.
    #[inline]
    pub(crate) fn try_add(
        &mut self,
        turn: &Turn<'_>,
        op: &Op<'_>,
        change: &Change<'_>,
        place: u8,
        batch: &mut Batch,
    ) -> bool {
        let Op { client: Client { format, id, .. }, ref key, partition, .. } = *op;
        let (shared, reply_cache) = (&*self.coordinator.shared, &*self.coordinator.reply_cache);
        let Some(others) = self.other_replicas(turn, op) else { return false };
        let identity = RequestId::new(RequestKey::of(op.datagram), id);
        let update = Update { partition, key, change, request: identity.key, token: 0 };
        let mut scratch = Vec::new();
        // Pacing would charge a write that is declined below twice, so look first where that is likely or costly.
        if (change.is_removal() || reply_cache.is_nearly_full())
            && !shared.decide(turn.now, &update, &mut scratch).is_ok_and(|it| is_groupable(it.decision))
        {
            return false;
        }
        if reply_cache.begin(turn.now, identity, Cost::of_write(turn, 1 + others.len())) != Admission::New {
            return false;
        }
        let (mut write, mut replaces, mut replaced_tombstone) = (update.plain_write(), false, None);
        let executed = shared.execute(turn.now, &update, &mut write, &mut scratch, |decision, held| {
            replaces = held.is_some_and(|meta| !meta.removed);
            replaced_tombstone = held.filter(|meta| meta.removed).map(|meta| meta.version);
            is_groupable(decision).then_some(Versioning::Next)
        });
        if !matches!(executed, Executed::Stored) {
            reply_cache.forget(identity.key);
            return false;
        }
        turn.outbox.count(Metric::WritesCoordinated);
        if others.is_empty()
            && let Some(committed) = shared.commit(turn, Evidence::Grouped { targets: &[], logged_until: 0 })
        {
            self.coordinator.complete_grouped(turn, identity.key, &committed);
            batch.acknowledge(committed, [(place, format, id)].into_iter());
            return true;
        }
        self.push(others, &GroupEntry { place, replaces, session: identity.session, write });
        self.group.writes.push(GroupedWrite {
            place,
            format,
            id,
            request: identity.key,
            key: *key,
            partition,
            kind: if write.value.is_some() { Kind::Put } else { Kind::Remove },
            version: write.version,
            replaced_tombstone,
        });
        true
    }

    /// The other replicas of a key, if this node leads it and all of them can take the write.
    #[inline]
    fn other_replicas<'v>(&mut self, turn: &Turn<'v>, op: &Op<'_>) -> Option<&'v [u16]> {
        let (shared, partition) = (&*self.coordinator.shared, op.partition);
        let (first, others) = turn.view.replicas_of(partition).split_first()?;
        let is_eligible = 0 < self.room
            && *first == turn.view.me()
            && shared.rules.state(turn.view, partition) == ReplicaState::InSync
            && !turn.view.is_new_replica(partition)
            && !shared.replica.witnesses.awaits(&op.key)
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
            && !peer.refused_space_within(turn.now, super::plan::SPACE_PAUSE)
            && !peer.was_unreachable(turn.now, settings.reply_window);
        let room = if is_healthy { settings.peer_pending_max - peer.in_flight() } else { 0 };
        self.peers.push(Candidate { index, room, places: 0 });
        0 < room
    }

    fn push(&mut self, others: &[u16], entry: &GroupEntry<'_>) {
        if self.starts.is_empty() {
            self.entries.reserve(self.ops.iter().map(|op| op.datagram.len()).sum::<usize>() * 3 / 2);
            self.group.writes.reserve(self.ops.len());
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
fn is_groupable(decision: Decision) -> bool {
    matches!(decision, Decision::Store { .. } | Decision::Remove)
}
