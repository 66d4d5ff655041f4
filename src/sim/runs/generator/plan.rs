//! The steps of a generated script, and the commands that they stand for.
//!
//! Invariant: any sequence of steps is valid, so that the shrinker may drop any of them. A step that does not apply, or that the
//! manual forbids, yields no command. Every script ends all its faults before it verifies the keys.

use super::Cluster;
use crate::checks::oracle::Verb;
use crate::world::LoadMode;
use crate::world::host::Hold;
use std::collections::BTreeSet;
use violet_base::time::Duration;

/// Overfills nodes that are short of memory within a second, for each copy of the data that the cluster has room for.
const CHURN_BYTES_PER_SECOND: usize = 2_200_000;
/// No member leaves a cluster of this size.
const MEMBERS_MIN: usize = 3;
/// A member that has stopped is listed as down after this long.
const DOWN_AFTER_MS: u64 = 5_000;

/// A script before it is text.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) cluster: Cluster,
    pub(super) steps: Vec<Step>,
}

/// One thing that happens. Numbers without a name are nodes.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Run {
        ms: u64,
    },
    /// Concurrent writes. Unless the script `waits`, they meet the next step in flight.
    Write {
        writes: Vec<Write>,
        waits: bool,
    },
    /// Reads every key.
    Read(usize),
    /// Overfills the memory with short-lived items.
    Churn,
    Stop(usize, Stop),
    Pause(usize),
    /// Stops a node's worker.
    Stall {
        node: usize,
        ms: u64,
    },
    /// Stops one thread.
    Hold(usize, Hold),
    /// Starts or resumes this node, or else the next one that is away.
    Return(usize),
    /// Chooses the release of a node's next process.
    Release {
        node: usize,
        is_older: bool,
    },
    /// Cuts links, in addition to those that are cut already.
    Cut {
        from: Vec<usize>,
        to: Vec<usize>,
        is_one_way: bool,
    },
    /// Links lose most datagrams in one direction.
    Lose {
        from: Vec<usize>,
        to: Vec<usize>,
        percent: u64,
    },
    BlockTcp(usize),
    /// Ends all faults of the network.
    Heal,
    /// The spare joins through this node.
    Join(usize),
    Leave(usize),
    /// Copies a node's directory.
    Backup(usize),
    /// Restarts a node from that copy.
    Restore(usize, Hindrance),
    /// Dumps the keys through this node.
    Dump(usize),
    /// Loads the last dump.
    Load(usize, LoadMode),
    /// Forgets a member that is down.
    Forget(usize),
    /// A member loses its disk, is forgotten, and starts empty.
    Replace(usize),
    /// Changes the replica count.
    Replicas {
        count: usize,
        via: usize,
    },
    /// One node's turn in a rolling restart.
    Restart(usize, Restart),
}

/// A restart by SIGTERM under steady writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    pub(super) down_ms: u64,
    pub(super) writes_per_second: usize,
}

/// One write of the key with this number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) verb: Verb,
    pub(super) key: usize,
    pub(super) via: usize,
}

/// How a process ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    Crash,
    Power,
    Terminate,
}

/// What happens to a node that starts from an old copy.
#[derive(Clone, Copy, Debug)]
pub(super) enum Hindrance {
    None,
    Restart { after_ms: u64 },
    BlockedTcp { for_ms: u64 },
}

impl Plan {
    /// The script.
    pub(super) fn render(&self) -> String {
        let mut script = Renderer {
            cluster: &self.cluster,
            lines: vec![self.cluster.command()],
            states: [vec![State::Up; self.cluster.nodes], vec![State::Spare]].concat(),
            is_cut: false,
            lossy: Vec::new(),
            held_for: Duration::ZERO,
            blocked: BTreeSet::new(),
            backed_up: BTreeSet::new(),
            has_dump: false,
        };
        self.steps.iter().for_each(|step| script.add(step));
        script.verify();
        script.lines.join("\n") + "\n"
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Spare,
    Up,
    Paused,
    Down,
    /// It may have exited, so it gets no further commands.
    Leaving,
}

/// The commands so far, and the faults that they have left in force.
struct Renderer<'a> {
    cluster: &'a Cluster,
    lines: Vec<String>,
    states: Vec<State>,
    is_cut: bool,
    /// The links with heavy loss, as `between` names them. They count as cut.
    lossy: Vec<String>,
    /// All holds and stalls end within this time.
    held_for: Duration,
    blocked: BTreeSet<usize>,
    backed_up: BTreeSet<usize>,
    has_dump: bool,
}

