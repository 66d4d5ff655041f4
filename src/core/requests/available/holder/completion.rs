//! Answers a coordinator's [completion check](crate::requests::available::coordinator::completion), and reserves memory for it.
//!
//! Invariant: memory is reserved only for an unknown request, so "no room" never hides a completion record.

use crate::ids::Token;
use crate::peer::{CompletionRecord, Message, Room};
use crate::requests::shared::reply_cache::{Progress, RequestId};
use crate::requests::{Holder, Shared, Turn};
use violet_client::{Format, Status};

impl Holder {
    /// Reports the state of a mutation to another member.
    pub fn on_ask_completion(
        &self,
        turn: &mut Turn<'_>,
        from: u16,
        token: Token,
        request: RequestId,
        room: Option<&Room>,
    ) {
        let known = match self.shared.reply_cache.look_up(turn.now, request) {
            None if self.is_witness_of(turn, from, request.key) => CompletionRecord::Replicated,
            None if room.is_some_and(|room| !self.reserve_memory(turn, room)) => CompletionRecord::NoRoom,
            None => CompletionRecord::Nothing,
            Some(Progress::Retired) if inject!(self.shared.replica, completion_checks_ignore_sessions) => {
                CompletionRecord::Nothing
            }
            // In all three cases the coordinator drops its copy.
            Some(Progress::Running | Progress::Asking | Progress::Retired) => CompletionRecord::Running,
            Some(Progress::Replicated) => CompletionRecord::Replicated,
            Some(Progress::Done(status)) => CompletionRecord::Done(status.code(Format::Protobuf)),
        };
        let has_succeeded = matches!(known, CompletionRecord::Replicated | CompletionRecord::Done(0));
        let number = has_succeeded.then(|| self.shared.replica.numbers.get(request.key.short())).flatten();
        self.shared.send(turn, from, &Message::Completion { token, known, number });
    }

    /// Records the outcome of a request whose write did not carry it. A local execution or outcome takes precedence.
    pub fn on_finished(&self, turn: &mut Turn<'_>, request: RequestId, status: Status) {
        let known = self.shared.reply_cache.look_up(turn.now, request);
        if known.is_some_and(|known| !matches!(known, Progress::Replicated | Progress::Asking)) {
            return;
        }
        self.shared.record(turn, request, Progress::Done(status));
        // Log it: a retry may arrive after this node restarts, while the coordinator is down.
        self.shared.replica.note_done(
            self.shared.clock.latest(turn.now),
            request.key,
            status.code(Format::Protobuf),
        );
    }

    /// Reserves memory if this node is a replica of the key in service. Returns false if that fails.
    pub(crate) fn reserve_memory(&self, turn: &Turn<'_>, room: &Room) -> bool {
        let partition = Shared::partition_of(turn, &room.key);
        !turn.view.is_replica_of(partition, turn.view.me())
            || self.shared.states.condition().is_ejected()
            || self.shared.replica.reserve_memory(
                partition,
                &room.key,
                room.value_bytes as usize,
                self.shared.clock.latest(turn.now),
            )
    }
}
