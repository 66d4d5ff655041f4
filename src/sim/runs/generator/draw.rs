//! Draws the steps of a script: rounds of one fault and some writes.
//!
//! A script uses a random subset of the kinds of faults, so that it repeats those (swarm testing). A fault lasts until a later
//! round happens to end it, which makes faults overlap.

mod compound;

use super::Cluster;
use super::plan::{Hindrance, Plan, Restart, Step, Stop, Write};
use crate::checks::oracle::Verb;
use crate::faults::network::bridged_cuts;
use crate::faults::profile::FaultProfile;
use crate::runs::swarm::Options;
use crate::world::LoadMode;
use crate::world::host::{Handler, Hold};
use crate::world::relayed_cuts::RELAYED_WITHIN;
use std::num::NonZeroUsize;
use violet_base::time::Duration;
use violet_link::Rng;

/// Adds the steps of one fault, mostly on the given node.
type Kind = fn(&mut Drawing, usize);

/// Each kind of fault, and the percentage of scripts that may draw it.
const KINDS: &[(u32, Kind)] = &[
    (60, |it, node| it.stop(node, Stop::Crash)),
    (40, |it, node| it.stop(node, Stop::Power)),
    (50, |it, node| it.stop(node, Stop::Terminate)),
    (50, |it, node| it.steps.push(Step::Pause(node))),
    (70, Drawing::cut),
    (25, |it, node| it.steps.push(Step::BlockTcp(node))),
    (30, |it, node| it.steps.push(Step::Join(node))),
    (30, |it, node| it.steps.push(Step::Leave(node))),
    (15, Drawing::stop_all),
    (15, Drawing::restore),
    (15, |it, _| it.steps.push(Step::Churn)),
    (20, Drawing::load),
    (12, Drawing::forget),
    (6, |it, node| it.steps.push(Step::Replace(node))),
    (15, Drawing::change_replicas),
    (6, |it, node| it.restart_in_turn(node, LIGHT_RESTART)),
];

/// The times between steps: within a round trip, around `suspect-after-ms` and a TTL, and beyond tombstone GC and member removal.
const WAITS_MS: [u64; 10] = [1, 20, 20, 200, 200, 700, 2_000, 2_000, 7_000, 12_000];
/// A full node has collected a tombstone after this long, and an older write is not one around a departure.
const AGED_MS: u64 = 7_000;
/// With more writes of one key, the last would hide what has happened to the others.
const WRITES_PER_KEY_MAX: usize = 3;
/// The threads that are held before each step with requests.
const HOLDS_PER_STEP: usize = 3;
/// About the lock points that such a step causes in one kind of handler of a node.
const POINTS_MAX: usize = 40;
/// Tombstones are collected after this long with `hint-keep-s=10`.
const COLLECTED_MS: u64 = 25_000;
/// The share of scripts that end with a lasting cut.
const LASTING_CUT_PERCENT: u32 = 15;
/// The share of the others that end with a compound fault.
const COMPOUND_PERCENT: u32 = 35;
/// A rolling restart that keeps the digests changing.
const LIGHT_RESTART: Restart = Restart { down_ms: 500, writes_per_second: 30 };
/// One that gives the fallback replicas enough values to fill the receipt table.
const BUSY_RESTART: Restart = Restart { down_ms: 4_000, writes_per_second: 500 };

/// The plan of a seed.
pub(super) fn plan(options: &Options, profile: FaultProfile) -> Plan {
    let (cluster, rng) = (Cluster::draw(options, profile), Rng::of_part(options.seed, "steps", 0));
    let mut drawing = Drawing { rng, nodes: cluster.nodes, steps: Vec::new(), writes: Vec::new() };
    let mut kinds: Vec<Kind> =
        KINDS.iter().filter(|(share, _)| drawing.percent(*share)).map(|(_, kind)| *kind).collect();
    kinds.extend::<[Kind; 2]>([
        |it, node| it.steps.push(Step::Return(node)),
        |it, _| it.steps.push(Step::Heal),
    ]);
    drawing.write(8);
    let ms = drawing.pick(&[20, AGED_MS, AGED_MS, 12_000]);
    drawing.steps.push(Step::Run { ms });
    drawing.write(1);
    let first: Kind = match profile {
        _ if cluster.is_busy => Drawing::restart_during_absence,
        FaultProfile::Expiry => Drawing::fill_during_absence,
        FaultProfile::Restarts => Drawing::stop_all,
        FaultProfile::Restores => Drawing::restore,
        _ if drawing.percent(50) => Drawing::cut,
        _ => drawing.pick(&kinds),
    };
    drawing.round(first);
    let further_rounds = if cluster.is_busy { 0 } else { 1 + drawing.rng.index(5) };
    for _ in 0..further_rounds {
        let kind = drawing.pick(&kinds);
        drawing.round(kind);
    }
    if matches!(profile, FaultProfile::Scripts | FaultProfile::Interleavings) {
        if drawing.percent(LASTING_CUT_PERCENT) {
            drawing.cut_for_long();
        } else if !cluster.is_busy && drawing.percent(COMPOUND_PERCENT) {
            let kind = drawing.pick(&compound::KINDS);
            drawing.round(kind);
        }
    }
    if profile == FaultProfile::Interleavings {
        drawing.add_holds();
    }
    Plan { cluster, steps: drawing.steps }
}

