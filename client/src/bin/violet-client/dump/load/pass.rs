//! One pass of a load over its input.
//!
//! One thread parses the file and routes each record to a worker by partition, so a key's lines are applied in file order.

use std::cmp::Reverse;
use std::io::{self, BufRead};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use super::{AsOf, Job, check_storable};
use crate::dump::cluster::Cluster;
use crate::dump::copies::Trust;
use crate::dump::expiry::ExpiryClock;
use crate::dump::floor::Floor;
use crate::dump::progress::{Progress, grouped, say};
use crate::dump::replicate::Survey;
use crate::dump::tally::{Count, Tally};
use crate::dump::versions::Versions;
use crate::dump::{THREADS, chained, has_prefix, replicate};
use crate::dump_line::{BadLine, Form, Reader, Record};
use violet_client::Key;
use violet_client::members::Version;
use violet_client::members::import::Outcome;
use violet_client::members::questions::Copied;
use violet_client::members::sibling_set::SiblingSet;
use violet_client::wire::item::VALUE_BYTES_MAX;

/// A batch is sent at this many records or bytes of values.
const BATCH_RECORDS_MAX: usize = 2_000;
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;
/// A worker that has been idle for this long takes its unfinished batch. With `--as-of`, a line is good for only seconds.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(200);

/// The batch that is being collected for a worker, with the bytes of its values.
type Unfinished = Mutex<(Vec<Entry>, usize)>;

/// What the threads of a pass share.
pub struct Pass<'a, 'c> {
    pub cluster: &'a Cluster<'c>,
    pub job: &'a Job<'a>,
    pub versions: &'a Versions,
    clock: &'a ExpiryClock,
    pub progress: Progress,
    pub tally: Tally,
    /// Describes one of the records that are counted as [`Count::TooLarge`].
    pub too_large: OnceLock<String>,
    /// Why `--as-of` has stopped the pass; see [`AsOf::gap`].
    pub gap: OnceLock<String>,
    may_have_revived: AtomicBool,
    oldest_sent: AtomicU64,
    newest_sent: AtomicU64,
}

/// A record that is ready to be written.
struct Entry {
    line: u64,
    partition: u16,
    version: Version,
    has_expired: bool,
    record: Box<Record>,
}

impl Entry {
    fn place(&self) -> (u16, Key) {
        (self.partition, self.record.key)
    }

    /// An expired item is sent as a tombstone just above its version, so that it still supersedes older values.
    fn copied(&self, version: Version) -> Copied<'_> {
        let copied = self.record.copied(self.partition, version);
        if !self.has_expired {
            return copied;
        }
        Copied { version: version.raised(1), value: None, is_set: false, ..copied }
    }

    /// Makes the timestamps inside a sibling set match its version.
    fn reissue_set(&mut self) {
        if self.record.form == Form::Siblings
            && let Some(set) = SiblingSet::decode(&self.record.value)
            && (self.record.written != Some(self.version) || !set.matches(self.version))
        {
            self.record.value = set.reissue(self.version);
        }
    }
}

impl<'a, 'c> Pass<'a, 'c> {
    pub fn new(
        cluster: &'a Cluster<'c>,
        job: &'a Job<'a>,
        versions: &'a Versions,
        clock: &'a ExpiryClock,
    ) -> Self {
        Self {
            cluster,
            job,
            versions,
            clock,
            progress: Progress::new(job.rate),
            tally: Tally::default(),
            too_large: OnceLock::new(),
            gap: OnceLock::new(),
            may_have_revived: false.into(),
            oldest_sent: u64::MAX.into(),
            newest_sent: 0.into(),
        }
    }

    /// The oldest and newest version time of the values that were sent, except in strict mode, which has no floor.
    pub fn times_sent(&self) -> (u64, u64) {
        (self.oldest_sent.load(Relaxed), self.newest_sent.load(Relaxed))
    }

    /// Whether records were written while the [`Self::gap`] arose.
    pub fn may_have_revived(&self) -> bool {
        self.may_have_revived.load(Relaxed)
    }

