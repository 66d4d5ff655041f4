//! The server processes of a benchmark, which must not outlive it.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result};

/// Processes that are killed when this is dropped.
#[derive(Debug, Default)]
pub struct Children {
    children: Vec<Child>,
    /// The log file of each child.
    logs: Vec<PathBuf>,
    watchdog: Option<Child>,
    /// Removed after the processes have exited.
    pub directories: Vec<PathBuf>,
}

impl Children {
    /// Starts a process with its output in `log`, and returns its ID.
    ///
    /// # Errors
    /// If the log cannot be created or the process cannot be started.
    pub fn spawn(&mut self, name: &str, command: &mut Command, log: PathBuf) -> Result<u32> {
        let open = || File::create(&log).and_then(|file| Ok((file.try_clone()?, file)));
        let (output, errors) = open().with_context(|| log.display().to_string())?;
        let child = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn();
        let child = child.with_context(|| format!("cannot start {name}"))?;
        let pid = child.id();
        self.children.push(child);
        self.logs.push(log);
        Ok(pid)
    }

    /// Starts a shell that kills the processes if this program dies. It waits for the end of a pipe.
    ///
    /// # Errors
    /// If there is no shell.
    pub fn start_watchdog(&mut self) -> Result<()> {
        let pids: Vec<String> = self.pids().iter().map(ToString::to_string).collect();
        let script = format!("trap '' INT TERM HUP; read line; kill -KILL {} 2>/dev/null", pids.join(" "));
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let shell = shell.process_group(0).spawn();
        self.watchdog = Some(shell.context("cannot start the server's cleanup watchdog")?);
        Ok(())
    }

    /// The process IDs, in the order of starting.
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// The status and the log of a process that has exited, if any.
    pub fn exited(&mut self) -> Option<(ExitStatus, &Path)> {
        let mut all = self.children.iter_mut().zip(&self.logs);
        all.find_map(|(child, log)| Some((child.try_wait().ok()??, log.as_path())))
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        // The watchdog is killed before its pipe closes, or it would signal IDs that may have been reused.
        self.children.extend(self.watchdog.take());
        // These calls fail only for processes that have already exited.
        self.children.iter_mut().for_each(|child| drop(child.kill()));
        self.children.iter_mut().for_each(|child| drop(child.wait()));
        self.directories.iter().for_each(|directory| drop(fs::remove_dir_all(directory)));
    }
}
