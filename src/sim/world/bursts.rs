//! A network card that loses UDP GSO bursts. Simulated nodes otherwise send without GSO.

use super::World;
use violet_core::outbox::{Lane, Outbox, SEGMENT_BYTES_MAX, Send};

impl World {
    /// From now on, the running process of a node uses GSO, and its machine loses all bursts or none.
    pub fn use_bursts(&mut self, node: usize, are_lost: bool) {
        self.hosts[node].process.iter().for_each(|process| process.node.link().watch_bursts());
        self.network.losing_bursts.retain(|other| *other != node);
        self.network.losing_bursts.extend(are_lost.then_some(node));
    }
}

/// For each of an outbox's datagrams, whether it would leave in a burst with a neighbour.
#[must_use]
pub fn in_bursts(outbox: &Outbox) -> Vec<bool> {
    let sends: Vec<&Send> = outbox.datagrams(&Lane::ALL).map(|(_, send)| send).collect();
    let joins = |one: &&Send, next: &&Send| {
        (one.to, one.lane) == (next.to, next.lane)
            && !one.is_single()
            && !next.is_single()
            && (next.bytes()..=SEGMENT_BYTES_MAX).contains(&one.bytes())
    };
    sends.chunk_by(joins).flat_map(|run| std::iter::repeat_n(1 < run.len(), run.len())).collect()
}
