//! Emulates a host suspend or a VM pause by setting a node's clocks back.
//!
//! All clocks advance during SIGSTOP. `CLOCK_MONOTONIC` does not advance during a host suspend, and no clock does
//! during a VM pause. A small `LD_PRELOAD` library, compiled on demand, reproduces this for a node. The server's
//! `tests/processes/suspended.rs` uses this file too.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Pid;
use violet_cli_support::process;

const SOURCE: &str = include_str!("held_back.c");

/// Compiles C source to a library for `LD_PRELOAD` in `directory`, which is created if needed. Returns the library's path.
///
/// # Errors
/// The files cannot be written, or `cc` is missing or fails.
pub fn build(directory: &Path, name: &str, source: &str) -> Result<PathBuf> {
    fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    let directory = directory.canonicalize().with_context(|| directory.display().to_string())?;
    let (code, library) = (directory.join(format!("{name}.c")), directory.join(format!("{name}.so")));
    fs::write(&code, source).with_context(|| code.display().to_string())?;
    let mut compiler = Command::new("cc");
    let built = compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&code).arg("-ldl").output();
    let built = built.context("needs a C compiler (cc)")?;
    ensure!(built.status.success(), "cc: {}", String::from_utf8_lossy(&built.stderr).trim());
    Ok(library)
}

/// Controls the clock offset of one node.
#[derive(Debug)]
pub struct HeldBack {
    library: PathBuf,
    file: PathBuf,
    are_all: bool,
}

impl HeldBack {
    /// Prepares the library in `directory`, which must be unique to a node that has not started yet. With `are_all`,
    /// all clocks are set back, and otherwise only the monotonic one.
    ///
    /// # Errors
    /// The library or its control file cannot be created.
    pub fn new(directory: &Path, are_all: bool) -> Result<Self> {
        let library = build(directory, "held_back", SOURCE)?;
        let file = library.with_file_name("stood_still");
        fs::write(&file, [0; 8]).with_context(|| file.display().to_string())?;
        Ok(Self { library, file, are_all })
    }

    /// What the node's process needs in its environment.
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let all = self.are_all.then(|| ("STOOD_STILL_ALL", "1".into()));
        [("LD_PRELOAD", self.library.clone().into()), ("STOOD_STILL", self.file.clone().into())]
            .into_iter()
            .chain(all)
            .collect()
    }

    /// Whether the process has loaded the library. A statically linked one has not.
    pub fn reach(&self, pid: Pid) -> bool {
        let maps = process::read(pid.as_raw_pid().cast_unsigned(), "maps").unwrap_or_default();
        maps.contains(&*self.library.to_string_lossy())
    }

    /// Makes the clocks lag by `time`. Call it before resuming the node.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn by(&self, time: Duration) -> Result<()> {
        let nanos = i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        fs::write(&self.file, nanos.to_le_bytes()).with_context(|| self.file.display().to_string())
    }
}
