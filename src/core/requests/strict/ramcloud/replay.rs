//! Replays some partitions of a dead log into the engine, and so into this node's own log. It fetches the next segments from
//! several backups at once, and applies them in order: a deletion leaves no tombstone that could outrank an older entry.
//! Responses only trigger the next request. The controller's tick applies the pages, different partitions in parallel.
//!
//! Invariant: a partition is changed only while it is spare in the epoch of its assignment.

use super::{Answer, Asks, Purpose, RamCloud};
use crate::backup::message::{Request, Response};
use crate::backup::proof::{Part, Plan};
use crate::backup::split::page;
use crate::backup::{Id, LogId, Name, SegmentNumber};
use crate::cluster::Turn;
use crate::ids::{RequestKey, Version};
use crate::log::Entry;
use crate::metrics::Metric;
use crate::replica::parallel::Job;
use crate::requests::strict::Strict;
use crate::requests::strict::bundles::STAGE_KEYS;
use crate::requests::strict::chains::{Chains, Epoch};
use crate::requests::strict::logs::DeadLog;
use crate::requests::strict::message::Effect;
use crate::requests::strict::slots::Slot;
use crate::requests::strict::stored::RESET;
use crate::sorted::VecMap;
use crate::time::{Duration, Instant};
use std::collections::VecDeque;
use violet_client::{Format, Status};

/// The bounds of how many segments are fetched ahead.
const AHEAD_MIN: usize = 2;
const AHEAD_MAX: usize = 64;
/// A failed request is retried after this long, at the next holder. After `FAILURES_MAX` failures the log is surveyed
/// again.
const RETRY_AFTER: Duration = Duration::from_millis(20);
const FAILURES_MAX: usize = 8;
/// Pages totalling this fraction (1/n) of a segment are applied together, at most `ROUNDS_PER_TICK` times per tick.
const ROUND_SHARE: usize = 8;
const ROUNDS_PER_TICK: usize = 4;

/// Consecutive entries of one partition.
struct Run<'a> {
    partition: u16,
    epoch: Epoch,
    entries: &'a [u8],
    /// Whether clients may still retry the entries' requests, so that their completion records must be restored.
    is_recent: bool,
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
    fetches: VecDeque<Fetch>,
    recent: SegmentNumber,
    /// How many segments are fetched ahead. Together they hold about one segment's worth of data for `partitions`.
    ahead: usize,
    /// The number of nodes that replay the log.
    readers: u16,
}

