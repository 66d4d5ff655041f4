//! Concurrent stages: reads through other servers right after writes, and writes that race with REMOVE and WIPEOUT.

use std::collections::BTreeMap;
use std::time::Duration;

use violet_client::{Format, Status};

use super::{keys, wipeout};
use crate::session::cluster::{Cluster, Finding, StageResult, precondition};
use crate::session::judge::{Asked, Judge, Observations, OperationKind};
use crate::session::watch::{Ticket, Watch};
use violet_measure::load::{self, Ask, Call, End, Plan, Signals, Unmatched, Verdict, Workload};
use violet_measure::tally::Tally;
use violet_measure::values::{Random, Sizes};

/// Clients of `read_your_writes`.
const READERS: usize = 16;
/// Bounds on the key count of `read_your_writes`, which is otherwise twice the square of the server count.
const PAIRED_KEYS_MIN: usize = 200;
const PAIRED_KEYS_MAX: usize = 1_000;
/// `crash_test`: clients that write and read, clients that remove and wipe, keys of each writer, and for how long.
const WRITERS: usize = 12;
const DESTROYERS: usize = 4;
const KEYS_PER_WRITER: u64 = 10;
const FIGHT: Duration = Duration::from_secs(3);
/// One in this many destructive requests is a WIPEOUT.
const WIPEOUT_ONE_IN: usize = 50;

fn plan(cluster: &mut Cluster, clients: usize, window: Option<Duration>) -> Plan {
    Plan {
        servers: cluster.servers.clone(),
        format: cluster.format,
        waits: cluster.waits(),
        clients,
        rest: Duration::ZERO,
        window,
        overload_restarts_max: 10,
        redraw_server: false,
        seed: cluster.random.next(),
    }
}

/// A workload whose requests are recorded, and which ends once a death or invalid replies decide the stage.
struct Watched<'a> {
    workload: &'a mut dyn Workload,
    watch: &'a Watch,
    format: Format,
    tickets: Vec<Option<Ticket>>,
}

impl Workload for Watched<'_> {
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call> {
        if self.watch.is_decided() {
            return None;
        }
        let call = self.workload.next(client, value)?;
        self.tickets[client] = Some(self.watch.sent_call(self.format, call, value));
        Some(call)
    }

    fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict {
        if let Some(ticket) = self.tickets[client].take() {
            self.watch.ended(ticket, &end);
        }
        self.workload.on_end(client, end)
    }

    fn on_unmatched(&mut self, unmatched: Unmatched<'_>) {
        self.watch.unmatched(self.format, unmatched);
    }
}

fn run(cluster: &Cluster, plan: &Plan, workload: &mut dyn Workload) -> Result<Tally, Finding> {
    let tickets = vec![None; plan.clients];
    let mut watched = Watched { workload, watch: &cluster.watch, format: plan.format, tickets };
    load::run(plan, &mut watched, &Signals::default()).map_err(|error| Finding::Undecided(error.to_string()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Put,
    Overwrite,
    Remove,
}

impl Phase {
    fn next(self) -> Option<Self> {
        match self {
            Self::Put => Some(Self::Overwrite),
            Self::Overwrite => Some(Self::Remove),
            Self::Remove => None,
        }
    }
}

/// Where a client stands with its key: the phase, and how many servers have been asked since its write.
#[derive(Clone, Copy)]
struct Walk {
    number: u64,
    phase: Phase,
    /// 0 = the write itself, 1 … n = the GET through each server.
    step: usize,
}

struct WriteThenReadEverywhere<'a> {
    judge: Judge,
    live: &'a [usize],
    cluster: &'a Cluster,
    next_number: u64,
    walks: Vec<Option<Walk>>,
    under_way: Vec<Option<Asked>>,
    seen: Observations,
    refused: BTreeMap<Option<Status>, u64>,
}

impl WriteThenReadEverywhere<'_> {
    /// The server for a step. Across keys, the write rotates through the servers, and so does the offset of the first read.
    fn server(&self, walk: Walk) -> usize {
        let count = self.live.len() as u64;
        let writer = walk.number % count;
        let shift = 1 + walk.number / count;
        let at = if walk.step == 0 { writer } else { writer + shift + walk.step as u64 - 1 };
        self.live[(at % count) as usize]
    }
}

