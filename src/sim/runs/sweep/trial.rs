//! Runs one case under an open-loop load, and measures what the clients see.

use super::case::{Case, NODES};
use crate::Bugs;
use crate::checks::convergence;
use crate::checks::history::{Action, History, Op, Seen};
use crate::faults::fault_log::Window;
use crate::runs::script;
use crate::world::World;
use crate::world::client::{Client, ClientProfile, key_of};
use crate::world::host::Host;
use std::collections::BTreeSet;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_client::RetryPolicy;
use violet_wire::Format;

pub(super) const REQUESTS_PER_SECOND: u32 = 1_000;
/// The value lengths of the requests, in turn, which make 1.7 MB/s. `None` is a GET.
const VALUE_BYTES: [Option<usize>; 5] = [Some(100), None, Some(100), Some(8_000), Some(100)];
const KEYS: usize = 499;
const WARM_UP: Duration = Duration::from_millis(500);
/// Goodput and the state of the nodes are sampled at this interval.
const SLOT: Duration = Duration::from_millis(100);
/// A request counts towards goodput if it succeeds before its client's first retry.
const TIMELY: Duration = Duration::from_millis(150);
/// Goodput is back once this share of the requests of each slot is timely.
const TIMELY_PERCENT_MIN: usize = 95;
/// The load goes on for this long after the fault and the last sync, recovery or ejection.
const OBSERVED_FOR: Duration = Duration::from_secs(2);
/// A cluster that has not settled this long after the fault has failed.
const RECOVERY_MAX: Duration = Duration::from_secs(20);

/// What one case has cost.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    /// The requests that were refused or timed out.
    pub(super) failed: usize,
    /// The other requests that were not timely.
    pub(super) late: usize,
    /// The requests that failed or read a stale value while relays had to hide a cut.
    pub(super) wrong_despite_relays: usize,
    /// The time from the end of the fault to the last sync or recovery before the return of goodput.
    pub(super) recovery: Duration,
    /// The time from the end of the fault to the return of goodput.
    pub(super) goodput_after: Option<Duration>,
    /// The members that ejected themselves, or that the register of a strict cluster deactivated.
    pub(super) ejected: BTreeSet<usize>,
    /// The counters of shed requests that are not zero.
    pub(super) shed: Vec<(&'static str, u64)>,
    /// The simulator's general invariants that were broken.
    pub(super) violations: Vec<&'static str>,
}

struct Trial {
    world: World,
    /// The nodes that clients ask.
    live_nodes: usize,
    /// The samples at which a node was syncing or recovering.
    recovering_at: Vec<Instant>,
    /// The last of those, or the last sample at which a node was ejected.
    unsettled_at: Instant,
    ejected: BTreeSet<usize>,
}

pub(super) fn run(case: Case, seed: u64, bugs: Bugs) -> Outcome {
    let played = script::run(&case.cluster(seed), bugs, false).expect("the script is valid");
    let world = played.world.expect("the script starts a cluster");
    let mut trial = Trial {
        world,
        live_nodes: case.live_nodes(),
        recovering_at: Vec::new(),
        unsettled_at: Instant::ZERO,
        ejected: BTreeSet::new(),
    };
    trial.offer(WARM_UP);
    case.switch(&mut trial.world, true);
    trial.offer(case.length);
    case.switch(&mut trial.world, false);
    let ended_at = trial.world.now;
    while trial.world.now < trial.unsettled_at.clamp(ended_at, ended_at + RECOVERY_MAX) + OBSERVED_FOR {
        trial.offer(SLOT);
    }
    while !trial.world.clients.iter().all(Client::is_idle) {
        trial.world.run_for(SLOT);
    }
    trial.outcome(ended_at)
}

impl Trial {
    fn offer(&mut self, time: Duration) {
        let interval = Duration::from_secs(1) / REQUESTS_PER_SECOND;
        for _ in 0..time.as_millis() / SLOT.as_millis() {
            for _ in 0..requests_per_slot() {
                send_request(&mut self.world, self.live_nodes);
                self.world.run_for(interval);
            }
            self.observe_nodes();
        }
    }

