//! Fault injection: the kinds of fault, and a randomized schedule for each profile.
//!
//! Invariant: the schedule depends only on the seed and the options of the run.

pub mod compound;
pub mod fault_log;
pub mod features;
pub(crate) mod network;
pub mod profile;
pub mod release;
pub mod size;
pub mod strict;

pub use network::LONG_PARTITION;

use crate::faults::profile::{FaultProfile, Variant};
use crate::world::World;
use crate::world::host::{DiskState, Host, ReadFaults, State};
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};
use violet_link::Rng;

/// A fault or an operator action that is applied to the simulated world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGSTOP.
    Pause(usize),
    /// SIGCONT.
    Resume(usize),
    /// Resumes a paused machine whose clock was frozen during the pause.
    ResumeUnaware(usize),
    /// The process dies.
    Crash(usize),
    /// The process shuts down cleanly.
    Stop(usize),
    /// SIGTERM: the process hands over, and then shuts down. Time passes meanwhile.
    Terminate(usize),
    /// All nodes stop and start again.
    StopAll(compound::FullStop),
    /// These machines lose power at the same moment.
    CutPower(Vec<usize>),
    /// Each disk operation of the node takes up to this much longer.
    SlowDisk(usize, Duration),
    /// Each later process takes this long to replay its log.
    SlowReplay(usize, Duration),
    /// Log replay stalls (`true`) or continues.
    StallReplay(usize, bool),
    /// The node's disk becomes full (`true`), or has free space again.
    FullDisk(usize, bool),
    /// The disk hangs, turns read-only, or works again.
    SetDisk(usize, DiskState),
    /// Reads of values from the disk have these faults.
    BadReads(usize, ReadFaults),
    /// Changes the cluster's replica count through a node: (node, new count).
    Replicas(usize, u8),
    /// The process dies, and its disk is lost (`true`) or has one bit flipped (`false`).
    LoseDisk(usize, bool),
    /// Corrupts a segment file of a node, whether or not it runs: (node, random seed).
    RotSegment(usize, u64),
    /// Starts a process on the node, unless it has one or has left the cluster.
    Start(usize),
    /// A machine without a process gets a new address, or exchanges it with another one without a process.
    Move(usize, usize),
    /// The node's threads get random CPU stalls of up to this duration.
    Starve(usize, Duration),
    /// The node's worker stands still for this long.
    Stall(usize, Duration),
    /// Each datagram costs the node up to this much extra CPU time.
    Burden(usize, Duration),
    /// Cuts the links from the first group to the second, and also the reverse links if `true`.
    Split(Vec<usize>, Vec<usize>, bool),
    /// Like `Split`, in place of the links that are cut now.
    Reshape(Vec<usize>, Vec<usize>, bool),
    /// The links from the first group to the second lose this percentage of their datagrams.
    Lose(Vec<usize>, Vec<usize>, u64),
    /// Heals all network partitions.
    Heal,
    /// Datagrams with more payload bytes than this are dropped from the first group to the second.
    DropAbove(usize, Vec<usize>, Vec<usize>),
    /// Size-dependent loss ends.
    PassAllSizes,
    /// A membership change: a node joins, leaves or crashes. This random seed chooses among the changes that are
    /// possible at that time.
    Change(u64),
    /// A crash, pause or partition at one of the next layout changes of a strict cluster.
    Ambush(strict::Ambush),
}

/// The number of injected faults of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Pauses.
    pub pauses: u64,
    /// Crashes.
    pub crashes: u64,
    /// Power cuts of one machine or more.
    pub power_cuts: u64,
    /// Disks that died or were damaged.
    pub disks_lost: u64,
    /// Starved nodes.
    pub starved: u64,
    /// Nodes that were given more work than they can do.
    pub burdened: u64,
    /// Partitions.
    pub splits: u64,
    /// Nodes that joined.
    pub joins: u64,
    /// Planned leaves.
    pub leaves: u64,
}

