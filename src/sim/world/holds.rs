//! Begins and ends the [holds](Hold) of single threads.
//!
//! Invariant: a hold is not in the fault log, so it exempts no request from any check.

use super::World;
use super::events::Event;
use crate::world::host::{Hold, Plane, State};
use violet_base::time::Duration;

/// A thread whose hold has ended during a pause continues within this time after its process.
const RESUME_WITHIN: Duration = Duration::from_millis(100);

impl World {
    /// Stops a thread of a node's current process when it reaches a lock point.
    pub fn hold(&mut self, node: usize, hold: Hold) {
        let Hold { handler, point, time } = hold;
        self.write_down(format!("hold n{node} {} at {point} for {}us", handler.name(), time.as_micros()));
        if let Some(process) = &mut self.hosts[node].process {
            process.add_hold(self.now, hold);
            self.push(self.now + time, Event::EndHold(node));
        }
    }

    pub(super) fn end_holds(&mut self, node: usize) {
        if self.hosts[node].state == State::Paused {
            return self.push(self.now + RESUME_WITHIN, Event::EndHold(node));
        }
        while let Some(served) = self.hosts[node].process.as_mut().and_then(|it| it.end_hold(self.now)) {
            self.note("continue", node as u64, 0);
            if let Some((index, connection)) = served {
                self.sessions[index].connection = Some(connection);
                self.push(self.now, Event::Session { index, reply: None });
            }
            self.dispatch(node, self.now);
            self.wake(node, Plane::Data, self.now);
            self.wake_disks(node, self.now);
        }
    }
}