    /// Returns how the parsing and the writing have ended.
    pub fn run(&self, reader: Reader<impl BufRead>) -> (Result<(), BadLine>, io::Result<()>) {
        let unfinished: [Unfinished; THREADS] = Default::default();
        std::thread::scope(|scope| {
            let spawn = |unfinished| {
                let (queue, batches) = sync_channel(1);
                (queue, scope.spawn(move || self.work(&batches, unfinished)))
            };
            let (queues, workers): (Vec<_>, Vec<_>) = unfinished.iter().map(spawn).unzip();
            let parsed = self.distribute(reader, queues, &unfinished);
            (parsed, workers.into_iter().try_for_each(|worker| worker.join().expect("no thread panics")))
        })
    }

    fn work(&self, batches: &Receiver<Vec<Entry>>, unfinished: &Unfinished) -> io::Result<()> {
        loop {
            let batch = match batches.recv_timeout(BATCH_WAIT_MAX) {
                Ok(batch) => batch,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
                Err(RecvTimeoutError::Timeout) => {
                    let mut unfinished = unfinished.lock().expect("no thread panics");
                    // A batch that was sent meanwhile has the earlier lines.
                    batches.try_recv().unwrap_or_else(|_| std::mem::take(&mut *unfinished).0)
                }
            };
            if !batch.is_empty() {
                self.apply(batch)?;
            }
        }
    }

    /// Reads until the end, a bad line, or a closed queue. A worker closes its queue only by returning an error.
    fn distribute(
        &self,
        mut reader: Reader<impl BufRead>,
        queues: Vec<SyncSender<Vec<Entry>>>,
        unfinished: &[Unfinished; THREADS],
    ) -> Result<(), BadLine> {
        let placement = self.cluster.placement();
        let lock = |worker: usize| unfinished[worker].lock().expect("no thread panics");
        let parsed = loop {
            let (line, record) = match self.next_record(&mut reader) {
                Ok(Some(next)) => next,
                Err(BadLine { number, reason, is_skippable: true }) if self.job.skips_invalid => {
                    say(&format!("{} line {number}: {reason}", self.job.source));
                    self.tally.add(Count::Skipped, 1);
                    continue;
                }
                end => break end.map(drop),
            };
            let partition = placement.partition_of(record.key.as_bytes());
            let (worker, value_bytes) = (partition % THREADS, record.value.len());
            let entry = self.prepare(line, partition as u16, record);
            let mut batch = lock(worker);
            batch.0.extend(entry);
            batch.1 += value_bytes;
            if BATCH_RECORDS_MAX <= batch.0.len() || BATCH_BYTES_MAX <= batch.1 {
                let (full, _) = std::mem::take(&mut *batch);
                drop(batch);
                if queues[worker].send(full).is_err() {
                    return Ok(());
                }
            }
        };
        for (worker, queue) in queues.into_iter().enumerate() {
            let (rest, _) = std::mem::take(&mut *lock(worker));
            let _ = queue.send(rest);
        }
        parsed
    }

    fn next_record(&self, reader: &mut Reader<impl BufRead>) -> Result<Option<(u64, Box<Record>)>, BadLine> {
        while let Some((number, record)) = reader.next_record()? {
            if has_prefix(record.name(), self.job.prefix) {
                check_storable(self.cluster, &record).map_err(|reason| BadLine {
                    number,
                    reason,
                    is_skippable: true,
                })?;
                let dated = self.job.as_of.map_or(Ok(()), |as_of| as_of.check_line(record.written));
                dated.map_err(|reason| BadLine { number, reason, is_skippable: false })?;
                return Ok(Some((number, record)));
            }
        }
        Ok(None)
    }

    fn choose_version(&self, line: u64, record: &mut Record) -> Version {
        if let Some(as_of) = self.job.as_of {
            return as_of.version(self.versions, line);
        }
        if self.job.replace || self.job.missing {
            record.written = None;
        }
        // A key that an earlier load has restored keeps its original time.
        record.written = record.written.map(|written| {
            Floor::below(&record.key, written).map_or(written, |floor| floor.original(&record.key, written))
        });
        if record.written.is_some_and(|written| self.versions.is_future(written)) {
            self.tally.add(Count::Future, 1);
        }
        self.versions.choose(&record.key, record.written, line)
    }

    fn prepare(&self, line: u64, partition: u16, mut record: Box<Record>) -> Option<Entry> {
        let version = self.choose_version(line, &mut record);
        if record.form == Form::Siblings {
            let set = SiblingSet::decode(&record.value).expect("the reader checks sibling sets");
            let Some(newest) = set.values().last() else {
                self.tally.add(Count::EmptySet, 1);
                return None;
            };
            if self.cluster.is_strict {
                // It is the only value; see `check_storable`.
                (record.version, record.value, record.form) =
                    (newest.version, newest.bytes.to_vec(), Form::Plain);
            }
        }
        Some(Entry { line, partition, version, has_expired: self.clock.has_expired(&record), record })
    }

