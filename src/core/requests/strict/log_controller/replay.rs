//! Replays some partitions of a dead log into the engine, and so into this node's own log. It fetches the next segments from
//! several backups at once. Responses only trigger the next request. The controller's tick applies the pages, different
//! partitions in parallel.
//!
//! A replay goes newest first, so that only live records are stored and replicated. For that it must remember the deleted
//! keys. If memory runs out, it starts over oldest first, which remembers nothing but replicates every entry. Only that order
//! abandons partitions.
//!
//! Invariant: a partition is changed only while it is spare in the epoch of its assignment.

mod apply;
mod superseded;

use super::LogController;
use super::asks::{Answer, Asks, Purpose};
use crate::cluster::Turn;
use crate::replica::parallel::Job;
use crate::requests::strict::chains::{Chains, Epoch};
use crate::requests::strict::logs::DeadLog;
use crate::requests::strict::ramcloud::{RamCloud, name_of};
use crate::requests::strict::register::Consensus;
use apply::Run;
use std::collections::VecDeque;
use superseded::{Reservation, Superseded};
use violet_base::events::Level;
use violet_base::metrics::Metric;
use violet_base::sorted::VecMap;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_store::backup::message::{Request, Response};
use violet_store::backup::proof::{Part, Plan};
use violet_store::backup::segment::CHUNK_BYTES_MAX;
use violet_store::backup::split::page;
use violet_store::backup::{Id, LogId, Name, SegmentNumber};

/// The bounds of how many segments are fetched ahead.
const AHEAD_MIN: usize = 2;
const AHEAD_MAX: usize = 64;
/// A failed request is retried after this long, at the next holder. After `FAILURES_MAX` failures the log is inventoried
/// again.
const RETRY_AFTER: Duration = Duration::from_millis(20);
const FAILURES_MAX: usize = 8;
/// Pages totalling this fraction (1/n) of a segment are applied together, at most `ROUNDS_PER_TICK` times per tick.
const ROUND_SHARE: usize = 8;
const ROUNDS_PER_TICK: usize = 4;

/// The order in which entries are applied.
#[derive(Debug)]
enum Order {
    NewestFirst {
        superseded: VecMap<u16, Mutex<Superseded>>,
        memory: Reservation,
    },
    /// Nothing is applied until the `stale` partitions are emptied of what the first attempt has stored.
    OldestFirst {
        stale: Vec<u16>,
    },
}

/// What became of a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Running,
    Complete,
    /// No holder of some segment has delivered it.
    Failed,
}

#[derive(Debug)]
struct Fetch {
    part: Part,
    /// Where the next request continues; `None` when all pages are here.
    cursor: Option<u32>,
    ticket: Option<u64>,
    not_before: Instant,
    failures: usize,
    pages: VecDeque<Vec<u8>>,
}

impl Fetch {
    fn new(part: &Part) -> Self {
        Self {
            part: part.clone(),
            cursor: Some(0),
            ticket: None,
            not_before: Instant::ZERO,
            failures: 0,
            pages: VecDeque::new(),
        }
    }

    /// Backups send pages in log order, so a newest-first replay waits for a segment's last one.
    fn has_next_page(&self, order: &Order) -> bool {
        !self.pages.is_empty() && (self.cursor.is_none() || matches!(order, Order::OldestFirst { .. }))
    }

    fn take_page(&mut self, order: &Order) -> Option<Vec<u8>> {
        match order {
            _ if !self.has_next_page(order) => None,
            Order::NewestFirst { .. } => self.pages.pop_back(),
            Order::OldestFirst { .. } => self.pages.pop_front(),
        }
    }
}

/// This node's replay of its share of one dead log.
#[derive(Debug)]
pub(super) struct Replay {
    pub(super) log: LogId,
    pub(super) partitions: VecMap<u16, Epoch>,
    /// The partitions that did not fit in memory, since the caller last took them.
    pub(super) abandoned: VecMap<u16, Epoch>,
    /// The bytes replayed so far. `segments` counts the finished segments and all segments.
    pub(super) replayed_bytes: u64,
    pub(super) segments: (usize, usize),
    order: Order,
    /// All segments, oldest first, and the unfinished ones in the order of the replay.
    parts: Vec<Part>,
    fetches: VecDeque<Fetch>,
    recent: SegmentNumber,
    /// How many segments are fetched ahead. Together they hold about one segment's worth of data for `partitions`.
    ahead: usize,
    /// The number of nodes that replay the log.
    readers: u16,
}

impl Replay {
    /// Starts over. Responses to earlier requests match no ticket, and are ignored.
    fn restart_oldest_first(&mut self, turn: &mut Turn<'_>) {
        self.order = Order::OldestFirst { stale: self.partitions.keys().copied().collect() };
        self.fetches = self.parts.iter().map(Fetch::new).collect();
        (self.segments.0, self.replayed_bytes) = (0, 0);
        let text = format!(
            "backups: memory is short, so the log of {} is replayed oldest first, which takes longer",
            name_of(turn.view, self.log.master)
        );
        turn.outbox.say(Level::Info, "recovery-reading", text);
    }

