//! The controller's bulk requests to backups.

use crate::cluster::Turn;
use crate::requests::strict::chains::Id;
use violet_base::ids::MemberId;
use violet_base::sorted::VecMap;
use violet_store::backup::LogId;
use violet_store::backup::message::{Request, Response};

/// The tickets of this module's bulk requests have this bit.
pub(super) const TICKET_BIT: u64 = 1 << 63;
/// The most bulk requests in flight: as many as the transport has connections.
const ASKS_MAX: usize = 16;

/// Why a bulk request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Upkeep,
    Inventory(LogId),
    Replay,
}

/// The bulk requests in flight: at most one per member, because each has one connection.
#[derive(Debug, Default)]
pub(super) struct Asks {
    pub(super) open: VecMap<Id, Ask>,
    pub(super) tickets: u64,
}

#[derive(Debug)]
pub(super) struct Ask {
    pub(super) ticket: u64,
    pub(super) purpose: Purpose,
    /// Whether the request went to an active member. If so, it fails when that member is deactivated.
    pub(super) was_active: bool,
}

/// A decoded response and the bytes after it; `None` if the request has failed.
pub(super) type Answer<'a> = Option<(Response, &'a [u8])>;

impl Asks {
    pub(super) fn is_free(&self, member: Id) -> bool {
        self.open.len() < ASKS_MAX && !self.open.contains_key(&member)
    }

    /// Records that the request just sent to `member` does not require that member to be active.
    pub(super) fn note_inactive(&mut self, member: Id) {
        self.open.entry(member).and_modify(|ask| ask.was_active = false);
    }

    /// Sends a request if the member is known and idle, and returns its ticket. Tickets increase.
    pub(super) fn ask(
        &mut self,
        turn: &mut Turn<'_>,
        member: Id,
        purpose: Purpose,
        (request, bytes): (&Request, &[u8]),
    ) -> Option<u64> {
        let address =
            turn.view.member(turn.view.index_of(MemberId(member)).filter(|_| self.is_free(member))?).address;
        self.tickets += 1;
        self.open.insert(member, Ask { ticket: self.tickets | TICKET_BIT, purpose, was_active: true });
        turn.outbox.ask_bulk(
            address,
            MemberId(member),
            self.tickets | TICKET_BIT,
            &[&request.encode(), bytes].concat(),
        );
        Some(self.tickets | TICKET_BIT)
    }
}
