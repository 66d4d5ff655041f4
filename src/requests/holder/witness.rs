//! The holder as a witness: it keeps a write that its front end has told it of until the coordinator's own message
//! comes, and passes it on if the coordinator is gone. Why: [`crate::requests::front_end::fast_path`]; what is kept:
//! [`crate::replica::witness`].

use crate::ids::{MemberId, RequestKey, Token};
use crate::metrics::Metric;
use crate::peer::{CompletionRecord, Message, Write, WriteOutcome};
use crate::replica::witness::Witnessed;
use crate::requests::shared::reply_cache::Progress;
use crate::requests::{Holder, Shared, Turn};
use crate::time::Duration;
use violet_client::{Format, Key, Status};

impl Holder {
    /// A front end tells of a write that its coordinator is about to send.
    pub fn on_witness(&self, turn: &mut Turn<'_>, from: u16, message: &Message<'_>) {
        let Message::Witness { token, coordinator, write } = *message else { return };
        if self.keep_witnessed(turn, coordinator, &write) {
            self.shared.send(turn, from, &Message::Witnessed { token });
        }
    }

    /// Whether this node has the write now, in whatever way.
    pub(crate) fn keep_witnessed(&self, turn: &Turn<'_>, coordinator: MemberId, write: &Write<'_>) -> bool {
        let partition = Shared::partition_of(turn, &write.key);
        self.shared.clock.observe(write.version.time);
        let is_here = || {
            self.shared.replica.meta(partition, &write.key).is_some_and(|held| write.version <= held.version)
        };
        if self.shared.reply_cache.look_up(turn.now, write.request).is_some() || is_here() {
            return true;
        }
        if self.shared.replica.has_wiped(write.version) {
            // The write came after the wipe-out and has to start over above it.
            return false;
        }
        let holders = turn.view.holders(partition, turn.now, turn.suspect_after);
        let Some(index) = turn.view.index_of(coordinator) else { return false };
        // The write may be the repeat of one that was done long ago, and must not happen again.
        let may_be_repeat = self.shared.may_have_missed_requests(turn, partition, holders.as_slice())
            && !inject!(self.shared.replica, repeats_have_witnesses);
        !may_be_repeat && self.become_witness(turn, index, write)
    }

    fn become_witness(&self, turn: &Turn<'_>, coordinator: u16, write: &Write<'_>) -> bool {
        let value_bytes = write.value.map_or(0, |value| value.bytes.len());
        let partition = Shared::partition_of(turn, &write.key);
        // A witness promises to store the write, which it cannot do while its disk is behind.
        if self.shared.replica.is_behind()
            || !self.shared.replica.keep_room(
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
        let is_kept = witnessed.is_some_and(|witnessed| self.shared.replica.witnesses.keep(witnessed));
        if is_kept {
            // It owes this node a message. A member that owes nothing never counts as silent, and repeats of the write
            // that come here would go to a coordinator that is dead.
            coordinator.peer.note_asked(turn.now);
        }
        is_kept
    }

    /// By the triangle inequality the coordinator's message comes at most one round trip from here to there later than
    /// the front end's.
    fn coordinator_timeout(&self, turn: &Turn<'_>, coordinator: MemberId) -> Duration {
        self.shared.settings.hint_after + turn.round_trip(coordinator)
    }

    /// The process that coordinates a witnessed write, if it is there.
    fn coordinator_of(&self, turn: &Turn<'_>, witnessed: &Witnessed) -> Option<u16> {
        let (member, generation) = witnessed.coordinator;
        let is_there = |index: &u16| {
            let same_start = turn.view.member(*index).peer.generation() == generation;
            same_start && turn.is_usable(*index)
        };
        turn.view.index_of(member).filter(is_there)
    }

    /// Late coordinators are asked what became of their writes. What coordinators that are gone have left is passed on.
    /// None is asked before the request must have reached it: the request could arrive right after the answer that it
    /// is unknown.
    pub(crate) fn look_after_witnessed(&self, turn: &mut Turn<'_>) {
        let patience = |member| self.coordinator_timeout(turn, member);
        for witnessed in self.shared.replica.witnesses.take_due(turn.now, patience) {
            let write = witnessed.write();
            let held = self.shared.replica.meta(Shared::partition_of(turn, &write.key), &write.key);
            let is_replaced = held.is_some_and(|held| write.version <= held.version);
            if is_replaced || self.shared.replica.has_wiped(write.version) {
                self.shared.replica.witnesses.release(&write.key, write.request);
            } else if let Some(coordinator) = self.coordinator_of(turn, &witnessed) {
                if turn.now < witnessed.arrives_by {
                    continue;
                }
                turn.outbox.count(Metric::Retransmissions);
                let (token, request) = (write.request.short(), write.request);
                let message = Message::AskCompletion { token, request, room: None };
                self.shared.send(turn, coordinator, &message);
            } else {
                self.pass_on(turn, &witnessed);
            }
        }
    }

    /// What a coordinator knows of a write that this node is a witness of. A coordinator that knows it sends it until
    /// it is here, or is kept as a hint; one that does not has never had the request, and no client was told that it is
    /// done. What it refused for want of space never comes.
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

    /// Whether this node knows of a request as a witness, from another process than the one that asks.
    pub(crate) fn is_witness_of(&self, turn: &Turn<'_>, asker: u16, request: RequestKey) -> bool {
        let member = turn.view.member(asker);
        let witnessed = self.shared.replica.witnesses.of_request(|known| known == request);
        witnessed.is_some_and(|one| one.coordinator != (member.id, member.peer.generation()))
    }

    /// To be called before this node orders writes of a key. Another coordinator ordered those that it is a witness of.
    /// If that one is there, it goes on ordering; if not, its writes come first.
    pub(crate) fn take_over(&self, turn: &mut Turn<'_>, key: &Key) -> Option<u16> {
        for witnessed in self.shared.replica.witnesses.of_key(key) {
            if let Some(coordinator) = self.coordinator_of(turn, &witnessed) {
                return Some(coordinator);
            }
            self.pass_on(turn, &witnessed);
        }
        None
    }

    /// Keeps a witnessed write whose coordinator is gone, for the other holders as hints.
    fn pass_on(&self, turn: &mut Turn<'_>, witnessed: &Witnessed) {
        let write = witnessed.write();
        if inject!(self.shared.replica, witnesses_forget) {
            return self.shared.replica.witnesses.release(&write.key, write.request);
        }
        let partition = Shared::partition_of(turn, &write.key);
        if self.shared.replica.replace(partition, &write) == WriteOutcome::Applied {
            self.shared.reply_cache.record(turn.now, write.request, Progress::Replicated);
            for &primary in turn.view.replicas_of(partition) {
                if primary != turn.view.me() {
                    self.keep_hint(turn, turn.view.member(primary).id, &write);
                }
            }
        }
        self.shared.replica.witnesses.release(&write.key, write.request);
    }
}
