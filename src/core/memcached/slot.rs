//! One command in a connection's pipeline.

use super::Style;
use super::arena::{Arena, Kept, Mark};
use super::merge::Merged;
use super::order::Access;
use super::transaction::{Answer, Transaction};
use violet_base::time::{Duration, Instant};
use violet_wire::item::{Command, Verb};
use violet_wire::{Format, MessageId, Status, Value};

/// How much of its timeout a command has used.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    /// The command's sequence number within its connection.
    pub(super) command: u64,
    pub(super) delay: Duration,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) style: Style,
    /// Where the arena ended when the command began. All its strings, and those of later commands, come after that.
    pub(super) mark: Mark,
    pub(super) echo: Kept,
    pub(super) state: State,
}

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) id: MessageId,
    pub(super) sequence: u64,
    pub(super) request: Request,
    /// Set if the command may need several requests. `sequence` stays that of the first.
    pub(super) transaction: Option<Box<Transaction>>,
    /// The later commands that the request includes.
    pub(super) merged: Vec<Merged>,
    /// How much of its timeout the command had used before `started`.
    pub(super) budget: Budget,
    pub(super) tries: u32,
    /// No replica of its key is behind a WAN link.
    pub(super) is_near: bool,
    /// What the network was expected to take for the last try.
    pub(super) network_time: Duration,
    pub(super) retry_at: Instant,
    /// When the request's timeout began to run; `None` while it waits for room.
    pub(super) started: Option<Instant>,
    /// The expected length of a large reply, or 0. It counts as held from `started` on.
    pub(super) large_bytes: usize,
    /// What a timeout is reported as.
    pub(super) refusal: Status,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation per command")]
pub(super) enum State {
    Waiting(Waiting),
    /// The command was merged into an earlier slot's request.
    Merged,
    /// One or more consecutive commands whose formatted replies take this many bytes of the backlog.
    Formatted(usize),
    /// The command has its status and encoded reply, and waits for earlier commands.
    Done {
        status: Status,
        reply: Kept,
    },
}

/// What a command asks of the cluster.
#[derive(Debug)]
pub(super) enum Request {
    Item {
        access: Access,
        encoded: EncodedCommand,
    },
    /// No request is in flight: the transaction has not started, or has this answer to process.
    Paused {
        access: Access,
        answer: Option<Box<Answer>>,
    },
    /// A `flush_all`, with its delay.
    Flush(Duration),
}

/// An item command with its request datagram.
#[derive(Debug)]
pub(super) struct EncodedCommand {
    /// The command without its name and value, which are the end of the datagram.
    fields: Command<'static>,
    name_bytes: u32,
    value_bytes: u32,
    pub(super) datagram: Kept,
}

impl EncodedCommand {
    #[inline]
    pub(super) fn new(arena: &mut Arena, id: MessageId, command: &Command<'_>) -> Self {
        let Command { verb, name, value, expiry, token, delta, initial } = *command;
        let no_value = Value { bytes: &[], version: value.version };
        Self {
            fields: Command { verb, name: &[], value: no_value, expiry, token, delta, initial },
            name_bytes: name.len() as u32,
            value_bytes: value.bytes.len() as u32,
            datagram: arena.keep_with(command.raw_bytes(), |out| command.encode(Format::Raw, id, out)),
        }
    }

    /// The command and its datagram.
    #[inline]
    pub(super) fn get<'a>(&'a self, arena: &'a Arena) -> (Command<'a>, &'a [u8]) {
        let datagram = arena.get(&self.datagram);
        let (head, bytes) = datagram.split_at(datagram.len() - self.value_bytes as usize);
        let name = &head[head.len() - self.name_bytes as usize..];
        (Command { name, value: Value { bytes, ..self.fields.value }, ..self.fields }, datagram)
    }
}

impl Slot {
    pub(super) fn waiting(&self) -> Option<&Waiting> {
        match &self.state {
            State::Waiting(waiting) => Some(waiting),
            State::Merged | State::Formatted(_) | State::Done { .. } => None,
        }
    }

    pub(super) fn waiting_mut(&mut self) -> Option<&mut Waiting> {
        match &mut self.state {
            State::Waiting(waiting) => Some(waiting),
            State::Merged | State::Formatted(_) | State::Done { .. } => None,
        }
    }

    /// Its memory outside the queue of slots and the arena, including that of an expected large reply.
    pub(super) fn held_bytes(&self) -> usize {
        let state_bytes = match &self.state {
            State::Formatted(_) => 0,
            State::Merged => size_of::<Merged>(),
            State::Done { reply, .. } => reply.boxed_bytes(),
            State::Waiting(waiting) => {
                waiting.request.datagram().map_or(0, Kept::boxed_bytes)
                    + waiting
                        .transaction
                        .as_ref()
                        .map_or(0, |it| it.held_bytes() + waiting.request.answer_bytes())
                    + waiting.reserved_bytes()
            }
        };
        self.echo.boxed_bytes() + state_bytes
    }
}

impl Waiting {
    /// The memory that is set aside for its reply.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.started.map_or(0, |_| self.large_bytes)
    }

    /// Whether it is a large read that is not sent until its reply has room.
    #[inline]
    pub(super) fn awaits_room(&self) -> bool {
        self.large_bytes != 0 && self.started.is_none() && self.request.datagram().is_some()
    }

    /// Whether its request changes nothing, so that it can be repeated at any time.
    #[inline]
    pub(super) fn is_read(&self) -> bool {
        match &self.transaction {
            Some(transaction) => transaction.is_reading(),
            None => self.request.is_get(),
        }
    }
}

impl Request {
    #[inline]
    pub(super) fn access(&self) -> Option<&Access> {
        match self {
            Self::Item { access, .. } | Self::Paused { access, .. } => Some(access),
            Self::Flush(_) => None,
        }
    }

    #[inline]
    pub(super) fn is_get(&self) -> bool {
        matches!(self, Self::Item { access, .. } if access.verb == Verb::Get)
    }

    pub(super) fn datagram(&self) -> Option<&Kept> {
        match self {
            Self::Item { encoded, .. } => Some(&encoded.datagram),
            Self::Paused { .. } | Self::Flush(_) => None,
        }
    }

    fn answer_bytes(&self) -> usize {
        match self {
            Self::Paused { answer, .. } => answer.as_ref().map_or(0, |answer| answer.reply.len()),
            Self::Item { .. } | Self::Flush(_) => 0,
        }
    }
}