impl Fault {
    /// Injects the fault. Returns follow-up faults, each with its delay.
    pub fn strike(&self, world: &mut World, tally: &mut Tally) -> Vec<(Duration, Fault)> {
        match self {
            Self::Pause(node) => {
                tally.pauses += 1;
                world.pause(*node);
            }
            Self::Resume(node) => world.resume(*node),
            Self::ResumeUnaware(node) => world.resume_unaware(*node),
            Self::Crash(node) => {
                if world.hosts[*node].has_process() {
                    tally.crashes += 1;
                    world.crash(*node);
                }
            }
            Self::Stop(node) => {
                if world.hosts[*node].has_process() {
                    world.stop(*node);
                }
            }
            Self::Terminate(node) => {
                if world.hosts[*node].has_process() {
                    world.terminate(*node);
                }
            }
            Self::StopAll(stop) => return stop.steps(world),
            Self::CutPower(nodes) => {
                tally.power_cuts += 1;
                let is_present = |node: &usize| world.hosts[*node].has_process();
                let nodes: Vec<usize> = nodes.iter().copied().filter(is_present).collect();
                world.cut_power(&nodes);
            }
            Self::SlowDisk(node, time) => world.hosts[*node].slow_disk_down(*time),
            Self::SlowReplay(node, time) => world.slow_replay_down(*node, *time),
            Self::StallReplay(node, is_stalled) => world.stall_replay(*node, *is_stalled),
            Self::FullDisk(node, is_full) => world.hosts[*node].fill_disk(*is_full),
            Self::SetDisk(node, state) => world.set_disk(*node, *state),
            Self::BadReads(node, faults) => world.hosts[*node].read_faults = *faults,
            Self::Replicas(node, replicas) => {
                world.change_replicas(*node, *replicas);
            }
            Self::LoseDisk(node, dies) => {
                tally.disks_lost += 1;
                world.lose_disk(*node, *dies);
            }
            Self::RotSegment(node, seed) => {
                world.history.faults.has_lost_state = true;
                let has_other_copies = 1 < world.hosts[*node].config().backups;
                world.hosts[*node].segments().rot(has_other_copies, &mut Rng::new(*seed));
            }
            // A node that has left in the meantime stays away.
            Self::Start(node) => {
                if !world.hosts[*node].is_gone && !world.hosts[*node].has_process() {
                    revive(world, *node);
                }
            }
            Self::Move(node, other) => {
                match [node, other].map(|node| world.hosts[*node].state == State::Down) {
                    [true, true] if node != other => world.swap_addresses(*node, *other),
                    [true, _] => world.move_to_new_address(*node),
                    [false, _] => {}
                }
            }
            Self::Starve(node, time) => {
                tally.starved += u64::from(!time.is_zero());
                world.starve(*node, *time);
            }
            Self::Stall(node, time) => {
                tally.starved += 1;
                world.stall(*node, *time);
            }
            Self::Burden(node, time) => {
                tally.burdened += u64::from(!time.is_zero());
                world.burden(*node, *time);
            }
            Self::Split(some, others, both_ways) => {
                tally.splits += 1;
                world.partition(some, others, *both_ways);
            }
            Self::Reshape(some, others, both_ways) => {
                tally.splits += 1;
                world.reshape_partition(some, others, *both_ways);
            }
            Self::Lose(senders, receivers, percent) => {
                tally.splits += u64::from(0 < *percent);
                let changed = world.change_between(senders, receivers, &format!("loss={percent}%"));
                changed.expect("the percentage is valid, and few changes are in force");
            }
            Self::Heal => world.heal(),
            Self::DropAbove(bytes, senders, receivers) => world.drop_above(*bytes, senders, receivers),
            Self::PassAllSizes => world.pass_all_sizes(),
            Self::Ambush(ambush) => return ambush.poll(world),
            Self::Change(seed) => return change(world, &mut Rng::new(*seed), tally),
        }
        Vec::new()
    }
}

/// Whether a node is a running member that is not leaving, and so is a safe seed. A process whose seed is leaving or
/// has not joined yet may never discover the other members, and would form its own cluster.
fn is_staying(host: &Host) -> bool {
    host.state == State::Up
        && !host.is_leaving()
        && host.is_taken_in()
        && host.strict_status().is_none_or(|status| 0 < status.epoch)
}

/// Starts a process on a machine. It keeps its seed list if that names a running member, and otherwise joins through
/// a running member, if there is one.
/// A strict directory whose ID another node has taken is emptied. A moved node that is taken for a copy gets all members as seeds.
pub fn revive(world: &mut World, node: usize) {
    let said = world.hosts[node].news.len();
    start_with_seeds(world, node);
    let has_said = |text: &str| world.hosts[node].news[said..].iter().any(|line| line.contains(text));
    if has_said(DISPLACED) {
        world.lose_disk(node, true);
        start_with_seeds(world, node);
    } else if has_said("list a running member") {
        start_with_all_as_seeds(world, node);
    }
}