    fn apply(&self, mut batch: Vec<Entry>) -> io::Result<()> {
        let lines = batch.len();
        // Two steps, because comparing keys is slow and most partitions have few entries.
        batch.sort_unstable_by_key(|entry| entry.partition);
        for entries in batch.chunk_by_mut(|left, right| left.partition == right.partition) {
            entries.sort_unstable_by_key(|entry| (entry.record.key, Reverse((entry.version, entry.line))));
        }
        batch.dedup_by_key(|entry| entry.record.key);
        self.tally.add(Count::Duplicate, (lines - batch.len()) as u64);
        if self.cluster.is_strict {
            self.write_to_chains(&batch)?;
        } else if let Some(as_of) = self.job.as_of {
            batch.iter_mut().for_each(Entry::reissue_set);
            self.write_as_of(as_of, &batch)?;
        } else {
            if self.job.missing {
                self.skip_present(&mut batch)?;
            } else {
                self.revise_versions(&mut batch)?;
            }
            if self.job.has_unique_keys {
                self.skip_expired(&mut batch)?;
            }
            batch.iter_mut().for_each(Entry::reissue_set);
            self.write(&batch)?;
        }
        self.progress.add(lines as u64);
        Ok(())
    }

    /// Drops the keys that have a value, unless an earlier line of this load wrote it.
    fn skip_present(&self, batch: &mut Vec<Entry>) -> io::Result<()> {
        let keys: Vec<_> = batch.iter().map(Entry::place).collect();
        let held = replicate::read(self.cluster, &keys, Trust::CompleteOnly)?;
        let present = batch.extract_if(.., |entry| {
            held.get(&entry.record.key)
                .is_some_and(|held| held.is_live(self.clock) && held.version.writer != self.versions.writer)
        });
        self.tally.add(Count::Present, present.count() as u64);
        Ok(())
    }

    /// Compares the lines that a floor affects with the cluster's records, and drops the outdated ones.
    fn revise_versions(&self, batch: &mut Vec<Entry>) -> io::Result<()> {
        let (versions, count) = (self.versions, batch.len());
        let written_of = |entry: &Entry| entry.record.written.filter(|written| written.time <= versions.time);
        let dated =
            Vec::from_iter(batch.iter().filter(|entry| written_of(entry).is_some()).map(Entry::place));
        let read_floor = || versions.read_tombstone_floor(self.cluster);
        let may_meet_deletes =
            !dated.is_empty() && !self.cluster.is_cache && (!versions.was_empty || read_floor()?.is_some());
        let (Survey { held, unproven }, tombstone_floor) = if may_meet_deletes {
            // The floor is read last, so that it covers every tombstone that the survey no longer finds.
            (replicate::survey(self.cluster, &dated)?, read_floor()?)
        } else if versions.was_empty {
            return Ok(());
        } else {
            let rebased = batch.iter().filter(|entry| entry.version.time <= versions.floor.window_end());
            let keys = Vec::from_iter(rebased.map(Entry::place));
            (Survey { held: replicate::read(self.cluster, &keys, Trust::Any)?, ..Survey::default() }, None)
        };
        batch.retain_mut(|entry| {
            let Some(written) = written_of(entry) else { return true };
            let key = &entry.record.key;
            let if_absent =
                tombstone_floor.filter(|_| !entry.has_expired && !unproven.contains(&entry.partition));
            let version = versions.revise(key, written, held.get(key).map(|held| held.version), if_absent);
            entry.version = version.unwrap_or(entry.version);
            version.is_some()
        });
        self.tally.add(Count::Newer, (count - batch.len()) as u64);
        Ok(())
    }

    /// Drops the expired items that have no value to supersede.
    fn skip_expired(&self, batch: &mut Vec<Entry>) -> io::Result<()> {
        let expired = batch.iter().filter(|entry| entry.has_expired && !self.versions.was_empty);
        let held = replicate::read(self.cluster, &Vec::from_iter(expired.map(Entry::place)), Trust::Any)?;
        let needless = batch.extract_if(.., |entry| {
            entry.has_expired && !held.get(&entry.record.key).is_some_and(|held| held.is_live(self.clock))
        });
        self.tally.add(Count::Expired, needless.count() as u64);
        Ok(())
    }

