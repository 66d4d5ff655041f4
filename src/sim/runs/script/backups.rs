//! The commands for clusters with `backups`.

use super::{Output, Script};
use crate::segment_disk::Damage;
use crate::world::client::key_of;
use crate::world::resources::Rates;
use crate::world::{BEGIN, World};
use std::collections::BTreeMap;
use violet_base::ids::{Form, RequestKey, Version};
use violet_base::peer::{Write, WriteOutcome};
use violet_base::time::Duration;
use violet_store::backup::Name;
use violet_wire::Value;

/// The resolution with which a recovery is timed.
const STEP: Duration = Duration::from_millis(5);
const RECOVERY_MAX: Duration = Duration::from_secs(120);
/// The value of each key in a timed recovery.
const VALUE: [u8; 1_000] = [7; 1_000];

/// The segments of a node's newest log, each with the machines that have its file.
fn segments_of(world: &mut World, node: usize) -> BTreeMap<Name, Vec<usize>> {
    let (master, mut segments) = (world.hosts[node].id.0, BTreeMap::<Name, Vec<usize>>::new());
    for (holder, host) in world.hosts.iter_mut().enumerate() {
        host.segments()
            .list()
            .filter(|(name, _)| name.log.master == master)
            .for_each(|(name, _)| segments.entry(name).or_default().push(holder));
    }
    let newest = segments.keys().last().map(|name| name.log);
    segments.retain(|name, _| Some(name.log) == newest);
    segments
}

impl Script {
    /// `head|first of NODE`: that segment and its holders.
    fn segment(&mut self, text: &str) -> Result<(Name, Vec<usize>), String> {
        let (which, node) = text.split_once(" of ").ok_or("expected 'head of NODE' or 'first of NODE'")?;
        let node = self.node(node)?;
        let mut segments = segments_of(self.world()?, node);
        if which == "head" { segments.pop_last() } else { segments.pop_first() }
            .ok_or_else(|| "it has no segment".into())
    }

    /// `let NAMES = NODE`, `let NAMES = head|first of NODE`, and `let NAMES = others` for the nodes without a name.
    pub(super) fn name_nodes(&mut self, rest: &str) -> Output {
        let (names, what) = rest.split_once(" = ").ok_or("expected 'let NAMES = NODES'")?;
        let nodes = match what {
            "others" => (0..self.world()?.hosts.len())
                .filter(|node| self.aliases.values().all(|it| it != node))
                .collect(),
            _ if what.contains(" of ") => self.segment(what)?.1,
            _ => self.nodes(what)?,
        };
        if nodes.len() < names.split(' ').count() {
            return Err(format!("that is only {} nodes", nodes.len()));
        }
        self.aliases.extend(names.split(' ').map(str::to_owned).zip(nodes));
        Ok(Vec::new())
    }

    /// `flip|truncate|shorten|unlink|spoil head|first of NODE on NODES`: damages a segment just before its trailer or end mark.
    pub(super) fn damage_segment(&mut self, command: &str, rest: &str) -> Output {
        /// The offset of the damage from the end of the segment file, in bytes.
        const FROM_END: usize = 21;
        let (segment, holders) = rest.split_once(" on ").ok_or("expected 'SEGMENT on NODES'")?;
        let (name, holders) = (self.segment(segment)?.0, self.nodes(holders)?);
        let damage = match command {
            "flip" => Damage::Flip,
            "truncate" => Damage::Truncate,
            "shorten" => Damage::Shorten,
            "unlink" => Damage::Unlink,
            _ => Damage::Spoil,
        };
        for holder in holders {
            let disk = self.world()?.hosts[holder].segments();
            let at = disk
                .bytes_mut(name)
                .and_then(|it| it.len().checked_sub(FROM_END))
                .ok_or("that node has no copy")?;
            disk.damage(name, at, damage);
        }
        Ok(Vec::new())
    }

    /// `segment-space NODES BYTES|unlimited`.
    pub(super) fn limit_segments(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'NODES BYTES' or 'NODES unlimited'";
        let (nodes, size) = rest.rsplit_once(' ').ok_or(USAGE)?;
        let size = (size != "unlimited").then(|| size.parse()).transpose().map_err(|_| USAGE)?;
        for node in self.nodes(nodes)? {
            self.world()?.hosts[node].segments().resize(size);
        }
        Ok(Vec::new())
    }