impl Workload for WriteThenReadEverywhere<'_> {
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call> {
        if self.walks[client].is_none() && self.next_number < self.judge.keys.count {
            self.walks[client] = Some(Walk { number: self.next_number, phase: Phase::Put, step: 0 });
            self.next_number += 1;
        }
        let walk = self.walks[client]?;
        let operation = match (walk.step, walk.phase) {
            (0, Phase::Put | Phase::Overwrite) => OperationKind::Put,
            (0, Phase::Remove) => OperationKind::Remove,
            _ => OperationKind::Get,
        };
        let (asked, ask) = self.judge.ask(operation, walk.number, value);
        self.under_way[client] = Some(asked);
        Some(Call { server: self.server(walk), ask })
    }

    fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict {
        let (Some(walk), Some(asked)) = (self.walks[client], self.under_way[client].take()) else {
            return end.verdict();
        };
        let server = self.cluster.servers[self.server(walk)];
        let writer = self.cluster.servers[self.server(Walk { step: 0, ..walk })];
        let place = || format!("({:?} via {writer}, then GET via {server})", walk.phase);
        self.judge.hear(asked, &end, &mut self.seen, place);
        if walk.step == 0 && end.status() != Some(Status::Success) {
            *self.refused.entry(end.status()).or_default() += 1;
            self.walks[client] = None;
            return end.verdict();
        }
        self.walks[client] = if walk.step < self.live.len() {
            Some(Walk { step: walk.step + 1, ..walk })
        } else {
            walk.phase.next().map(|phase| Walk { phase, step: 0, ..walk })
        };
        end.verdict()
    }
}

/// PUT, overwrite and REMOVE through one server, each followed at once by a GET through every server.
pub fn read_your_writes(cluster: &mut Cluster) -> StageResult {
    let live = cluster.live();
    let count = (2 * live.len() * live.len()).clamp(PAIRED_KEYS_MIN, PAIRED_KEYS_MAX);
    let judge = keys::fresh(cluster, count as u64, Sizes::UpTo(1_000));
    let plan = plan(cluster, READERS, None);
    let mut workload = WriteThenReadEverywhere {
        judge,
        live: &live,
        cluster,
        next_number: 0,
        walks: vec![None; READERS],
        under_way: vec![None; READERS],
        seen: Observations::default(),
        refused: BTreeMap::new(),
    };
    run(cluster, &plan, &mut workload)?;
    let WriteThenReadEverywhere { seen, refused, .. } = workload;
    seen.insist("right after the write")?;
    let unfinished: u64 = refused.values().sum();
    if count as u64 <= 10 * unfinished {
        return Err(Finding::Undecided(format!("{unfinished} of {count} writes failed: {refused:?}")));
    }
    if 0 < unfinished {
        cluster.note(format!("{unfinished} of {count} writes failed: {refused:?}"));
    }
    Ok(())
}

struct Fight {
    judge: Judge,
    live: Vec<usize>,
    random: Random,
    under_way: Vec<Option<Asked>>,
    seen: Observations,
}

impl Workload for Fight {
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call> {
        let server = self.live[self.random.below(self.live.len())];
        if WRITERS <= client {
            let wipe = self.random.below(WIPEOUT_ONE_IN) == 0;
            let key = self.judge.keys.key(self.random.below(self.judge.keys.count as usize) as u64);
            return Some(Call { server, ask: if wipe { Ask::Wipeout } else { Ask::Remove { key } } });
        }
        let number = client as u64 * KEYS_PER_WRITER + self.random.below(KEYS_PER_WRITER as usize) as u64;
        let operation = if self.random.below(2) == 0 { OperationKind::Put } else { OperationKind::Get };
        let (asked, ask) = self.judge.ask(operation, number, value);
        self.under_way[client] = Some(asked);
        Some(Call { server, ask })
    }

    fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict {
        if let Some(asked) = self.under_way.get_mut(client).and_then(Option::take) {
            if asked.is_read() && end.status() == Some(Status::NoSuchKey) {
                // The others may have removed or wiped it at any time.
                self.judge.excuse_loss([asked.number]);
            }
            self.judge.hear(asked, &end, &mut self.seen, || "by its only writer".to_owned());
        }
        end.verdict()
    }
}

/// No read is wrong while other clients remove and wipe the keys.
pub fn crash_test(cluster: &mut Cluster) -> StageResult {
    race_with_removals(cluster)?.insist("during concurrent REMOVEs and WIPEOUTs")
}

/// Runs clients that write and read their own keys against clients that remove and wipe them.
pub fn race_with_removals(cluster: &mut Cluster) -> Result<Observations, Finding> {
    // Skips the stage if the servers refuse WIPEOUT.
    precondition("wipeout", wipeout::wipe_all(cluster))?;
    let count = WRITERS as u64 * KEYS_PER_WRITER;
    let judge = keys::fresh(cluster, count, Sizes::UpTo(1_000));
    let plan = plan(cluster, WRITERS + DESTROYERS, Some(FIGHT));
    let mut fight = Fight {
        judge,
        live: cluster.live(),
        random: Random::new(plan.seed),
        under_way: vec![None; WRITERS],
        seen: Observations::default(),
    };
    let tally = run(cluster, &plan, &mut fight)?;
    let errors = tally.errors(cluster.format);
    let timeouts = tally.counts().timed_out;
    if !errors.is_empty() || 0 < timeouts {
        cluster.note(format!("{timeouts} timeouts; errors by code: {errors:?}"));
    }
    Ok(fight.seen)
}