fn start_with_all_as_seeds(world: &mut World, node: usize) {
    let members = world.hosts.iter().filter(|host| 0 < host.boots && !host.is_gone);
    world.hosts[node].members = members.map(|host| host.address).collect();
    world.start(node);
}

/// Part of the error message that rejects a strict data directory whose ID another node has taken.
pub const DISPLACED: &str = "a strict directory keeps its ID";

fn start_with_seeds(world: &mut World, node: usize) {
    let is_up = |other: usize| other != node && is_staying(&world.hosts[other]);
    let is_listed = |other: usize| world.hosts[node].members.contains(&world.hosts[other].address);
    let up: Vec<usize> = (0..world.hosts.len()).filter(|other| is_up(*other)).collect();
    match up.first() {
        Some(via) if !up.iter().any(|other| is_listed(*other)) => world.join(node, *via),
        None if world.history.is_strict => {
            // A short list could consist of nodes with empty disks, which would found a second layout register.
            start_with_all_as_seeds(world, node);
        }
        Some(_) | None => world.start(node),
    }
}

/// A membership change removes a node only if at least this many are running and not leaving.
const LIVING_MIN: usize = 4;

fn change(world: &mut World, rng: &mut Rng, tally: &mut Tally) -> Vec<(Duration, Fault)> {
    const MIDWAY: u32 = 350_000;
    const JOIN: u64 = 45;
    const LEAVE: u64 = 70;
    let of_state = |state: State| -> Vec<usize> {
        (0..world.hosts.len()).filter(|node| world.hosts[*node].state == state).collect()
    };
    let (up, down) = (of_state(State::Up), of_state(State::Down));
    let shortly = |rng: &mut Rng| rng.time(Duration::from_millis(1), Duration::from_millis(2_500));
    let roll = rng.below(100);
    let staying: Vec<usize> = (0..world.hosts.len()).filter(|node| is_staying(&world.hosts[*node])).collect();
    // A master and its backup nodes must remain.
    let may_go = LIVING_MIN.max(world.hosts[0].config().backups + 2) <= staying.len();
    let (joiner, via, other) = (pick(rng, &down), pick(rng, &staying), pick(rng, &up));
    let mut after = Vec::new();
    match (joiner, via, other) {
        (Some(joiner), Some(via), other) if roll < JOIN || !may_go => {
            tally.joins += 1;
            world.join(joiner, via);
            if rng.chance(MIDWAY) {
                after.push((shortly(rng), Fault::Crash(joiner)));
            } else if let Some(source) = other.filter(|_| may_go && rng.chance(MIDWAY)) {
                after.push((shortly(rng), Fault::Crash(source)));
            }
        }
        (_, Some(leaver), _) if roll < LEAVE && may_go => {
            tally.leaves += u64::from(world.leave(leaver));
            if rng.chance(MIDWAY) {
                after.push((shortly(rng), Fault::Crash(leaver)));
            }
        }
        (_, Some(victim), _) if may_go => {
            tally.crashes += 1;
            world.crash(victim);
            // Some never come back by themselves.
            if rng.chance(600_000) {
                let away = rng.time(Duration::from_millis(50), Duration::from_secs(9));
                after.push((away, Fault::Start(victim)));
            }
        }
        _ => {}
    }
    after
}

fn pick(rng: &mut Rng, nodes: &[usize]) -> Option<usize> {
    nodes.get(rng.index(nodes.len().max(1))).copied()
}

