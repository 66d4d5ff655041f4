//! Resumable simulations: results are checkpointed to a file after every seed.
//!
//! Invariant: the file is replaced by an atomic rename, so killing the process loses only the seeds in progress and
//! no signal handler is needed.

use crate::Failure;
use clap::{Arg, value_parser};
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use violet_sim::command::Request;
use violet_sim::report;
use violet_sim::report::record::Record;
use violet_sim::runs::many;

/// The flag that limits the time of a recorded run.
pub fn budget_flag() -> Arg {
    Arg::new("budget")
        .long("budget")
        .value_name("s")
        .help("Start no further seeds after this many seconds, 1 to 604800. Requires --record.")
        .requires("record")
        .value_parser(value_parser!(u64).range(1..=604_800))
}

/// Runs the seeds that the record lacks. Returns the number of failed seeds, including earlier ones.
pub fn run(
    file: &Path,
    request: &Request,
    threads: NonZeroUsize,
    budget: Option<Duration>,
) -> Result<usize, Failure> {
    let print = |text: &str| print!("{text}");
    let _lock = lock(file)?;
    let mut record = read(file, &build()?)?;
    let all = request.runs().count();
    let mut missing: Vec<_> = request.runs().filter(|options| !record.has(options)).collect();
    // The profiles take turns, so that a run that ends early has covered all of them.
    missing.sort_by_key(|options| options.seed);
    let mut done = all - missing.len();
    print(&format!(
        "{done} of {all} seeds are done. After Ctrl-C, rerun the same command to resume. {}\n",
        file.display()
    ));
    let begun = Instant::now();
    let in_time =
        missing.into_iter().take_while(move |_| budget.is_none_or(|budget| begun.elapsed() < budget));
    for (options, run) in many::start(in_time, threads) {
        record.add(&options, &run);
        write(file, &record)?;
        if !run.findings.violations.is_empty() {
            print(&format!("{}\n", report::story_of(&run, &options)));
        }
        done += 1;
        if done * 100 / all != (done - 1) * 100 / all {
            print(&format!("{done} of {all} seeds\n"));
        }
    }
    if done < all {
        print(&format!("the budget ended after {done} of {all} seeds\n"));
    }
    print(&record.verdict());
    Ok(record.failed())
}

/// Identifies the build by a hash of the executable.
fn build() -> Result<String, Failure> {
    let program = fs::read(std::env::current_exe()?)?;
    Ok(blake3::hash(&program).to_hex()[..16].to_owned())
}

/// The record's path with a suffix.
fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Locks the record; concurrent runs would overwrite each other's results.
fn lock(file: &Path) -> Result<File, Failure> {
    if let Some(directory) = file.parent() {
        fs::create_dir_all(directory)?;
    }
    let path = with_suffix(file, ".lock");
    let lock = File::create(&path).map_err(|error| Failure::File(path.clone(), error))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(Failure::RecordInUse(file.to_owned())),
        Err(TryLockError::Error(error)) => Err(Failure::File(path, error)),
    }
}

fn read(file: &Path, build: &str) -> Result<Record, Failure> {
    let text = match fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Record::new(build)),
        text => text.map_err(|error| Failure::File(file.to_owned(), error))?,
    };
    let record = Record::parse(&text).map_err(|reason| Failure::SimFile { path: file.to_owned(), reason })?;
    if record.build() == build {
        return Ok(record);
    }
    let old = with_suffix(file, ".old");
    fs::rename(file, &old)?;
    eprintln!(
        "violet: {} is from another build, starting over; previous results: {}",
        file.display(),
        old.display()
    );
    Ok(Record::new(build))
}

/// Replaces the record atomically.
fn write(file: &Path, record: &Record) -> Result<(), Failure> {
    let new = with_suffix(file, ".new");
    let written = fs::write(&new, record.to_string()).and_then(|()| fs::rename(&new, file));
    written.map_err(|error| Failure::File(file.to_owned(), error))
}
