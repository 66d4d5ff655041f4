//! A workload on numbered keys, which generates requests and verifies their replies.
//!
//! Key names are unique to the run ([`KeyNames`]), values derive from key number and version ([`Contents`]), and a
//! [`Ledger`] tracks acknowledged writes. The keys are sharded: thread t of n owns every n-th key from t on, so no
//! thread waits for another. The ledger outlives a phase, so later phases verify what earlier ones wrote.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Result, bail};
use violet_client::wire::item::{Reply, Verb, key_of};
use violet_client::{Format, Key, Response, Status};

use super::Route;
use super::items::{self, Expiries, Items};
use super::ledger::{Fault, Faults, Found, Ledger};
use super::mix::{Mix, OperationKind};
use super::order::{Draw, KeyOrder};
use crate::load::{Ask, Call, End, PhasePlan, Verdict, Work, Workload};
use crate::names::KeyNames;
use crate::routes::Routes;
use crate::values::{Contents, Random};

/// How often a fill phase reissues an unacknowledged PUT.
const FILL_TRIES_MAX: u8 = 20;
/// Most keys of a set; their numbers have four bytes, half of which are left for keys that are never written.
pub const KEYS_MAX: usize = 1 << 31;
/// The most generator threads of a load.
pub const THREADS_MAX: usize = 64;

/// Which servers are asked, and in what format.
#[derive(Clone, Debug)]
pub struct Target {
    /// The servers.
    pub servers: Vec<SocketAddr>,
    /// Other members of the cluster, which get no requests but may send replies.
    pub others: Vec<SocketAddr>,
    /// The wire format.
    pub format: Format,
}

/// A set of numbered keys and the versions that each may currently have.
pub struct Keys {
    /// The servers that store the keys.
    pub target: Target,
    /// The start of the run. Phases report their start times relative to it.
    pub run_started: Instant,
    seed: u64,
    /// The number of phases so far. It gives each phase its own random seed.
    phases_begun: u64,
    shards: Vec<Shard>,
}

/// The keys of one thread.
struct Shard {
    ledger: Ledger,
    contents: Contents,
    names: KeyNames,
    /// The number of the shard's first key. The others follow at intervals of `step`.
    first: u64,
    step: u64,
    /// The number of the next never-written key, for reads that must miss.
    absent_next: u64,
    faults: Faults,
    /// Set if the keys are items.
    expiries: Option<Expiries>,
}

impl Shard {
    fn number(&self, index: usize) -> u64 {
        self.first + index as u64 * self.step
    }

    fn key(&self, number: u64) -> Key {
        self.names.key(number)
    }

    fn keys(&self) -> impl Iterator<Item = Key> {
        (0..self.ledger.key_count()).map(|index| self.key(self.number(index)))
    }
}

impl Keys {
    /// `count` keys that were never written, for loads of this many threads.
    ///
    /// # Errors
    /// If `count` or `threads` is out of range.
    pub fn new(
        target: Target,
        count: usize,
        contents: Contents,
        names: KeyNames,
        seed: u64,
        threads: usize,
    ) -> Result<Self> {
        if threads == 0 || THREADS_MAX < threads {
            bail!("threads {threads} must be 1 to {THREADS_MAX}");
        }
        if count < threads || KEYS_MAX < count {
            bail!("keys {count} must be {threads} (one per thread) to {KEYS_MAX}");
        }
        let shard = |thread: usize| Shard {
            ledger: Ledger::new((count - thread).div_ceil(threads)),
            contents,
            names,
            first: thread as u64,
            step: threads as u64,
            absent_next: (count.next_multiple_of(threads) + thread) as u64,
            faults: Faults::default(),
            expiries: None,
        };
        let shards = (0..threads).map(shard).collect();
        Ok(Self { target, run_started: Instant::now(), seed, phases_begun: 0, shards })
    }

    /// Makes the keys items, with names of 40 to 60 bytes.
    pub fn make_items(&mut self, items: Items) {
        for shard in &mut self.shards {
            shard.expiries = Some(Expiries::new(items, shard.ledger.key_count()));
        }
    }