/// The faults of a run, in order of time.
#[must_use]
pub fn plan(
    profile: FaultProfile,
    variant: Variant,
    nodes: usize,
    from: Instant,
    until: Instant,
    rng: &mut Rng,
) -> Vec<(Instant, Fault)> {
    let mut plan = Vec::new();
    let all = profile == FaultProfile::Everything;
    let briefly = Duration::from_secs(6);
    if all || profile == FaultProfile::Pauses {
        for node in 0..nodes {
            plan_one_node(node, &mut plan, (from, until), briefly, rng, false);
        }
        plan_starving(nodes, &mut plan, from, until, rng);
    }
    if profile == FaultProfile::Guests {
        for node in 0..nodes {
            plan_one_node(node, &mut plan, (from, until), briefly, rng, false);
        }
        for (_, fault) in &mut plan {
            if let Fault::Resume(node) = *fault {
                *fault = Fault::ResumeUnaware(node);
            }
        }
    }
    if profile == FaultProfile::Busy {
        plan_burdens(nodes, &mut plan, from, until, rng);
    }
    if profile == FaultProfile::Cold {
        plan_bad_reads(nodes, &mut plan, from, rng);
    }
    if matches!(profile, FaultProfile::Disks | FaultProfile::Cold) {
        plan_bad_disks(nodes, &mut plan, from, until, rng);
    }
    if matches!(profile, FaultProfile::Power | FaultProfile::Disks | FaultProfile::Cold) {
        plan_power_cuts(nodes, &mut plan, from, until, rng);
        if rng.chance(500_000) {
            plan_changes(&mut plan, from, until, rng);
        }
    }
    if profile == FaultProfile::Upgrades {
        plan_upgrades(nodes, &mut plan, from, until, rng);
    }
    if profile == FaultProfile::FarCrashes && rng.chance(500_000) {
        for node in 0..nodes {
            plan_one_node(node, &mut plan, (from, until), briefly, rng, false);
        }
    } else if all || matches!(profile, FaultProfile::Crashes | FaultProfile::FarCrashes) {
        plan_crashes(nodes, &mut plan, from, until, rng);
    }
    if all || profile == FaultProfile::Split {
        network::plan_partitions(nodes, &mut plan, (from, until), briefly, variant.long_partition, rng);
    }
    if profile == FaultProfile::Cuts {
        let cuts = network::bridged_cuts(nodes, rng).into_iter();
        plan.extend(cuts.map(|(some, others, both_ways)| (from, Fault::Split(some, others, both_ways))));
    }
    if matches!(profile, FaultProfile::Forget | FaultProfile::Tombstones) {
        plan_absences(nodes, &mut plan, (from, until), rng);
    }
    if all || profile == FaultProfile::Churn {
        plan_changes(&mut plan, from, until, rng);
    }
    if variant.size_loss {
        network::plan_size_loss(nodes, &mut plan, (from, until), rng);
    }
    if variant.moves {
        let mut moves = Faults::new();
        for (at, fault) in &plan {
            if let Fault::Start(node) = *fault
                && rng.chance(500_000)
            {
                moves.push((*at, Fault::Move(node, rng.index(nodes))));
            }
        }
        plan.splice(0..0, moves);
    }
    if variant.slow_replay {
        plan_slow_replays(nodes, &mut plan, from, until, rng);
    }
    // A stable sort: what was planned first happens first.
    plan.compact_sort_by_key(|(at, _)| *at);
    plan
}

type Faults = Vec<(Instant, Fault)>;

/// Plans long outages of one node at a time or several at once, by pause, crash or network partition.
fn plan_absences(nodes: usize, plan: &mut Faults, (from, until): (Instant, Instant), rng: &mut Rng) {
    let longest = until.since(from) / 4 + Duration::from_secs(rng.below(20));
    match rng.below(4) {
        0 => network::plan_partitions(nodes, plan, (from, until), longest, false, rng),
        1 => {
            for node in 0..nodes {
                let crash = rng.chance(500_000);
                plan_one_node(node, plan, (from, until), longest, rng, crash);
            }
        }
        _ => {
            let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(3));
            while at < until {
                let node = rng.index(nodes);
                let back = at + rng.time(Duration::from_secs(2), longest);
                let (away, here) = if rng.chance(500_000) {
                    (Fault::Crash(node), Fault::Start(node))
                } else {
                    (Fault::Pause(node), Fault::Resume(node))
                };
                plan.extend([(at, away), (back, here)]);
                // Sometimes the next one goes before this one is back.
                let rest = rng.time(Duration::ZERO, Duration::from_secs(6));
                at = if rng.chance(300_000) { at + rest } else { back + rest };
            }
        }
    }
}

fn plan_changes(plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    let slowest = Duration::from_millis(500 + rng.below(8_000));
    let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(2));
    while at < until {
        plan.push((at, Fault::Change(rng.roll())));
        at = at + rng.time(Duration::from_millis(100), slowest);
    }
}

