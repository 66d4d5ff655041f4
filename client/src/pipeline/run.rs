//! Merges the front of a key's backlog into one request, and derives each operation's result from its reply.
//!
//! All operations of a *run* were submitted before that request is sent, and complete after it. So they can take effect at its
//! instant, in submission order. Reads share one read, increments send their sum, and sets send only the last, while each read
//! among them returns the set before it. The results of other writes cannot be derived, so they go alone.

use std::collections::VecDeque;
use std::time::Duration;

use super::key_order::Waiter;
use super::{Error, Output};
use crate::ids::scramble;
use crate::prepared::{Kind, Prepared, Shape};
use crate::results::{Item, Stored};
use crate::wire::Format;
use crate::wire::batch::request_pieces::ITEM_BYTES_MAX;
use crate::wire::item::{Expiry, Verb};

/// Tokens have 53 bits, so that JSON numbers can hold them.
const TOKEN_SHIFT: u32 = 11;

#[derive(Debug)]
pub(super) struct Run {
    /// In submission order; never empty.
    pub(super) members: Vec<Waiter>,
    /// The member whose command is sent.
    carrier: usize,
    /// The number of operations at the front of `members` that have missed their deadlines.
    pub(super) expired: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    ReadValue,
    ReadItem,
    Set,
    Increment,
    Other,
}

impl Run {
    /// Takes the longest run from a backlog, which must not be empty.
    pub(super) fn take(backlog: &mut VecDeque<Waiter>) -> Self {
        let first = backlog[0].command.prepared();
        let count =
            1 + backlog.iter().skip(1).take_while(|next| joins(&first, &next.command.prepared())).count();
        let members = Vec::from_iter(backlog.drain(..count));
        let last = |role| members.iter().rposition(|member| role_of(&member.command.prepared()) == role);
        let carrier = last(Role::Set).or_else(|| last(Role::ReadItem)).unwrap_or(0);
        Self { members, carrier, expired: 0 }
    }

    /// The command with the effect of the whole run.
    pub(super) fn request(&self) -> Prepared<'_> {
        let mut request = self.members[self.carrier].command.prepared();
        if role_of(&request) == Role::Increment {
            // The first increment creates a missing counter without adding its own delta.
            let (later, arguments) = (self.later_steps(), &mut request.arguments);
            arguments.delta = arguments.delta.wrapping_add(later);
            arguments.initial = arguments.initial.map(|initial| initial.wrapping_add(later));
        }
        request
    }

    fn later_steps(&self) -> u64 {
        self.members[1..]
            .iter()
            .map(|member| member.command.prepared().arguments.delta)
            .fold(0, u64::wrapping_add)
    }

    /// The result of each member, given the output of the request.
    pub(super) fn outputs(&self, format: Format, output: &Output) -> impl Iterator<Item = Output> {
        let (mut later, mut set) = (self.later_steps(), 0);
        self.members.iter().enumerate().map(move |(position, member)| {
            let command = member.command.prepared();
            let value = |bytes: &[u8], version| {
                let version = if format == Format::Raw { 0 } else { version };
                Output::Value(Stored { bytes: bytes.into(), version })
            };
            let role = role_of(&command);
            set = if role == Role::Set { position } else { set };
            let stored = self.members[set].command.prepared().arguments;
            match (role, output) {
                (Role::Increment, Output::Number(last)) => {
                    later = later.wrapping_sub(if position == 0 { 0 } else { command.arguments.delta });
                    Output::Number(last.wrapping_sub(later))
                }
                (Role::Set, &Output::Stored(token)) => Output::Stored(self.token_of(set, token)),
                (Role::ReadValue, Output::Stored(_) | Output::Done) => {
                    value(stored.value.bytes, stored.value.version)
                }
                (Role::ReadValue, Output::Item(item)) => value(&item.value, item.flags.cast_signed()),
                (Role::ReadItem, &Output::Stored(token)) => Output::Item(Item {
                    value: stored.value.bytes.into(),
                    flags: stored.value.version.cast_unsigned(),
                    token: self.token_of(set, token),
                    ttl: if let Expiry::AfterMs(ms) = stored.expiry {
                        Some(Duration::from_millis(ms))
                    } else {
                        None
                    },
                }),
                _ => output.clone(),
            }
        })
    }

    /// The token that the set at this position returns. An overwritten set gets one that matches no item.
    fn token_of(&self, set: usize, last: u64) -> u64 {
        if set == self.carrier {
            last
        } else {
            (scramble(last.wrapping_add(set as u64)) >> TOKEN_SHIFT).max(1)
        }
    }

    /// For each member, whether it runs again after the request has failed. Otherwise it shares the error. A read must not see
    /// a later write, so it fails if one may have executed.
    pub(super) fn survivors(&self, error: &Error, may_have_executed: bool) -> Vec<bool> {
        let sent = self.members[self.carrier].command.kind();
        let survives = |(position, member): (usize, &Waiter)| match member.command.kind() {
            kind if sent.is_read() => kind != sent && error.is_rejection(),
            kind => {
                kind.is_read() && (self.carrier < position || (error.is_rejection() && !may_have_executed))
            }
        };
        self.members.iter().enumerate().map(survives).collect()
    }
}

fn role_of(command: &Prepared<'_>) -> Role {
    match command.kind {
        Kind::Item { verb: Verb::Get, shape: Shape::Value, .. } => Role::ReadValue,
        Kind::Item { verb: Verb::Get, has_token: false, .. } => Role::ReadItem,
        // Nodes may refuse a longer value, which must not succeed by being overwritten.
        Kind::Put
        | Kind::Item { verb: Verb::Set, has_token: false, shape: Shape::Done | Shape::Token, .. }
            if command.arguments.value.bytes.len() <= ITEM_BYTES_MAX =>
        {
            Role::Set
        }
        Kind::Item { verb: Verb::Increment, shape: Shape::Number, .. } => Role::Increment,
        Kind::Put
        | Kind::Get
        | Kind::Remove
        | Kind::Item { .. }
        | Kind::Scan { .. }
        | Kind::Verbatim { .. } => Role::Other,
    }
}

fn joins(first: &Prepared<'_>, next: &Prepared<'_>) -> bool {
    // Keys can share a hash.
    first.arguments.name == next.arguments.name
        && match (role_of(first), role_of(next)) {
            (Role::ReadValue | Role::ReadItem, Role::ReadValue | Role::ReadItem)
            | (Role::Set, Role::ReadValue) => true,
            (Role::Set, Role::ReadItem) => matches!(first.kind, Kind::Item { shape: Shape::Token, .. }),
            (Role::Set, Role::Set) => first.kind == next.kind,
            (Role::Increment, Role::Increment) => {
                first.arguments.initial.is_some() == next.arguments.initial.is_some()
            }
            _ => false,
        }
}
