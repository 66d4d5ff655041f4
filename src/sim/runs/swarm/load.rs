//! The randomized, closed-loop client load of a run.
//!
//! Invariant: every PUT has a unique value, so a read identifies the write that it saw.

use super::Stage;
use crate::checks::history::Action;
use crate::faults::profile::FaultProfile;
use crate::world::client::{Client, ClientProfile, Habits, key_of};
use violet_base::config::ReplyMode;
use violet_base::time::{Duration, Instant};
use violet_client::RetryPolicy;
use violet_wire::Format;

/// Clients wipe nodes in one run out of this many, in the profiles that allow it.
const WIPES_ONE_IN: u64 = 4;

impl Stage {
    pub(super) fn add_clients(&mut self, until: Instant) {
        let count = match self.profile {
            FaultProfile::Forget | FaultProfile::Churn | FaultProfile::Rolling | FaultProfile::Moves => {
                30 + self.rng.index(120)
            }
            FaultProfile::Tombstones
            | FaultProfile::Full
            | FaultProfile::Used
            | FaultProfile::Scripts
            | FaultProfile::Interleavings
            | FaultProfile::Expiry
            | FaultProfile::Restarts
            | FaultProfile::Sick
            | FaultProfile::Restores
            | FaultProfile::Clocks => 8 + self.rng.index(40),
            FaultProfile::Everything => 3 + self.rng.index(60),
            FaultProfile::Split | FaultProfile::Cuts | FaultProfile::Timeline => 3 + self.rng.index(30),
            FaultProfile::Calm
            | FaultProfile::Skewed
            | FaultProfile::Rough
            | FaultProfile::Pauses
            | FaultProfile::Guests
            | FaultProfile::Crashes
            | FaultProfile::Far
            | FaultProfile::FarCrashes
            | FaultProfile::Busy
            | FaultProfile::Congested
            | FaultProfile::Crowded
            | FaultProfile::Power
            | FaultProfile::Disks
            | FaultProfile::Cold
            | FaultProfile::Sync
            | FaultProfile::Upgrades => 3 + self.rng.index(6),
        };
        let keys = (0..count).map(|number| key_of(&format!("k{number}")));
        let keys: Vec<usize> = keys.map(|key| self.world.history.key(key)).collect();
        for _ in 0..2 + self.rng.index(5) {
            let habits = self.habits(until, &keys);
            let profile = self.profile();
            self.start_client(profile, habits);
        }
    }

    /// Adds a short, heavy load on a few keys, so that requests race with the spread of a new layout.
    pub(super) fn add_burst(&mut self) {
        const CLIENTS: usize = 12;
        const KEYS: usize = 8;
        let (until, first) = (self.world.now + Duration::from_millis(500), self.world.history.keys.len());
        let keys: Vec<usize> = (first..first + KEYS)
            .map(|number| self.world.history.key(key_of(&format!("hot{number}"))))
            .collect();
        for _ in 0..CLIENTS {
            let think = Duration::from_millis(2);
            let habits = Habits {
                think,
                put: 300_000,
                remove: 0,
                late_retry: 0,
                unique: 0,
                value_bytes_max: 0,
                ..self.habits(until, &keys)
            };
            let profile = self.profile();
            self.start_client(profile, habits);
        }
    }

    /// Adds a short load on two new keys, so that a chain has several writes in flight. The other clients rarely meet.
    pub(super) fn add_contention(&mut self, until: Instant) {
        const CLIENTS: usize = 4;
        const LASTS: Duration = Duration::from_millis(700);
        let (until, first) = (until.min(self.world.now + LASTS), self.world.history.keys.len());
        let keys = [first, first + 1].map(|number| self.world.history.key(key_of(&format!("hot{number}"))));
        for _ in 0..CLIENTS {
            let think = Duration::from_millis(8);
            let habits = Habits { think, unique: 0, value_bytes_max: 100, ..self.habits(until, &keys) };
            let profile = self.profile();
            self.start_client(profile, habits);
        }
    }

