//! Seeded schedules of network faults: partitions of several shapes, and size-dependent loss.
//!
//! Invariant: at most one partition or set of cuts and one size limit are active at a time, and clients reach every node.

use super::{Fault, Faults};
use violet_base::time::{Duration, Instant};
use violet_link::Rng;

/// Long enough for the sides to remove each other with default settings.
pub const LONG_PARTITION: Duration = Duration::from_secs(30);
/// The share of all pairs that are cut when several are.
const CUT_PERCENT: usize = 5;
/// The IPv4 and UDP headers.
const HEADER_BYTES: usize = 28;
/// Pings fit through a black hole, most writes do not.
const BLACK_HOLE_BYTES: usize = 600;

/// One partition after another. The first lasts [`LONG_PARTITION`] if `is_long`.
pub(super) fn plan_partitions(
    nodes: usize,
    plan: &mut Faults,
    (from, until): (Instant, Instant),
    longest: Duration,
    is_long: bool,
    rng: &mut Rng,
) {
    let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(3));
    let mut first = is_long.then_some(LONG_PARTITION);
    while at < until {
        let (some, others, both_ways) = partition(nodes, rng);
        plan.push((at, Fault::Split(some, others, both_ways)));
        at = at + first.take().unwrap_or_else(|| rng.time(Duration::from_millis(200), longest));
        plan.push((at, Fault::Heal));
        at = at + rng.time(Duration::from_millis(200), Duration::from_secs(4));
    }
}

/// Two groups, and whether both directions between them are cut.
pub(super) fn partition(nodes: usize, rng: &mut Rng) -> (Vec<usize>, Vec<usize>, bool) {
    let (mut larger, mut smaller) = two_groups(nodes, rng);
    match rng.below(10) {
        0 => (larger, smaller, false),
        1 => (smaller, larger, false),
        // A deaf node sends, but receives nothing.
        2 => {
            smaller.extend(larger.drain(1..));
            (smaller, larger, false)
        }
        // A bridge node reaches both sides.
        3 | 4 if 3 <= nodes => (larger.split_off(1), smaller, true),
        _ => (larger, smaller, true),
    }
}

/// Cuts whose ends all reach one other node: one link, several, or those between two groups. Each is two groups, and
/// whether both directions are cut.
pub(crate) fn bridged_cuts(nodes: usize, rng: &mut Rng) -> Vec<(Vec<usize>, Vec<usize>, bool)> {
    let mut ends: Vec<usize> = (0..nodes).collect();
    super::compound::shuffle(&mut ends, rng);
    ends.pop();
    if ends.len() < 2 {
        return Vec::new();
    }
    let links = match rng.below(3) {
        0 => 1,
        1 => (nodes * (nodes - 1) / 2 * CUT_PERCENT / 100).max(2),
        _ => {
            let others = ends.split_off(1 + rng.index(ends.len() - 1));
            return vec![(ends, others, rng.chance(750_000))];
        }
    };
    let link = |_| {
        let (first, step) = (rng.index(ends.len()), 1 + rng.index(ends.len() - 1));
        (vec![ends[first]], vec![ends[(first + step) % ends.len()]], rng.chance(750_000))
    };
    (0..links).map(link).collect()
}

/// Either a path that drops IP fragments for the rest of the run, or black holes of a few seconds.
pub(super) fn plan_size_loss(
    nodes: usize,
    plan: &mut Faults,
    (from, until): (Instant, Instant),
    rng: &mut Rng,
) {
    let drop_above = |bytes: usize, rng: &mut Rng| {
        let (senders, receivers) = if rng.chance(300_000) {
            ((0..nodes).collect(), (0..nodes).collect())
        } else {
            two_groups(nodes, rng)
        };
        Fault::DropAbove(bytes, senders, receivers)
    };
    let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(3));
    if rng.chance(500_000) {
        return plan.push((at, drop_above([1_280, 1_500][rng.index(2)] - HEADER_BYTES, rng)));
    }
    while at < until {
        plan.push((at, drop_above(BLACK_HOLE_BYTES, rng)));
        at = at + rng.time(Duration::from_millis(500), Duration::from_secs(4));
        plan.push((at, Fault::PassAllSizes));
        at = at + rng.time(Duration::from_secs(1), Duration::from_secs(6));
    }
}

/// Divides the nodes at random; the larger group comes first.
fn two_groups(nodes: usize, rng: &mut Rng) -> (Vec<usize>, Vec<usize>) {
    let mut some: Vec<usize> = (0..nodes).collect();
    for last in (1..nodes).rev() {
        some.swap(last, rng.index(last + 1));
    }
    let others = some.split_off(rng.index(nodes.max(2) - 1) + 1);
    if some.len() < others.len() { (others, some) } else { (some, others) }
}
