//! The load of item and sibling commands: compare-and-set, touch, counters, appends, scans and writes with a context.
//!
//! A key gets one *round* after another, each of up to three concurrent commands through different nodes. That keeps the search for
//! an order small. Older keys are read and touched again later, above all through nodes that have just started.
//!
//! Invariant: every write of a key has its own value, so a read identifies the write that it saw.

pub mod history;
mod scan;
mod transport;

use crate::faults::features::{Entry, Features, Verb};
use crate::world::World;
use crate::world::host::State;
use history::{Answer, Call, Command, Copies, Form, KeyHistory, Kind, Round};
use transport::Caller;
use violet_base::time::{Duration, Instant};
use violet_link::Rng;

/// The interval at which replies are collected and rounds begin.
pub const STEP_EVERY: Duration = Duration::from_millis(10);
/// Keys with a round in progress, and the commands of a round.
const LANES: usize = 4;
const CALLS_MAX: usize = 3;
/// A lane takes a new key after this many commands, which also stays below the limit on siblings.
const CALLS_PER_KEY: usize = 14;
/// A key is only read once this many of its writes have an unknown outcome: each doubles the search.
const UNKNOWN_MAX: usize = 2;
/// A lane pauses for up to this fraction (1/n) of the run between rounds, so that longer runs cost no more.
const THINK_SHARE: u32 = 60;
/// A node is preferred for this long after its start.
const JUST_STARTED: Duration = Duration::from_secs(2);

/// The clients and their history.
#[derive(Debug)]
pub struct VerbLoad {
    /// The simulated client whose address they use.
    pub client: usize,
    /// What they have sent and seen.
    pub keys: Vec<KeyHistory>,
    features: Features,
    rng: Rng,
    until: Instant,
    think: Duration,
    /// Until then the lanes do not pause.
    hurry_until: Instant,
    lanes: Vec<Lane>,
    /// The keys that [`Self::read_all`] has yet to read.
    unread: Vec<usize>,
}

/// Runs one round at a time.
#[derive(Debug)]
struct Lane {
    callers: [Caller; CALLS_MAX],
    /// The key that it writes, and that of the round in progress.
    own: Option<usize>,
    busy_with: Option<usize>,
    idle_until: Instant,
}

impl VerbLoad {
    /// Clients that begin rounds until then.
    #[must_use]
    pub fn new(world: &World, client: usize, features: &Features, until: Instant) -> Self {
        let lane = |lane| Lane {
            callers: std::array::from_fn(|it| {
                Caller::new(world, client, lane * CALLS_MAX + it, features.entry)
            }),
            own: None,
            busy_with: None,
            idle_until: world.now,
        };
        Self {
            client,
            keys: Vec::new(),
            features: features.clone(),
            rng: world.rng("verbs", 0),
            until,
            think: until.since(world.now) / THINK_SHARE,
            lanes: (0..LANES).map(lane).collect(),
            unread: Vec::new(),
            hurry_until: Instant::ZERO,
        }
    }

    /// A datagram reaches their address.
    pub fn on_datagram(&mut self, now: Instant, port: u16, bytes: &[u8]) {
        self.lanes
            .iter_mut()
            .flat_map(|lane| &mut lane.callers)
            .for_each(|it| it.on_datagram(now, port, bytes));
    }

    /// Sends increments without pauses until then, so that they meet a change of coordinators.
    pub fn hurry(&mut self, until: Instant) {
        self.hurry_until = until;
        self.lanes.iter_mut().for_each(|lane| lane.idle_until = Instant::ZERO);
    }

    /// Makes the next steps read every key once more, the newest first.
    pub fn read_all(&mut self) {
        self.unread = (0..self.keys.len()).collect();
    }

    /// Whether it needs no further step.
    #[must_use]
    pub fn is_done(&self, now: Instant) -> bool {
        self.until <= now && self.unread.is_empty() && self.lanes.iter().all(|lane| lane.busy_with.is_none())
    }

