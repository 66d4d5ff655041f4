//! `violet-client load`: writes the records of a file to their replicas, and accounts for every one.
//!
//! Unless it is to be skipped, a bad line stops the load after everything before it was applied. Repeating a load is safe, so it repeats its [`pass`] over
//! the [`input`], with the same versions, if nodes that have restarted or gone down may have had the only copies of a record.

mod as_of;
mod input;
mod pass;

use std::io::{self, BufReader};
use std::path::Path;

use super::cluster::Cluster;
use super::expiry::ExpiryClock;
use super::floor::Floor;
use super::holders::Interruption;
use super::progress::{grouped, say};
use super::tally::{Count, ERASED};
use super::versions::{Versions, floor_of};
use super::{LoadArguments, replicate};
use crate::dump_line::{BadLine, Form, Reader, Record};
use crate::interrupt::Interrupt;
use crate::report::Failure;
pub use as_of::AsOf;
pub use input::Input;
use pass::Pass;
use violet_client::Client;
use violet_client::members::sibling_set::SiblingSet;
use violet_client::wire::item::VALUE_BYTES_MAX;

/// The input is sent at most this often, so that a node in a crash loop fails the load.
const PASSES_MAX: usize = 3;
const READ_BYTES: usize = 256 * 1024;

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
    pub as_of: Option<AsOf>,
    pub skips_invalid: bool,
    pub prefix: Option<&'a str>,
    pub rate: Option<u64>,
    /// Whether to wait for fsync, so that after success a power cut of all nodes loses no record.
    pub awaits_fsync: bool,
    /// No key has two lines.
    pub has_unique_keys: bool,
}

/// Loads a dump or a hand-written file.
pub fn load(client: &mut Client, list: &str, arguments: &LoadArguments) -> Result<(), Failure> {
    let LoadArguments { ref file, replace, missing, as_of, skip_invalid, ref options } = *arguments;
    let (source, input) = open(file.as_deref())?;
    let again = "the same command again";
    let job = Job {
        command: "load",
        source,
        again,
        undo: "",
        replace,
        missing,
        as_of,
        skips_invalid: skip_invalid,
        prefix: None,
        rate: options.rate,
        awaits_fsync: false,
        has_unique_keys: false,
    };
    let cluster = Cluster::connect(client, options.key.read(list)?, options)?;
    as_of.map_or(Ok(()), |as_of| as_of.admit(&cluster))?;
    // Only a regular file can be read twice.
    let path = file.as_deref().filter(|path| *path != Path::new("-") && path.is_file());
    if let Some(path) = path.filter(|_| !skip_invalid && cluster.is_strict) {
        let mut reader = Reader::new(BufReader::new(open(Some(path))?.1));
        while let Ok(Some((number, record))) = reader.next_record() {
            check_storable(&cluster, &record).map_err(|reason| {
                Failure::Usage(format!("nothing was loaded: {} line {number}: {reason}", job.source))
            })?;
        }
    }
    run(cluster, &job, input)
}

/// Fails for a record that the cluster cannot store: several siblings in strict mode.
pub fn check_storable(cluster: &Cluster<'_>, record: &Record) -> Result<(), String> {
    let has_several = || SiblingSet::decode(&record.value).is_none_or(|set| 1 < set.values().count());
    if cluster.is_strict && record.form == Form::Siblings && has_several() {
        return Err(format!(
            "key {:?} has siblings, which consistency=strict cannot store; put one value in the source cluster, or replace its line in a dump",
            String::from_utf8_lossy(record.name())
        ));
    }
    Ok(())
}