    pub(super) fn on_answer(&mut self, now: Instant, (ticket, from): (u64, Id), answer: Answer<'_>) {
        let Some(fetch) = self.fetches.iter_mut().take(self.ahead).find(|it| it.ticket == Some(ticket))
        else {
            return;
        };
        fetch.ticket = None;
        match answer {
            Some((Response::Entries, bytes)) if let Some((_, next)) = page(bytes) => {
                fetch.pages.push_back(bytes.to_vec());
                fetch.cursor = next;
            }
            Some(_) => fetch.part.holders.retain(|id| *id != from),
            None => (fetch.failures, fetch.not_before) = (fetch.failures + 1, now + RETRY_AFTER),
        }
    }

    /// Takes the next pages until they exceed `bytes_max`. Each comes with whether its segment can have requests that clients
    /// may still retry.
    fn take_pages(&mut self, bytes_max: usize) -> Vec<(Vec<u8>, bool)> {
        let (mut pages, mut bytes) = (Vec::new(), 0);
        while let Some(fetch) = self.fetches.front_mut() {
            if bytes <= bytes_max
                && let Some(page) = fetch.take_page(&self.order)
            {
                bytes += page.len();
                pages.push((page, self.recent <= fetch.part.segment));
            } else if fetch.pages.is_empty() && fetch.cursor.is_none() {
                self.fetches.pop_front();
                self.segments.0 += 1;
            } else {
                break;
            }
        }
        pages
    }

    /// Requests pages of the next segments. Returns `false` if one has no holder left or has failed too often.
    fn fetch(
        &mut self,
        turn: &mut Turn<'_>,
        asks: &mut Asks,
        (consensus, chains): (&Consensus, &Chains),
        bytes_max: usize,
    ) -> bool {
        let mut bytes = 0;
        for (index, fetch) in self.fetches.iter_mut().take(self.ahead).enumerate() {
            bytes += fetch.pages.iter().map(Vec::len).sum::<usize>();
            let is_wanted = bytes <= bytes_max || (index == 0 && !fetch.has_next_page(&self.order));
            let Some(cursor) =
                fetch.cursor.filter(|_| fetch.ticket.is_none() && fetch.not_before <= turn.now && is_wanted)
            else {
                continue;
            };
            let Part { segment, length, holders } = &mut fetch.part;
            let has_active = holders.iter().any(|id| chains.is_active(*id));
            holders.retain(|id| {
                if has_active { chains.is_active(*id) } else { consensus.can_read_from(turn, chains, *id) }
            });
            let Some(&holder) =
                holders.get(fetch.failures % holders.len().max(1)).filter(|_| fetch.failures < FAILURES_MAX)
            else {
                return false;
            };
            if asks.is_free(holder) {
                let (name, partitions) =
                    (Name { log: self.log, segment: *segment }, self.partitions.keys().copied().collect());
                fetch.ticket = asks.ask(
                    turn,
                    holder,
                    Purpose::Replay,
                    (
                        &Request::Entries {
                            name,
                            length: *length,
                            partitions,
                            cursor,
                            readers: self.readers,
                        },
                        &[],
                    ),
                );
                if !has_active {
                    asks.note_inactive(holder);
                }
                fetch.failures += usize::from(fetch.ticket.is_none());
            }
        }
        true
    }
}

impl LogController {
    /// A replay of these partitions of a log, which must be [empty](Self::clear_for_replay).
    pub(super) fn new_replay(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        (log, dead, plan): (LogId, &DeadLog, &Plan),
        partitions: VecMap<u16, Epoch>,
    ) -> Replay {
        // The buffers hold one of this node's segments, but a master with more memory wrote longer ones.
        let longest = plan.parts.iter().map(|it| it.length as usize).max().unwrap_or(0);
        let memory = Reservation::new(self.space.budget());
        let fits = memory.take(longest.saturating_sub(cloud.buffers.segment_bytes + 2 * CHUNK_BYTES_MAX));
        let seed = self.published.process().incarnation;
        let superseded = partitions.keys().map(|it| (*it, Mutex::new(Superseded::new(seed)))).collect();
        let mut replay = Replay {
            log,
            readers: dead.shares.len() as u16,
            ahead: (dead.partitions().count() / partitions.len()).clamp(AHEAD_MIN, AHEAD_MAX),
            partitions,
            abandoned: VecMap::new(),
            replayed_bytes: 0,
            segments: (0, plan.parts.len()),
            order: Order::NewestFirst { superseded, memory },
            parts: plan.parts.clone(),
            fetches: plan.parts.iter().rev().map(Fetch::new).collect(),
            recent: plan.recent,
        };
        if !fits {
            replay.restart_oldest_first(turn);
        }
        replay
    }