struct Drawing {
    rng: Rng,
    /// The first members, and so the number of the spare.
    nodes: usize,
    steps: Vec<Step>,
    /// How often each key was written.
    writes: Vec<usize>,
}

impl Drawing {
    fn round(&mut self, kind: Kind) {
        let node = self.node();
        kind(self, node);
        self.wait();
        if self.percent(20) {
            let via = self.node();
            self.steps.push(Step::Read(via));
        }
        if self.percent(75) {
            self.write(2);
            self.wait();
        }
    }

    /// Through each node: new keys, an item that expires, and changes of earlier keys.
    fn write(&mut self, new_keys: usize) {
        let mut old: Vec<usize> =
            (0..self.writes.len()).filter(|key| self.writes[*key] < WRITES_PER_KEY_MAX).collect();
        let mut writes = Vec::new();
        for via in 0..=self.nodes {
            for verb in std::iter::repeat_n(Verb::Set, new_keys).chain([Verb::Expire]) {
                writes.push(Write { verb, key: self.writes.len(), via });
                self.writes.push(1);
            }
            for verb in Verb::ALL {
                if !old.is_empty() && self.percent(75) {
                    let key = old.swap_remove(self.rng.index(old.len()));
                    writes.push(Write { verb, key, via });
                    self.writes[key] += 1;
                }
            }
        }
        let waits = self.percent(70);
        self.steps.push(Step::Write { writes, waits });
    }

    fn stop(&mut self, node: usize, how: Stop) {
        let is_older = self.percent(40);
        self.steps.extend([Step::Stop(node, how), Step::Release { node, is_older }]);
        if self.percent(35) {
            self.steps.push(Step::Return(node));
        }
    }

    /// Items expire while all nodes are down, and one returns before the others.
    fn stop_all(&mut self, early: usize) {
        let how = self.pick(&[Stop::Crash, Stop::Power, Stop::Terminate]);
        self.steps.extend((0..=self.nodes).map(|node| Step::Stop(node, how)));
        self.wait();
        self.steps.push(Step::Return(early));
        let ms = self.pick(&[200, 3_000, AGED_MS]);
        self.steps.extend([Step::Run { ms }, Step::Read(early), Step::Run { ms: 200 }]);
        let returning = self.rng.index(self.nodes + 1);
        self.steps.extend(std::iter::repeat_n(Step::Return(early), returning));
    }

    /// Cuts one link of a node, or separates it and perhaps others from the rest.
    fn cut(&mut self, node: usize) {
        if self.percent(70) {
            self.steps.push(Step::Heal);
        }
        let (mut from, mut to): (Vec<_>, Vec<_>) = if self.percent(25) {
            (vec![node], vec![(node + 1 + self.rng.index(self.nodes.max(2) - 1)) % self.nodes])
        } else {
            (0..=self.nodes).partition(|other| *other == node || self.percent(20))
        };
        if self.percent(50) {
            std::mem::swap(&mut from, &mut to);
        }
        let is_one_way = self.percent(20);
        self.steps.push(Step::Cut { from, to, is_one_way });
    }

    /// Once the other faults have ended, links stay cut while new keys are written and read through every node.
    fn cut_for_long(&mut self) {
        let relayed_ms = RELAYED_WITHIN.as_millis() as u64 + 500;
        self.writes.fill(WRITES_PER_KEY_MAX);
        self.steps.push(Step::Heal);
        self.steps.extend((0..=self.nodes).map(Step::Return));
        self.steps.push(Step::Run { ms: COLLECTED_MS });
        let cuts = bridged_cuts(self.nodes, &mut self.rng).into_iter();
        self.steps.extend(cuts.map(|(from, to, both_ways)| Step::Cut { from, to, is_one_way: !both_ways }));
        self.write(1);
        self.steps.push(Step::Run { ms: relayed_ms });
        for _ in 0..2 {
            self.write(1);
            self.steps.extend((0..self.nodes).map(Step::Read));
        }
    }

