//! A background load in its own thread: clients that overwrite, remove and read keys while faults are injected.
//!
//! Each client owns its keys and has one request under way, so the order of a key's steps is known. Which
//! nodes are asked, and whether anything is read, can be changed while it runs. Every read is judged at once. Two loads
//! may share a key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use hdrhistogram::Histogram;

use super::{Asked, Judge, OperationKind};
use violet_measure::load::{self, Call, End, Plan, Signals, Verdict, Workload};
use violet_measure::tally::Tally;
use violet_measure::values::Random;

/// The denominator of [`READ_SHARE`] and [`REMOVE_SHARE`].
const SHARES: usize = 100;
/// The percentages of GETs and REMOVEs. The other requests are PUTs, as are those of a disabled kind.
const READ_SHARE: usize = 40;
const REMOVE_SHARE: usize = 12;

/// The upper bound of the latency histograms, in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;

/// Latency histograms, split by how a request involves one chosen node. A timed-out request counts with its full wait.
#[derive(Debug)]
pub struct Split {
    node: usize,
    /// The keys that the node is a replica of.
    its_keys: BTreeSet<u64>,
    seen: Mutex<BTreeMap<Share, Histogram<u64>>>,
}

/// How a request involves the node that a [`Split`] observes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// Sent to another node, for a key that the observed node does not hold.
    Others,
    /// Sent to another node, for a key that the observed node holds.
    ItsKeys,
    /// Sent to the observed node.
    ItsClients,
}

impl Split {
    /// Creates empty histograms for `node`, which is a replica of `its_keys`.
    pub fn new(node: usize, its_keys: BTreeSet<u64>) -> Self {
        Self { node, its_keys, seen: Mutex::default() }
    }

    /// Returns and resets the histogram of one class of requests.
    pub fn take(&self, share: Share) -> Histogram<u64> {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.remove(&share).unwrap_or_else(latencies)
    }

    fn note(&self, server: usize, number: u64, latency: Duration) {
        let share = match (server == self.node, self.its_keys.contains(&number)) {
            (true, _) => Share::ItsClients,
            (false, true) => Share::ItsKeys,
            (false, false) => Share::Others,
        };
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        seen.entry(share).or_insert_with(latencies).saturating_record(micros);
    }
}

fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are in order")
}

/// The parameters of a background load.
#[derive(Clone, Debug)]
pub struct Kind {
    /// How many clients.
    pub clients: usize,
    /// Each client's pause between requests.
    pub rest: Duration,
    /// The keys that it writes and removes; it reads any.
    pub numbers: Range<u64>,
    /// More keys to write, which another load may write, too.
    pub more: Range<u64>,
    /// Whether it removes keys, too.
    pub removes: bool,
    /// The nodes to ask, a random one each time.
    pub via: Vec<usize>,
    /// If set, records latencies by class of request, and pins each client to one node.
    pub split: Option<Arc<Split>>,
    /// The seed for the load's random choices.
    pub seed: u64,
}

/// A running load. It ends when it is stopped; a dropped one ends with the program.
#[derive(Debug)]
pub struct Traffic {
    signals: Arc<Signals>,
    via: Arc<Mutex<Vec<usize>>>,
    thread: JoinHandle<std::io::Result<Tally>>,
}

impl Traffic {
    /// Starts a load; `plan` says which servers its node numbers mean.
    ///
    /// # Errors
    /// There are fewer keys than clients, or the thread cannot be started.
    pub fn start(plan: Plan, judge: &Arc<Judge>, kind: &Kind) -> Result<Self> {
        let keys = kind.numbers.clone().chain(kind.more.clone()).count();
        if keys < kind.clients {
            bail!("{} clients need at least one key each, but there are only {keys} keys", kind.clients);
        }
        let signals = Arc::new(Signals::default());
        let via = Arc::new(Mutex::new(kind.via.clone()));
        let mut clients = Clients {
            judge: Arc::clone(judge),
            removes: kind.removes,
            own: kind.numbers.clone().chain(kind.more.clone()).collect(),
            count: kind.clients,
            via: Arc::clone(&via),
            random: Random::new(kind.seed),
            under_way: vec![None; kind.clients],
            split: kind.split.clone(),
        };
        let (plan, stop) = (Plan { clients: kind.clients, rest: kind.rest, ..plan }, Arc::clone(&signals));
        let body = move || load::run(&plan, &mut clients, &stop);
        let thread = std::thread::Builder::new().name("load".to_owned()).spawn(body);
        thread.map(|thread| Self { signals, via, thread }).context("cannot start a thread")
    }

    /// From now on these nodes are asked.
    pub fn ask_via(&self, via: &[usize]) {
        *self.via.lock().unwrap_or_else(PoisonError::into_inner) = via.to_vec();
    }

    /// Lets requests under way end, and returns what was counted.
    ///
    /// # Errors
    /// The load could not run.
    pub fn stop(self) -> Result<Tally> {
        self.signals.stop.store(true, Ordering::Relaxed);
        match self.thread.join() {
            Ok(Ok(tally)) => Ok(tally),
            Ok(Err(error)) => Err(error).context("the load could not run"),
            Err(_) => Err(anyhow!("the load thread panicked")),
        }
    }
}