    /// Empties a partition for its replay, if it is spare in this epoch.
    pub(super) fn clear_for_replay(&self, now: Instant, partition: u16, epoch: Epoch) -> bool {
        let slot = &mut *self.slots.lock(partition);
        let is_spare = slot.chain.is_spare(epoch);
        if is_spare {
            self.shared.replica.forget_partition(partition);
            self.dedup.reset_completions(now, partition, &mut slot.completions);
        }
        is_spare
    }

    /// Empties as many stale partitions as one tick may. Returns whether none is left.
    fn clear_stale(&self, now: Instant, replay: &mut Replay) -> bool {
        let Order::OldestFirst { stale } = &mut replay.order else { return true };
        while let Some(&partition) = stale.last() {
            if let Some(&epoch) = replay.partitions.get(&partition) {
                let slot = self.slots.lock(partition);
                if slot.chain.is_spare(epoch) && !self.shared.replica.drop_partition(partition) {
                    return false;
                }
                drop(slot);
                self.clear_for_replay(now, partition, epoch);
            }
            stale.pop();
        }
        true
    }

    /// Whether [`Self::apply_fetched`] has work.
    pub(in super::super) fn has_pages_to_replay(&self) -> bool {
        self.ramcloud.as_deref().is_some_and(|_| {
            let controller = self.controller.lock();
            let replay = controller.recovery.replay.as_ref();
            replay.is_some_and(|it| it.fetches.front().is_some_and(|fetch| fetch.has_next_page(&it.order)))
        })
    }

    /// Applies the pages that are next, as far as the log takes them.
    pub(super) fn apply_fetched(&self, turn: &mut Turn<'_>, cloud: &RamCloud, replay: &mut Replay) {
        if !self.clear_stale(turn.now, replay) {
            return;
        }
        for _ in (0..ROUNDS_PER_TICK).take_while(|_| cloud.log.admits_repair()) {
            let pages = replay.take_pages(self.backup.segment_bytes(cloud) / ROUND_SHARE);
            let bytes: usize = pages.iter().map(|(page, _)| page.len()).sum();
            turn.outbox.count_many(Metric::RecoveredBytes, bytes as u64);
            replay.replayed_bytes += bytes as u64;
            let unfit = self.apply_by_shard(turn.now, replay, &pages, bytes);
            if !unfit.is_empty() && matches!(replay.order, Order::NewestFirst { .. }) {
                return replay.restart_oldest_first(turn);
            }
            for partition in unfit {
                replay.abandoned.extend(replay.partitions.remove_entry(&partition));
            }
        }
    }

    /// Applies pages, with the engine's shards in parallel. Returns the partitions that did not fit.
    fn apply_by_shard(
        &self,
        now: Instant,
        replay: &Replay,
        pages: &[(Vec<u8>, bool)],
        bytes: usize,
    ) -> Vec<u16> {
        let (replica, mut shards) = (&self.shared.replica, VecMap::<usize, (Vec<Run<'_>>, Vec<u16>)>::new());
        for &(ref bytes, is_recent) in pages {
            for (partition, entries) in page(bytes).unwrap_or_default().0 {
                let run = replay.partitions.get(&partition).map(|&epoch| Run {
                    partition,
                    epoch,
                    entries,
                    is_recent,
                    // This node's own data has fit before, but overwrites may have taken it into the memory reserve.
                    may_use_reserve: replay.log.master == self.me,
                    superseded: match &replay.order {
                        Order::NewestFirst { superseded, memory } => Some((&superseded[&partition], memory)),
                        Order::OldestFirst { .. } => None,
                    },
                });
                shards.entry(replica.shard_of(partition)).or_default().0.extend(run);
            }
        }
        let jobs = shards.values_mut().map(|(runs, unfit)| -> Job<'_> {
            Box::new(move || {
                for run in runs {
                    if !unfit.contains(&run.partition) && !self.apply_run(now, run) {
                        unfit.push(run.partition);
                    }
                }
            })
        });
        replica.run_in_parallel(bytes, jobs.collect());
        shards.into_iter().flat_map(|(_, (_, unfit))| unfit).collect()
    }

    /// Requests further pages.
    pub(super) fn continue_replay(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        replay: &mut Replay,
        (asks, chains): (&mut Asks, &Chains),
    ) -> Progress {
        if replay.fetches.is_empty() || replay.partitions.is_empty() {
            Progress::Complete
        } else if replay.fetch(turn, asks, (&self.consensus, chains), self.backup.segment_bytes(cloud)) {
            Progress::Running
        } else {
            Progress::Failed
        }
    }
}