impl Replay {
    /// A replay of these partitions of a log.
    pub(super) fn new(log: LogId, dead: &DeadLog, plan: &Plan, partitions: VecMap<u16, Epoch>) -> Self {
        let fetch = |part: &Part| Fetch {
            part: part.clone(),
            cursor: Some(0),
            ticket: None,
            not_before: Instant::ZERO,
            failures: 0,
            pages: VecDeque::new(),
        };
        Self {
            log,
            readers: dead.shares.len() as u16,
            ahead: (dead.partitions().count() / partitions.len()).clamp(AHEAD_MIN, AHEAD_MAX),
            partitions,
            abandoned: VecMap::new(),
            replayed_bytes: 0,
            segments: (0, plan.parts.len()),
            fetches: plan.parts.iter().map(fetch).collect(),
            recent: plan.recent,
        }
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

    /// Takes the next pages in log order, up to about this length, each with whether it is recent.
    fn take_pages(&mut self, bytes_max: usize) -> Vec<(Vec<u8>, bool)> {
        let (mut pages, mut bytes) = (Vec::new(), 0);
        while let Some(fetch) = self.fetches.front_mut() {
            if let Some(page) = fetch.pages.pop_front_if(|_| bytes <= bytes_max) {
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
        (strict, chains): (&Strict, &Chains),
        bytes_max: usize,
    ) -> bool {
        let mut bytes = 0;
        for fetch in self.fetches.iter_mut().take(self.ahead) {
            bytes += fetch.pages.iter().map(Vec::len).sum::<usize>();
            let Some(cursor) = fetch
                .cursor
                .filter(|_| fetch.ticket.is_none() && fetch.not_before <= turn.now && bytes <= bytes_max)
            else {
                continue;
            };
            let Part { segment, length, holders } = &mut fetch.part;
            let has_active = holders.iter().any(|id| chains.is_active(*id));
            holders.retain(|id| {
                if has_active { chains.is_active(*id) } else { strict.can_read_from(turn, chains, *id) }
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

impl Strict {
    /// Empties a partition for its replay, if it is spare in this epoch.
    pub(super) fn clear_for_replay(&self, now: Instant, partition: u16, epoch: Epoch) -> bool {
        let slot = &mut *self.slots.lock(partition);
        let is_spare = slot.link.is_spare(epoch);
        if is_spare {
            self.shared.replica.forget_partition(partition);
            self.reset_completions(now, partition, &mut slot.completions);
        }
        is_spare
    }

    /// Whether [`Self::apply_fetched`] has work.
    pub(in super::super) fn has_pages_to_replay(&self) -> bool {
        self.ramcloud.as_ref().is_some_and(|cloud| {
            let control = cloud.control.lock();
            let next = control.recovery.replay.as_ref().and_then(|replay| replay.fetches.front());
            next.is_some_and(|fetch| !fetch.pages.is_empty())
        })
    }

    /// Applies the pages that are next, as far as the log takes them.
    pub(super) fn apply_fetched(&self, turn: &Turn<'_>, cloud: &RamCloud, replay: &mut Replay) {
        for _ in (0..ROUNDS_PER_TICK).take_while(|_| cloud.log.admits_repair()) {
            let pages = replay.take_pages(self.segment_bytes(cloud) / ROUND_SHARE);
            let bytes: usize = pages.iter().map(|(page, _)| page.len()).sum();
            turn.outbox.count_many(Metric::RecoveredBytes, bytes as u64);
            replay.replayed_bytes += bytes as u64;
            for partition in self.apply_by_shard(turn.now, replay, &pages, bytes) {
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
        for (bytes, is_recent) in pages {
            let is_recent = *is_recent && !inject!(self, completions_are_not_recovered);
            for (partition, entries) in page(bytes).unwrap_or_default().0 {
                let run = replay.partitions.get(&partition).map(|&epoch| Run {
                    partition,
                    epoch,
                    entries,
                    is_recent,
                });
                shards.entry(replica.shard_of(partition)).or_default().0.extend(run);
            }
        }
        // This node's own data has fit before, but overwrites may have taken it into the memory reserve.
        let may_use_reserve = replay.log.master == self.me;
        let jobs = shards.values_mut().map(|(runs, unfit)| -> Job<'_> {
            if inject!(self, replayed_pages_are_reordered) {
                runs.reverse();
            }
            Box::new(move || {
                for run in runs {
                    if !unfit.contains(&run.partition) && !self.apply_run(now, run, may_use_reserve) {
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
        } else if replay.fetch(turn, asks, (self, chains), self.segment_bytes(cloud)) {
            Progress::Running
        } else {
            Progress::Failed
        }
    }

    /// Applies a run of entries. If one is invalid or does not fit, empties the partition and returns `false`.
    fn apply_run(&self, now: Instant, run: &Run<'_>, may_use_reserve: bool) -> bool {
        let Run { partition, epoch, mut entries, is_recent } = *run;
        let slot = &mut *self.slots.lock(partition);
        let mut stage = Vec::with_capacity(STAGE_KEYS);
        while slot.link.is_spare(epoch) && !entries.is_empty() {
            let mut is_valid = true;
            while is_valid && stage.len() < STAGE_KEYS && !entries.is_empty() {
                is_valid = Entry::decode(&mut entries).map(|entry| stage.extend(entry)).is_ok();
            }
            self.prefetch(stage.iter().filter_map(|entry| match entry {
                Entry::Record { key, .. } => Some((partition, key)),
                _ => None,
            }));
            let apply = |entry| self.apply_entry(now, (partition, slot), &entry, is_recent, may_use_reserve);
            if !is_valid || !stage.drain(..).all(apply) {
                self.shared.replica.forget_partition(partition);
                return false;
            }
        }
        true
    }

    /// Applies one log entry. Returns `false` if it does not fit.
    fn apply_entry(
        &self,
        now: Instant,
        (partition, slot): (u16, &mut Slot),
        entry: &Entry<'_>,
        is_recent: bool,
        may_use_reserve: bool,
    ) -> bool {
        let replica = &self.shared.replica;
        match *entry {
            Entry::Record { key, version, value, form, request } => {
                let request = if is_recent { request } else { RequestKey(0) };
                self.shared.clock.observe(version.time);
                if request != RequestKey(0) {
                    self.pacing
                        .change(&mut slot.completions, |it| it.insert(request.short(), Status::Success));
                }
                let store =
                    |reserve| self.store(partition, &Effect { key, version, value, form }, request, reserve);
                return store(false) || (may_use_reserve && store(true));
            }
            Entry::Gone { key } => {
                replica.forget_record(partition, &key, Version { time: u64::MAX, writer: u64::MAX })
            }
            Entry::Forgotten { .. } if inject!(self, replays_keep_dropped_partitions) => {}
            Entry::Forgotten { .. } => replica.forget_partition(partition),
            Entry::Done { request, .. } if is_recent && request.short() == RESET => {
                self.reset_completions(now, partition, &mut slot.completions)
            }
            Entry::Done { request, status, .. } if is_recent => {
                let status = Status::from_code(status, Format::Protobuf);
                self.pacing.change(&mut slot.completions, |it| it.insert(request.short(), status));
                self.log_completion(now, partition, request.short(), status);
            }
            Entry::Number { request, time, number, .. } if is_recent => {
                self.pacing.change(&mut slot.completions, |it| it.insert(request.short(), Status::Success));
                replica.note_number(partition, request, time, number)
            }
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::Unreplicated { .. }
            | Entry::Receipts { .. }
            | Entry::LateValue { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => {}
        }
        true
    }
}