/// Writes the records of a dump to the cluster.
pub fn run(mut cluster: Cluster<'_>, job: &Job<'_>, mut input: Input) -> Result<(), Failure> {
    let no_time =
        |error| Failure::NotReached(format!("cannot read the cluster's time: {error}. Nothing was loaded"));
    let clock = ExpiryClock::read(&cluster).map_err(no_time)?;
    let versions = Versions::read(&cluster).map_err(no_time)?;
    let Job { command, again, undo, .. } = job;
    let incomplete =
        |why: String| Failure::NotReached(format!("the {command} is incomplete: {why}. Run {again}{undo}"));
    let (mut passes, mut interrupt) = (0, Interrupt::catch());
    loop {
        let pass = Pass::new(&cluster, job, &versions, &clock);
        let report =
            || say(&incomplete(format!("it was interrupted. Confirmed so far: {}", pass.tally)).message());
        let reader = Reader::new(BufReader::with_capacity(READ_BYTES, &mut input));
        let (parsed, written) = interrupt.during(report, || pass.run(reader));
        if let Some(gap) = pass.gap.get() {
            return Err(gap_failure(&pass, gap));
        }
        let readings = written
            .and_then(|()| interrupt.during(report, || replicate::await_logs(&cluster, job.awaits_fsync)))
            .map_err(|error| incomplete(format!("{error}. Confirmed so far: {}", pass.tally)))?;
        passes += 1;
        let survivors = readings.iter().map(|reading| (reading.node, reading.generation)).collect();
        let interruption = cluster.holders().interruption(&survivors);
        let Some(Interruption { cause, may_have_lost_records: true }) = interruption else {
            interruption.inspect(|it| say(&format!("{}; other replicas have the records", it.cause)));
            return conclude(&pass, parsed, floor_of(&readings));
        };
        let cause = format!("{cause}, and may have lost records");
        if passes == PASSES_MAX {
            return Err(incomplete(format!("{cause}; they were sent {passes} times")));
        }
        input.rewind().map_err(|error| incomplete(format!("{cause}; {error}")))?;
        say(&format!("{cause}; sending all records again"));
        cluster.start_over();
    }
}

fn gap_failure(pass: &Pass<'_, '_>, gap: &str) -> Failure {
    let risk = match pass.may_have_revived() {
        true => "Deleted keys may be back, so first run 'wipeout' on all nodes",
        false => "No deleted key is back",
    };
    Failure::Refused(format!("the load is incomplete: {gap}. {risk}. So far: {}", pass.tally))
}

/// Reports the result of the last pass. `floor` is the cluster's floor at the end of that pass.
fn conclude(pass: &Pass<'_, '_>, parsed: Result<(), BadLine>, floor: Floor) -> Result<(), Failure> {
    let Pass { job: Job { command, source: name, again, undo, .. }, tally, .. } = pass;
    if let Err(BadLine { number, reason, .. }) = parsed {
        return Err(Failure::Usage(format!(
            "{name} line {number}: {reason}. Records before that line: {tally}"
        )));
    }
    if 0 < tally.count(Count::Invalid) {
        return Err(Failure::Usage(format!("{name} is damaged: {tally}. Use another copy of the dump")));
    }
    if let Some(example) = pass.too_large.get() {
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
    let remark = check_floor(pass, floor)?;
    let summary = format!("{}: {tally}{remark}", pass.progress.summary());
    if 0 < tally.count(Count::Skipped) {
        return Err(Failure::Usage(summary));
    }
    say(&summary);
    super::hint_at_star(pass.job.prefix, pass.progress.keys());
    Ok(())
}

/// Fails if the floor has risen past records of the load, unless a cache has evicted them for its other records. Returns the
/// end of the summary.
fn check_floor(pass: &Pass<'_, '_>, Floor(floor): Floor) -> Result<&'static str, Failure> {
    let Pass { job: Job { command, again, undo, .. }, cluster, versions, tally, .. } = pass;
    let (oldest, newest) = pass.times_sent();
    if floor < oldest {
        Ok("")
    } else if !cluster.is_cache || pass.job.as_of.is_some() || newest.max(versions.time) < floor {
        Err(Failure::NotReached(format!("the {command} is incomplete: {ERASED}. Run {again}{undo}")))
    } else if versions.was_empty || versions.time < oldest {
        Ok(". The cache is full, and has evicted the oldest of these keys")
    } else {
        Err(Failure::NoRoom(format!(
            "the {command} is incomplete: {tally}. The cache is full, and has evicted those of these keys that are \
             older than its own. Pass --missing to store them as new writes"
        )))
    }
}

fn open(path: Option<&Path>) -> Result<(String, Input), Failure> {
    let Some(path) = path.filter(|path| *path != Path::new("-")) else {
        return Ok(("standard input".into(), Input::pipe(io::stdin().lock())));
    };
    let input = Input::open(path)
        .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?;
    Ok((path.display().to_string(), input))
}
