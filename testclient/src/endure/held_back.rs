//! A machine that stood still, as a node on it sees that: its clocks are held back.
//!
//! When a process was only stopped, all clocks have gone on. When a machine was suspended, the steady clock
//! (`CLOCK_MONOTONIC`) has not, and when a guest was paused, none has. A small library shows a node the same; it is
//! built where it is needed. `tests/processes/suspended.rs` of the server uses this file, too.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Pid;
use violet_cli_support::process;

const SOURCE: &str = include_str!("held_back.c");

/// Builds a library that a program is started with, in a directory that is made if it is not there.
///
/// # Errors
/// What is missing here.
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

/// The clocks of one node.
#[derive(Debug)]
pub struct HeldBack {
    library: PathBuf,
    file: PathBuf,
    are_all: bool,
}

impl HeldBack {
    /// Those of a node that is yet to be started; `directory` is its own. With `are_all` no clock shows that time has
    /// passed, else only the steady one does not.
    ///
    /// # Errors
    /// What is missing here.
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

    /// Whether this process reads them: a static program asks the kernel itself.
    pub fn reach(&self, pid: Pid) -> bool {
        let maps = process::read(pid.as_raw_pid().cast_unsigned(), "maps").unwrap_or_default();
        maps.contains(&*self.library.to_string_lossy())
    }

    /// From now on the clocks are behind by this; to be said before the node goes on.
    ///
    /// # Errors
    /// A sentence, when the file cannot be written.
    pub fn by(&self, time: Duration) -> Result<()> {
        let nanos = i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        fs::write(&self.file, nanos.to_le_bytes()).with_context(|| self.file.display().to_string())
    }
}
