//! `violet-client load`: writes the records of a file to their replicas, and accounts for every one.
//!
//! One thread parses the file and routes each record to a worker by partition, so a key's lines are applied in file order.
//! A bad line stops the load after everything before it was applied. Repeating a load is safe.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use super::cluster::Cluster;
use super::connection::Trust;
use super::progress::{Progress, grouped, say};
use super::tally::{Count, Tally};
use super::versions::Versions;
use super::{LoadArguments, THREADS, chained, has_prefix, replicate};
use crate::dump_line::{BadLine, Form, Reader, Record};
use crate::report::Failure;
use violet_client::members::Version;
use violet_client::members::import::Outcome;
use violet_client::members::questions::Copied;
use violet_client::members::sibling_set::SiblingSet;
use violet_client::wire::item::VALUE_BYTES_MAX;
use violet_client::{Client, Key};

/// A batch is sent at this many records or bytes of values.
const BATCH_RECORDS_MAX: usize = 2_000;
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

/// What `load` or `restore` is to do, and the words for its messages.
pub struct Job<'a> {
    pub command: &'static str,
    /// The name of the input.
    pub source: String,
    /// What to run after a failure.
    pub again: &'static str,
    /// Ends the message of a failure that leaves some records applied.
    pub undo: &'static str,
    pub replace: bool,
    pub missing: bool,
    pub prefix: Option<&'a str>,
    pub rate: Option<u64>,
    /// Success means that a power cut of all nodes loses no record.
    pub awaits_fsync: bool,
}

/// Loads a dump or a hand-written file.
pub fn load(client: &mut Client, list: &str, arguments: &LoadArguments) -> Result<(), Failure> {
    let LoadArguments { ref file, replace, missing, ref options } = *arguments;
    let (source, input) = open(file.as_deref())?;
    let again = "the same command again";
    let job = Job {
        command: "load",
        source,
        again,
        undo: "",
        replace,
        missing,
        prefix: None,
        rate: options.rate,
        awaits_fsync: false,
    };
    let cluster = Cluster::connect(client, list, options)?;
    // Only a regular file can be read twice.
    let path = file.as_deref().filter(|path| *path != Path::new("-") && path.is_file());
    if let Some(path) = path.filter(|_| cluster.is_strict || !cluster.accepts_items()) {
        let mut reader = Reader::new(open(Some(path))?.1);
        while let Ok(Some((number, record))) = reader.next_record() {
            check_storable(&cluster, &record).map_err(|reason| {
                Failure::Usage(format!("nothing was loaded: {} line {number}: {reason}", job.source))
            })?;
        }
    }
    run(cluster, &job, input)
}

/// Fails for a record that the cluster cannot store: several siblings in strict mode, or an item before activation.
pub fn check_storable(cluster: &Cluster<'_>, record: &Record) -> Result<(), String> {
    let has_several = || SiblingSet::decode(&record.value).is_none_or(|set| 1 < set.values().count());
    let problem = match record.form {
        Form::Siblings if cluster.is_strict && has_several() => {
            "has siblings, which consistency=strict cannot store; put one value in the source cluster, or replace its line in a dump"
        }
        Form::Item if !cluster.accepts_items() => {
            "is an item (it has a token, an expiry, a long key or a large value), which needs record format 2; run 'violet-client activate' first"
        }
        Form::Plain | Form::Siblings | Form::Item => return Ok(()),
    };
    Err(format!("key {:?} {problem}", String::from_utf8_lossy(record.name())))
}

