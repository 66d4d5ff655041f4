//! The load of `violet sim --items`: memcached clients that increment counters, write expiring and large values, and read them.
//!
//! While no data is lost, strict mode must count each acknowledged increment once and in real-time order, and an expired
//! item must stay absent. The default mode must do the same within the limits of the guard, and without the guard
//! between faults and through planned changes.
//!
//! Wipeouts, flushes and evictions count as faults here. Nothing may expire early, and every item must expire in the
//! end. Expiry is checked until a clock is moved or frozen.

use crate::checks::checker::Violation;
use crate::faults::fault_log::Window;
use crate::world::World;
use violet_base::time::{Duration, Instant};
use violet_link::Rng;

/// The interval at which idle clients send a command.
pub const STEP_EVERY: Duration = Duration::from_millis(25);
const CLIENTS: usize = 5;
const COUNTERS: usize = 2;
const TTL: Duration = Duration::from_secs(2);
/// Too long for a datagram.
const LARGE_BYTES: usize = 70_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Increment,
    Store,
    Read,
}

/// One command. Each expiring item is stored once, and named by the index of that call.
#[derive(Debug)]
struct Call {
    kind: Kind,
    key: usize,
    session: usize,
    invoked: Instant,
    /// When it ended, and the reply.
    ended: Option<(Instant, String)>,
}

/// The clients and their history.
#[derive(Debug)]
pub struct ItemLoad {
    rng: Rng,
    until: Instant,
    has_large_values: bool,
    calls: Vec<Call>,
    open: Vec<usize>,
    stored: Vec<usize>,
}

impl Call {
    fn ended_at(&self) -> Instant {
        self.ended.as_ref().map_or(Instant::FAR, |(at, _)| *at)
    }

    /// When it ended, if its reply begins with this.
    fn ended_with(&self, code: &str) -> Option<Instant> {
        self.ended.as_ref().filter(|(_, reply)| reply.starts_with(code)).map(|(at, _)| *at)
    }

    /// Whether it got a result. A lack of space is one, but a timeout or a refusal by the guard is not.
    fn is_answered(&self) -> bool {
        self.ended_with("SERVER_ERROR").is_none() || self.ended_with("SERVER_ERROR out of memory").is_some()
    }

    fn number(&self) -> Option<(u64, Instant)> {
        Some((self.ended.as_ref()?.1.lines().nth(1)?.parse().ok()?, self.ended_with("VA")?))
    }
}

impl ItemLoad {
    /// Clients that start commands until then.
    #[must_use]
    pub fn new(rng: Rng, until: Instant, has_large_values: bool) -> Self {
        Self { rng, until, has_large_values, calls: Vec::new(), open: Vec::new(), stored: Vec::new() }
    }

    /// Collects replies and starts commands. Returns whether another step is needed.
    pub fn step(&mut self, world: &mut World) -> bool {
        self.open.retain(|call| {
            let (call, now) = (&mut self.calls[*call], world.now);
            let session = &mut world.sessions[call.session];
            call.ended = session
                .is_closed
                .then(|| (now, String::from_utf8_lossy(&std::mem::take(&mut session.received)).into()));
            call.ended.is_none()
        });
        let living = world.living();
        while self.open.len() < CLIENTS && world.now < self.until && !living.is_empty() {
            let recent = self.stored.iter().rev().nth(self.rng.index(16)).copied();
            let (kind, key) = match (self.rng.index(20), recent) {
                (0, _) => (Kind::Store, self.calls.len()),
                (1..8, Some(key)) => (Kind::Read, key),
                _ => (Kind::Increment, self.rng.index(COUNTERS)),
            };
            let node = living[self.rng.index(living.len())];
            self.start(world, node, kind, key);
        }
        world.now < self.until || !self.open.is_empty()
    }

    fn start(&mut self, world: &mut World, node: usize, kind: Kind, key: usize) {
        let command = match kind {
            Kind::Increment => format!("ma counter{key} N0 J1 v\r\n"),
            Kind::Read => format!("mg an-expiring-item-with-a-long-name-{key} s\r\n"),
            Kind::Store => {
                self.stored.push(key);
                let bytes = if self.has_large_values && self.rng.index(8) == 0 { LARGE_BYTES } else { 80 };
                format!(
                    "ms an-expiring-item-with-a-long-name-{key} {bytes} T{}\r\n{}\r\n",
                    TTL.as_secs(),
                    "x".repeat(bytes)
                )
            }
        };
        let session = world.send_memcached(node, command.as_bytes());
        self.open.push(self.calls.len());
        self.calls.push(Call { kind, key, session, invoked: world.now, ended: None });
    }

