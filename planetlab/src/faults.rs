//! The faults that are applied through the testbed while a plan runs.
//!
//! The emulator keeps the history of its own commands. A command on the nodes, such as `restart`, leaves a file in
//! `DIR/faults/` if a run is open. The run then copies both kinds into its [`Setup`](crate::setup::Setup).

use std::fs;
use std::path::{Path, PathBuf};

pub use violet_world::Applied;

use crate::files;

const DIRECTORY: &str = "faults";

/// The file of the command that began at this Unix time.
pub fn file_of(directory: &Path, began: f64) -> PathBuf {
    directory.join(DIRECTORY).join(format!("{:.0}.json", began * 1e6))
}

/// The faults that have a file, in no order.
pub fn recorded(directory: &Path) -> Vec<Applied> {
    let entries = fs::read_dir(directory.join(DIRECTORY)).into_iter().flatten().flatten();
    let paths =
        entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|it| it == "json"));
    paths.filter_map(|path| files::read_json(&path).ok()).collect()
}