/// Writes the records of a dump to the cluster.
pub fn run(cluster: Cluster<'_>, job: &Job<'_>, input: impl BufRead) -> Result<(), Failure> {
    let Job { command, source: name, again, undo, .. } = job;
    let versions = Versions::read(&cluster).map_err(|error| {
        Failure::NotReached(format!("cannot read the cluster's time: {error}. Nothing was loaded"))
    })?;
    let progress = Progress::new(job.rate);
    let load = Load { cluster, versions, job, progress, tally: Tally::default(), too_large: OnceLock::new() };
    let (parsed, written) = load.run(Reader::new(input));
    let tally = &load.tally;
    if let Err(error) = written.and_then(|()| replicate::await_logs(&load.cluster, job.awaits_fsync)) {
        return Err(Failure::NotReached(format!(
            "the {command} is incomplete: {error}. Confirmed so far: {tally}. Run {again}{undo}"
        )));
    }
    if let Err(BadLine { number, reason }) = parsed {
        return Err(Failure::Usage(format!(
            "{name} line {number}: {reason}. Records before that line: {tally}"
        )));
    }
    if 0 < tally.count(Count::Invalid) {
        return Err(Failure::Usage(format!("{name} is damaged: {tally}. Use another copy of the dump")));
    }
    if let Some(example) = load.too_large.get() {
        return Err(Failure::Usage(format!(
            "the {command} is incomplete: {tally}. A cluster with backups stores values of up to {} bytes, but {example}{undo}",
            grouped(VALUE_BYTES_MAX as u64)
        )));
    }
    if 0 < tally.count(Count::NoSpace) {
        return Err(Failure::NoRoom(format!(
            "the {command} is incomplete: {tally}. Add nodes, memory or disk space, and run {again}{undo}"
        )));
    }
    say(&format!("{}: {tally}", load.progress.summary()));
    Ok(())
}

fn open(path: Option<&Path>) -> Result<(String, Box<dyn BufRead>), Failure> {
    let Some(path) = path.filter(|path| *path != Path::new("-")) else {
        return Ok(("standard input".into(), Box::new(io::stdin().lock())));
    };
    let file = File::open(path)
        .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?;
    Ok((path.display().to_string(), Box::new(BufReader::new(file))))
}

struct Load<'a, 'c> {
    cluster: Cluster<'c>,
    versions: Versions,
    job: &'a Job<'a>,
    progress: Progress,
    tally: Tally,
    /// Describes one of the records that are counted as [`Count::TooLarge`].
    too_large: OnceLock<String>,
}

/// A record that is ready to be written.
struct Entry {
    line: u64,
    partition: u16,
    version: Version,
    record: Box<Record>,
}

impl Entry {
    fn place(&self) -> (u16, Key) {
        (self.partition, self.record.key)
    }

    fn copied(&self) -> Copied<'_> {
        self.record.copied(self.partition, self.version)
    }
}

impl Load<'_, '_> {
    fn run(&self, reader: Reader<impl BufRead>) -> (Result<(), BadLine>, io::Result<()>) {
        std::thread::scope(|scope| {
            let spawn = |_| {
                let (queue, batches) = sync_channel(1);
                (queue, scope.spawn(move || batches.into_iter().try_for_each(|batch| self.apply(batch))))
            };
            let (queues, workers): (Vec<_>, Vec<_>) = (0..THREADS).map(spawn).unzip();
            let parsed = self.distribute(reader, queues);
            (parsed, workers.into_iter().try_for_each(|worker| worker.join().expect("no thread panics")))
        })
    }

    /// Reads until the end, a bad line, or a closed queue. A worker closes its queue only by returning an error.
    fn distribute(
        &self,
        mut reader: Reader<impl BufRead>,
        queues: Vec<SyncSender<Vec<Entry>>>,
    ) -> Result<(), BadLine> {
        let placement = self.cluster.placement();
        let mut batches: [(Vec<Entry>, usize); THREADS] = Default::default();
        let parsed = loop {
            let (line, record) = match reader.next_record() {
                Ok(Some((_, record))) if !has_prefix(record.name(), self.job.prefix) => continue,
                Ok(Some(next)) => next,
                end => break end.map(drop),
            };
            if let Err(reason) = check_storable(&self.cluster, &record) {
                break Err(BadLine { number: line, reason });
            }
            let partition = placement.partition_of(record.key.as_bytes());
            let (batch, bytes) = &mut batches[partition % THREADS];
            *bytes += record.value.len();
            batch.extend(self.prepare(line, partition as u16, record));
            if BATCH_RECORDS_MAX <= batch.len() || BATCH_BYTES_MAX <= *bytes {
                *bytes = 0;
                if queues[partition % THREADS].send(std::mem::take(batch)).is_err() {
                    return Ok(());
                }
            }
        };
        for (queue, (batch, _)) in queues.into_iter().zip(batches) {
            let _ = queue.send(batch);
        }
        parsed
    }