    /// The copy is taken at any earlier step, also in the middle of other faults.
    fn restore(&mut self, node: usize) {
        let at = 1 + self.rng.index(self.steps.len());
        self.steps.insert(at, Step::Backup(node));
        self.write(1);
        let ms = self.pick(&[200, AGED_MS, 12_000, 35_000]);
        let (after_ms, for_ms) = (self.rng.below(500), self.pick(&WAITS_MS));
        let hindrance =
            self.pick(&[Hindrance::None, Hindrance::Restart { after_ms }, Hindrance::BlockedTcp { for_ms }]);
        self.steps.extend([Step::Run { ms }, Step::Restore(node, hindrance)]);
    }

    /// The dump is taken at any earlier step. The load follows further deletes, and often a restart or a fault of another node.
    fn load(&mut self, via: usize) {
        let at = 1 + self.rng.index(self.steps.len());
        self.steps.insert(at, Step::Dump(via));
        self.write(1);
        let ms = self.pick(&[200, AGED_MS, AGED_MS, COLLECTED_MS]);
        self.steps.push(Step::Run { ms });
        if self.percent(50) {
            self.steps.extend([Step::Stop(via, Stop::Terminate), Step::Return(via), Step::Run { ms: 3_000 }]);
        }
        let other = (via + 1) % self.nodes;
        match self.rng.index(4) {
            0 | 1 => self.steps.push(Step::Pause(other)),
            2 => self.stop(other, Stop::Crash),
            _ => {}
        }
        let mode = self.pick(&[LoadMode::Default, LoadMode::Default, LoadMode::Missing, LoadMode::Replace]);
        self.steps.push(Step::Load(via, mode));
    }

    /// A member misses some deletes and is forgotten, which releases their tombstones. It returns with its directory, and may be refused.
    fn forget(&mut self, node: usize) {
        let how = self.pick(&[Stop::Crash, Stop::Terminate]);
        self.steps.extend([Step::Stop(node, how), Step::Run { ms: 1_000 }]);
        self.write(1);
        let ms = self.pick(&[200, AGED_MS, COLLECTED_MS]);
        self.steps.extend([Step::Forget(node), Step::Run { ms }]);
    }

    fn change_replicas(&mut self, via: usize) {
        let count = self.pick(&[2, 2, 3, 4]);
        self.steps.extend([Step::Heal, Step::Replicas { count, via }]);
    }

    fn restart_in_turn(&mut self, first: usize, restart: Restart) {
        self.steps.extend((first..=self.nodes).chain(0..first).map(|node| Step::Restart(node, restart)));
    }

    /// The receipts for a forgotten member must outlast a rolling restart.
    fn restart_during_absence(&mut self, node: usize) {
        self.write(16);
        self.steps.extend([Step::Run { ms: 3_000 }, Step::Stop(node, Stop::Terminate), Step::Forget(node)]);
        (0..3).for_each(|_| self.write(0));
        self.steps.push(Step::Run { ms: AGED_MS });
        self.restart_in_turn(node, BUSY_RESTART);
        self.steps.push(Step::Run { ms: COLLECTED_MS });
    }

    /// Keys are renewed and deleted while a member is away. Then the others need the memory of those tombstones.
    fn fill_during_absence(&mut self, node: usize) {
        match self.rng.index(4) {
            0 => self.steps.push(Step::Pause(node)),
            1 => self.steps.push(Step::Stop(node, Stop::Terminate)),
            _ => self.cut(node),
        }
        for ms in [2_000, 2_000, self.pick(&[AGED_MS, 30_000])] {
            self.write(1);
            self.steps.push(Step::Run { ms });
        }
        self.steps.extend([Step::Churn, Step::Run { ms: 1_000 }]);
    }

    /// Stops threads inside the requests, so that the following steps overtake them. It draws last, and so changes no other step.
    fn add_holds(&mut self) {
        for step in std::mem::take(&mut self.steps) {
            if matches!(step, Step::Write { .. } | Step::Read(_)) {
                for _ in 0..HOLDS_PER_STEP {
                    let (node, handler) = (self.node(), self.pick(&Handler::ALL));
                    let point = NonZeroUsize::MIN.saturating_add(self.rng.index(POINTS_MAX));
                    let time = Duration::from_millis(self.pick(&WAITS_MS));
                    self.steps.push(Step::Hold(node, Hold { handler, point, time }));
                }
            }
            self.steps.push(step);
        }
    }

    fn wait(&mut self) {
        let most = self.pick(&WAITS_MS);
        self.steps.push(Step::Run { ms: most - self.rng.below(most / 4 + 1) });
    }

    /// One of the first members, or the spare if it may have joined.
    fn node(&mut self) -> usize {
        let has_joined = self.steps.iter().any(|step| matches!(step, Step::Join(_)));
        self.rng.index(self.nodes + usize::from(has_joined))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.index(choices.len())]
    }

    fn percent(&mut self, share: u32) -> bool {
        self.rng.chance(share * 10_000)
    }
}
