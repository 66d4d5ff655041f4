//! Runs with `durability=sync`, in which all nodes lose power at the moment when a client learns of a write.
//!
//! Invariant: a write that was acknowledged, or that a read has revealed, is still there after the restart.

use super::Stage;
use crate::checks::history::{Action, OpId, Seen};
use crate::world::client::{Client, ClientProfile, key_of};
use violet_base::time::{Duration, Instant};
use violet_client::RetryPolicy;
use violet_wire::Format;

/// Finer than an fsync, so that the power fails before one that a reply has not waited for.
const STEP: Duration = Duration::from_micros(50);
const READY_WITHIN: Duration = Duration::from_secs(60);

impl Stage {
    pub(super) fn cut_power_at_replies(&mut self, until: Instant) {
        let mut round = 0;
        while self.world.now < until && self.violations.is_empty() && self.await_all_ready() {
            round += 1;
            self.cut_power_once(round);
        }
    }

    /// A write races with reads of its key. The first reply that proves the write ends the round.
    fn cut_power_once(&mut self, round: usize) {
        let (writer, reader) = (self.add_single_shot_client(), self.add_single_shot_client());
        let key = self.world.history.key(key_of(&format!("cut{round}")));
        let put = |text: &str| Action::Put { value: format!("cut {round} {text} ").into_bytes(), version: 0 };
        if self.complete(writer, key, put("old")) != Seen::Done {
            return;
        }
        let is_removal = self.rng.chance(300_000);
        let write = self.begin(writer, key, if is_removal { Action::Remove } else { put("new") });
        let expected = if is_removal { Seen::Missing } else { Seen::Found(write) };
        let (reads, mut read) = (self.rng.chance(700_000), None);
        let seen = |stage: &Self, op: OpId| stage.world.history.ops[op].seen.clone();
        while !self.world.clients[writer].is_idle() && read.is_none_or(|read| seen(self, read) != expected) {
            if reads && self.world.clients[reader].is_idle() {
                read = Some(self.begin(reader, key, Action::Get));
            }
            self.world.run_for(STEP);
        }
        let is_proven =
            seen(self, write) == Seen::Done || read.is_some_and(|read| seen(self, read) == expected);
        let nodes = self.world.living();
        self.tally.power_cuts += 1;
        self.world.cut_power(&nodes);
        self.world.run_for(Duration::from_millis(100));
        nodes.iter().for_each(|node| self.world.start(*node));
        if is_proven && self.await_all_ready() {
            let checker = self.add_single_shot_client();
            let found = self.complete(checker, key, Action::Get);
            let history = &self.world.history;
            let is_dropped =
                found == Seen::Missing && history.is_dropped(&history.ops[write], self.world.now);
            if matches!(found, Seen::Missing | Seen::Found(_)) && found != expected && !is_dropped {
                self.fail(
                    "sync loses nothing acknowledged or read",
                    format!("cut{round}: expected {expected:?}, read {found:?}"),
                );
            }
        }
    }

    /// A retry would repeat a lost write and hide the loss.
    fn add_single_shot_client(&mut self) -> usize {
        let policy = RetryPolicy::once(Duration::from_millis(500));
        let (profile, world) =
            (ClientProfile { format: Format::Protobuf, needs_front_end: false, policy }, &mut self.world);
        world.add_client(Client::new(world.clients.len(), world.hosts.len(), profile, None, world.seed))
    }

    fn complete(&mut self, client: usize, key: usize, action: Action) -> Seen {
        let op = self.begin(client, key, action);
        self.holds_within(READY_WITHIN, |stage| stage.world.clients[client].is_idle());
        self.world.history.ops[op].seen.clone()
    }

    fn begin(&mut self, client: usize, key: usize, action: Action) -> OpId {
        let (via, world) = (self.any_living(), &mut self.world);
        let op = world.clients[client].begin(world.now, key, action, via, &mut world.history);
        world.poke(client);
        op
    }

    fn await_all_ready(&mut self) -> bool {
        let is_ready = self.holds_within(READY_WITHIN, |stage| {
            stage.world.hosts.iter().all(|host| host.unready().is_none())
        });
        if !is_ready {
            self.fail("the cluster restarts after a power cut", String::new());
        }
        is_ready
    }
}