    /// Collects replies and begins rounds.
    pub fn step(&mut self, world: &mut World) {
        for lane in 0..LANES {
            if self.lanes[lane].busy_with.is_none()
                && let Some((key, commands)) = self.next_round(world, lane)
            {
                self.begin_round(world, lane, key, &commands);
            }
            self.advance(world, lane);
        }
    }

    fn next_round(&mut self, world: &World, lane: usize) -> Option<(usize, Vec<Command>)> {
        if let Some(place) =
            self.unread.iter().rposition(|key| self.lanes.iter().all(|it| it.busy_with != Some(*key)))
        {
            return Some((self.unread.remove(place), vec![Command::Get]));
        }
        let own = self.lanes[lane].own;
        let is_own_busy = own.is_some() && self.lanes.iter().any(|it| it.busy_with == own);
        if !(self.lanes[lane].idle_until..self.until).contains(&world.now)
            || world.living().is_empty()
            || is_own_busy
        {
            return None;
        }
        if world.now < self.hurry_until && self.features.has_items() {
            let is_usable = |it: &KeyHistory| {
                it.kind == Kind::Counter && it.calls.len() < CALLS_PER_KEY && it.unknown_writes() == 0
            };
            let key =
                own.filter(|key| is_usable(&self.keys[*key])).unwrap_or_else(|| self.add_key(Kind::Counter));
            self.lanes[lane].own = Some(key);
            return Some((key, vec![Command::Increment; CALLS_MAX]));
        }
        // Mostly a recent key, whose item may have only just expired.
        let recent = if self.rng.index(4) == 0 { self.keys.len() } else { 3 * LANES };
        let old = self.keys.len().saturating_sub(1 + self.rng.index(recent.max(1)));
        let is_free = self.lanes.iter().all(|it| it.own != Some(old) && it.busy_with != Some(old));
        if old < self.keys.len() && is_free && self.rng.index(3) == 0 {
            let key = &self.keys[old];
            let touches =
                key.kind == Kind::Expiring && key.unknown_writes() < UNKNOWN_MAX && self.rng.index(2) == 0;
            let touch = touches.then(|| Command::Touch(self.draw_ttl()));
            return Some((old, touch.into_iter().chain([Command::Get]).collect()));
        }
        let is_usable = |it: &KeyHistory| it.calls.len() < CALLS_PER_KEY && it.unknown_writes() < UNKNOWN_MAX;
        let key = self.lanes[lane].own.filter(|key| is_usable(&self.keys[*key])).unwrap_or_else(|| {
            let kind = self.draw_kind();
            self.add_key(kind)
        });
        self.lanes[lane].own = Some(key);
        let count = [1, 1, 2, CALLS_MAX][self.rng.index(4)];
        Some((key, (0..count).map(|_| self.draw_command(key)).collect()))
    }

    fn draw_kind(&mut self) -> Kind {
        let kinds = [
            (Kind::Lasting, self.features.has_items()),
            (Kind::Expiring, self.features.has(Verb::Touch)),
            (Kind::Counter, self.features.has(Verb::Counters)),
            (Kind::Appended, self.features.has(Verb::Counters)),
            (Kind::Siblings, self.features.has(Verb::Siblings)),
        ];
        let kinds: Vec<Kind> = kinds.into_iter().filter_map(|(kind, is_on)| is_on.then_some(kind)).collect();
        kinds[self.rng.index(kinds.len())]
    }

    fn add_key(&mut self, kind: Kind) -> usize {
        let is_long = kind != Kind::Siblings && self.rng.index(2) == 0;
        let suffix = if is_long { "-with-a-name-that-is-longer-than-a-key" } else { "" };
        self.keys.push(KeyHistory::new(format!("item{}{suffix}", self.keys.len()), kind));
        self.keys.len() - 1
    }

    fn draw_ttl(&mut self) -> Duration {
        Duration::from_secs([1, 1, 3, 5][self.rng.index(4)])
    }

