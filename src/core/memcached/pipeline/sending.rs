//! Passes a pipeline's requests to the cluster, retries them, and fails the commands that have used up their timeout.

use super::Pipeline;
use crate::cluster::Turn;
use crate::cluster::link::SMALL_BYTES_MAX;
use crate::cluster::link::retry::{PROCESSING_TIME, backoff};
use crate::memcached::slot::{Request, Waiting};
use crate::memcached::{BUSY, BufferAllowance, Context};
use crate::node::Node;
use crate::requests::Requests;
use crate::requests::op::{Op, ReplyTo};
use smallvec::SmallVec;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_wire::batch::REQUESTS_MAX;

impl Pipeline {
    /// Sends the requests that are new or due for a retry, and fails the commands that have used up their timeout.
    /// Returns whether any command timed out. The new ones have waited for this node since `received_at`.
    pub(in crate::memcached) fn send_due(
        &mut self,
        context: &Context<'_>,
        requests: &Requests,
        turn: &mut Turn<'_>,
        received_at: Instant,
    ) -> bool {
        let (timeout, allowance) = (context.options.timeout, context.allowance);
        let timeouts = self.fail_overdue(context.node, turn.now, timeout);
        turn.outbox.count_many(Metric::MemcachedTimeouts, timeouts);
        if self.has_unsent_reads {
            self.schedule_large_reads(turn.now, allowance);
        }
        self.submit_due(requests, turn, timeout, allowance, received_at);
        self.emit_done();
        timeouts != 0
    }

    fn submit_due(
        &mut self,
        requests: &Requests,
        turn: &mut Turn<'_>,
        timeout: Duration,
        allowance: BufferAllowance,
        received_at: Instant,
    ) {
        let source = self.source();
        let mut ops = SmallVec::<[Op<'_>; REQUESTS_MAX]>::new();
        // One look at every link is cheaper than a look at the links of each key, if there are more keys than links.
        let mut lan_time = None;
        let is_long = turn.view.members().len() <= self.slots.len();
        // While large replies fill the buffers, a request is more likely queued behind them than lost.
        let processing = if allowance.is_ample() { PROCESSING_TIME } else { 8 * PROCESSING_TIME };
        for slot in &mut self.slots {
            let Some(waiting) = slot.waiting_mut().filter(|it| it.retry_at <= turn.now) else {
                continue;
            };
            let started = *waiting.started.get_or_insert(turn.now);
            let deadline = started + timeout.saturating_sub(waiting.budget.delay);
            let backoff = if started == turn.now { Duration::ZERO } else { backoff(turn.now, started) };
            match &waiting.request {
                Request::Item { access, encoded } => {
                    let (command, datagram) = encoded.get(&self.arena);
                    let to = ReplyTo::Connection(self.connection);
                    let op = Op::of_local_item(turn.view, to, waiting.id, &access.key, command, datagram);
                    // The write of a transaction replicates the item that it has read.
                    let item_bytes = waiting.transaction.as_ref().map_or(0, |it| it.held_bytes());
                    let bytes = datagram.len() + item_bytes + waiting.large_bytes;
                    if is_long
                        && started == turn.now
                        && bytes <= SMALL_BYTES_MAX
                        && let Some(time) = *lan_time.get_or_insert_with(|| requests.idle_lan_time(turn))
                    {
                        (waiting.network_time, waiting.is_near) = (time, true);
                    } else if let Some(delay) = requests.delay_of(turn, &op, started) {
                        turn.outbox.count_many(Metric::WritesDelayed, u64::from(started == turn.now));
                        waiting.retry_at = deadline.min(turn.now + delay.max(backoff));
                        // Shed an unsent write after half its timeout: it would load the link and time out anyway.
                        let is_unsent =
                            waiting.tries == 0 && waiting.transaction.is_none() && op.client.mutates;
                        if is_unsent && timeout / 2 <= turn.now.since(started) {
                            (waiting.refusal, waiting.budget.delay) = (BUSY, timeout);
                            waiting.retry_at = turn.now;
                        }
                        continue;
                    } else {
                        let mut replicas = turn.view.other_replicas(op.partition);
                        waiting.is_near = replicas.all(|it| !turn.view.member(it).peer.is_far());
                        waiting.network_time = requests.network_time(turn, &op, bytes);
                    }
                    if waiting.large_bytes == 0 {
                        ops.push(op);
                    } else {
                        // A read group carries no large value, so it would only add a round trip.
                        requests.submit(turn, (self.permission, &source), &[op], received_at);
                    }
                }
                // A flush never overlaps another request of this connection.
                Request::Flush(delay) => {
                    requests.flush(turn, self.permission, self.connection, waiting.id, *delay)
                }
                Request::Paused { .. } => unreachable!("a paused transaction is never due"),
            }
            waiting.retry_at = deadline.min(turn.now + (processing + waiting.network_time).max(backoff));
            waiting.tries += 1;
            if ops.len() == REQUESTS_MAX {
                requests.submit(turn, (self.permission, &source), &ops, received_at);
                ops.clear();
            }
        }
        if !ops.is_empty() {
            requests.submit(turn, (self.permission, &source), &ops, received_at);
        }
    }

    /// Fails all requests of the commands that have used up `timeout`. Returns the number of those commands.
    fn fail_overdue(&mut self, node: &Node, now: Instant, timeout: Duration) -> u64 {
        let is_overdue = |it: &&Waiting| {
            it.retry_at <= now && it.started.is_some_and(|at| timeout <= it.budget.delay + now.since(at))
        };
        let mut commands = 0;
        loop {
            let Some(&Waiting { budget, refusal, .. }) = self.waiting().find(is_overdue) else {
                return commands;
            };
            for index in 0..self.slots.len() {
                if self.slots[index].waiting().is_some_and(|it| it.budget.command == budget.command) {
                    self.report_slow(node, now, index, ", and timed out");
                    self.finish(index, refusal, &[]);
                }
            }
            if self.budget.command == budget.command {
                self.timed_out = Some(refusal);
            }
            self.window.on_timeout();
            commands += 1;
        }
    }
}