    fn observe_nodes(&mut self) {
        let world = &self.world;
        let ejected = Vec::from_iter((0..NODES).filter(|node| is_ejected(&world.hosts[*node])));
        let is_recovering =
            world.reports().iter().any(|(node, report)| report.catching_up && !ejected.contains(node))
                || !convergence::degraded(world).is_empty();
        if is_recovering || !ejected.is_empty() {
            self.unsettled_at = world.now;
        }
        self.recovering_at.extend(is_recovering.then_some(world.now));
        self.ejected.extend(ejected);
    }

    fn outcome(self, ended_at: Instant) -> Outcome {
        let ops = &self.world.history.ops;
        let is_bad = |slot: &&[Op]| {
            100 * slot.iter().filter(|op| is_timely(op)).count() < TIMELY_PERCENT_MIN * slot.len()
        };
        let back_at =
            ops.chunks(requests_per_slot()).rfind(is_bad).map_or(ended_at, |slot| slot[0].invoked + SLOT);
        let recovered_at = self.recovering_at.iter().rfind(|at| **at <= back_at);
        let recovery = recovered_at.map_or(Duration::ZERO, |at| at.since(ended_at));
        let is_back = self.unsettled_at.since(ended_at) <= RECOVERY_MAX
            && ops.last().is_some_and(|op| back_at <= op.invoked);
        let processes = || self.world.hosts.iter().filter_map(|host| host.process.as_ref());
        let shed = Metric::ALL.iter().filter(|metric| metric.name().starts_with("shed_"));
        let shed = shed.map(|metric| (metric.name(), processes().map(|it| it.metrics.total(*metric)).sum()));
        Outcome {
            failed: ops.iter().filter(|op| !has_succeeded(op)).count(),
            late: ops.iter().filter(|op| has_succeeded(op) && !is_timely(op)).count(),
            wrong_despite_relays: (0..ops.len())
                .filter(|it| is_wrong_despite_relays(&self.world.history, *it))
                .count(),
            recovery,
            goodput_after: is_back.then(|| back_at.since(ended_at)),
            shed: shed.filter(|(_, count)| 0 < *count).collect(),
            violations: self.world.violations.iter().map(|violation| violation.claim).collect(),
            ejected: self.ejected,
        }
    }
}

fn requests_per_slot() -> usize {
    (SLOT * REQUESTS_PER_SECOND).as_secs() as usize
}

/// Sends the next request from an idle client. It retries like a course client, but takes "overloaded" as final.
fn send_request(world: &mut World, nodes: usize) {
    let client = world.clients.iter().position(Client::is_idle).unwrap_or_else(|| {
        let policy = RetryPolicy { overload_rounds_max: 0, ..RetryPolicy::course_2019() };
        let profile = ClientProfile { format: Format::Protobuf, needs_front_end: false, policy };
        world.add_client(Client::new(world.clients.len(), nodes, profile, None, world.seed))
    });
    let number = world.history.ops.len();
    let action = VALUE_BYTES[number % VALUE_BYTES.len()].map_or(Action::Get, |bytes| {
        let mut value = format!("sweep {number} ").into_bytes();
        value.resize(bytes, b'.');
        Action::Put { value, version: 0 }
    });
    let key = world.history.key(key_of(&format!("sweep{}", number % KEYS)));
    world.clients[client].begin(world.now, key, action, number % nodes, &mut world.history);
    world.poke(client);
}

fn is_ejected(host: &Host) -> bool {
    host.process.as_ref().is_some_and(|process| process.node.states().condition().is_ejected())
        || host.strict_status().is_some_and(|status| !status.is_active)
}

fn has_succeeded(op: &Op) -> bool {
    matches!(op.seen, Seen::Done | Seen::Found(_) | Seen::Missing)
}

fn is_wrong_despite_relays(history: &History, number: usize) -> bool {
    let op = &history.ops[number];
    // The request before a GET of a key is a PUT.
    let missed = |put: usize| {
        let earlier = &history.ops[put];
        has_succeeded(earlier) && earlier.window().until < op.invoked && op.seen != Seen::Found(put)
    };
    let is_stale = || op.action == Action::Get && number.checked_sub(KEYS).is_some_and(missed);
    history.faults.is_relayed(Window::at(op.invoked)) && (!has_succeeded(op) || is_stale())
}

fn is_timely(op: &Op) -> bool {
    has_succeeded(op) && op.returned.is_some_and(|at| at.since(op.invoked) < TIMELY)
}
