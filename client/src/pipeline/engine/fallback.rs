//! Repeats a `Get` or `Remove` as a plain command for a server that takes no items.
//!
//! Nothing is remembered: the next operation starts as an item command again, so one such server cannot weaken the calls to
//! others. See "Plain commands" in docs/internals/clients.md.

use super::{Attempts, Engine, Kind, Lane, TcpAttempt};
use crate::wire::{self, Operation, Request, item};

impl Engine {
    /// Queues the plain command for the same server. It gets a new ID, because a course server caches its reply under the old one.
    #[cold]
    pub(super) fn fall_back(&mut self, index: usize, plain: Kind) {
        // If the window has no ID left, the retry timer brings the operation here again.
        let Some((sequence, id)) = self.window.renew(self.slots[index].sequence) else { return };
        self.detach(index);
        self.cancel_tcp_attempt(index);
        let (slot, format) = (&mut self.slots[index], self.options.format);
        let (key, _) = item::Command::decode(format, &slot.datagram).expect("it was encoded here");
        let operation = if plain.is_read() { Operation::Get { key } } else { Operation::Remove { key } };
        slot.datagram.clear();
        wire::encode_request(&Request { format, id, operation }, &mut slot.datagram);
        (slot.kind, slot.sequence, slot.id) = (plain, sequence, id);
        (slot.attempts, slot.tcp_attempt) = (Attempts::default(), TcpAttempt::Spent);
        let server = slot.server;
        self.link(server).queues[Lane::of(plain) as usize].sequences.push_back(sequence);
    }
}
