//! The phase after fault injection: all faults are healed, the cluster converges, and then every key is read.

use super::{AFTERMATH, ANSWER_WITHIN, PROBES_MAX, REST_WITHIN, Stage, TOMBSTONES_WITHIN};
use crate::checks::checker;
use crate::checks::checker::Violation;
use crate::checks::convergence;
use crate::checks::history::{Action, Op, OpId, Seen};
use crate::faults;
use crate::faults::profile::FaultProfile;
use crate::world::World;
use crate::world::client::{Client, ClientProfile, LATE_RETRY_WITHIN, key_of};
use crate::world::host::{DiskState, Host, Preemption, REPLAY_STEP, ReadFaults, State};
use crate::world::network::quiet;
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};
use violet_client::RetryPolicy;
use violet_link::{EndpointSet, Jitter, Settings};
use violet_wire::Format;

/// The time within which two separate clusters that meet log their mutual refusal.
const SAID_WITHIN: Duration = Duration::from_secs(20);

impl Stage {
    /// Heals all faults and waits until the cluster has converged. Returns the duration of that wait.
    pub(super) fn rest(&mut self) -> Duration {
        self.mended_at = self.world.now;
        let world = &mut self.world;
        world.pass_all_sizes();
        // A scenario's network keeps its latencies, but its faults are undone and it drops no more packets.
        world.network.links.reset();
        if self.timeline.is_some() || self.profile == FaultProfile::Congested {
            let lossless = Settings::parse_change("loss=0%").expect("it is allowed");
            let done = world.network.links.change(&EndpointSet::all(), &EndpointSet::all(), &lossless);
            done.expect("no other change is in force");
        } else {
            let jitter = Jitter::Uniform(Duration::from_millis(1));
            world.network.links.set_base(Settings { jitter, ..quiet() });
        }
        world.heal();
        for node in 0..world.hosts.len() {
            world.hosts[node].starved_by = Duration::ZERO;
            world.hosts[node].burdened_by = Duration::ZERO;
            world.hosts[node].slow_disk_down(Duration::ZERO);
            world.hosts[node].preemption = Preemption::Never;
            world.hosts[node].set_disk(DiskState::Working);
            world.hosts[node].fill_disk(false);
            let eviction = world.hosts[node].read_faults.eviction;
            world.hosts[node].read_faults = ReadFaults { eviction, ..ReadFaults::default() };
            (world.hosts[node].replay_time, world.hosts[node].is_replay_stalled) = (Duration::ZERO, false);
            if world.hosts[node].state == State::Paused {
                world.resume(node);
            }
        }
        self.restart_stopped();
        // A node exits if an empty one has taken its address and ID, and asks to be started again.
        let is_replaced = |host: &Host| {
            !host.has_process()
                && host.news.last().is_some_and(|line| {
                    line.contains("start this node again") || line.contains(faults::DISPLACED)
                })
        };
        if self.world.hosts.iter().any(is_replaced) {
            self.mended_at = self.world.now;
            self.restart_stopped();
        }
        self.reunite();
        if self.variant.moves {
            // `forget` needs a node in service, and a restarted cluster waits for its dead members too.
            let barrier = Duration::from_secs(self.config.await_members_s);
            self.holds_within(barrier, |stage| stage.world.hosts.iter().any(Host::is_serving));
            self.world.forget_ghosts();
        }
        if matches!(self.profile, FaultProfile::Congested | FaultProfile::Crowded) {
            // No data has to move, so the time for convergence does not come on top.
            self.check_idle();
        }
        let rested_after = self.wait_for_rest();
        // The clients' last retries, which may find a node that has just come back.
        self.world.run_for(LATE_RETRY_WITHIN);
        self.wait_for_rest();
        rested_after
    }

    /// Starts every member that has no process, and runs until the cluster has had time to recover.
    fn restart_stopped(&mut self) {
        let world = &mut self.world;
        for node in 0..world.hosts.len() {
            let host = &world.hosts[node];
            if !host.has_process() && 0 < host.boots && !host.is_gone {
                faults::revive(world, node);
            }
        }
        while world.hosts.iter().any(Host::is_loading) {
            world.run_for(REPLAY_STEP);
            self.mended_at = world.now;
        }
        let aftermath = self.aftermath();
        self.run_attended(aftermath);
    }

