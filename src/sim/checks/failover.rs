//! Measures how long keys go without an answer after a fault.
//!
//! Each of several keys has one reader and one writer. They send through one node, and retry every 50 ms.

use crate::checks::history::{Action, OpId, Seen};
use crate::world::World;
use crate::world::client::{Client, ClientProfile, key_of};
use violet_base::time::{Duration, Instant};
use violet_client::RetryPolicy;
use violet_wire::Format;

/// Enough keys that a node has every position in some key's chain.
const KEYS: usize = 16;
const RETRY_EVERY: Duration = Duration::from_millis(50);
/// A request is retried this often before the next one takes its place.
const ATTEMPTS: u32 = 100;
/// The pause between a reply and the next request, at most.
const STEP: Duration = Duration::from_millis(10);

/// The longest times between two answers for one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// Of GETs.
    pub reads: Duration,
    /// Of PUTs.
    pub writes: Duration,
}

/// Clients that record the gaps between their answers.
#[derive(Debug)]
pub struct Probes {
    via: usize,
    probes: Vec<Probe>,
    gaps: Gaps,
}

#[derive(Debug)]
struct Probe {
    client: usize,
    key: usize,
    is_writer: bool,
    op: Option<OpId>,
    answered_at: Instant,
}

impl Probes {
    /// Starts the clients and runs for a moment, so that a fault that follows meets requests in flight.
    pub fn start(world: &mut World, via: usize) -> Self {
        let waits = vec![RETRY_EVERY; ATTEMPTS as usize];
        let policy = RetryPolicy { waits, overload_wait_max: RETRY_EVERY, overload_rounds_max: ATTEMPTS };
        let profile = ClientProfile { format: Format::Protobuf, needs_front_end: false, policy };
        let probe = |number: usize| {
            let client =
                Client::new(world.clients.len(), world.hosts.len(), profile.clone(), None, world.seed);
            let (client, key) =
                (world.add_client(client), world.history.key(key_of(&format!("gap{}", number / 2))));
            Probe { client, key, is_writer: number % 2 == 1, op: None, answered_at: world.now }
        };
        let mut probes = Self { via, probes: (0..2 * KEYS).map(probe).collect(), gaps: Gaps::default() };
        probes.run_for(world, 10 * STEP);
        probes
    }

    /// Runs the world, and returns the longest gaps so far. One that has not ended counts until now.
    pub fn run_for(&mut self, world: &mut World, time: Duration) -> Gaps {
        let until = world.now + time;
        while world.now < until {
            for probe in &mut self.probes {
                let longest = if probe.is_writer { &mut self.gaps.writes } else { &mut self.gaps.reads };
                *longest = probe.step(world, self.via).max(*longest);
            }
            world.run_for(STEP);
        }
        self.gaps
    }
}

impl Probe {
    /// Sends the next request if the last one has ended. Returns the length of the latest gap.
    fn step(&mut self, world: &mut World, via: usize) -> Duration {
        let last = self.op.map(|op| &world.history.ops[op]);
        let answered_at = last
            .filter(|op| matches!(op.seen, Seen::Done | Seen::Found(_) | Seen::Missing))
            .and_then(|op| op.returned);
        let gap = answered_at.unwrap_or(world.now).since(self.answered_at);
        self.answered_at = answered_at.unwrap_or(self.answered_at);
        if world.clients[self.client].is_idle() {
            let value = format!("gap {} ", world.history.ops.len()).into_bytes();
            let action = if self.is_writer { Action::Put { value, version: 0 } } else { Action::Get };
            self.op =
                Some(world.clients[self.client].begin(world.now, self.key, action, via, &mut world.history));
            world.poke(self.client);
        }
        gap
    }
}
