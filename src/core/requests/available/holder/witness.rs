//! The CURP witness: keeps a front end's copy of a write until the coordinator's arrives, and replays it if the
//! coordinator fails. See [`crate::requests::available::front_end::fast_path`] for the protocol and [`crate::replica::witness`]
//! for the table.
//!
//! Invariant: a witness serves no reads of the key while it keeps the write.

use super::Holder;
use crate::cluster::Turn;
use crate::ids::{MemberId, RequestKey, Token};
use crate::peer::notice::Notice;
use crate::peer::{CompletionRecord, Message, Write, WriteOutcome};
use crate::replica::witness::Witnessed;
use crate::requests::available::reply_cache::RequestId;
use crate::requests::shared::Shared;
use crate::requests::shared::progress::Progress;
use crate::time::Duration;
use violet_client::{Format, Key, Status};

impl Holder {
    /// Witnesses a write that its coordinator is about to replicate.
    pub fn on_witness(&self, turn: &mut Turn<'_>, from: u16, message: &Message<'_>) {
        let Message::Witness { token, coordinator, write, session } = *message else { return };
        if self.keep_witnessed(turn, coordinator, &write, RequestId { key: write.request, session }) {
            self.shared.send(turn, from, &Message::Witnessed { token });
        }
    }

    /// Stores a witnessed write that its coordinator has accepted.
    pub fn on_commit(&self, turn: &mut Turn<'_>, from: u16, message: &Message<'_>) {
        let Message::Commit { token, key, version, request, session } = *message else { return };
        let witnessed = self.shared.replica.witnesses.of_key(&key);
        let Some(write) =
            witnessed.iter().find(|it| (it.request, it.version) == (request, version)).map(Witnessed::write)
        else {
            return self.shared.send(turn, from, &Message::Notice(&Notice::NotWitnessed(token).encode()));
        };
        self.on_write(
            turn,
            from,
            &Message::Write { token, write, session, hint_for: None, replaces: true, only_if_present: false },
        );
    }

    /// Tries to witness a write. Returns whether it is now witnessed, stored or superseded here.
    pub(crate) fn keep_witnessed(
        &self,
        turn: &Turn<'_>,
        coordinator: MemberId,
        write: &Write<'_>,
        request: RequestId,
    ) -> bool {
        if self.shared.is_sync() {
            return false;
        }
        let partition = Shared::partition_of(turn, &write.key);
        self.shared.clock.observe(write.version.time);
        let is_here = || {
            self.shared.replica.meta(partition, &write.key).is_some_and(|held| write.version <= held.version)
        };
        if self.reply_cache.look_up(turn.now, request).is_some() || is_here() {
            return true;
        }
        if self.shared.replica.has_wiped(write.version) {
            // The write came after the wipeout, so it needs a later version.
            return false;
        }
        let holders = turn.view.holders(partition, turn.now, turn.suspect_after);
        let Some(index) = turn.view.index_of(coordinator) else { return false };
        // This may be a retry of a finished write, which must not execute again.
        let may_be_repeat = self.may_have_missed_requests(turn, partition, holders.as_slice())
            && !inject!(self.shared.replica, retries_are_witnessed);
        !may_be_repeat && self.become_witness(turn, index, write)
    }

    fn become_witness(&self, turn: &Turn<'_>, coordinator: u16, write: &Write<'_>) -> bool {
        let value_bytes = write.value.map_or(0, |value| value.bytes.len());
        let partition = Shared::partition_of(turn, &write.key);
        // A witness promises to store the write, which it cannot do while its disk is behind.
        if self.shared.replica.is_behind()
            || !self.shared.replica.reserve_memory(
                partition,
                &write.key,
                value_bytes,
                self.shared.clock.latest(turn.now),
            )
        {
            return false;
        }
        let coordinator = turn.view.member(coordinator);
        let due = turn.now + self.coordinator_timeout(turn, coordinator.id);
        let process = (coordinator.id, coordinator.peer.generation());
        let arrives_by = turn.now + self.shared.settings.stale_after + turn.round_trip(coordinator.id);
        let arrives_by =
            if inject!(self.shared.replica, late_requests_are_lost) { turn.now } else { arrives_by };
        let witnessed = Witnessed::new(write, process, due, arrives_by);
        let is_kept =
            witnessed.is_some_and(|witnessed| self.shared.replica.witnesses.keep(turn.now, witnessed));
        if is_kept {
            // Start the silence timer. Otherwise a dead coordinator is never suspected, and retries keep going to it.
            coordinator.peer.note_asked(turn.now);
        }
        is_kept
    }

    /// By the triangle inequality, the coordinator's copy arrives at most one RTT to it after the front end's.
    fn coordinator_timeout(&self, turn: &Turn<'_>, coordinator: MemberId) -> Duration {
        self.shared.settings.hint_after + turn.timeout([coordinator])
    }