    /// Increments each counter through every node, and reads each item once more. The cluster is at rest.
    pub fn probe(&mut self, world: &mut World) {
        world.run_for(TTL + Duration::from_secs(1));
        let (living, first) = (world.living(), self.calls.len());
        let reads = self.stored.clone().into_iter().map(|key| (Kind::Read, key));
        let increments =
            (0..COUNTERS).flat_map(|key| std::iter::repeat_n((Kind::Increment, key), living.len()));
        for (number, (kind, key)) in increments.chain(reads).enumerate() {
            // One at a time, because a run may allow very few pending operations.
            self.start(world, living[number % living.len()], kind, key);
            while self.step(world) {
                world.run_for(STEP_EVERY);
            }
        }
        self.until = self.calls[first].invoked;
    }

    /// Checks the history. `is_exact` says whether a time has the promise of atomicity. No clock was moved before `steady_until`.
    /// With `may_refuse`, only the commands at rest must be answered. Replicas may disagree on an expiry for `expiry_lag`.
    #[must_use]
    pub fn check(
        &self,
        is_exact: impl Fn(Window) -> bool,
        steady_until: Instant,
        may_refuse: bool,
        expiry_lag: Duration,
    ) -> Vec<Violation> {
        let are_exact = |a: &Call, b: &Call| {
            is_exact(Window { since: a.invoked.min(b.invoked), until: a.ended_at().max(b.ended_at()) })
        };
        let mut violations = Vec::new();
        let mut fail = |claim, call: &Call, other: &Call| {
            violations.push(Violation { claim, story: format!("{call:?}\n{other:?}") })
        };
        for call in &self.calls {
            let mut others = self.calls.iter().filter(|it| it.kind == call.kind && it.key == call.key);
            if self.until <= call.invoked && !call.is_answered() {
                fail("a cluster at rest answers item commands", call, call);
            }
            if let Some((number, ended)) = call.number().filter(|_| are_exact(call, call)) {
                let attempts = others.clone().filter(|it| it.invoked <= ended).count() as u64;
                let precedes = |it: &&Call| {
                    it.session != call.session
                        && it.number().is_some_and(|(other, at)| {
                            other == number || (number < other && at < call.invoked)
                        })
                };
                if let Some(other) = others.find(|it| precedes(it) && are_exact(call, it)) {
                    fail("increments return distinct numbers in real-time order", call, other);
                } else if attempts < number && are_exact(&self.calls[0], call) {
                    fail("an increment applies at most once", call, call);
                }
            } else if call.kind == Kind::Read {
                let (store, has_steady_clocks) = (&self.calls[call.key], call.ended_at() < steady_until);
                let is_stored = |read: &Call| store.ended_with("HD").is_some_and(|at| at < read.invoked);
                if call.ended_with("HD").is_some() && self.until <= call.invoked && has_steady_clocks {
                    fail("an item expires", call, store);
                }
                let Some(missed_at) =
                    call.ended_with("EN").filter(|_| are_exact(store, call) && is_stored(call))
                else {
                    continue;
                };
                if missed_at < store.invoked + TTL && has_steady_clocks {
                    fail("nothing expires early", call, store);
                } else if let Some(later) = others
                    .find(|it| missed_at + expiry_lag < it.invoked && it.ended_with("HD").is_some())
                    .filter(|later| later.ended_at() < steady_until && are_exact(store, later))
                {
                    fail("an expired item stays absent", later, call);
                }
            }
        }
        if !may_refuse
            && !self.calls.iter().any(|call| call.invoked < self.until && call.number().is_some())
            && is_exact(Window { since: Instant::ZERO, until: Instant::FAR })
        {
            violations.push(Violation {
                claim: "increments are acknowledged",
                story: format!("{:?}", self.calls.first()),
            });
        }
        violations.truncate(3);
        violations
    }
}
