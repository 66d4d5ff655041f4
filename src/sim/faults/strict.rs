//! Faults for strict clusters: clean stops, and faults that are timed to hit a reconfiguration.
//!
//! Invariant: every fault that is added here also ends, like those of the profile.

use super::{Fault, Faults, pick};
use crate::faults::profile::{FaultProfile, Variant};
use crate::world::World;
use crate::world::host::State;
use violet_base::time::{Duration, Instant};
use violet_link::Rng;

/// How often an ambush looks for a new layout, and for how long.
const POLL_EVERY: Duration = Duration::from_millis(1);
const POLLS_MAX: u32 = 3_000;

/// A fault that waits for the next layout change. Changes come in bursts, so it then hits frozen chains, open proposals and
/// layouts that only some nodes know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ambush {
    seed: u64,
    /// The newest epoch at the previous poll.
    epoch: Option<u64>,
    polls: u32,
}

impl Ambush {
    /// Returns the next poll, or the fault and its end.
    pub(super) fn poll(self, world: &World) -> Vec<(Duration, Fault)> {
        let statuses = world.strict_statuses();
        let newest = statuses.iter().map(|(_, status)| status).max_by_key(|status| status.epoch);
        let Some(newest) = newest.filter(|_| self.polls < POLLS_MAX) else { return Vec::new() };
        let mut rng = Rng::new(self.seed ^ u64::from(self.polls));
        // Some changes are let through, so that the later steps of a join are hit as well.
        if self.epoch.is_none_or(|epoch| newest.epoch <= epoch) || rng.chance(400_000) {
            let next = Self { epoch: Some(newest.epoch), polls: self.polls + 1, ..self };
            return vec![(POLL_EVERY, Fault::Ambush(next))];
        }
        let hosts = &world.hosts;
        let up: Vec<usize> = (0..hosts.len()).filter(|node| hosts[*node].state == State::Up).collect();
        let victim = match rng.index(3) {
            0 => up.iter().copied().find(|node| Some(hosts[*node].id) == newest.leader),
            1 => up.iter().copied().max_by_key(|node| hosts[*node].started_at),
            _ => pick(&mut rng, &up),
        };
        let Some(victim) = victim else { return Vec::new() };
        let mut others: Vec<usize> = (0..hosts.len()).filter(|node| *node != victim).collect();
        let (fault, end) = match rng.index(8) {
            0 | 1 => (Fault::Crash(victim), Fault::Start(victim)),
            2 | 3 => (Fault::Pause(victim), Fault::Resume(victim)),
            4 => (Fault::Split(vec![victim], others, false), Fault::Heal),
            5 => (Fault::Split(others, vec![victim], false), Fault::Heal),
            kind => {
                if kind == 6 {
                    others.retain(|_| rng.chance(500_000));
                }
                (Fault::Split(vec![victim], others, true), Fault::Heal)
            }
        };
        let latest = Duration::from_millis([0, 10, 100][rng.index(3)]);
        let after = rng.time(Duration::ZERO, latest);
        vec![(after, fault), (after + rng.time(Duration::from_millis(50), Duration::from_secs(2)), end)]
    }
}

/// Turns some crashes of a plan into clean stops, and adds the variant's ambushes.
pub fn adapt(plan: &mut Faults, profile: FaultProfile, variant: Variant, rng: &mut Rng) {
    const AMBUSHED: u32 = 400_000;
    let clean = if profile == FaultProfile::Upgrades { 500_000 } else { 150_000 };
    let mut ambushes = Faults::new();
    for (at, fault) in plan.iter_mut() {
        match *fault {
            Fault::Crash(node) if rng.chance(clean) => *fault = Fault::Stop(node),
            Fault::Start(_) | Fault::Resume(_) | Fault::Heal | Fault::Change(_) | Fault::Replicas(..)
                if variant.ambushes && rng.chance(AMBUSHED) =>
            {
                ambushes.push((*at, Fault::Ambush(Ambush { seed: rng.roll(), epoch: None, polls: 0 })));
            }
            _ => {}
        }
    }
    plan.append(&mut ambushes);
}

/// With `backups`, damages some segment files of one machine in the profiles with bad disks.
pub fn plan_rot(
    plan: &mut Faults,
    profile: FaultProfile,
    nodes: usize,
    (from, until): (Instant, Instant),
    rng: &mut Rng,
) {
    if matches!(profile, FaultProfile::Disks | FaultProfile::Cold) {
        let node = rng.index(nodes);
        for _ in 0..rng.index(30) {
            plan.push((
                from + rng.time(Duration::ZERO, until.since(from)),
                Fault::RotSegment(node, rng.roll()),
            ));
        }
    }
}
