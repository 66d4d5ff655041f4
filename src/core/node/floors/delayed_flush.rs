//! `flush_all` with a delay. Members share and log a [`FlushSchedule`], and each raises its eviction floor when that is due.
//!
//! Invariant: the floor is the due time, so a member that applies it late erases nothing that was written after that time.

use super::FloorExchange;
use crate::cluster::Turn;
use crate::node::current_view::TICK_EVERY;
use violet_base::events::Level;
use violet_base::ids::Token;
use violet_base::peer::notice::{FlushSchedule, Notice};
use violet_base::time::{Duration, Instant};

/// After a pause, the members have this long to report a newer schedule. A node gets about one report per tick.
const REPORTS_WITHIN: Duration = Duration::from_secs(1);

/// The state that [`FloorExchange::review_delayed_flush`] keeps between ticks.
#[derive(Debug, Default)]
pub(in crate::node) struct FlushTimer {
    logged: FlushSchedule,
    ticked_at: Option<Instant>,
    held_until: Instant,
}

impl FloorExchange {
    /// Logs the schedule if it has changed, and applies it if it is due. Call it every tick.
    pub(in crate::node) fn review_delayed_flush(&self, turn: &mut Turn<'_>, timer: &mut FlushTimer) {
        let (eviction, schedule) = (&self.replica.eviction, self.replica.eviction.schedule());
        if std::mem::replace(&mut timer.logged, schedule) != schedule {
            self.metadata.persist_scope();
        }
        let pause_min = turn.suspect_after.max(2 * TICK_EVERY);
        if timer.ticked_at.replace(turn.now).is_some_and(|last| pause_min < turn.now.since(last)) {
            timer.held_until = turn.now + REPORTS_WITHIN;
        }
        let is_due =
            eviction.floor() < schedule.due_at && schedule.due_at <= self.clock.latest(turn.now).as_nanos();
        // A node that was down or paused must first hear whether the flush was cancelled.
        if is_due
            && self.states.condition().has_joined()
            && timer.held_until <= turn.now
            && self.has_heard_all_scopes(turn)
        {
            eviction.note_flush(schedule.due_at);
            self.shared.raise_floor(schedule.due_at);
            turn.outbox.say(Level::Warn, "flush", "a delayed flush_all erases all keys".to_owned());
        }
    }

    /// Adopts, logs and acknowledges the schedule from the front end that received a delayed `flush_all`.
    pub(in crate::node) fn on_flush_schedule(
        &self,
        turn: &mut Turn<'_>,
        from: u16,
        token: Token,
        schedule: FlushSchedule,
    ) {
        self.adopt_schedule(schedule);
        self.metadata.persist_scope();
        self.link.send_notice(turn, from, &Notice::Flushed(token, schedule.due_at, 0));
    }

    pub(super) fn adopt_schedule(&self, schedule: FlushSchedule) {
        self.replica.eviction.merge_schedule(schedule);
    }
}
