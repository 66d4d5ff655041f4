//! Adds the requests of a connection that waited for the cluster to the slow log.

use super::Pipeline;
use crate::memcached::slot::{Request, Waiting};
use crate::node::Node;
use crate::requests::op::{kind_of, metric_of};
use crate::requests::shared::slow::{Slow, waited_for};
use violet_base::time::Instant;
use violet_wire::item::Verb;

impl Pipeline {
    /// Logs the request of a slot if it was slow. Only the connection knows its client, but the member that executed it
    /// knows the cause better, and logs it under the same ID.
    #[cold]
    #[inline(never)]
    pub(super) fn report_slow(&self, node: &Node, now: Instant, index: usize, outcome: &str) {
        let Some(Waiting { request: Request::Item { access, encoded }, started: Some(started), id, .. }) =
            self.slots[index].waiting()
        else {
            return;
        };
        let took = now.since(*started);
        if !node.watch().is_slow(now, took) {
            return;
        }
        let (view, (command, _)) = (node.view(), encoded.get(&self.arena));
        let replicas = view.replicas_of(view.partition_of(access.key.as_bytes()));
        let how = match replicas.first().filter(|first| **first != view.me() && command.verb != Verb::Get) {
            Some(first) => waited_for(&view, "its coordinator", [view.member(*first).id]),
            None => "waited for the key's replicas".to_owned(),
        };
        node.watch().log(Slow {
            at: now,
            took,
            kind: kind_of(metric_of(command.verb)),
            id: Some(*id),
            key: Some(access.key),
            name: command.name.into(),
            client: self.source().to_string(),
            how: how + outcome,
            ..Slow::default()
        });
    }
}