struct Clients {
    judge: Arc<Judge>,
    removes: bool,
    own: Vec<u64>,
    count: usize,
    via: Arc<Mutex<Vec<usize>>>,
    random: Random,
    /// Each client's request in flight, with its node and start time.
    under_way: Vec<Option<(Asked, usize, Instant)>>,
    split: Option<Arc<Split>>,
}

impl Clients {
    /// One of the keys that belong to this client alone (within this load).
    fn own_number(&mut self, client: usize) -> u64 {
        let mine = (self.own.len() - client).div_ceil(self.count);
        self.own[client + self.count * self.random.below(mine)]
    }
}

impl Workload for Clients {
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call> {
        let server = {
            let via = self.via.lock().unwrap_or_else(PoisonError::into_inner);
            let place = if self.split.is_some() { client % via.len() } else { self.random.below(via.len()) };
            via[place]
        };
        let drawn = self.random.below(SHARES);
        let (operation, number) = if drawn < READ_SHARE && self.judge.may_read() {
            (OperationKind::Get, self.random.below(self.judge.readable().end as usize) as u64)
        } else if (READ_SHARE..READ_SHARE + REMOVE_SHARE).contains(&drawn) && self.removes {
            (OperationKind::Remove, self.own_number(client))
        } else {
            (OperationKind::Put, self.own_number(client))
        };
        let (asked, ask) = self.judge.ask(operation, number, value);
        self.under_way[client] = Some((asked, server, Instant::now()));
        Some(Call { server, ask })
    }

    fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict {
        if let Some((asked, server, since)) = self.under_way[client].take() {
            if let Some(split) = &self.split {
                split.note(server, asked.number, since.elapsed());
            }
            self.judge.hear(asked, &end, &mut self.judge.seen(), || format!("via node {server}"));
        }
        end.verdict()
    }
}

#[cfg(test)]
mod tests {
    use super::super::planted::{Defect, Store};
    use super::super::{Fault, KeySet};
    use super::*;
    use violet_client::Format;
    use violet_measure::values::Sizes;

    const REQUESTS: u64 = 3_000;

    /// What the reads of a load find wrong that runs against a store.
    fn found(defect: Defect, format: Format) -> Vec<Fault> {
        let store = Store::start(defect);
        let mut random = Random::new(5);
        let judge = Arc::new(Judge::new(KeySet::drawn(&mut random, 40, Sizes::UpTo(100)), format));
        let plan = Plan {
            servers: vec![store.address],
            format,
            waits: vec![Duration::from_secs(10)],
            clients: 0,
            rest: Duration::ZERO,
            window: None,
            overload_restarts_max: 0,
            redraw_server: false,
            seed: 1,
        };
        let kind = Kind {
            clients: 6,
            rest: Duration::ZERO,
            numbers: 0..30,
            more: 30..35,
            removes: true,
            via: vec![0],
            split: None,
            seed: 2,
        };
        let traffic = Traffic::start(plan, &judge, &kind).unwrap();
        while traffic.signals.answers.load(Ordering::Relaxed) < REQUESTS {
            std::thread::yield_now();
        }
        let tally = traffic.stop().unwrap();
        let counts = tally.counts();
        assert!(REQUESTS <= counts.sent && counts.timed_out == 0 && counts.is_balanced());
        let seen = judge.seen();
        assert_eq!(seen.doubtful_removals, 0);
        seen.faults.counts.keys().copied().collect()
    }

    #[test]
    fn disabled_reads_become_puts() {
        let keys = KeySet::drawn(&mut Random::new(5), 1, Sizes::UpTo(1));
        let mut clients = Clients {
            judge: Arc::new(Judge::new(keys, Format::Protobuf)),
            removes: true,
            own: vec![0],
            count: 1,
            via: Arc::new(Mutex::new(vec![0])),
            random: Random::new(1),
            under_way: vec![None],
            split: None,
        };
        clients.judge.allow_reads(false);
        let mut removes = 0;
        for _ in 0..10 * SHARES {
            let call = clients.next(0, &mut Vec::new()).unwrap();
            removes += usize::from(matches!(call.ask, load::Ask::Remove { .. }));
            let _ = clients.on_end(0, End::TimedOut);
        }
        assert!((removes / 10).abs_diff(REMOVE_SHARE) <= 3, "{removes}");
    }

    #[test]
    fn a_right_store_is_never_blamed() {
        for format in [Format::Protobuf, Format::Raw] {
            assert_eq!(found(Defect::None, format), []);
        }
    }

    #[test]
    fn stale_and_revived_values_are_found_by_the_load_itself() {
        assert!(found(Defect::KeepsOld(20), Format::Protobuf).contains(&Fault::Stale));
        assert!(found(Defect::KeepsOld(20), Format::Raw).contains(&Fault::Stale));
        assert_eq!(found(Defect::KeepsRemoved(5), Format::Protobuf), [Fault::Revived]);
    }
}