/// Plans repeated pauses of one node, or crashes and restarts if `crash` is set. Some nodes are spared at random.
fn plan_one_node(
    node: usize,
    plan: &mut Faults,
    (from, until): (Instant, Instant),
    longest: Duration,
    rng: &mut Rng,
    crash: bool,
) {
    const SPARED: u32 = 400_000;
    const SHORT: u32 = 500_000;
    if rng.chance(SPARED) {
        return;
    }
    let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(4));
    while at < until {
        let longest = if rng.chance(SHORT) { Duration::from_millis(900) } else { longest };
        let back = at + rng.time(Duration::from_millis(50), longest);
        if crash {
            plan.push((at, Fault::Crash(node)));
            plan.push((back, Fault::Start(node)));
        } else {
            plan.push((at, Fault::Pause(node)));
            plan.push((back, Fault::Resume(node)));
        }
        at = back + rng.time(Duration::from_millis(200), Duration::from_secs(8));
    }
}

fn plan_starving(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    let node = rng.index(nodes);
    let by = rng.time(Duration::from_millis(20), Duration::from_millis(800));
    let at = from + rng.time(Duration::ZERO, until.since(from));
    plan.push((at, Fault::Starve(node, by)));
}

/// Plans extra CPU time per datagram on every node, redrawn every one to five seconds.
fn plan_burdens(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    let most = Duration::from_millis(2 + rng.below(20));
    for node in 0..nodes {
        let mut at = from;
        while at < until {
            plan.push((at, Fault::Burden(node, rng.time(Duration::ZERO, most))));
            at = at + rng.time(Duration::from_secs(1), Duration::from_secs(5));
        }
    }
}

/// The disk faults of `everything`: those of `disks`, a power cut, and two disks that hang or are read-only for a while.
pub fn plan_disk_faults(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    if rng.chance(500_000) {
        plan_bad_disks(nodes, plan, from, until, rng);
    }
    let [hung, read_only, cut] = [(); 3].map(|()| rng.index(nodes));
    for (fault, end) in [
        (Fault::SetDisk(hung, DiskState::Hung), Fault::SetDisk(hung, DiskState::Working)),
        (Fault::SetDisk(read_only, DiskState::ReadOnly), Fault::SetDisk(read_only, DiskState::Working)),
        (Fault::CutPower(vec![cut]), Fault::Start(cut)),
    ] {
        if rng.chance(600_000) {
            let at = from + rng.time(Duration::ZERO, until.since(from));
            plan.extend([(at, fault), (at + rng.time(Duration::ZERO, Duration::from_secs(10)), end)]);
        }
    }
}

/// Some disks are slow, some are full for a while, and one dies or is damaged.
fn plan_bad_disks(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    const SLOW: u32 = 300_000;
    const FULL: u32 = 200_000;
    let longest = Duration::from_millis([5, 50, 500][rng.index(3)]);
    let any_time = |rng: &mut Rng| from + rng.time(Duration::ZERO, until.since(from));
    for node in 0..nodes {
        if rng.chance(SLOW) {
            plan.push((any_time(rng), Fault::SlowDisk(node, rng.time(Duration::ZERO, longest))));
        }
        if rng.chance(FULL) {
            let at = any_time(rng);
            plan.extend([
                (at, Fault::FullDisk(node, true)),
                (any_time(rng).max(at), Fault::FullDisk(node, false)),
            ]);
        }
    }
    let (at, node) = (any_time(rng), rng.index(nodes));
    plan.extend([
        (at, Fault::LoseDisk(node, rng.chance(500_000))),
        (at + rng.time(Duration::ZERO, Duration::from_secs(5)), Fault::Start(node)),
    ]);
}

/// Plans frequent emptying of every cache, and a random mix of slow, failed and misdirected reads for each disk.
fn plan_bad_reads(nodes: usize, plan: &mut Faults, from: Instant, rng: &mut Rng) {
    for node in 0..nodes {
        let faults = ReadFaults {
            slowness: Duration::from_millis([0, 0, 10, 300][rng.index(4)]),
            failure: [0, 0, 50_000, 500_000][rng.index(4)],
            misdirection: [0, 50_000][rng.index(2)],
            eviction: [100_000, 1_000_000][rng.index(2)],
        };
        plan.push((from, Fault::BadReads(node, faults)));
    }
}