impl Renderer<'_> {
    fn add(&mut self, step: &Step) {
        if !self.applies(step) {
            return;
        }
        match *step {
            Step::Run { ms } => {
                self.lines.push(format!("run {ms}ms"));
                self.held_for = self.held_for.saturating_sub(Duration::from_millis(ms));
            }
            Step::Hold(node, Hold { handler, point, time }) => {
                let (name, ms) = (handler.name(), time.as_millis());
                self.lines.push(format!("hold n{node} {name} at {point} for {ms}ms"));
                self.held_for = self.held_for.max(time);
            }
            Step::Stall { node, ms } => {
                self.lines.push(format!("stall n{node} {ms}ms"));
                self.held_for = self.held_for.max(Duration::from_millis(ms));
            }
            Step::Write { ref writes, waits } => {
                let text = |it: &Write| format!("{} k{} via n{}", it.verb.name(), it.key, it.via);
                let writes: Vec<_> = writes.iter().filter(|it| self.is_up(it.via)).map(text).collect();
                self.lines.push(format!(
                    "{} {}",
                    if waits { "write" } else { "send-write" },
                    writes.join(", ")
                ));
            }
            Step::Read(node) => self.lines.push(format!("send-reads via n{node}")),
            Step::Churn => self.lines.push(format!(
                "churn {}/s for 1s",
                CHURN_BYTES_PER_SECOND * self.cluster.nodes / MEMBERS_MIN
            )),
            Step::Stop(node, Stop::Crash) => self.change("crash", node, State::Down),
            Step::Stop(node, Stop::Power) => self.change("power", node, State::Down),
            Step::Stop(node, Stop::Terminate) => self.change("terminate", node, State::Down),
            Step::Pause(node) => self.change("pause", node, State::Paused),
            Step::Return(node) => {
                let away = (node..self.states.len())
                    .chain(0..node)
                    .find(|it| matches!(self.states[*it], State::Down | State::Paused));
                away.into_iter().for_each(|node| self.bring_back(node));
            }
            Step::Release { node, is_older } => {
                let name = if is_older { crate::faults::release::PREVIOUS } else { "new" };
                self.lines.push(format!("release n{node} {name}"));
            }
            Step::Cut { ref from, ref to, is_one_way } => {
                let (command, between) = if is_one_way { ("cut", '>') } else { ("partition", '|') };
                self.lines.push(format!("{command} {}{between}{}", names(from), names(to)));
                self.is_cut = true;
            }
            Step::Lose { ref from, ref to, percent } => {
                let links = format!("{}>{}", names(from), names(to));
                self.lines.push(format!("between {links}: loss={percent}%"));
                self.lossy.push(links);
                self.is_cut = true;
            }
            Step::BlockTcp(node) => {
                self.lines.push(format!("block-tcp n{node} yes"));
                self.blocked.insert(node);
            }
            Step::Heal => self.heal(),
            Step::Join(via) => self.join(via),
            Step::Leave(node) => self.change("leave", node, State::Leaving),
            Step::Backup(node) => {
                self.lines.push(format!("backup n{node}"));
                self.backed_up.insert(node);
            }
            Step::Restore(node, hindrance) => self.restore(node, hindrance),
            Step::Dump(via) => {
                self.lines.push(format!("dump via n{via}"));
                self.has_dump = true;
            }
            Step::Load(via, mode) => self.lines.push(format!("load {} via n{via}", mode.name())),
            Step::Forget(node) => self.forget(node),
            Step::Replace(node) => self.replace(node),
            Step::Replicas { count, via } => {
                self.lines.extend([format!("replicas {count} via n{via}"), "run 1s".into()])
            }
            Step::Restart(node, restart) => self.restart(node, restart),
        }
    }

    fn applies(&self, step: &Step) -> bool {
        let Cluster { nodes, features, .. } = self.cluster;
        // An upgrade must be finished before a node is added, removed or restored.
        let (has_data, is_mixed) = (self.has_data(), features.is_mixed);
        // Without data directories, n0 stays as the seed of the nodes that start.
        let may_end = |node| has_data || node != 0;
        let members = self.states.iter().filter(|it| !matches!(it, State::Spare | State::Leaving)).count();
        match *step {
            Step::Run { .. } | Step::Return(_) | Step::Lose { .. } | Step::Heal => true,
            Step::Write { ref writes, .. } => writes.iter().any(|write| self.is_up(write.via)),
            Step::Read(node)
            | Step::Hold(node, _)
            | Step::Stall { node, .. }
            | Step::Pause(node)
            | Step::BlockTcp(node) => self.is_up(node),
            Step::Churn => self.cluster.is_short(),
            Step::Stop(node, Stop::Terminate) | Step::Restart(node, _) => self.is_up(node) && may_end(node),
            Step::Stop(node, Stop::Crash | Stop::Power) => {
                matches!(self.states[node], State::Up | State::Paused) && may_end(node)
            }
            Step::Release { node, .. } => is_mixed && self.states[node] == State::Down,
            Step::Cut { ref from, ref to, .. } => !from.is_empty() && !to.is_empty() && from != to,
            // An empty node that reaches no member founds a separate cluster.
            Step::Join(via) => {
                !is_mixed && self.states[*nodes] == State::Spare && self.is_up(via) && !self.is_cut
            }
            Step::Leave(node) => {
                !is_mixed
                    && self.is_up(node)
                    && may_end(node)
                    && MEMBERS_MIN.max(features.backups + 2) < members
            }
            Step::Backup(node) => !is_mixed && has_data && self.is_up(node) && MEMBERS_MIN <= members,
            Step::Restore(node, _) => self.backed_up.contains(&node) && self.states[node] != State::Leaving,
            Step::Dump(via) => !self.cluster.is_strict() && self.is_up(via),
            Step::Load(via, _) => self.has_dump && self.is_up(via),
            Step::Forget(node) => !is_mixed && !self.cluster.is_strict() && self.states[node] == State::Down,
            Step::Replace(node) => !is_mixed && has_data && self.is_up(node) && MEMBERS_MIN <= members,
            // The client does not lower the count to the number of unreachable members.
            Step::Replicas { count, via } => {
                let away = self.states.iter().filter(|it| matches!(it, State::Down | State::Paused)).count();
                !is_mixed
                    && features.backups == 0
                    && self.is_up(via)
                    && !self.is_cut
                    && away + self.blocked.len() < count
                    && count <= members
            }
        }
    }

    fn is_up(&self, node: usize) -> bool {
        self.states[node] == State::Up
    }

    fn has_data(&self) -> bool {
        self.cluster.features.durability.is_some()
    }

    fn change(&mut self, command: &str, node: usize, state: State) {
        self.lines.push(format!("{command} n{node}"));
        self.states[node] = state;
    }

    fn bring_back(&mut self, node: usize) {
        match self.states[node] {
            State::Paused => self.change("resume", node, State::Up),
            State::Down if self.has_data() => self.change("start", node, State::Up),
            State::Down => {
                // An empty node has to reach a member before the next fault.
                self.heal();
                self.bring_back(0);
                self.change("start", node, State::Up);
                self.lines.push("run 1s".into());
            }
            State::Spare | State::Up | State::Leaving => {}
        }
    }

    fn heal(&mut self) {
        self.lines.extend(self.lossy.drain(..).map(|links| format!("between {links}: loss=0%")));
        self.lines.extend(std::mem::take(&mut self.is_cut).then(|| "heal".into()));
        self.lines
            .extend(std::mem::take(&mut self.blocked).iter().map(|node| format!("block-tcp n{node} no")));
    }

    fn join(&mut self, via: usize) {
        let spare = self.cluster.nodes;
        self.states[spare] = State::Up;
        self.lines.extend([
            format!("join n{spare} via n{via}"),
            format!("list n{spare} n0-n{spare}"),
            "run 1s".into(),
        ]);
    }

    /// The other replicas are complete before, and undisturbed meanwhile, so a restore may neither lose nor revive a key.
    fn restore(&mut self, node: usize, hindrance: Hindrance) {
        self.verify();
        self.lines.extend([format!("restore n{node}"), format!("start n{node}")]);
        match hindrance {
            Hindrance::None => {}
            Hindrance::Restart { after_ms } => {
                self.lines.extend([format!("run {after_ms}ms"), format!("start n{node}")])
            }
            Hindrance::BlockedTcp { for_ms } => {
                self.add(&Step::BlockTcp(node));
                self.add(&Step::Run { ms: for_ms });
            }
        }
        self.verify();
    }

    fn forget(&mut self, node: usize) {
        if let Some(via) = self.states.iter().position(|state| *state == State::Up) {
            self.add(&Step::Run { ms: DOWN_AFTER_MS });
            self.lines.push(format!("forget n{node} via n{via}"));
        }
    }

    /// As in a restore, the other replicas are complete and undisturbed. The member's backup is discarded with it.
    fn replace(&mut self, node: usize) {
        self.verify();
        self.lines.push(format!("disk n{node} dies"));
        self.states[node] = State::Down;
        self.backed_up.remove(&node);
        self.forget(node);
        self.add(&Step::Run { ms: 2_000 });
        self.verify();
    }

    fn restart(&mut self, node: usize, Restart { down_ms, writes_per_second }: Restart) {
        self.lines.push(format!("steady-writes {writes_per_second}/s for {}ms", down_ms + 500));
        self.change("terminate", node, State::Down);
        self.add(&Step::Run { ms: down_ms });
        self.bring_back(node);
        self.lines.push(format!("ready n{node} within 3s"));
    }

    fn verify(&mut self) {
        self.heal();
        (0..self.states.len()).for_each(|node| self.bring_back(node));
        if !self.held_for.is_zero() {
            self.add(&Step::Run { ms: self.held_for.as_millis() as u64 });
        }
        if self.lines.last().is_some_and(|line| line != "verify") {
            self.lines.extend(["run 2s".into(), "verify".into()]);
        }
    }
}

fn names(nodes: &[usize]) -> String {
    nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
}
