//! Checks redundancy in the files, because a node that has not noticed its damage reports none.
//!
//! Every log must pass `violet log`, and every record must be in the logs of all its replicas. With `backups`, the damaged
//! segment must have all its copies again, or none.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use violet_cli_support::child;

use super::files::{self, CHUNK_HEAD_BYTES};
use crate::servers::nodes::Nodes;

/// Reads the directories of running nodes.
pub struct Inspector {
    program: PathBuf,
    directories: Vec<PathBuf>,
    /// Holds hard links to one node's files, because `violet log` refuses a directory that is in use.
    links: PathBuf,
    replicas: usize,
    backups: usize,
}

/// A backup segment before its damage.
pub struct SegmentCopies {
    /// Relative to a data directory.
    path: PathBuf,
    /// The common prefix of all copies.
    contents: Vec<u8>,
}

impl Inspector {
    pub fn new(nodes: &Nodes, directories: &[PathBuf]) -> Self {
        let count = |name| nodes.setting(name).and_then(|count| count.parse::<usize>().ok());
        Self {
            program: nodes.program().to_owned(),
            directories: directories.to_vec(),
            links: nodes.directory().join("inspected"),
            replicas: count("replicas").unwrap_or(3).min(directories.len()),
            backups: count("backups").unwrap_or(0),
        }
    }

    /// Remembers a file's contents, if it is a backup segment.
    pub fn copies_of(&self, file: &Path) -> Option<SegmentCopies> {
        let path = Path::new("backups").join(file.file_name()?);
        let common = |a: Vec<u8>, b| a.into_iter().zip(b).map_while(|(a, b)| (a == b).then_some(a)).collect();
        let contents = self.read_copies(&path).into_iter().reduce(common)?;
        Some(SegmentCopies { path, contents })
    }

    /// Fails with what is still missing. It may also fail because a node is writing, so repeat it.
    pub fn check(&self, segment: Option<&SegmentCopies>) -> Result<()> {
        if let Some(SegmentCopies { path, contents }) = segment {
            let copies = self.read_copies(path);
            let intact = copies.iter().filter(|copy| copy.starts_with(contents)).count();
            ensure!(
                copies.is_empty() || self.backups <= intact,
                "{} has {intact} intact copies",
                path.display()
            );
        }
        let mut copies: BTreeMap<String, usize> = BTreeMap::new();
        for directory in &self.directories {
            for record in self.read_log(directory)?.lines().filter(|line| line.starts_with("{\"key")) {
                *copies.entry(record.to_owned()).or_default() += 1;
            }
        }
        ensure!(0 < self.backups || !copies.is_empty(), "the logs have no records");
        if let Some((record, count)) = copies.iter().find(|(_, count)| **count < self.replicas) {
            bail!("only {count} logs have the record {record:.100}");
        }
        Ok(())
    }

    /// The chunks of each copy, without the head of the first and the empty one at the end, which differ in a re-replicated copy.
    fn read_copies(&self, path: &Path) -> Vec<Vec<u8>> {
        let chunks = |bytes: Vec<u8>| {
            let last = files::chunks(&bytes).into_iter().rfind(|chunk| CHUNK_HEAD_BYTES < chunk.len());
            last.map_or_else(Vec::new, |last| bytes[CHUNK_HEAD_BYTES..last.end].to_vec())
        };
        self.directories
            .iter()
            .filter_map(|directory| fs::read(directory.join(path)).ok())
            .map(chunks)
            .collect()
    }

    /// Verifies a directory, and returns its dump if it has records of its own.
    fn read_log(&self, directory: &Path) -> Result<String> {
        // The directory may not exist.
        let _ = fs::remove_dir_all(&self.links);
        link_files(directory, &self.links)?;
        let mut command = child::command(&self.program);
        command.arg("log").arg(&self.links);
        if self.backups == 0 {
            command.arg("--dump");
        } else {
            link_files(&directory.join("backups"), &self.links.join("backups"))?;
        }
        let output = command.output()?;
        fs::remove_dir_all(&self.links)?;
        let [text, errors] =
            [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        let last_line = errors.lines().last().or(text.lines().last()).unwrap_or_default();
        ensure!(output.status.success(), "`violet log` refuses {}: {last_line}", directory.display());
        Ok(text)
    }
}

fn link_files(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for path in files::list(from).iter().filter(|path| !path.ends_with("lock")) {
        fs::hard_link(path, to.join(path.strip_prefix(from)?))?;
    }
    Ok(())
}
