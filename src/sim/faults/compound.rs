//! Faults that are added to a profile's own, because they defeat a guard that counts on timeouts: network partitions that
//! change shape, heavy loss in one direction, a stall beside another fault, and a stop of all nodes in turn.
//!
//! Only runs of the default mode with item commands have them.
//!
//! Invariant: they have their own random numbers, so the profile's faults are the same with and without them.

use super::features::Features;
use super::network::partition;
use super::profile::FaultProfile;
use super::{Fault, Faults};
use crate::world::World;
use violet_base::config::Consistency;
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};
use violet_link::Rng;

/// Stalls below `fence-after-ms`, which the node does not notice, and beyond `suspect-after-ms` and a lease.
pub(crate) const STALLS_MS: [u64; 4] = [200, 280, 550, 1_300];
/// Heavy loss ends before an empty node gives up on its seeds and founds a cluster of its own.
pub const LOSS_MAX: Duration = Duration::from_secs(4);

/// Which of these faults a run has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compound {
    /// Network partitions change shape before they heal.
    pub reshapes: bool,
    /// One node loses most of what it sends or receives.
    pub heavy_loss: bool,
    /// A node stalls or is starved of CPU just after another fault.
    pub stalls: bool,
    /// All nodes stop and start, each in a random order.
    pub full_stop: bool,
}

impl Compound {
    /// Draws those of a run. With `has_item_load`, it has item commands whatever its features.
    #[must_use]
    pub fn of(profile: FaultProfile, features: &Features, has_item_load: bool, seed: u64) -> Self {
        use FaultProfile::{Churn, Crashes, Pauses, Power, Rolling, Split};
        let restarts = matches!(profile, Crashes | Rolling | Churn | Power);
        if features.consistency == Consistency::Strict
            || !(has_item_load || features.has_items())
            || !(restarts || matches!(profile, Split | Pauses))
        {
            return Self::default();
        }
        let mut rng = Rng::of_part(seed, "compound", 0);
        Self {
            reshapes: rng.chance(667_000) && profile == Split,
            heavy_loss: rng.chance(400_000),
            stalls: rng.chance(500_000),
            full_stop: rng.chance(500_000) && restarts && features.durability.is_some(),
        }
    }

    /// Adds them to a plan that is in order of time, and keeps that order.
    pub fn add_to(self, plan: &mut Faults, nodes: usize, (from, until): (Instant, Instant), rng: &mut Rng) {
        if self.reshapes {
            plan_reshapes(nodes, plan, rng);
        }
        if self.heavy_loss {
            let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(4));
            while at < until {
                let ([begin, end], length) = (heavy_loss(nodes, rng), rng.time(LOSS_MAX / 4, LOSS_MAX));
                plan.extend([(at, begin), (at + length, end)]);
                at = at + length + rng.time(Duration::from_secs(1), Duration::from_secs(8));
            }
        }
        if self.full_stop {
            let span = until.since(from);
            let stop = FullStop { seed: rng.roll(), within: span * 2 / 3, is_clean: rng.chance(500_000) };
            plan.push((from + rng.time(Duration::ZERO, span / 3), Fault::StopAll(stop)));
        }
        if self.stalls {
            plan_stalls(nodes, plan, rng);
        }
        plan.compact_sort_by_key(|(at, _)| *at);
    }
}

/// A stop of all nodes in a random order, followed by their starts in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullStop {
    /// Chooses the orders and the times.
    pub seed: u64,
    /// The last node starts within this time.
    pub within: Duration,
    /// All nodes get SIGTERM. Otherwise some crash or lose power.
    pub is_clean: bool,
}

