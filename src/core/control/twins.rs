//! Decides between *twins*: two running processes with one member ID that hear each other, while no member hears both.
//!
//! A node that receives gossip with its own ID sends a notice to the sender. The twin that is in contact with no member loses;
//! if that does not decide, the later one does. A loser without members exits at once. One with members first waits for
//! [`NOTICES_MAX`] notices, because after a network partition the [members' challenge](super::duplicates) may end the other twin.
//!
//! Invariant: only the winner answers a notice, and only the loser exits.
//!
//! If each twin has its own side of a network partition, both may exit when it heals.

use super::Control;
use crate::cluster::{Member, MemberState};
use crate::outbox::Outbox;
use std::net::SocketAddr;
use violet_base::ids::Generation;
use violet_base::peer::greeting::{Greeting, IdReport};
use violet_base::time::{Duration, Instant};

/// A losing twin that is in contact with members exits after this many notices.
pub(super) const NOTICES_MAX: u32 = 15;
/// Notices that follow each other faster count as one.
pub(super) const NOTICE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The notices from the latest twin that this node has lost to.
#[derive(Debug, Default)]
pub(super) struct Notices {
    twin_start: Generation,
    count: u32,
    counted_at: Instant,
}

impl Notices {
    /// Counts a notice, and returns whether the members have had their time to decide.
    pub(super) fn add(&mut self, now: Instant, twin_start: Generation) -> bool {
        if self.twin_start != twin_start {
            *self = Self { twin_start, count: 1, counted_at: now };
        } else if NOTICE_INTERVAL_MIN <= now.since(self.counted_at) {
            (self.count, self.counted_at) = (self.count + 1, now);
        }
        NOTICES_MAX <= self.count
    }
}

impl Control {
    /// Tells generation `start` of a process with this node's ID that this node is running.
    pub(super) fn tell_twin(&self, address: SocketAddr, start: Generation, outbox: &mut Outbox) {
        let report = IdReport {
            refused: start,
            holder: Some(self.me.address),
            directory: self.identity.directory,
            is_alone: self.is_alone(),
            ..IdReport::default()
        };
        self.greet(address, &Greeting { report, ..self.applicants.greeting() }, outbox);
    }

    /// Handles a twin's notice. Returns whether this process must exit.
    pub(super) fn on_twin_notice(&mut self, now: Instant, twin: &Greeting, outbox: &mut Outbox) -> bool {
        let is_alone = self.is_alone();
        let loses =
            (twin.report.is_alone, twin.start, twin.address) < (is_alone, self.generation, self.me.address);
        if !loses {
            // The twin may never receive gossip from this node otherwise.
            self.tell_twin(twin.address, twin.start, outbox);
            return false;
        }
        is_alone || self.twin_notices.add(now, twin.start)
    }

    fn is_alone(&self) -> bool {
        let is_in_contact = |member: &Member| {
            member.id != self.me.id
                && member.state == MemberState::Alive
                && Instant::ZERO < member.peer.heard_at()
        };
        !self.node.view().members().iter().any(is_in_contact)
    }
}
