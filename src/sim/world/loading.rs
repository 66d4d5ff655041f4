//! Slow log replays. Invariant: a machine's outage lasts until its replay ends.

use super::World;
use super::datagrams::damaged;
use super::events::Event;
use crate::world::host::{Host, REPLAY_STEP};
use crate::world::network::Place;
use violet_base::time::Duration;

impl World {
    /// Each later process of a machine takes this long to replay its log.
    pub fn slow_replay_down(&mut self, node: usize, time: Duration) {
        self.write_down(format!("replay n{node} {}ms", time.as_millis()));
        self.hosts[node].replay_time = time;
    }

    /// Stops a machine's replay, as a hung disk does, or lets it continue.
    pub fn stall_replay(&mut self, node: usize, is_stalled: bool) {
        self.write_down(format!("replay n{node} {}", if is_stalled { "stalls" } else { "continues" }));
        self.hosts[node].is_replay_stalled = is_stalled;
    }

    /// Advances the replay of this process, if it still runs.
    pub(super) fn step_replay(&mut self, node: usize, boot: u32) {
        if self.hosts[node].boots != boot || !self.hosts[node].is_loading() {
            return;
        }
        let from = self.hosts[node].address;
        for (to, bytes) in self.hosts[node].step_replay(self.now) {
            let Some(receiver) = Host::at(&self.hosts, to) else { continue };
            for delivery in self.network.send(self.now, Place::Node(node), Place::Node(receiver), &bytes) {
                let bytes = damaged(&bytes, delivery.damaged_bit);
                self.push(delivery.at, Event::Arrive { from, to, bytes });
            }
        }
        self.continue_start(node);
    }

    /// Schedules the next step of a replay, or the first steps of a process that is past it.
    pub(super) fn continue_start(&mut self, node: usize) {
        if self.hosts[node].is_loading() {
            self.push(self.now + REPLAY_STEP, Event::Replay { node, boot: self.hosts[node].boots });
        } else {
            self.on_started(node);
        }
    }
}
