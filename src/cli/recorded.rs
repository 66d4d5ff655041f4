//! Long simulations that can be stopped at any moment: what is done is written to a file at once.
//!
//! No signal is caught. What ends the process, Ctrl-C or a power cut, takes no more than the seeds in progress.

use crate::Failure;
use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use violet::sim::command::Request;
use violet::sim::record::Record;
use violet::sim::{many, report};

/// Runs what the record does not have; returns how many seeds have failed, the record's earlier ones included.
pub fn run(file: &Path, request: &Request, threads: NonZeroUsize) -> Result<usize, Failure> {
    // The reader may have closed the pipe; the record goes on.
    let say = |text: &str| drop(std::io::stdout().write_all(text.as_bytes()));
    let _lock = lock(file)?;
    let mut record = read(file, &build()?)?;
    let all = request.runs().count();
    let missing: Vec<_> = request.runs().filter(|options| !record.has(options)).collect();
    let mut done = all - missing.len();
    say(&format!(
        "{done} of {all} seeds are done. After Ctrl-C, rerun the same command to resume. {}\n",
        file.display()
    ));
    for (options, run) in many::start(missing.into_iter(), threads) {
        record.add(&options, &run);
        write(file, &record)?;
        if !run.findings.violations.is_empty() {
            say(&format!("{}\n", report::story_of(&run, &options)));
        }
        done += 1;
        if done * 100 / all != (done - 1) * 100 / all {
            say(&format!("{done} of {all} seeds\n"));
        }
    }
    say(&record.verdict());
    Ok(record.failed())
}

/// What tells builds of the program apart: the program.
fn build() -> Result<String, Failure> {
    let program = fs::read(std::env::current_exe()?)?;
    Ok(blake3::hash(&program).to_hex()[..16].to_owned())
}

/// The file beside the record that has this at its end.
fn beside(file: &Path, end: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(end);
    name.into()
}

/// Two at once would write over each other's seeds.
fn lock(file: &Path) -> Result<File, Failure> {
    if let Some(directory) = file.parent() {
        fs::create_dir_all(directory)?;
    }
    let path = beside(file, ".lock");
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
    let old = beside(file, ".old");
    fs::rename(file, &old)?;
    eprintln!(
        "violet: {} is from another build, starting over; previous results: {}",
        file.display(),
        old.display()
    );
    Ok(Record::new(build))
}

/// At no moment is there half a record.
fn write(file: &Path, record: &Record) -> Result<(), Failure> {
    let new = beside(file, ".new");
    let written = fs::write(&new, record.to_string()).and_then(|()| fs::rename(&new, file));
    written.map_err(|error| Failure::File(file.to_owned(), error))
}