impl FullStop {
    /// The stops and starts of the nodes that have a process now, each with its delay.
    pub(super) fn steps(self, world: &World) -> Vec<(Duration, Fault)> {
        let (mut rng, mut nodes) = (Rng::new(self.seed), world.living());
        let gap_max = self.within / (2 * nodes.len().max(1)) as u32;
        shuffle(&mut nodes, &mut rng);
        let stop = |node: &usize| match rng.index(3) {
            0 if !self.is_clean => Fault::Crash(*node),
            1 if !self.is_clean => Fault::CutPower(vec![*node]),
            _ => Fault::Terminate(*node),
        };
        let mut faults: Vec<Fault> = nodes.iter().map(stop).collect();
        shuffle(&mut nodes, &mut rng);
        faults.extend(nodes.into_iter().map(Fault::Start));
        let mut after = Duration::ZERO;
        let delay = |fault| {
            after += rng.time(Duration::ZERO, gap_max);
            (after, fault)
        };
        faults.into_iter().map(delay).collect()
    }
}

/// Loss of 70 to 95% on the links to or from one node, and its end.
pub fn heavy_loss(nodes: usize, rng: &mut Rng) -> [Fault; 2] {
    let (senders, receivers, percent) = lossy_links(rng.index(nodes), nodes, rng);
    [Fault::Lose(senders.clone(), receivers.clone(), percent), Fault::Lose(senders, receivers, 0)]
}

/// The senders, the receivers and the percentage of heavy loss to or from a node.
pub(crate) fn lossy_links(node: usize, nodes: usize, rng: &mut Rng) -> (Vec<usize>, Vec<usize>, u64) {
    let (others, percent) = ((0..nodes).filter(|it| *it != node).collect(), 70 + rng.below(26));
    if rng.chance(500_000) { (others, vec![node], percent) } else { (vec![node], others, percent) }
}

/// A stall of this node's worker.
pub fn stall(node: usize, rng: &mut Rng) -> Fault {
    Fault::Stall(node, Duration::from_millis(STALLS_MS[rng.index(STALLS_MS.len())]))
}

pub(crate) fn shuffle(nodes: &mut [usize], rng: &mut Rng) {
    (1..nodes.len()).for_each(|last| nodes.swap(last, rng.index(last + 1)));
}

/// Each network partition of the plan gets up to three further shapes.
fn plan_reshapes(nodes: usize, plan: &mut Faults, rng: &mut Rng) {
    let times =
        |is_it: fn(&Fault) -> bool| Vec::from_iter(plan.iter().filter(|it| is_it(&it.1)).map(|it| it.0));
    let (splits, heals) = (times(|it| matches!(it, Fault::Split(..))), times(|it| *it == Fault::Heal));
    for (since, until) in splits.into_iter().zip(heals) {
        for _ in 0..=rng.index(3) {
            let at = since + rng.time(until.since(since) / 10, until.since(since) * 9 / 10);
            let (some, others, both_ways) = partition(nodes, rng);
            plan.push((at, Fault::Reshape(some, others, both_ways)));
        }
    }
}

/// Within a second of some faults, a node stalls or is starved. In a network partition it is one of the smaller group,
/// whose lease is about to end.
fn plan_stalls(nodes: usize, plan: &mut Faults, rng: &mut Rng) {
    for (at, fault) in plan.clone() {
        let node = match &fault {
            Fault::Split(some, others, _)
            | Fault::Reshape(some, others, _)
            | Fault::Lose(some, others, 1..) => {
                let smaller = if some.len() < others.len() { some } else { others };
                super::pick(rng, smaller)
            }
            Fault::Pause(_) | Fault::Crash(_) | Fault::CutPower(_) | Fault::Change(_) => {
                Some(rng.index(nodes))
            }
            _ => None,
        };
        let Some(node) = node.filter(|_| rng.chance(500_000)) else { continue };
        let at = at + rng.time(Duration::ZERO, Duration::from_secs(1));
        if rng.chance(667_000) {
            plan.push((at, stall(node, rng)));
        } else {
            let by = rng.time(Duration::from_millis(100), Duration::from_millis(300));
            let end = at + rng.time(Duration::from_secs(1), Duration::from_secs(3));
            plan.extend([(at, Fault::Starve(node, by)), (end, Fault::Starve(node, Duration::ZERO))]);
        }
    }
}