    /// The coordinator of a witnessed write, if it is usable and has not restarted.
    fn coordinator_of(&self, turn: &Turn<'_>, witnessed: &Witnessed) -> Option<u16> {
        let (member, generation) = witnessed.coordinator;
        let is_there = |index: &u16| {
            let same_start = turn.view.member(*index).peer.generation() == generation;
            same_start && turn.is_usable(*index)
        };
        turn.view.index_of(member).filter(is_there)
    }

    /// Queries late coordinators and replays the writes of failed ones. A query waits until `arrives_by`: before that,
    /// the request could reach the coordinator just after it answers "unknown".
    pub(crate) fn check_overdue_witnessed(&self, turn: &mut Turn<'_>) {
        let patience = |member| self.coordinator_timeout(turn, member);
        for witnessed in self.shared.replica.witnesses.take_due(turn.now, patience) {
            let write = witnessed.write();
            let held = self.shared.replica.meta(Shared::partition_of(turn, &write.key), &write.key);
            let is_replaced = held.is_some_and(|held| write.version <= held.version);
            if is_replaced || self.shared.replica.has_wiped(write.version) {
                self.shared.replica.witnesses.release(&write.key, write.request);
            } else if let Some(coordinator) = self.coordinator_of(turn, &witnessed) {
                if turn.now < witnessed.arrives_by || !self.shared.link.may_resend(turn, coordinator, 0) {
                    continue;
                }
                let (token, request) = (write.request.short(), write.request);
                let message = Message::AskCompletion { token, request, session: None, room: None };
                self.shared.send(turn, coordinator, &message);
            } else {
                self.replay_witnessed(turn, &witnessed);
            }
        }
    }

    /// Handles a coordinator's answer about a witnessed write. Returns whether one matched.
    ///
    /// An unknown or refused write was never acknowledged and will not arrive, so it is released. Any other will arrive
    /// by retransmission or as a hint.
    pub(crate) fn on_witnessed_completion(
        &self,
        from: MemberId,
        token: Token,
        known: CompletionRecord,
    ) -> bool {
        let witnessed = self.shared.replica.witnesses.of_request(|request| request.short() == token);
        let Some(witnessed) = witnessed.filter(|one| one.coordinator.0 == from) else { return false };
        let refused = CompletionRecord::Done(Status::OutOfSpace.code(Format::Protobuf));
        if known == CompletionRecord::Nothing || known == refused {
            self.shared.replica.witnesses.release(&witnessed.write().key, witnessed.request);
        }
        true
    }

    /// Stops witnessing a request that its coordinator checks, and so has not confirmed. Returns whether this node witnesses it for
    /// another process than `asker`.
    pub(super) fn release_for(&self, turn: &Turn<'_>, asker: u16, request: RequestKey) -> bool {
        let (member, witnesses) = (turn.view.member(asker), &self.shared.replica.witnesses);
        witnesses.decline(request, turn.now + self.shared.settings.reply_window);
        let Some(witnessed) = witnesses.of_request(|known| known == request) else { return false };
        let is_askers = witnessed.coordinator == (member.id, member.peer.generation());
        if is_askers {
            witnesses.release(&witnessed.write().key, request);
        }
        !is_askers
    }

    /// Must be called before coordinating a key. Returns the live coordinator of a witnessed write, which keeps
    /// ordering the key. Writes of failed coordinators are replayed first.
    pub(crate) fn take_over(&self, turn: &mut Turn<'_>, key: &Key) -> Option<u16> {
        for witnessed in self.shared.replica.witnesses.of_key(key) {
            if let Some(coordinator) = self.coordinator_of(turn, &witnessed) {
                return Some(coordinator);
            }
            self.replay_witnessed(turn, &witnessed);
        }
        None
    }

    /// Applies a witnessed write whose coordinator failed, and stores hints for the other replicas.
    fn replay_witnessed(&self, turn: &mut Turn<'_>, witnessed: &Witnessed) {
        let write = witnessed.write();
        if inject!(self.shared.replica, witnesses_forget) {
            return self.shared.replica.witnesses.release(&write.key, write.request);
        }
        let partition = Shared::partition_of(turn, &write.key);
        if self.shared.replica.replace(partition, &write) == WriteOutcome::Applied {
            self.reply_cache.record_or_count(turn, write.request, Progress::Replicated);
            for &primary in turn.view.replicas_of(partition) {
                if primary != turn.view.me() {
                    self.keep_hint(turn, turn.view.member(primary).id, &write);
                }
            }
        }
        self.shared.replica.witnesses.release(&write.key, write.request);
    }
}
