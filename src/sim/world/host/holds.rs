//! Stops one thread of a process before a lock, while its other threads and the rest of the world go on.
//!
//! Invariant: as in the server, a stopped thread keeps its outbox and its connection, and sends nothing until its handler ends.

use super::Process;
use crate::world::coroutine::{Coroutine, Ran};
use std::num::NonZeroUsize;
use std::sync::Arc;
use violet_base::time::{Duration, Instant};
use violet_core::memcached::Connection;
use violet_core::node::Node;
use violet_core::outbox::Outbox;

/// Where a thread is to stop.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    /// What it is doing.
    pub handler: Handler,
    /// The number of the lock point, counted through all such handlers from now on.
    pub point: NonZeroUsize,
    /// From now until it continues, or until the hold lapses unreached.
    pub time: Duration,
}

/// A kind of handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handler {
    /// Handles a client's datagram or connection.
    Request,
    /// Handles a member's datagram.
    Frame,
    /// The listener's timers.
    Tick,
}

impl Hold {
    /// Checks that this build has lock points.
    ///
    /// # Errors
    /// It is a release build.
    pub fn check_build() -> Result<(), String> {
        const ADVICE: &str =
            "holding a thread needs a test build; 'make sim-build' makes target/debug/violet";
        if violet_base::inject::IS_ENABLED { Ok(()) } else { Err(ADVICE.into()) }
    }
}

impl Handler {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Request, Self::Frame, Self::Tick];

    /// Its name in scripts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Frame => "frame",
            Self::Tick => "tick",
        }
    }
}

/// The connection that a handler has served, if any, with the index of its session.
pub(crate) type Served = Option<(usize, Box<Connection>)>;

/// The holds of one process.
#[derive(Debug, Default)]
pub(super) struct Holds {
    waiting: Vec<Trap>,
    stopped: Vec<(Trap, Coroutine<(Outbox, Served)>)>,
    /// The outboxes of idle threads.
    outboxes: Vec<Outbox>,
}

#[derive(Debug)]
struct Trap {
    handler: Handler,
    points_left: usize,
    until: Instant,
}

impl Process {
    pub(crate) fn add_hold(&mut self, now: Instant, Hold { handler, point, time }: Hold) {
        self.holds.waiting.push(Trap { handler, points_left: point.get(), until: now + time });
    }

    /// The handlers that are stopped.
    pub fn held(&self) -> impl Iterator<Item = Handler> {
        self.holds.stopped.iter().map(|(trap, _)| trap.handler)
    }

    /// Runs a handler. If a hold stops it, its result comes from [`Process::end_hold`] instead.
    pub(crate) fn run(
        &mut self,
        handler: Handler,
        work: impl FnOnce(&Node, &mut Outbox) -> Served + Send + 'static,
    ) -> Served {
        let Holds { waiting, stopped, outboxes } = &mut self.holds;
        let Some(place) = waiting.iter().position(|trap| trap.handler == handler) else {
            return work(&self.node, &mut self.outbox);
        };
        let idle = outboxes.pop().unwrap_or_else(|| Outbox::new(self.metrics.sheet()));
        let (node, mut outbox) = (Arc::clone(&self.node), std::mem::replace(&mut self.outbox, idle));
        let work = move || {
            let served = work(&node, &mut outbox);
            (outbox, served)
        };
        match Coroutine::start(&mut waiting[place].points_left, work) {
            Ran::Finished(result) => self.take_output(result),
            Ran::Stopped(coroutine) => {
                stopped.push((waiting.remove(place), coroutine));
                None
            }
        }
    }

    /// Finishes one handler whose hold is over, if there is any.
    pub(crate) fn end_hold(&mut self, now: Instant) -> Option<Served> {
        self.holds.waiting.retain(|trap| now < trap.until);
        let place = self.holds.stopped.iter().position(|(trap, _)| trap.until <= now)?;
        let (_, coroutine) = self.holds.stopped.remove(place);
        Some(self.take_output(coroutine.finish()))
    }

    /// Between two events, an outbox contains only what is yet to be logged.
    fn take_output(&mut self, (outbox, served): (Outbox, Served)) -> Served {
        let mut idle = std::mem::replace(&mut self.outbox, outbox);
        idle.take_news().into_iter().for_each(|event| self.outbox.say(event.level, event.name, event.text));
        self.holds.outboxes.push(idle);
        served
    }
}
