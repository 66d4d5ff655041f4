//! Record format 2 outside the request path: activation, the sweeps for expiry and eviction, and spreading the floor.

use super::Node;
use super::operations::Refusal;
use crate::cluster::Turn;
use crate::metrics::Metric;
use crate::outbox::Outbox;
use crate::peer::ITEMS_SINCE;
use crate::peer::notice::Notice;
use crate::replica::numbers::AGE_EVERY;
use crate::requests::FrontEnd;
use crate::time::Instant;

/// What the node's tick remembers.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// The floor that all members were sent, and the member that was sent it again last.
    announced: u64,
    reminded: u16,
    aged_at: Instant,
}

impl Node {
    /// Whether record format 2 is activated.
    #[must_use]
    pub fn has_items(&self) -> bool {
        self.roles.shared.has_items()
    }

    /// Activates record format 2 in the cluster.
    ///
    /// # Errors
    /// The node has not joined, or a member may not support the format.
    pub fn activate(&self) -> Result<(), Refusal> {
        if !self.has_items() && !self.states.condition().has_joined() {
            return Err(Refusal::NotJoined);
        }
        self.roles.shared.activate(&self.view.load()).map_err(Refusal::OldMember)
    }

    /// Runs the handlers of a client inside this process, as [`Node::handle`] does those of a datagram.
    #[inline]
    pub fn serve<T>(
        &self,
        now: Instant,
        outbox: &mut Outbox,
        handlers: impl FnOnce(&FrontEnd, &mut Turn<'_>) -> T,
    ) -> T {
        let (mut handlers, mut result) = (Some(handlers), None);
        let mut run = |outbox: &mut Outbox| {
            self.detect_worker_pause(now, outbox);
            let turn =
                &mut Turn { now, view: &self.view.load(), suspect_after: self.suspect_after(now), outbox };
            result = handlers.take().map(|handlers| handlers(&self.roles.front_end, turn));
        };
        match self.replica.commit_queue() {
            None => run(outbox),
            Some(queue) => queue.around(outbox, run),
        }
        result.expect("the handlers have run")
    }

    /// One bounded step of expiry and eviction.
    pub(super) fn review_items(&self, turn: &mut Turn<'_>) {
        if !self.roles.front_end.is_activated(turn) {
            return;
        }
        let upkeep = &mut *self.upkeep.lock();
        if AGE_EVERY <= turn.now.since(upkeep.aged_at) {
            upkeep.aged_at = turn.now;
            self.replica.numbers.age();
        }
        self.update_expiry_time(turn.now);
        if let Some(strict) = &self.roles.strict {
            return strict.delete_expired(turn);
        }
        if self.states.condition().has_joined() {
            turn.outbox.count_many(Metric::ItemsExpired, self.replica.bury_expired());
        }
        turn.outbox.count_many(Metric::RecordsEvicted, self.replica.sweep_evicted());
        self.announce_floor(turn, upkeep);
    }

    /// Sets the time against which reads check expiry. Nothing expires while the node cannot tell whether its clock is right.
    pub(crate) fn update_expiry_time(&self, now: Instant) {
        let time = match inject!(self.replica, expiry_uses_the_own_clock) {
            true => Some(now),
            false => self.clock().time_for_expiry(now).filter(|_| self.states.condition().has_joined()),
        };
        self.replica.expiry.set_now(time.map_or(0, Instant::as_millis));
    }

    /// Sends a new floor to all members, and otherwise the current one to the next, because notices may be lost.
    fn announce_floor(&self, turn: &mut Turn<'_>, upkeep: &mut Upkeep) {
        let (floor, count) = (self.replica.eviction.floor(), turn.view.members().len() as u16);
        upkeep.reminded = (upkeep.reminded + 1) % count;
        let is_new = std::mem::replace(&mut upkeep.announced, floor) < floor;
        for to in if is_new { 0..count } else { upkeep.reminded..upkeep.reminded + 1 } {
            if to != turn.view.me()
                && turn.view.is_up(to)
                && self.link.speaks(&turn.view.member(to).peer, ITEMS_SINCE)
            {
                self.send_notice(turn, to, &Notice::Floor(floor));
            }
        }
    }
}
