//! What a script asks about the state of its world: which nodes hold a key, which keep hints, how members see each
//! other.

use super::{Output, Script, key_named, short};
use crate::checks::convergence;
use crate::report::trace;
use crate::world::World;
use crate::world::client::key_of;
use crate::world::host::State;
use std::collections::BTreeMap;
use violet_base::ids::MemberId;
use violet_base::peer::MemberLists;
use violet_base::sorted::CompactSort;
use violet_core::cluster::layout::replicas_in;
use violet_core::node::status::Redundancy;
use violet_store::storage::Tombstone;

impl Script {
    /// Answers one of the commands that change nothing.
    pub(super) fn tell(&mut self, command: &str, rest: &str) -> Output {
        if command == "members" {
            let node = self.node(rest)?;
            return Ok(vec![names(&self.world()?.hosts[node].alive())]);
        }
        if matches!(command, "holders" | "place") {
            key_named(rest)?;
        }
        let last = self.last;
        let asked =
            if matches!(command, "said" | "events" | "warnings" | "unheard") { self.node(rest)? } else { 0 };
        let world = self.world()?;
        Ok(match command {
            "holders" => holders(world, rest),
            "place" => {
                let lists = world.hosts.iter().map(|host| host.preference_list(&key_of(rest)).0);
                let list = lists.into_iter().find(|list| !list.is_empty()).unwrap_or_default();
                vec![list.iter().map(|address| trace::name(*address)).collect::<Vec<_>>().join(" ")]
            }
            "said" | "events" | "warnings" | "unheard" => {
                let host = &mut world.hosts[asked];
                match command {
                    "said" => some_or_none(std::mem::take(&mut host.news).into_iter()),
                    "events" => std::mem::take(&mut host.events),
                    "warnings" => host.events.drain(..).filter(|it| !it.starts_with("info")).collect(),
                    _ => vec![std::mem::take(&mut host.unheard).to_string()],
                }
            }
            "redundancy" => some_or_none(world.hosts.iter().enumerate().filter_map(|(node, host)| {
                let Redundancy { under_replicated, orphaned, .. } =
                    host.process.as_ref()?.node.status.redundancy();
                (0 < under_replicated + orphaned)
                    .then(|| format!("n{node} {under_replicated} under-replicated {orphaned} orphaned"))
            })),
            "hints" => hints(world),
            "layouts" => layouts(world),
            "gone" => {
                let gone = (0..world.hosts.len()).filter(|node| world.hosts[*node].is_gone);
                some_or_none(gone.map(|node| format!("n{node}")))
            }
            "lost" => {
                let lost = world.history.ops.iter().filter(|op| op.is_lost());
                vec![format!("{} writes", lost.count())]
            }
            "tombstones" => {
                let counts = convergence::tombstones(&world.hosts);
                some_or_none(counts.iter().map(|(node, count)| format!("n{node} {count}")))
            }
            "acknowledged" => {
                let usages =
                    world.hosts.iter().filter_map(|host| Some(host.process.as_ref()?.node.replica().usage()));
                some_or_none(usages.map(|it| {
                    format!("{} of {}", it.by_kind[Tombstone::Acknowledged as usize], it.tombstones)
                }))
            }
            "fenced" => some_or_none(
                world
                    .reports()
                    .iter()
                    .filter(|(_, report)| report.catching_up)
                    .map(|(node, _)| format!("n{node}")),
            ),
            "who" => {
                let op = world.history.ops.iter().rev().find(|op| Some(op.client) == last);
                let node = op.and_then(|op| op.answered_by);
                vec![node.map_or("nobody".into(), |node| format!("n{node}"))]
            }
            _ => {
                let wrong = world.reports();
                let wrong = wrong.iter().filter(|(_, report)| !report.adds_up());
                let lines: Vec<String> = wrong.map(|(node, report)| format!("n{node}: {report:?}")).collect();
                if lines.is_empty() { vec!["adds up".into()] } else { lines }
            }
        })
    }
}

fn holders(world: &World, key: &str) -> Vec<String> {
    let key = key_of(key);
    let mut lines = Vec::new();
    for (node, host) in world.hosts.iter().enumerate() {
        match (host.state, host.record(&key)) {
            (State::Down, _) | (_, None) => {}
            (_, Some((_, Some(value)))) => lines.push(format!("n{node} {}", short(&value))),
            (_, Some((_, None))) => lines.push(format!("n{node} removed")),
        }
    }
    vec![if lines.is_empty() { "none".into() } else { lines.join(", ") }]
}

fn hints(world: &World) -> Vec<String> {
    let count = |node: usize, replica: usize| world.hosts[node].hints_for(world.hosts[replica].id);
    let pairs =
        (0..world.hosts.len()).flat_map(|node| (0..world.hosts.len()).map(move |replica| (node, replica)));
    some_or_none(
        pairs
            .filter(|(node, replica)| 0 < count(*node, *replica))
            .map(|(node, replica)| format!("n{node} keeps {} for n{replica}", count(node, replica))),
    )
}

fn layouts(world: &World) -> Vec<String> {
    let mut nodes_with: BTreeMap<Vec<usize>, Vec<String>> = BTreeMap::new();
    for (node, host) in world.hosts.iter().enumerate().filter(|(_, host)| host.state == State::Up) {
        let Some(process) = &host.process else { continue };
        let view = process.node.view();
        let lists = MemberLists::over(view.layout_lists()).to_vecs();
        let members = |list: &Vec<MemberId>| list.len() - usize::from(replicas_in(list).is_some());
        let counts = lists.iter().take(1 + usize::from(view.replaced())).map(members).collect();
        nodes_with.entry(counts).or_default().push(format!("n{node}"));
    }
    let line = |(counts, nodes): (Vec<usize>, Vec<String>)| format!("{counts:?}: {}", nodes.join(" "));
    nodes_with.into_iter().map(line).collect()
}

fn some_or_none(items: impl Iterator<Item = String>) -> Vec<String> {
    let items: Vec<String> = items.collect();
    vec![if items.is_empty() { "none".into() } else { items.join(", ") }]
}

fn names(addresses: &[std::net::SocketAddr]) -> String {
    let mut names: Vec<String> = addresses.iter().map(|address| trace::name(*address)).collect();
    names.compact_sort();
    names.join(" ")
}