    /// In `everything` or under heavy loss, a node may start with a seed that is itself isolated. The result is two clusters that log their
    /// mutual refusal, or a node that is alone. Like an operator, this restarts the others with a seed in the largest cluster.
    pub(super) fn reunite(&mut self) {
        if self.profile != FaultProfile::Everything && !self.compound.heavy_loss {
            return;
        }
        for _ in 0..SAID_WITHIN.as_secs() {
            if !self.is_in_two() || self.is_lost_node() {
                break;
            }
            self.world.run_for(Duration::from_secs(1));
        }
        if !self.is_lost_node() {
            return;
        }
        let (hosts, living) = (&self.world.hosts, self.world.living());
        // A node that all others refuse is slow to declare them down, so only mutual listings count.
        let lists = |a: usize, b: usize| hosts[a].alive().contains(&hosts[b].address);
        let outsiders = |via: usize| -> Vec<usize> {
            living.iter().copied().filter(|node| !(lists(via, *node) && lists(*node, via))).collect()
        };
        let Some(via) = living.iter().copied().rev().min_by_key(|node| outsiders(*node).len()) else {
            return;
        };
        for node in outsiders(via) {
            self.world.join(node, via);
            self.mended_at = self.world.now;
        }
        self.world.run_for(AFTERMATH);
    }

    /// Whether two nodes see different members.
    fn is_in_two(&self) -> bool {
        let mut seen = self.world.living().into_iter().map(|node| {
            let mut alive = self.world.hosts[node].alive();
            alive.compact_sort();
            alive
        });
        let first = seen.next();
        seen.any(|alive| Some(alive) != first)
    }

    /// Whether a node says that there is another cluster, or sees no other node.
    fn is_lost_node(&self) -> bool {
        let hosts = &self.world.hosts;
        let says_so = |host: &Host| host.news.iter().any(|line| line.contains("another cluster"));
        self.world.living().into_iter().any(|node| says_so(&hosts[node]) || hosts[node].alive().len() == 1)
    }

    pub(super) fn wait_for_rest(&mut self) -> Duration {
        const STEP: Duration = Duration::from_millis(50);
        let begun = self.world.now;
        loop {
            let restless = convergence::restless(&self.world);
            let waited = self.world.now.since(begun);
            if restless.is_empty() {
                return waited;
            }
            self.check_settled_copies();
            if REST_WITHIN <= waited {
                let story = restless.join("\n");
                self.violations.push(Violation { claim: "the cluster converges after faults end", story });
                return waited;
            }
            self.run_attended(STEP);
        }
    }

    /// Checks that the nodes hold what was acknowledged, and that tombstones are eventually purged.
    pub(super) fn look(&mut self) {
        if self.is_strict() {
            let left = convergence::tombstones(&self.world.hosts);
            if !left.is_empty() {
                self.fail("strict mode keeps no tombstones", format!("(node, count): {left:?}"));
            }
            return;
        }
        // A full node collects tombstones after five seconds.
        let grace =
            Duration::from_secs(if self.world.history.is_memory_short { 5 } else { self.config.hint_keep_s });
        let World { history, hosts, now, .. } = &self.world;
        self.violations.extend(convergence::judge(history, hosts, *now, grace));
        for id in &history.lost_by_leaving {
            let key = history.ops[*id].key;
            let story = format!("op {id}\n{}", checker::tell(history, hosts, key, &[*id]));
            self.violations.push(Violation { claim: "a planned leave loses nothing", story });
        }
        for id in &history.lost_from_disks {
            let key = history.ops[*id].key;
            let story = format!("op {id}\n{}", checker::tell(history, hosts, key, &[*id]));
            self.violations.push(Violation { claim: "acknowledged writes become durable in time", story });
        }
        // A key is meant to be gone once the replicas have collected the tombstone of its removal.
        let is_collected = |write: &Op, at: Instant| {
            let removals = history.ops.iter().filter(|it| it.key == write.key && it.action == Action::Remove);
            removals
                .filter(|it| it.is_acknowledged())
                .any(|it| write.version <= it.version && it.invoked + grace <= at)
        };
        let lost = history.ops.iter().position(|op| {
            op.lost_at.is_some_and(|at| op.is_lost() && !history.is_dropped(op, at) && !is_collected(op, at))
        });
        if let Some(id) = lost.filter(|_| self.profile == FaultProfile::Rolling) {
            let story = checker::tell(history, hosts, history.ops[id].key, &[id]);
            self.violations.push(Violation { claim: "one failure at a time loses nothing", story });
        }
        if !matches!(self.profile, FaultProfile::Tombstones | FaultProfile::Clocks) {
            return;
        }
        self.world.run_for(grace + TOMBSTONES_WITHIN);
        let left = convergence::tombstones(&self.world.hosts);
        if !left.is_empty() {
            let story = format!("(node, count): {left:?}");
            self.violations.push(Violation { claim: "tombstones are eventually purged", story });
        }
        let World { history, hosts, now, .. } = &self.world;
        self.violations.extend(convergence::judge(history, hosts, *now, grace));
    }

