//! Emulates the effect of a power cut on a node's data directory.
//!
//! An `LD_PRELOAD` library journals the bytes that each write replaces, and each fsync. After the node is killed, each
//! page that was not fsynced is randomly reverted, kept or torn.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::held_back::build;
use violet_measure::values::Random;

const SOURCE: &str = include_str!("power_loss.c");
const PAGE_BYTES: usize = 4_096;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// Under load, some node begins an fsync within this time. Otherwise the power is cut anyway.
const FSYNC_WITHIN: Duration = Duration::from_secs(10);

/// The journal of one node.
#[derive(Debug)]
pub struct PowerLoss {
    library: PathBuf,
    journal: PathBuf,
    /// While this file exists, the node's next fsync deletes it and hangs.
    due: PathBuf,
}

impl PowerLoss {
    /// Builds the library in `directory`, which must be unique to a node that has not started yet.
    ///
    /// # Errors
    /// The library cannot be built.
    pub fn new(directory: &Path) -> Result<Self> {
        let library = build(directory, "power_loss", SOURCE)?;
        let due = library.with_file_name("due");
        // An interrupted run may have left it.
        let _ = fs::remove_file(&due);
        Ok(Self { journal: library.with_file_name("journal"), due, library })
    }

    /// What the node's process needs in its environment.
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        [("LD_PRELOAD", &self.library), ("POWER_LOSS", &self.journal), ("POWER_LOSS_DUE", &self.due)]
            .map(|(name, path)| (name, path.into()))
            .into()
    }

    /// Waits until one of the nodes hangs in an fsync. A cut at a random moment often finds nothing unsynced, because with
    /// `durability=sync` each write is fsynced at once.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn await_fsync(machines: &[Self]) -> Result<()> {
        for machine in machines {
            fs::write(&machine.due, "").with_context(|| machine.due.display().to_string())?;
        }
        let started = Instant::now();
        while machines.iter().all(|machine| machine.due.exists()) && started.elapsed() < FSYNC_WITHIN {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Applies a power cut to the directory `data` of a killed node. Returns the number of pages that were not fsynced.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn strike(&self, data: &Path, random: &mut Random) -> Result<usize> {
        // The node has deleted it if it began an fsync.
        let _ = fs::remove_file(&self.due);
        let journal = fs::read(&self.journal).with_context(|| self.journal.display().to_string())?;
        let unsynced_pages = unsynced_pages(&journal);
        for ((slot, at), old) in &unsynced_pages {
            let path = data.join(format!("{slot:04}.slot"));
            let torn = match random.below(3) {
                0 => PAGE_BYTES,
                1 => 0,
                _ => random.below(PAGE_BYTES / SECTOR_BYTES) * SECTOR_BYTES,
            };
            let file = File::options().write(true).open(&path);
            let written = file.and_then(|file| file.write_all_at(&old[..torn], *at as u64));
            written.with_context(|| path.display().to_string())?;
        }
        Ok(unsynced_pages.len())
    }
}

/// Maps the slot and offset of each page that was written but not fsynced to its last durable contents.
fn unsynced_pages(mut journal: &[u8]) -> BTreeMap<(i64, usize), &[u8]> {
    let mut pages = BTreeMap::new();
    while let Some((head, rest)) = journal.split_first_chunk::<24>() {
        let number = |field: usize| i64::from_le_bytes(*head[8 * field..].first_chunk().expect("8 bytes"));
        let (slot, at, length) = (number(0), number(1) as usize, number(2) as usize);
        // The node was killed while it wrote the last entry: then it has not written to the slot.
        let Some((old, rest)) = rest.split_at_checked(length) else { break };
        journal = rest;
        if old.is_empty() {
            pages.retain(|(other, _), _| *other != slot);
        }
        for (page, old) in old.chunks(PAGE_BYTES).enumerate() {
            pages.entry((slot, at + page * PAGE_BYTES)).or_insert(old);
        }
    }
    pages
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::servers::scratch::Scratch;

    #[test]
    fn a_cut_finds_unsynced_pages_although_each_write_is_fsynced_at_once() {
        let directory = Scratch::create(&std::env::temp_dir()).unwrap();
        let machines = [PowerLoss::new(&directory.join("")).unwrap()];
        fs::write(directory.join("0001.slot"), [0; PAGE_BYTES]).unwrap();
        let script = "import os, time; slot = os.open('0001.slot', os.O_RDWR); print(flush=True)\n\
                      while True: os.pwrite(slot, b'x' * 4096, 0); os.fdatasync(slot); time.sleep(0.1)";
        let mut writer = Command::new("python3");
        writer.args(["-c", script]).envs(machines[0].environment()).current_dir(directory.join(""));
        let mut writer = writer.stdout(Stdio::piped()).spawn().unwrap();
        writer.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        PowerLoss::await_fsync(&machines).unwrap();
        writer.kill().unwrap();
        writer.wait().unwrap();
        assert_eq!(machines[0].strike(&directory.join(""), &mut Random::new(1)).unwrap(), 1);
    }

    #[test]
    fn a_page_is_not_durable_until_its_slot_is_synced_and_had_what_the_first_write_found() {
        let entry = |slot: i64, at: i64, old: &[u8]| {
            [&slot.to_le_bytes()[..], &at.to_le_bytes(), &(old.len() as i64).to_le_bytes(), old].concat()
        };
        let (a, b) = ([1; PAGE_BYTES], [2; PAGE_BYTES]);
        let two = [a, b].concat();
        let all = [
            entry(1, 0, &a),
            entry(2, 0, &a),
            entry(1, 0, &[]),
            entry(2, 0, &b),
            entry(1, 4_096, &two),
            entry(1, 8_192, &a)[..100].to_vec(),
        ];
        let journal = all.concat();
        let pages: Vec<_> = unsynced_pages(&journal).into_iter().collect();
        assert_eq!(pages, [((1, 4_096), &a[..]), ((1, 8_192), &b[..]), ((2, 0), &a[..])]);
    }
}
