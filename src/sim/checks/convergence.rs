//! Convergence checks that inspect the nodes' storage directly: why a healed cluster has not converged yet, and what
//! must hold once it has.
//!
//! Clients see one answer at a time; the simulator sees every engine. After convergence all nodes use one layout
//! with exactly the living members in it, every partition is held by its replicas and no other node, the
//! replicas hold the same, and what was acknowledged and not lost is what they hold, or something newer.
//! One exception is by design: a node does not take back from others what a wipe-out told it to forget. So only what is
//! newer than that is compared.

use crate::checks::checker::{self, Violation, name_of};
use crate::checks::history::{Action, History};
use crate::world::World;
use crate::world::host::{Host, Report, State};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use violet_base::ids::Version;
use violet_base::time::{Duration, Instant};
use violet_core::requests::strict::status::StrictStatus;
use violet_store::storage::Tombstone;
use violet_store::storage::digest::ALL_LEAVES;
use violet_wire::Key;

/// A record without its value, as (version, is a tombstone).
type Mark = (Version, bool);

/// The reasons why the cluster has not converged, one per line. Empty if it has.
#[must_use]
pub fn restless(world: &World) -> Vec<String> {
    let nodes = living(&world.hosts);
    let is_restless = |report: &Report| {
        report.members_alive != nodes.len()
            || report.catching_up
            || report.hints != 0
            || report.unsettled != 0
            || report.in_progress != 0
            || !report.adds_up()
    };
    let reports = world.reports();
    let restless = reports.iter().filter(|(_, report)| is_restless(report));
    let mut lines: Vec<String> = restless.map(|(node, report)| format!("n{node}: {report:?}")).collect();
    let leaving = nodes.iter().filter(|node| world.hosts[**node].is_leaving());
    lines.extend(leaving.map(|node| format!("n{node} is leaving")));
    lines.extend(
        nodes.iter().filter(|it| world.hosts[**it].is_rejoining()).map(|it| format!("n{it} rejoins")),
    );
    lines.extend(degraded(world));
    if lines.is_empty() {
        lines = misplaced(&world.hosts, &nodes);
    }
    if lines.is_empty() {
        lines = misplaced_chains(&world.hosts);
    }
    if lines.is_empty() {
        lines = differing(&world.hosts, &nodes);
    }
    lines
}

/// Whether membership and placement are stable and no repair is pending, so that the next fault can be injected.
#[must_use]
pub fn is_calm(world: &World) -> bool {
    let nodes = living(&world.hosts);
    let is_calm = |report: &Report| {
        report.members_alive == nodes.len()
            && !report.catching_up
            && report.hints == 0
            && report.unsettled == 0
    };
    let is_unsure = |host: &Host| host.state == State::Paused || host.is_leaving() || host.is_rejoining();
    !world.hosts.iter().any(is_unsure)
        && world.reports().iter().all(|(_, report)| is_calm(report))
        && degraded(world).is_empty()
        && misplaced(&world.hosts, &nodes).is_empty()
}

/// The strict nodes that lack a voter majority or full chains.
#[must_use]
pub fn degraded(world: &World) -> Vec<String> {
    let is_healthy = |it: &StrictStatus| {
        it.is_active && it.has_quorum && it.unavailable + it.under_replicated + it.foreign_members == 0
    };
    let degraded = world.strict_statuses().into_iter().filter(|(_, status)| !is_healthy(status));
    degraded.map(|(node, status)| format!("n{node}: {status:?}")).collect()
}

fn living(hosts: &[Host]) -> Vec<usize> {
    (0..hosts.len()).filter(|node| hosts[*node].state != State::Down).collect()
}

/// Describes each node whose layout is unsettled or does not consist of exactly the live `nodes`.
fn misplaced(hosts: &[Host], nodes: &[usize]) -> Vec<String> {
    let mut lines = Vec::new();
    let expected: BTreeSet<usize> = nodes.iter().copied().collect();
    for &node in nodes {
        let Some(process) = &hosts[node].process else { continue };
        let view = process.node.view();
        let is_placed = |node: &usize| {
            // A clone that was refused has the ID of a running member.
            let is_shadowed = hosts[*node].state == State::Down
                && nodes.iter().any(|other| hosts[*other].id == hosts[*node].id);
            !is_shadowed && view.is_placed(hosts[*node].id)
        };
        let placed: BTreeSet<usize> = (0..hosts.len()).filter(is_placed).collect();
        if placed != expected || view.current().ids().len() != expected.len() || !view.is_settled() {
            let settled = if view.is_settled() { "settled" } else { "not settled" };
            lines.push(format!("n{node} places data on {placed:?} ({settled}), live nodes are {expected:?}"));
        }
    }
    lines
}