    fn write(&self, batch: &[Entry]) -> io::Result<()> {
        let times = || batch.iter().filter(|entry| !entry.has_expired).map(|entry| entry.version.time);
        self.oldest_sent.fetch_min(times().min().unwrap_or(u64::MAX), Relaxed);
        self.newest_sent.fetch_max(times().max().unwrap_or(0), Relaxed);
        let records: Vec<_> = batch.iter().map(|entry| entry.copied(entry.version)).collect();
        let written = replicate::write(self.cluster, &records)?;
        self.tally.add(Count::UnderReplicated, written.under_replicated);
        let (ties, done): (Vec<_>, Vec<_>) =
            batch.iter().zip(written.outcomes).partition(|(_, outcome)| *outcome == Outcome::Tie);
        self.count(done)?;
        // An edited line has the timestamp of the original but another value. It needs a version of its own, because digests
        // cover only versions. Adding the line number lets the last such line win.
        let edited = ties.iter().map(|(entry, _)| entry.copied(entry.version.raised(entry.line)));
        let outcomes = replicate::write(self.cluster, &Vec::from_iter(edited))?.outcomes;
        self.count(ties.into_iter().map(|(entry, _)| entry).zip(outcomes))
    }

    /// Writes a batch unless tombstones are missing, and confirms that none went missing meanwhile.
    fn write_as_of(&self, as_of: AsOf, batch: &[Entry]) -> io::Result<()> {
        let times = batch.iter().map(|entry| entry.record.written.map_or(0, |written| written.time));
        let Some(exported_at) = times.min() else { return Ok(()) };
        let check = |has_written| {
            let Some(gap) = as_of.gap(self.cluster, exported_at)? else { return Ok(()) };
            self.may_have_revived.fetch_or(has_written, Relaxed);
            Err(io::Error::other(self.gap.get_or_init(|| gap).as_str()))
        };
        check(false)?;
        let written = self.write(batch);
        check(true).and(written)
    }

    /// Counts final outcomes. Fails on one that must stop the load.
    fn count<'e>(&self, outcomes: impl IntoIterator<Item = (&'e Entry, Outcome)>) -> io::Result<()> {
        let mut others = Vec::new();
        for (entry, outcome) in outcomes {
            if entry.has_expired && matches!(outcome, Outcome::Stored | Outcome::Unchanged) {
                self.tally.add(Count::Expired, 1);
            } else if self.cluster.is_cache && outcome == Outcome::Wiped {
                self.tally.add(Count::Evicted, 1);
            } else {
                others.push(outcome);
            }
        }
        self.tally.add_outcomes(&others)
    }

    /// Writes a batch to a strict cluster. The chain heads decide which records apply, also under `--missing`.
    fn write_to_chains(&self, batch: &[Entry]) -> io::Result<()> {
        let mut pending: Vec<_> = batch.iter().map(|entry| (entry, entry.version)).collect();
        while !pending.is_empty() {
            let records: Vec<_> = pending.iter().map(|(entry, version)| entry.copied(*version)).collect();
            let (outcomes, result) = chained::write(self.cluster, &records, self.job.missing);
            let mut ties = Vec::new();
            for ((entry, version), outcome) in pending.into_iter().zip(outcomes) {
                match outcome {
                    // An edited line has the timestamp of the original but another value.
                    Some(Outcome::Tie) => ties.push((entry, Version { time: version.time + 1, ..version })),
                    // A head with `backups` has no other outcome for a value above its limit.
                    Some(Outcome::Invalid)
                        if let Some(item) = entry.record.item()
                            && VALUE_BYTES_MAX < item.value.len() =>
                    {
                        self.tally.add(Count::TooLarge, 1);
                        self.too_large.get_or_init(|| {
                            let key = String::from_utf8_lossy(entry.record.name());
                            format!("key {key:?} has {}", grouped(item.value.len() as u64))
                        });
                    }
                    Some(Outcome::Newer) if self.job.missing => self.tally.add(Count::Present, 1),
                    _ => self.count(outcome.map(|outcome| (entry, outcome)))?,
                }
            }
            result?;
            pending = ties;
        }
        Ok(())
    }
}