    /// How the keys are sent, if they are items.
    pub fn items(&self) -> Option<Items> {
        self.shards[0].expiries.as_ref().map(|expiries| expiries.items)
    }

    /// Threads of a load on these keys.
    pub fn threads(&self) -> usize {
        self.shards.len()
    }

    /// How many keys there are.
    pub fn count(&self) -> usize {
        self.shards.iter().map(|shard| shard.ledger.key_count()).sum()
    }

    /// The longest value that can occur.
    pub fn value_bytes_max(&self) -> usize {
        self.shards[0].contents.value_bytes_max()
    }

    /// How many keys are surely stored.
    pub fn surely_present(&self) -> usize {
        let of_shard = |shard: &Shard| {
            (0..shard.ledger.key_count()).filter(|&index| shard.ledger.is_surely_present(index)).count()
        };
        self.shards.iter().map(of_shard).sum()
    }

    /// All keys of the set, whether stored or not.
    pub fn names(&self) -> impl Iterator<Item = Key> {
        self.shards.iter().flat_map(Shard::keys)
    }

    /// Returns and clears the faults found since the last call, so that each phase reports its own.
    pub fn take_faults(&mut self) -> Faults {
        let mut faults = Faults::default();
        self.shards.iter_mut().for_each(|shard| faults.add(&std::mem::take(&mut shard.faults)));
        faults
    }

    /// The workloads of a phase, one for each thread, and the seed of its schedule.
    ///
    /// # Errors
    /// If the route is zero-hop and no server returns a routing table.
    pub(crate) fn begin_phase(&mut self, plan: &PhasePlan) -> Result<(Vec<KeyLoad<'_>>, u64)> {
        let routes = match plan.route {
            Route::ZeroHop => Some(Routes::learn(&self.target.servers, self.target.format)?),
            Route::First | Route::Random => None,
        };
        let routes = routes.map(std::sync::Arc::new);
        self.phases_begun += 1;
        let mut seeds = Random::new(self.seed ^ self.phases_begun.rotate_left(40));
        let schedule_seed = seeds.next();
        let target = &self.target;
        let loads = self.shards.iter_mut().map(|shard| KeyLoad {
            draw: Draw::new(plan.key_order, shard.ledger.key_count()),
            work: plan.work,
            mix: plan.mix,
            reads_absent: plan.key_order == KeyOrder::Absent,
            route: plan.route,
            routes: routes.clone(),
            format: target.format,
            servers: target.servers.len(),
            random: Random::new(seeds.next()),
            next_index: 0,
            again: Vec::new(),
            under_way: Vec::new(),
            shard,
        });
        Ok((loads.collect(), schedule_seed))
    }
}

/// The request that is in flight in one of the generator's slots.
#[derive(Clone, Copy, Debug)]
struct Place {
    operation: OperationKind,
    /// The key number, if this is a read of a never-written key.
    absent: Option<u64>,
    tries: u8,
    /// When the write of an item began.
    began: Option<Instant>,
}

/// One thread's part of a phase.
pub(crate) struct KeyLoad<'a> {
    shard: &'a mut Shard,
    draw: Draw,
    work: Work,
    mix: Mix,
    reads_absent: bool,
    route: Route,
    routes: Option<std::sync::Arc<Routes>>,
    format: Format,
    servers: usize,
    random: Random,
    /// The next key index of a fill or read-all phase.
    next_index: usize,
    /// The keys that a fill phase must write again, as (index, failed PUTs so far).
    again: Vec<(usize, u8)>,
    under_way: Vec<Place>,
}