/// For each strict node, the first chain that differs from the placement.
fn misplaced_chains(hosts: &[Host]) -> Vec<String> {
    let of_node = |(number, host): (usize, &Host)| {
        let node = &host.process.as_ref()?.node;
        let view = node.view();
        (0..view.partitions()).find_map(|partition| {
            let chain = node.protocol().strict_chain(partition)?;
            let placed: Vec<_> =
                view.replicas_of(partition).iter().map(|index| view.member(*index).id).collect();
            (chain != placed)
                .then(|| format!("n{number}: partition {partition} has chain {chain:?}, not {placed:?}"))
        })
    };
    hosts.iter().enumerate().filter_map(of_node).collect()
}

/// The nodes that own a partition, by the first living node's view.
fn replicas(hosts: &[Host], nodes: &[usize], partition: u16) -> Vec<usize> {
    let Some(process) = nodes.first().and_then(|node| hosts[*node].process.as_ref()) else {
        return Vec::new();
    };
    let view = process.node.view();
    view.replicas_of(partition)
        .iter()
        .filter_map(|index| Host::at(hosts, view.member(*index).address))
        .collect()
}

fn partitions(hosts: &[Host], nodes: &[usize]) -> u16 {
    let process = nodes.first().and_then(|node| hosts[*node].process.as_ref());
    process.map_or(0, |process| process.node.view().partitions())
}

/// Describes partitions whose replicas differ, and partitions that a non-replica still holds.
fn differing(hosts: &[Host], nodes: &[usize]) -> Vec<String> {
    let mut lines = Vec::new();
    for partition in 0..partitions(hosts, nodes) {
        let replicas = replicas(hosts, nodes, partition);
        let root = |node: usize| {
            hosts[node].process.as_ref().map_or(0, |process| process.node.replica().digest(partition).root())
        };
        let roots: BTreeSet<u64> = replicas.iter().map(|node| root(*node)).collect();
        if 1 < roots.len() {
            lines.extend(difference(hosts, &replicas, partition));
        }
        let leftovers = nodes.iter().filter(|node| !replicas.contains(node) && root(**node) != 0);
        lines.extend(leftovers.map(|node| format!("n{node} holds partition {partition} of {replicas:?}")));
    }
    lines
}

/// The latest cluster time of any node.
#[must_use]
pub fn cluster_time(hosts: &[Host], now: Instant) -> Instant {
    hosts.iter().filter_map(|host| host.cluster_time(now)).fold(now, Instant::max)
}

/// Values older than `age` that a replica lacks or has in an older version.
#[must_use]
pub fn missing_copies(world: &World, age: Duration) -> Vec<String> {
    let (hosts, nodes, mut lines) = (&world.hosts, world.living(), Vec::new());
    let before =
        hosts.iter().filter_map(|host| host.cluster_time(world.now)).min().unwrap_or(world.now) - age;
    for partition in 0..partitions(hosts, &nodes) {
        let replicas = replicas(hosts, &nodes, partition);
        // A flush or an eviction may still be on its way to some replicas.
        let floor = replicas
            .iter()
            .map(|node| hosts[*node].wiped_at())
            .fold(world.history.floors.at(world.now), u64::max);
        for (key, marks) in records(hosts, &replicas, partition, floor) {
            let newest = marks
                .values()
                .max()
                .filter(|(version, removed)| !removed && version.time <= before.as_nanos());
            // A restarted node can still have an expired item whose tombstone the others have reclaimed.
            let is_expired = |node: &usize| {
                let replica = hosts[*node].process.as_ref().map(|process| process.node.replica());
                replica.is_some_and(|it| {
                    it.meta(partition, &key)
                        .is_none_or(|meta| meta.removed || it.expiry.has_passed(meta.expires_at))
                })
            };
            if newest.is_some()
                && replicas.iter().any(|index| marks.get(index) != newest)
                && !marks.keys().all(is_expired)
            {
                lines.push(format!("{key:?}: replicas {replicas:?} have {marks:?}"));
            }
        }
    }
    lines
}

/// The records of a partition that are newer than `floor`, by key and node.
fn records(
    hosts: &[Host],
    replicas: &[usize],
    partition: u16,
    floor: u64,
) -> BTreeMap<Key, BTreeMap<usize, Mark>> {
    let mut held: BTreeMap<Key, BTreeMap<usize, Mark>> = BTreeMap::new();
    for &node in replicas {
        let Some(process) = &hosts[node].process else { continue };
        process.node.replica().scan(partition, ALL_LEAVES, &mut |key, meta| {
            if floor < meta.version.time {
                held.entry(*key).or_default().insert(node, (meta.version, meta.removed));
            }
        });
    }
    held
}

