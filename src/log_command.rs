//! `violet log`: offline inspection, verification and salvage of a data directory, which it never modifies.

mod log_dump;
mod salvage_target;

use clap::{Arg, ArgAction, ArgMatches, Command};
use rand::TryRng;
use rand::rngs::SysRng;
use salvage_target::Target;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use violet_cli::{Failure, home};
use violet_client::Key;
use violet_client::wire::KEY_BYTES_MAX;
use violet_core::cluster::placement::key_hash;
use violet_server::persistence::data::{self, NewLog};
use violet_store::log::{Entry, Integrity, Loaded, Log, RepairPlan, Slots, load, salvage, slot_name};

/// Exit status for a corrupt log.
const DAMAGED_STATUS: u8 = 1;

/// The subcommand's definition.
pub fn command() -> Command {
    Command::new("log")
        .about("Inspect a data directory and check its log for corruption")
        .arg(
            Arg::new("directory")
                .help("Data directory of a stopped node, or a copy.")
                .required(true)
                .value_parser(home::path()),
        )
        .arg(
            Arg::new("accept-loss")
                .long("accept-loss")
                .value_name("new directory")
                .help(
                    "Salvage the readable entries of a corrupt log into a new or empty directory. The \
                     original is not modified.",
                )
                .conflicts_with("key")
                .value_parser(home::path()),
        )
        .arg(
            Arg::new("dump")
                .long("dump")
                .help("Write the directory's keys to standard output, in the format of 'violet-client dump'.")
                .conflicts_with_all(["key", "accept-loss"])
                .action(ArgAction::SetTrue),
        )
        .arg(Arg::new("key").long("key").value_name("key").help("Print the history of this key instead."))
        .arg(
            Arg::new("format")
                .long("format")
                .value_name("format")
                .help("Wire format that the key was written with; raw keys are zero-padded to 32 bytes.")
                .requires("key")
                .value_parser(["raw", "protobuf"]),
        )
}

/// The changes to one key.
#[derive(Default)]
struct History {
    lines: Vec<(u64, String)>,
    latest: u64,
}

