//! Answers a coordinator's [completion check](crate::requests::coordinator::completion), and reserves memory for it.

use crate::ids::{RequestKey, Token};
use crate::peer::{CompletionRecord, Message, Room};
use crate::requests::shared::reply_cache::Progress;
use crate::requests::{Holder, Shared, Turn};
use violet_client::{Format, Status};

impl Holder {
    /// Another coordinator asks what became of a mutation.
    pub fn on_ask_completion(
        &self,
        turn: &mut Turn<'_>,
        from: u16,
        token: Token,
        request: RequestKey,
        room: Option<&Room>,
    ) {
        let known = match self.shared.reply_cache.look_up(turn.now, request) {
            None if self.is_witness_of(turn, from, request) => CompletionRecord::Replicated,
            None if room.is_some_and(|room| !self.keep_room(turn, room)) => CompletionRecord::NoRoom,
            None => CompletionRecord::Nothing,
            Some(Progress::Running(_) | Progress::Asking(_)) => CompletionRecord::Running,
            Some(Progress::Replicated) => CompletionRecord::Replicated,
            Some(Progress::Done(status)) => CompletionRecord::Done(status.code(Format::Protobuf)),
        };
        self.shared.send(turn, from, &Message::Completion { token, known });
    }

    /// A request ended at its coordinator and left no write here, or one that does not say how it ended. What this node
    /// itself makes of the request counts.
    pub fn on_finished(&self, turn: &mut Turn<'_>, request: RequestKey, existed: bool) {
        let known = self.shared.reply_cache.look_up(turn.now, request);
        if known.is_some_and(|known| !matches!(known, Progress::Replicated | Progress::Asking(_))) {
            return;
        }
        let status = if existed { Status::Success } else { Status::NoSuchKey };
        self.shared.reply_cache.record(turn.now, request, Progress::Done(status));
        // Its coordinator may not be there when this node starts again and the request is repeated.
        self.shared.replica.note_done(
            self.shared.clock.latest(turn.now),
            request,
            status.code(Format::Protobuf),
        );
    }

    /// Keeps room here, if this node holds the key; says whether there is any.
    pub(crate) fn keep_room(&self, turn: &Turn<'_>, room: &Room) -> bool {
        let partition = Shared::partition_of(turn, &room.key);
        !turn.view.is_replica_of(partition, turn.view.me())
            || self.shared.replica.keep_room(
                partition,
                &room.key,
                room.value_bytes as usize,
                self.shared.clock.latest(turn.now),
            )
    }
}