    /// Adds a client that sends only what it is told to.
    pub(super) fn add_probe_client(&mut self) -> usize {
        let profile = ClientProfile {
            format: Format::Protobuf,
            needs_front_end: false,
            policy: RetryPolicy::default(),
        };
        self.world.add_client(Client::new(
            self.world.clients.len(),
            self.first,
            profile,
            None,
            self.world.seed,
        ))
    }

    /// Reads every key through every node, and writes through every node.
    pub(super) fn probe(&mut self) {
        self.probes_from = self.world.history.ops.len();
        let (nodes, client) = (self.world.living(), self.add_probe_client());
        let keys = self.world.history.keys.len();
        let through = (PROBES_MAX / keys.max(1)).clamp(1, nodes.len());
        for key in 0..keys {
            let held = convergence::newest_value(&self.world.hosts, &self.world.history.keys[key]);
            for number in 0..through {
                let op = self.ask(client, key, Action::Get, nodes[(key + number) % nodes.len()]);
                self.compare(op, held.as_deref());
            }
        }
        for (place, node) in nodes.iter().enumerate() {
            let key = self.world.history.key(key_of(&format!("probe {node}")));
            let value = format!("probe {node} ").into_bytes();
            self.ask(client, key, Action::Put { value, version: 0 }, *node);
            self.ask(client, key, Action::Get, nodes[(place + 1) % nodes.len()]);
        }
    }

    /// Checks that a final read returned the newest value that any node holds.
    pub(super) fn compare(&mut self, op: OpId, held: Option<&[u8]>) {
        let history = &self.world.history;
        let value = match &history.ops[op].seen {
            Seen::Found(put) => match &history.ops[*put].action {
                Action::Put { value, .. } => Some(value.as_slice()),
                Action::Get | Action::Remove | Action::Wipe { .. } => None,
            },
            Seen::Missing => None,
            // That is another violation.
            Seen::Nothing | Seen::Done | Seen::Invented(_) | Seen::Refused(_) => return,
        };
        if value != held {
            let story = checker::tell(history, &self.world.hosts, history.ops[op].key, &[op]);
            self.violations
                .push(Violation { claim: "after convergence, reads return the stored value", story });
        }
    }

    pub(super) fn ask(&mut self, client: usize, key: usize, action: Action, node: usize) -> OpId {
        // Allow RTTs from the client to the node, from there to the holders, and perhaps on to other nodes.
        let answer_within = ANSWER_WITHIN + 4 * self.far();
        let world = &mut self.world;
        let op = world.clients[client].begin(world.now, key, action, node, &mut world.history);
        world.poke(client);
        let begun = world.now;
        while !world.clients[client].is_idle() && world.now.since(begun) <= 10 * answer_within {
            world.run_for(Duration::from_micros(500));
        }
        let seen = &world.history.ops[op].seen;
        let is_refused = matches!(seen, Seen::Nothing | Seen::Refused(_));
        if is_refused || answer_within < world.now.since(begun) {
            let story = format!(
                "op {op} via n{node}: {seen:?} after {:?}\n{}",
                world.now.since(begun),
                checker::tell(&world.history, &world.hosts, key, &[op])
            );
            self.violations.push(Violation { claim: "after faults end, every request is answered", story });
        }
        op
    }
}