impl KeyLoad<'_> {
    fn server(&mut self, key: &Key, is_write: bool) -> usize {
        match (self.route, &self.routes) {
            (Route::First, _) => 0,
            (Route::ZeroHop, Some(routes)) => routes.server(key, is_write, &mut self.random),
            (Route::Random, _) | (Route::ZeroHop, None) => self.random.below(self.servers),
        }
    }

    /// The next request as (operation, key index, earlier failures); `None` when no keys are left.
    fn choose(&mut self) -> Option<(OperationKind, usize, u8)> {
        let operation = match self.work {
            Work::Mix => {
                let operation = self.mix.draw(&mut self.random);
                return Some((operation, self.draw.next(&mut self.random), 0));
            }
            Work::Fill => OperationKind::Put,
            Work::ReadAll => OperationKind::Get,
            Work::RemoveAll => OperationKind::Remove,
        };
        if let Some((index, tries)) = self.again.pop() {
            return Some((operation, index, tries));
        }
        let index = self.next_index;
        self.next_index += 1;
        (index < self.shard.ledger.key_count()).then_some((operation, index, 0))
    }

    /// Turns a call into an item command, if the keys are items. The name follows the value in its buffer.
    fn for_keys(&mut self, place: usize, number: u64, call: Call, value: &mut Vec<u8>) -> Call {
        let Some(Expiries { items, .. }) = &self.shard.expiries else { return call };
        let (verb, key, version) = match call.ask {
            Ask::Put { key, version } => (Verb::Set, key, version),
            Ask::Remove { key } => (Verb::Remove, key, 0),
            Ask::Get { key } => (Verb::Get, key, 0),
            Ask::Item { .. } | Ask::Wipeout | Ask::IsAlive => return call,
        };
        let (value_bytes, ttl_ms) = (value.len(), items.ttl.as_millis() as u64);
        items::write_name(&key, number, value);
        self.under_way[place].began = (verb == Verb::Set).then(Instant::now);
        let server = match self.route {
            Route::ZeroHop => self.server(&key_of(&value[value_bytes..]).unwrap_or(key), verb != Verb::Get),
            Route::First | Route::Random => call.server,
        };
        Call { server, ask: Ask::Item { verb, value_bytes, version, ttl_ms } }
    }

    /// Whether the item of the request in a slot may have expired or been evicted.
    fn may_be_gone(&self, place: usize) -> bool {
        self.shard.expiries.as_ref().is_some_and(|it| it.may_be_gone(self.shard.ledger.at(place).0))
    }

    fn note(&mut self, place: usize, fault: Fault, found: Found) {
        let (index, _) = self.shard.ledger.at(place);
        let number = self.shard.number(index);
        let text = self.shard.ledger.fault_text(place, found);
        self.shard.faults.note(fault, number, || format!("key {number}: {text}"));
    }

    fn on_get(&mut self, place: usize, response: &Response<'_>) -> Verdict {
        let shard = &*self.shard;
        let mut is_version_right = true;
        let found = match response.status {
            Status::NoSuchKey if self.may_be_gone(place) => return Verdict::Good,
            Status::NoSuchKey => Found::Absent,
            Status::Success => {
                let (index, _) = shard.ledger.at(place);
                let (number, value) = (shard.number(index), response.value.unwrap_or_default());
                let item =
                    shard.expiries.as_ref().map(|_| Reply::decode(value.bytes).unwrap_or_default().value);
                let (value, has_version) =
                    (item.unwrap_or(value), item.is_some() || self.format == Format::Protobuf);
                let fits = |version: u32| shard.contents.matches(number, version as i32, value.bytes);
                if has_version && fits(value.version as u32) {
                    Found::Version(value.version as u32)
                } else {
                    is_version_right = !has_version;
                    shard.ledger.identify(place, fits)
                }
            }
            _ => return Verdict::Refused,
        };
        match shard.ledger.judge_read(place, found) {
            Ok(None) if is_version_right => Verdict::Good,
            Ok(None) => Verdict::GoodButVersion,
            Ok(Some(fault)) => {
                self.note(place, fault, found);
                Verdict::Wrong
            }
            Err(_) => {
                self.shard.faults.unjudged += 1;
                Verdict::Good
            }
        }
    }

    fn on_get_absent(&mut self, number: u64, response: &Response<'_>) -> Verdict {
        match response.status {
            Status::NoSuchKey => Verdict::Good,
            Status::Success => {
                let text = || format!("key {number}: found a value, but the key was never written");
                self.shard.faults.note(Fault::Invented, number, text);
                Verdict::Wrong
            }
            _ => Verdict::Refused,
        }
    }

    fn on_put(&mut self, place: usize, end: &End<'_>) -> Verdict {
        let is_acknowledged = end.status() == Some(Status::Success);
        self.shard.ledger.end_write(place, is_acknowledged);
        if is_acknowledged {
            if let (Some(expiries), Some(began)) = (&mut self.shard.expiries, self.under_way[place].began) {
                expiries.on_written(self.shard.ledger.at(place).0, began);
            }
            return Verdict::Good;
        }
        let tries = self.under_way[place].tries;
        if self.work == Work::Fill && tries < FILL_TRIES_MAX {
            let (index, _) = self.shard.ledger.at(place);
            self.again.push((index, tries + 1));
        }
        Verdict::Refused
    }

    fn on_remove(&mut self, place: usize, end: &End<'_>) -> Verdict {
        let was_absent = match end.status() {
            Some(Status::Success) => false,
            Some(Status::NoSuchKey) => true,
            _ => {
                self.shard.ledger.end_write(place, false);
                return Verdict::Refused;
            }
        };
        let is_excused = was_absent && self.may_be_gone(place);
        let judged = if is_excused { Ok(None) } else { self.shard.ledger.judge_remove(place, was_absent) };
        let verdict = match judged {
            Ok(None) => Verdict::Good,
            Ok(Some(fault)) => {
                let (index, _) = self.shard.ledger.at(place);
                let number = self.shard.number(index);
                let text = || format!("key {number}: REMOVE returned {:?}", end.status());
                self.shard.faults.note(fault, number, text);
                Verdict::Wrong
            }
            Err(_) => {
                self.shard.faults.unjudged += 1;
                Verdict::Good
            }
        };
        self.shard.ledger.end_write(place, true);
        verdict
    }
}