impl History {
    fn note(&mut self, wanted: &Key, entry: &Entry<'_>) {
        let change = match *entry {
            Entry::Record { key, version, value, .. } => {
                self.latest = self.latest.max(version.time);
                let what =
                    value.map_or("removed".into(), |value| format!("a value of {} bytes", value.bytes.len()));
                (key == *wanted).then_some((version.time, what))
            }
            // A tombstone is purged after a delay, a rejected write immediately.
            Entry::Gone { key } => (key == *wanted).then(|| (self.latest, "record purged".into())),
            Entry::Forgotten { partitions_log2, partition } => {
                let is_in = key_hash(wanted.as_bytes()).unbounded_shr(64 - u32::from(partitions_log2))
                    == u64::from(partition);
                is_in.then(|| (self.latest, "partition dropped".into()))
            }
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::Unreplicated { .. }
            | Entry::Receipts { .. }
            | Entry::LateValue { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => None,
        };
        // Compaction appends unchanged records again; skip these duplicates.
        self.lines.extend(change.filter(|line| self.lines.last() != Some(line)));
    }
}

/// Copies the readable entries into a new log.
fn accept_loss(files: &mut data::Files, new: &Path, has_backups: bool) -> Result<ExitCode, Failure> {
    let target = Target::choose(new)?;
    let id = SysRng.try_next_u64().map_err(Failure::Random)?;
    // What cannot be repaired, such as a directory with another node's files, is read as it is.
    let is_new = matches!(load(files, &Log::new(0, 0), &mut |_| Ok(())), Ok(None));
    let plan = RepairPlan::plan(files, id).ok().filter(|_| !is_new);
    let slots: &mut dyn Slots = match &plan {
        Some(plan) => &mut plan.over(files),
        None => files,
    };
    let Ok(mut found) = salvage::<Infallible>(slots, &mut |_| Ok(()));
    if let Some(plan) = &plan {
        found.damaged.extend(plan.lossy.iter().copied().map(slot_name));
        found.missing += plan.missing;
    }
    let mut log = NewLog::create(&target.staging, (id, found.latest))?;
    log.note_wiped(found.wiped_at);
    let mut has_receipts = false;
    salvage(slots, &mut |entry| {
        has_receipts |= matches!(entry, Entry::Receipts { .. });
        log.append(entry)
    })?;
    if has_receipts {
        log.append(&Entry::Receipts { note: &violet_core::replica::receipts::salvage_note() })?;
    }
    log.finish()?;
    target.commit()?;
    let mut lost = found.damaged.clone();
    if 0 < found.missing {
        lost.push(format!("{} missing segments", found.missing));
    }
    if lost.is_empty() && found.integrity == Integrity::Salvaged {
        lost.push("files that the node has replaced".to_owned());
    }
    let unreadable = (!lost.is_empty()).then(|| format!("unreadable entries in {}", lost.join(", ")));
    let segments = has_backups.then(|| "the segments in backups/, which are not copied".to_owned());
    let lost: Vec<String> = unreadable.into_iter().chain(segments).collect();
    let lost = if lost.is_empty() { "nothing".into() } else { lost.join(", and ") };
    println!("wrote {} entries to {}", found.entries, new.display());
    println!("lost: {lost}; a deleted key reappears if its tombstone was lost");
    Ok(ExitCode::SUCCESS)
}

/// The error for a directory without a log. It lists subdirectories with one, in case the user gave their parent.
fn no_log(directory: &Path) -> Failure {
    let folders = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut with_log: Vec<PathBuf> = folders.filter(|folder| data::has_log(folder)).collect();
    with_log.sort_unstable();
    Failure::NoLog { directory: directory.to_owned(), found: with_log }
}

/// Shows a directory: status 0 when all of it can be read, 1 when something is damaged.
pub fn run(matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let directory = matches.get_one::<PathBuf>("directory").expect("it is required");
    let is_raw = matches.get_one::<String>("format").is_some_and(|format| format == "raw");
    let wanted = matches.get_one::<String>("key").map(|key| {
        let mut bytes = key.as_bytes().to_vec();
        bytes.resize(bytes.len().max(if is_raw { KEY_BYTES_MAX } else { 0 }), 0);
        Key::parse(&bytes)
    });
    let wanted = wanted.transpose().map_err(|_| Failure::KeyLength)?;
    let mut slots = if matches.contains_id("accept-loss") {
        data::damaged_files(directory)?
    } else {
        data::files(directory)?
    };
    if !data::has_log(directory) {
        return Err(no_log(directory));
    }
    if let Some(new) = matches.get_one::<PathBuf>("accept-loss") {
        return accept_loss(&mut slots, new, data::has_backups(directory));
    }
    if data::has_backups(directory) {
        if matches.get_flag("dump") || wanted.is_some() {
            return Err(Failure::KeysOnBackups(directory.clone()));
        }
        println!(
            "this node has backups: its log has no keys, and the segments of other members are not checked"
        );
    }
    if matches.get_flag("dump") {
        return log_dump::run(directory, &mut slots);
    }
    let (mut counts, mut history) = (BTreeMap::new(), History::default());
    let mut count = |entry: &Entry<'_>| {
        let kind = match entry {
            Entry::Record { value: Some(_), .. } => "values",
            Entry::Record { value: None, .. } => "removals",
            Entry::Gone { .. } => "purged records",
            Entry::Forgotten { .. } => "dropped partitions",
            Entry::Done { .. } => "no-op requests",
            Entry::Cluster { .. } => "cluster state changes",
            Entry::Strict { .. } => "layout register changes",
            Entry::Unreplicated { .. } => "marks of unreplicated writes",
            Entry::Receipts { .. } | Entry::LateValue { .. } => "receipts",
            Entry::Floor { .. } => "eviction floors",
            Entry::StrictNote { .. } => "partition positions",
            Entry::Number { .. } => "counter results",
        };
        *counts.entry(kind).or_insert(0_u64) += 1;
        wanted.iter().for_each(|key| history.note(key, entry));
    };
    let loaded = load(&mut slots, &Log::new(0, 0), &mut |entries| {
        entries.iter().for_each(&mut count);
        Ok(())
    });
    if wanted.is_some() {
        for (time, what) in &history.lines {
            let age = Duration::from_nanos(history.latest.saturating_sub(*time));
            println!("{:>12.3} s before the end: {what}", age.as_secs_f64());
        }
        if history.lines.is_empty() {
            println!("the log has no entries for this key");
        }
    } else {
        counts.iter().for_each(|(kind, count)| println!("{count:>10} {kind}"));
    }
    match loaded.and_then(|loaded| loaded.map(Loaded::unless_salvaged).transpose()) {
        Ok(Some(loaded)) => {
            let segments: Vec<String> = loaded
                .segments()
                .map(|(segment, slot)| format!("{segment} in {}", slot_name(slot)))
                .collect();
            if wanted.is_none() {
                println!("segments: {}", segments.join(", "));
                println!("nothing is damaged");
            }
            Ok(ExitCode::SUCCESS)
        }
        Ok(None) => {
            println!("the log is empty");
            Ok(ExitCode::SUCCESS)
        }
        Err(damage) => {
            println!("damaged: {damage}");
            Ok(ExitCode::from(DAMAGED_STATUS))
        }
    }
}