    /// Adds a read-only client with a short timeout. The others spend most of a fault waiting for an unavailable node.
    pub(super) fn add_reader(&mut self, until: Instant) {
        use FaultProfile::{Churn, Crashes, Everything, Forget, Guests, Pauses, Rough, Split};
        if !matches!(self.profile, Churn | Crashes | Everything | Forget | Guests | Pauses | Rough | Split) {
            return;
        }
        let keys: Vec<usize> = (0..self.world.history.keys.len()).collect();
        let think = Duration::from_millis(20);
        let habits = Habits {
            think,
            put: 0,
            remove: 0,
            late_retry: 0,
            unique: 0,
            wipe: 0,
            ..self.habits(until, &keys)
        };
        let profile =
            ClientProfile { policy: RetryPolicy::once(Duration::from_millis(60)), ..self.profile() };
        self.start_client(profile, habits);
    }

    /// Writes keys that no other client uses. Those soon overwrite their own, which would hide a lost or revived value.
    pub(super) fn write_cold_keys(&mut self) -> Vec<usize> {
        const KEYS: usize = 24;
        let first = self.world.history.keys.len();
        let keys: Vec<usize> =
            (first..first + KEYS).map(|it| self.world.history.key(key_of(&format!("cold{it}")))).collect();
        for &key in &keys {
            let via = self.any_living();
            self.send_once(key, Action::Put { value: format!("cold {key} ").into_bytes(), version: 0 }, via);
            self.world.run_for(Duration::from_millis(20));
        }
        keys
    }

    /// Reads keys now, before a later flush or eviction can hide what has happened to them.
    pub(super) fn read_back(&mut self, keys: &[usize]) {
        for &key in keys {
            let via = self.any_living();
            self.send_once(key, Action::Get, via);
            self.world.run_for(Duration::from_millis(20));
        }
    }

    /// Starts a request from a client of its own, and does not wait for the reply.
    fn send_once(&mut self, key: usize, action: Action, via: usize) {
        let (client, world) = (self.add_probe_client(), &mut self.world);
        world.clients[client].begin(world.now, key, action, via, &mut world.history);
        world.poke(client);
    }

    fn start_client(&mut self, profile: ClientProfile, habits: Habits) {
        let (world, is_writer) = (&mut self.world, 0 < habits.put);
        let mut client =
            Client::new(world.clients.len(), world.hosts.len(), profile, Some(habits), world.seed);
        if self.features.entry.has_batches() && is_writer {
            client = client.in_batches(world.seed);
        }
        if self.features.entry.has_sessions() {
            client = client.in_session();
        }
        let client = world.add_client(client);
        world.poke(client);
    }

    fn habits(&mut self, until: Instant, keys: &[usize]) -> Habits {
        const PERCENT: u32 = 10_000;
        let slowdown = (self.trouble_min().as_secs() / 8 + 1) as u32;
        let is_strict = self.is_strict();
        let rng = &mut self.rng;
        Habits {
            until,
            // Longer runs are not to cost more.
            think: Duration::from_millis(5 + rng.below(80)) * slowdown,
            keys: keys.to_vec(),
            put: (20 + rng.below(50) as u32) * PERCENT,
            remove: (if self.profile == FaultProfile::Tombstones { 60 } else { 10 } + rng.below(40) as u32)
                * PERCENT,
            late_retry: rng.below(30) as u32 * PERCENT,
            unique: rng.below(6) as u32 * PERCENT,
            wipe: match self.profile {
                _ if is_strict => 0,
                FaultProfile::Skewed => PERCENT / 2,
                FaultProfile::Rough | FaultProfile::Pauses | FaultProfile::Busy
                    if self.world.seed % WIPES_ONE_IN == 1 =>
                {
                    3 * PERCENT
                }
                _ => 0,
            },
            value_bytes_max: if self.variant.size_loss { 4_000 } else { [100, 1_000, 9_900][rng.index(3)] },
        }
    }

    fn profile(&mut self) -> ClientProfile {
        let policies = [RetryPolicy::course_2016(), RetryPolicy::course_2019(), RetryPolicy::course_2021()];
        let needs_front_end = self.rng.chance(200_000) && self.config.reply_mode != ReplyMode::Direct;
        ClientProfile {
            format: if self.rng.chance(300_000) { Format::Raw } else { Format::Protobuf },
            needs_front_end,
            policy: policies[self.rng.index(policies.len())].clone(),
        }
    }
}
