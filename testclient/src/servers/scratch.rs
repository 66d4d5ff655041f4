//! A directory for large temporary files that is removed however this process ends.
//!
//! A watchdog shell waits on a pipe that the kernel closes when this process dies. Unlike a signal handler, that also
//! covers SIGKILL, and it leaves Ctrl-C working for the other scenarios.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::{fs, io};

use violet_cli_support::child;

/// The second pass removes what the nodes wrote before they noticed that their parent had died.
const WATCHDOG: &str = r#"trap '' INT TERM HUP; read line; rm -rf -- "$1"; sleep 3; rm -rf -- "$1""#;

/// The directory and its watchdog.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    watchdog: Child,
}

impl Scratch {
    /// Creates a new directory inside `parent`.
    pub fn create(parent: &Path) -> io::Result<Self> {
        let path = parent.join(format!("scratch-{}", std::process::id()));
        fs::create_dir(&path)?;
        let mut shell = child::command("sh");
        shell.args(["-c", WATCHDOG, "sh"]).arg(&path);
        let watchdog = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { path, watchdog })
    }

    /// The path of an entry in the directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            eprintln!("cannot remove {}: {error}", self.path.display());
        }
        // These fail only if the watchdog has already exited.
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
    }
}

/// The total length of the files in a directory. Files that vanish meanwhile count as empty.
pub fn directory_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_removed_on_drop_and_when_the_pipe_closes() {
        let create = || {
            let scratch = Scratch::create(&std::env::temp_dir()).unwrap();
            fs::write(scratch.join("dump"), "data").unwrap();
            scratch
        };
        let path = create().path.clone();
        assert!(!path.exists());
        let mut scratch = std::mem::ManuallyDrop::new(create());
        // Waiting closes the pipe, as the death of this process would.
        scratch.watchdog.wait().unwrap();
        assert!(!path.exists());
    }
}