/// Describes the keys on which a partition's replicas differ. `None` if all differences predate a replica's wipeout, or are
/// tombstones of expired items that the other replicas have collected. Those do not copy them back, and an absence can hold them.
fn difference(hosts: &[Host], replicas: &[usize], partition: u16) -> Option<String> {
    let floor = replicas.iter().map(|node| hosts[*node].wiped_at()).max().unwrap_or(0);
    let mut held = records(hosts, replicas, partition, floor);
    let agree = |marks: &BTreeMap<usize, Mark>| {
        let distinct: BTreeSet<&Mark> = marks.values().collect();
        marks.len() == replicas.len() && distinct.len() == 1
    };
    held.retain(|_, marks| !agree(marks));
    let is_collected = |marks: &BTreeMap<usize, Mark>| {
        let lacking = replicas.iter().filter(|node| !marks.contains_key(node));
        let purged_until = lacking
            .filter_map(|node| Some(hosts[*node].process.as_ref()?.node.replica().purged_until()))
            .min();
        marks.values().all(|&(version, is_removed)| {
            is_removed && Tombstone::of(version) == Tombstone::Expiry && Some(version.time) <= purged_until
        })
    };
    if held.values().all(is_collected) && (0 < floor || !held.is_empty()) {
        return None;
    }
    let mut line = format!("replicas {replicas:?} of partition {partition} differ:");
    for (key, marks) in &held {
        let name = String::from_utf8_lossy(key.as_bytes()).trim_end_matches('\0').to_owned();
        write!(line, " {name} {marks:?}").expect("writing to a string cannot fail");
    }
    Some(line)
}

/// Checks that every replica holds each write that is acknowledged and not lost, or something newer, and that no node
/// holds anything older. A tombstone may be gone once it is older than `grace`, or reclaimed for its memory.
#[must_use]
pub fn judge(history: &History, hosts: &[Host], now: Instant, grace: Duration) -> Vec<Violation> {
    let nodes = living(hosts);
    let mut violations = Vec::new();
    // What a used node was told before it joined does not count.
    let has_wiped = history.ops.iter().any(|op| matches!(op.action, Action::Wipe { .. }));
    let reclaimed = hosts.iter().map(Host::reclaimed_until);
    let collected_until = reclaimed.fold((cluster_time(hosts, now) - grace).as_nanos(), u64::max);
    for (key, version, id) in history.newest_kept() {
        let may_be_gone = version.time < collected_until && is_removed(history, key);
        let name = &history.keys[key];
        let Some(process) = nodes.first().and_then(|node| hosts[*node].process.as_ref()) else { continue };
        let replicas = replicas(hosts, &nodes, process.node.view().partition_of(name.as_bytes()));
        let wiped_at = replicas.iter().filter(|_| has_wiped).map(|node| hosts[*node].wiped_at());
        let floor = wiped_at.fold(history.floors.at(now), u64::max);
        let is_wrong = |node: &&usize| match hosts[**node].version_of(name) {
            // An older tombstone means the same as the one that was collected.
            Some(_) if may_be_gone && matches!(hosts[**node].record(name), Some((_, None))) => false,
            Some(held) => held < version,
            None => replicas.contains(node) && !may_be_gone && floor < version.time,
        };
        let wrong: Vec<usize> = nodes.iter().filter(is_wrong).copied().collect();
        if !wrong.is_empty() && !history.may_lose_conflict(&history.ops[id]) {
            let story = format!(
                "key {}: op {id} as {version:?} or something newer is not at {wrong:?} (owners {replicas:?})\n{}",
                name_of(history, key),
                checker::tell(history, hosts, key, &[id])
            );
            violations.push(Violation { claim: "acknowledged writes reach all replicas", story });
        }
    }
    violations
}

/// Whether any client has asked to remove a key, or everything.
fn is_removed(history: &History, key: usize) -> bool {
    history.ops.iter().any(|op| match op.action {
        // A removal that found nothing counts, too: a retry of it may have found something in another half.
        Action::Remove => op.key == key,
        Action::Wipe { .. } => true,
        Action::Put { .. } | Action::Get => false,
    })
}

/// The nodes that still have tombstones, as (node, count).
#[must_use]
pub fn tombstones(hosts: &[Host]) -> Vec<(usize, usize)> {
    let count =
        |host: &Host| host.process.as_ref().map_or(0, |process| process.node.replica().usage().tombstones);
    let counts = hosts.iter().map(count).enumerate();
    counts.filter(|(_, count)| 0 < *count).collect()
}

/// The value that the nodes hold under a key, by the newest of their records.
#[must_use]
pub fn newest_value(hosts: &[Host], key: &Key) -> Option<Vec<u8>> {
    let records = hosts.iter().filter_map(|host| host.record(key));
    records.max_by_key(|(version, _)| *version).and_then(|(_, value)| value)
}