    /// `segments NODE`.
    pub(super) fn count_segments(&mut self, rest: &str) -> Output {
        let node = self.node(rest)?;
        let (world, mut counts) = (self.world()?, BTreeMap::<usize, usize>::new());
        for holders in segments_of(world, node).values() {
            *counts
                .entry(holders.iter().filter(|it| world.hosts[**it].has_process()).count())
                .or_default() += 1;
        }
        Ok(counts.range(1..).map(|(copies, count)| format!("{count} with {copies} copies")).collect())
    }

    /// `log-deletes NODE COUNT`.
    pub(super) fn log_deletes(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'NODE COUNT'";
        let (node, count) = rest.split_once(' ').ok_or(USAGE)?;
        let (node, count) = (self.node(node)?, count.parse().map_err(|_| USAGE)?);
        write_keys(self.world()?, node, count, None).map(|()| Vec::new())
    }

    /// `time-recovery NODE bytes=N cpu=NS read=NS write=NS link=NS`: fills the node with N bytes of 1,000-byte values,
    /// crashes it, and times the recovery with the given costs per byte on every host.
    pub(super) fn time_recovery(&mut self, rest: &str) -> Output {
        let node = self.node(rest.split(' ').next().unwrap_or_default())?;
        let number = |name: &str| {
            let value = rest
                .split(' ')
                .find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse::<f64>().ok());
            value.filter(|it| (0.0..1e12).contains(it)).ok_or_else(|| format!("expected {name}=NUMBER"))
        };
        let rates = Rates {
            cpu: number("cpu")?,
            read: number("read")?,
            write: number("write")?,
            link: number("link")?,
        };
        let world = self.world()?;
        let keys = number("bytes")? as usize / VALUE.len();
        write_keys(world, node, keys, Some(Value { bytes: &VALUE, version: 0 }))?;
        let count = |world: &World| {
            world
                .hosts
                .iter()
                .filter_map(|it| Some(it.process.as_ref()?.node.replica().usage().keys))
                .sum::<usize>()
        };
        let before = count(world);
        world.hosts.iter_mut().for_each(|host| host.resources.rates = rates);
        world.crash(node);
        let (begun, dead) = (world.now, world.hosts[node].id);
        let witness = world
            .hosts
            .iter()
            .find_map(|host| Some(host.process.as_ref()?.node.clone()))
            .ok_or("no node is left")?;
        let is_served = |partition| {
            witness
                .protocol()
                .strict_chain(partition)
                .is_some_and(|chain| chain.first().is_some_and(|it| *it != dead))
        };
        let mut partitions: Vec<u16> =
            (0..witness.view().partitions()).filter(|it| !is_served(*it)).collect();
        while !partitions.iter().all(|it| is_served(*it)) && world.now.since(begun) < RECOVERY_MAX {
            world.run_for(STEP);
        }
        partitions.retain(|it| !is_served(*it));
        world.hosts.iter_mut().for_each(|host| host.resources.rates = Rates::default());
        Ok(vec![match (partitions.len(), before.saturating_sub(count(world))) {
            (0, 0) => format!("{keys} keys recovered in {} ms", world.now.since(begun).as_millis()),
            (partitions, keys) => format!("{partitions} partitions and {keys} keys are missing"),
        }])
    }
}

/// Stores or deletes keys straight in a master's engine, and so in its log.
fn write_keys(
    world: &mut World,
    master: usize,
    count: usize,
    value: Option<Value<'_>>,
) -> Result<(), String> {
    let node = world.hosts[master].process.as_ref().ok_or("that node is not running")?.node.clone();
    let (view, version) = (node.view(), Version { time: BEGIN.as_nanos(), writer: 0 });
    let is_own: Vec<bool> =
        (0..view.partitions()).map(|it| node.protocol().strict_chain(it) == Some(vec![node.me()])).collect();
    let keys = (0..)
        .map(|number| key_of(&format!("fill{number}")))
        .filter(|key| is_own[usize::from(view.partition_of(key.as_bytes()))]);
    for key in keys.take(if is_own.contains(&true) { count } else { 0 }) {
        let write = Write { key, version, value, form: Form::Plain, request: RequestKey(0) };
        let until = world.now + RECOVERY_MAX;
        while node.replica().journal.is_behind() && world.now < until {
            world.run_for(STEP);
        }
        if node.replica().journal.is_behind()
            || node.replica().apply(view.partition_of(key.as_bytes()), &write, false, false).0
                != WriteOutcome::Applied
        {
            return Err("the data does not fit the node's memory, or its log takes no writes".into());
        }
        if value.is_none() {
            node.replica().forget_record(view.partition_of(key.as_bytes()), &key, version);
        }
    }
    world.run_for(Duration::from_secs(1));
    Ok(())
}