impl Workload for KeyLoad<'_> {
    fn next(&mut self, place: usize, value: &mut Vec<u8>) -> Option<Call> {
        if self.under_way.len() <= place {
            self.under_way.resize(
                place + 1,
                Place { operation: OperationKind::Get, absent: None, tries: 0, began: None },
            );
        }
        if self.reads_absent {
            let number = self.shard.absent_next;
            self.shard.absent_next += self.shard.step;
            self.under_way[place] =
                Place { operation: OperationKind::Get, absent: Some(number), tries: 0, began: None };
            let key = self.shard.key(number);
            let call = Call { server: self.server(&key, false), ask: Ask::Get { key } };
            return Some(self.for_keys(place, number, call, value));
        }
        let (operation, index, tries) = self.choose()?;
        self.under_way[place] = Place { operation, absent: None, tries, began: None };
        let number = self.shard.number(index);
        let key = self.shard.key(number);
        let server = self.server(&key, operation != OperationKind::Get);
        let shard = &mut *self.shard;
        let ask = match operation {
            OperationKind::Put => {
                let version = shard.ledger.begin_put(place, index) as i32;
                shard.contents.write(number, version, value);
                Ask::Put { key, version }
            }
            OperationKind::Get => {
                shard.ledger.begin_read(place, index);
                Ask::Get { key }
            }
            OperationKind::Remove => {
                shard.ledger.begin_remove(place, index);
                Ask::Remove { key }
            }
        };
        Some(self.for_keys(place, number, Call { server, ask }, value))
    }

    fn on_end(&mut self, place: usize, end: End<'_>) -> Verdict {
        let Place { operation, absent, .. } = self.under_way[place];
        match (operation, &end, absent) {
            (OperationKind::Put, _, _) => self.on_put(place, &end),
            (OperationKind::Remove, _, _) => self.on_remove(place, &end),
            (OperationKind::Get, End::Answered(response), None) => self.on_get(place, response),
            (OperationKind::Get, End::Answered(response), Some(number)) => {
                self.on_get_absent(number, response)
            }
            (OperationKind::Get, End::TimedOut, _) => Verdict::Refused,
        }
    }
}