/// Half of the nodes replay their logs slowly, often for longer than `forget-after-ms`, and one replay may stall.
fn plan_slow_replays(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    for node in 0..nodes {
        if rng.chance(500_000) {
            plan.push((from, Fault::SlowReplay(node, rng.time(Duration::ZERO, Duration::from_secs(18)))));
        }
    }
    let (at, node) = (from + rng.time(Duration::ZERO, until.since(from)), rng.index(nodes));
    let end = at + rng.time(Duration::ZERO, Duration::from_secs(12));
    plan.extend([(at, Fault::StallReplay(node, true)), (end, Fault::StallReplay(node, false))]);
}

/// Plans power cuts or crashes of one, some or all machines at once. Each restarts after its own random delay.
fn plan_power_cuts(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    const ALL: u32 = 400_000;
    const SOME: u32 = 500_000;
    const KILLED: u32 = 300_000;
    const EARLY: u32 = 250_000;
    let longest = Duration::from_secs([1, 5, 20][rng.index(3)]);
    let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(4));
    while at < until {
        if rng.chance(EARLY) {
            at = plan_early_return(nodes, plan, at, rng);
            continue;
        }
        let (all, some) = (rng.chance(ALL), rng.chance(SOME));
        let one = rng.index(nodes);
        let struck = (0..nodes).filter(|node| all || *node == one || (some && rng.chance(500_000)));
        let struck: Vec<usize> = struck.collect();
        for &node in &struck {
            plan.push((at + rng.time(Duration::from_millis(50), longest), Fault::Start(node)));
        }
        if rng.chance(KILLED) {
            plan.extend(struck.into_iter().map(|node| (at, Fault::Crash(node))));
        } else {
            plan.push((at, Fault::CutPower(struck)));
        }
        at = at + rng.time(Duration::from_millis(100), 2 * longest);
    }
}

/// One node crashes before the others lose power, and restarts long before them with stale data. Returns the end time.
fn plan_early_return(nodes: usize, plan: &mut Faults, at: Instant, rng: &mut Rng) -> Instant {
    let early = rng.index(nodes);
    let cut_at = at + rng.time(Duration::from_millis(100), Duration::from_secs(12));
    let back_at = cut_at + rng.time(Duration::ZERO, Duration::from_secs(1));
    let others: Vec<usize> = (0..nodes).filter(|node| *node != early).collect();
    plan.extend([(at, Fault::Crash(early)), (back_at, Fault::Start(early))]);
    let mut last = back_at;
    for &node in &others {
        let at = back_at + rng.time(Duration::from_secs(4), Duration::from_secs(15));
        plan.push((at, Fault::Start(node)));
        last = last.max(at);
    }
    plan.push((cut_at, Fault::CutPower(others)));
    last + rng.time(Duration::ZERO, Duration::from_secs(5))
}

/// Plans restarts of one node at a time, each possibly into another release, and occasional replica count changes.
fn plan_upgrades(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(2));
    while at < until {
        let node = rng.index(nodes);
        plan.extend([
            (at, Fault::Crash(node)),
            (at + rng.time(Duration::from_millis(50), Duration::from_secs(2)), Fault::Start(node)),
        ]);
        if rng.chance(300_000) {
            plan.push((at, Fault::Replicas(rng.index(nodes), 2 + rng.below(4) as u8)));
        }
        at = at + rng.time(Duration::from_secs(3), Duration::from_secs(6));
    }
}

/// Plans crashes and restarts, either of one node at a time or overlapping.
fn plan_crashes(nodes: usize, plan: &mut Faults, from: Instant, until: Instant, rng: &mut Rng) {
    const AT_ONCE: u32 = 400_000;
    if rng.chance(AT_ONCE) {
        for node in 0..nodes {
            plan_one_node(node, plan, (from, until), Duration::from_secs(6), rng, true);
        }
        return;
    }
    let mut at = from + rng.time(Duration::ZERO, Duration::from_secs(3));
    while at < until {
        let node = rng.index(nodes);
        let back = at + rng.time(Duration::from_millis(50), Duration::from_secs(5));
        plan.push((at, Fault::Crash(node)));
        plan.push((back, Fault::Start(node)));
        at = back + rng.time(Duration::from_millis(500), Duration::from_secs(4));
    }
}
