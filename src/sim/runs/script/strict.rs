//! The commands for strict clusters.

use super::{Output, Script, key_named, time_of};
use crate::checks::failover::{Gaps, Probes};
use crate::world::World;
use violet_base::ids::MemberId;
use violet_base::sorted::CompactSort;
use violet_base::time::Duration;
use violet_core::requests::strict::status::{Recovery, StrictStatus};

impl Script {
    /// `strict NODES`. The epoch is left out, because it changes with every detail of the timing.
    pub(super) fn strict_status(&mut self, rest: &str) -> Output {
        let nodes = self.nodes(rest)?;
        let world = self.world()?;
        let line = |node: usize| match world.hosts[node].strict_status() {
            Some(status) => format!("n{node}: {}", status_text(world, &status)),
            None if world.hosts[node].process.is_some() => format!("n{node}: not strict"),
            None => format!("n{node}: not running"),
        };
        Ok(nodes.into_iter().map(line).collect())
    }

    /// `chain KEY via NODE`.
    pub(super) fn chain(&mut self, rest: &str) -> Output {
        let (key, via) = rest.split_once(" via ").ok_or("expected 'chain KEY via NODE'")?;
        let (key, via) = (key_named(key)?, self.node(via)?);
        let world = self.world()?;
        let node = &world.hosts[via].process.as_ref().ok_or("that node is not running")?.node;
        let chain =
            node.protocol().strict_chain(node.view().partition_of(key.as_bytes())).unwrap_or_default();
        let names: Vec<String> = chain.iter().map(|id| name(world, *id)).collect();
        Ok(vec![if names.is_empty() { "none".into() } else { names.join(" ") }])
    }

    /// `recover [plan] via NODE`.
    pub(super) fn recover(&mut self, rest: &str) -> Output {
        let via = rest.strip_prefix("plan ").unwrap_or(rest);
        let node = self.node(via.strip_prefix("via ").ok_or("expected 'recover [plan] via NODE'")?)?;
        let world = self.world()?;
        Ok(vec![match world.recover(node, via == rest) {
            Ok(plan) if plan.is_empty() => "nothing to recover".into(),
            Ok(plan) => plan_text(world, &plan),
            Err(why) => format!("refused: {why}"),
        }])
    }

    /// `outage via NODE for TIME after COMMAND`.
    pub(super) fn measure_outage(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'outage via NODE for TIME after COMMAND'";
        let (rest, command) = rest.split_once(" after ").ok_or(USAGE)?;
        let (via, time) = rest.strip_prefix("via ").and_then(|rest| rest.split_once(" for ")).ok_or(USAGE)?;
        let (via, time) = (self.node(via)?, time_of(time)?);
        let mut probes = Probes::start(self.world()?, via);
        let mut output = self.execute(command)?;
        let Gaps { reads, writes } = probes.run_for(self.world()?, time);
        let rounded = |gap: Duration| gap.as_millis().next_multiple_of(100);
        output.push(format!("reads within {} ms, writes within {} ms", rounded(reads), rounded(writes)));
        Ok(output)
    }
}

fn status_text(world: &World, status: &StrictStatus) -> String {
    if status.epoch == 0 {
        return "no layout".into();
    }
    let voters = status.voters.iter().map(|it| name(world, it.id) + if it.is_reachable { "" } else { "?" });
    let mut parts = vec![format!("voters {}", sorted(voters))];
    parts.extend((!status.has_quorum).then(|| "no quorum".into()));
    parts.extend((!status.is_active).then(|| "not active".into()));
    let counts = [
        (status.unavailable, "unavailable"),
        (status.read_only, "read-only"),
        (status.lost, "lost"),
        (status.under_replicated, "under-replicated"),
        (status.foreign_members, "foreign"),
        (status.recoveries as usize, "recoveries"),
    ];
    parts
        .extend(counts.iter().filter(|(count, _)| 0 < *count).map(|(count, what)| format!("{count} {what}")));
    if let Some(missing) = status.backups.as_ref().and_then(|it| it.missing.as_ref()) {
        parts
            .push(if missing.contains("head") { "a head is missing" } else { "a segment is missing" }.into());
    }
    parts.join(", ")
}

fn plan_text(world: &World, plan: &Recovery) -> String {
    let mut parts = Vec::from_iter(plan.replaces_voters.then(|| "replaces the voters".to_owned()));
    if !plan.unreachable.is_empty() {
        parts.push(format!("gives up {}", sorted(plan.unreachable.iter().map(|id| name(world, *id)))));
    }
    parts.push(format!("{} rolled back, {} emptied", plan.rolled_back.len(), plan.emptied.len()));
    parts.join(", ")
}

/// The machine of a member, or "gone" if no machine has that ID any more.
fn name(world: &World, id: MemberId) -> String {
    world.hosts.iter().position(|host| host.id == id).map_or("gone".into(), |node| format!("n{node}"))
}

fn sorted(names: impl Iterator<Item = String>) -> String {
    let mut names: Vec<String> = names.collect();
    names.compact_sort();
    names.join(" ")
}