    fn draw_command(&mut self, key: usize) -> Command {
        let (new_ttl, key) = (self.draw_ttl(), &self.keys[key]);
        let ttl = (key.kind == Kind::Expiring).then_some(new_ttl);
        let read = key.calls.iter().rposition(|it| matches!(it.answer, Answer::Found { .. }));
        let has_conditions = self.features.has(Verb::CompareAndSet);
        match (key.kind, self.rng.index(12), read) {
            (_, 0..4, _) if !key.calls.is_empty() => Command::Get,
            (Kind::Siblings, ..) => Command::Merge { read },
            (_, 4, _) => Command::Delete,
            (Kind::Counter, ..) => Command::Increment,
            (Kind::Appended, ..) => Command::Append,
            (_, 5..8, Some(read)) if has_conditions => Command::Swap { read, ttl },
            (_, 5..8, None) if has_conditions => Command::Add(ttl),
            (Kind::Expiring, 8..11, _) => Command::Touch(new_ttl),
            (Kind::Lasting | Kind::Expiring, ..) => Command::Set(ttl),
        }
    }

    fn begin_round(&mut self, world: &mut World, lane: usize, key: usize, commands: &[Command]) {
        self.lanes[lane].busy_with = Some(key);
        let (key, callers) = (&mut self.keys[key], &mut self.lanes[lane].callers);
        let calls = key.calls.len()..key.calls.len() + commands.len();
        // Unlike a read, a scan does not make an expiry or an unacknowledged delete final.
        let may_scan = !matches!(key.kind, Kind::Siblings | Kind::Expiring)
            && key.unknown_writes() == 0
            && world.now < self.until;
        let form = match commands {
            _ if self.rng.index(3) != 0 => Form::Concurrent,
            [Command::Get] if may_scan => Form::Scan,
            [_, _, ..] if self.features.entry == Entry::Memcached && key.kind != Kind::Siblings => {
                Form::Pipeline
            }
            _ => Form::Concurrent,
        };
        key.rounds.push(Round::begin(world, &key.key, calls.clone(), form));
        world.history.watched.entry(key.key).or_default();
        for &command in commands {
            let (node, round) = (pick(&mut self.rng, world), key.rounds.len() - 1);
            key.calls.push(Call { command, node, round, answer: Answer::Unknown, holders: Vec::new() });
        }
        if form == Form::Pipeline {
            return callers[0].send_pipeline(world, key, calls);
        }
        if let (Entry::Memcached, [Command::Touch(ttl), Command::Get]) = (self.features.entry, commands) {
            return callers[0].get_and_touch(world, key, calls.start + 1, *ttl);
        }
        calls.zip(callers).for_each(|(call, caller)| caller.send(world, key, call));
    }

    fn advance(&mut self, world: &mut World, lane: usize) {
        let lane = &mut self.lanes[lane];
        let Some(key) = lane.busy_with.map(|key| &mut self.keys[key]) else { return };
        lane.callers.iter_mut().for_each(|caller| caller.poll(world, key));
        if let Some(round) = key.rounds.last_mut().filter(|_| lane.callers.iter().all(Caller::is_idle)) {
            (round.window.until, round.after) = (world.now, Copies::of(&world.hosts, &key.key));
            round.coordinators = world.history.watched.remove(&key.key).map_or(0, |writers| writers.len());
            let think = if world.now < self.hurry_until {
                Duration::ZERO
            } else {
                self.rng.time(Duration::ZERO, self.think)
            };
            (lane.busy_with, lane.idle_until) = (None, world.now + think);
        }
    }
}

/// A node to ask. A paused one would hold up a lane for its whole pause, so it is asked only if no other runs.
fn pick(rng: &mut Rng, world: &World) -> usize {
    let mut nodes = world.living();
    let mut prefer = |is_better: &dyn Fn(&usize) -> bool| {
        if nodes.iter().any(is_better) {
            nodes.retain(is_better);
        }
    };
    prefer(&|node| world.hosts[*node].state == State::Up);
    if rng.index(3) == 0 {
        prefer(&|node| world.now < world.hosts[*node].started_at + JUST_STARTED);
    }
    nodes.get(rng.index(nodes.len().max(1))).copied().unwrap_or(0)
}