    fn prepare(&self, line: u64, partition: u16, mut record: Box<Record>) -> Option<Entry> {
        if self.job.replace || self.job.missing {
            record.written = None;
        }
        if record.written.is_some_and(|written| self.versions.time < written.time) {
            self.tally.add(Count::Future, 1);
        }
        let version = self.versions.choose(record.written, line);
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
            } else if record.written != Some(version) || !set.matches(version) {
                record.value = set.reissue(version);
            }
        }
        Some(Entry { line, partition, version, record })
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
        } else {
            if self.job.missing {
                self.skip_present(&mut batch)?;
            } else if !self.versions.was_empty {
                self.skip_outdated(&mut batch)?;
            }
            self.write(&batch)?;
        }
        self.progress.add(lines as u64);
        Ok(())
    }

    /// Drops the keys that have a value, unless an earlier line of this load wrote it.
    fn skip_present(&self, batch: &mut Vec<Entry>) -> io::Result<()> {
        let keys: Vec<_> = batch.iter().map(Entry::place).collect();
        let held = replicate::read(&self.cluster, &keys, Trust::CompleteOnly)?;
        let present = batch.extract_if(.., |entry| {
            held.get(&entry.record.key).is_some_and(|held| {
                held.is_live_at(self.versions.time) && held.version.writer != self.versions.writer
            })
        });
        self.tally.add(Count::Present, present.count() as u64);
        Ok(())
    }

    /// If only some nodes were wiped, the others may hold newer records from before the wipeout. A version that was moved
    /// past the wipeout would overwrite them.
    fn skip_outdated(&self, batch: &mut Vec<Entry>) -> io::Result<()> {
        let is_wiped = |version: Version| version.time <= self.versions.wiped_at;
        let moved = batch.iter().filter(|entry| entry.record.written.is_some_and(is_wiped));
        let held = replicate::read(&self.cluster, &moved.map(Entry::place).collect::<Vec<_>>(), Trust::Any)?;
        let outdated = batch.extract_if(.., |entry| {
            held.get(&entry.record.key)
                .is_some_and(|held| is_wiped(held.version) && entry.record.written < Some(held.version))
        });
        self.tally.add(Count::Newer, outdated.count() as u64);
        Ok(())
    }

    fn write(&self, batch: &[Entry]) -> io::Result<()> {
        let records: Vec<_> = batch.iter().map(Entry::copied).collect();
        let mut written = replicate::write(&self.cluster, &records)?;
        self.tally.add(Count::UnderReplicated, written.under_replicated);
        // An edited line has the timestamp of the original but another value. It needs a version of its own, because digests
        // cover only versions. Adding the line number lets the last such line win.
        let mut ties = Vec::new();
        for (entry, _) in batch.iter().zip(&written.outcomes).filter(|(_, outcome)| **outcome == Outcome::Tie)
        {
            let writer = entry.version.writer.saturating_add(entry.line);
            ties.push(entry.record.copied(entry.partition, Version { writer, ..entry.version }));
        }
        written.outcomes.retain(|outcome| *outcome != Outcome::Tie);
        self.tally.add_outcomes(&written.outcomes)?;
        self.tally.add_outcomes(&replicate::write(&self.cluster, &ties)?.outcomes)
    }

    /// The heads decide which records apply, also under `--missing`.
    fn write_to_chains(&self, batch: &[Entry]) -> io::Result<()> {
        let mut pending: Vec<_> = batch.iter().map(|entry| (entry, entry.version)).collect();
        while !pending.is_empty() {
            let records: Vec<_> = pending
                .iter()
                .map(|(entry, version)| entry.record.copied(entry.partition, *version))
                .collect();
            let (outcomes, result) = chained::write(&self.cluster, &records, self.job.missing);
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
                    _ => self.tally.add_outcomes(outcome.as_slice())?,
                }
            }
            result?;
            pending = ties;
        }
        Ok(())
    }
}
