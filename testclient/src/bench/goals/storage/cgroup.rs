//! Memory cgroups below this process's own, which limit a server together with its page cache.
//!
//! Both cgroup versions work. In version 2 a cgroup cannot hold processes while its children have a memory controller,
//! so this process must be alone in a delegated cgroup, and moves to a leaf for the duration.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use anyhow::{Context, Result};
use violet_cli_support::child;
use violet_cli_support::process;

use super::skip;

const MOUNT: &str = "/sys/fs/cgroup";
/// Removes a cgroup once the pipe closes, even if this process was killed. The server may take a moment to exit.
const WATCHDOG: &str = r#"trap '' INT TERM HUP; read line; for try in 1 2 3 4 5 6 7 8 9 10; do rmdir -- "$1" && break; sleep 1; done"#;

/// This process's cgroup, prepared to have children with a memory controller.
pub struct Parent {
    path: PathBuf,
    is_v2: bool,
    /// Where this process has moved.
    leaf: Option<PathBuf>,
}

/// The cgroup of one server. It must be dropped after the server and before its parent.
pub struct Cgroup {
    path: PathBuf,
    is_v2: bool,
    watchdog: Child,
}

impl Parent {
    /// Must be called while this process has no children.
    pub fn open() -> Result<Self> {
        let own = process::read(std::process::id(), "cgroup").and_then(|text| own_cgroup(&text));
        let (path, is_v2) = own.ok_or_else(|| skip("this process has no memory cgroup"))?;
        let mut parent = Self { path, is_v2, leaf: None };
        if is_v2 {
            parent.enable_memory().map_err(|error| parent.unusable(&error))?;
        }
        Ok(parent)
    }

    fn enable_memory(&mut self) -> io::Result<()> {
        let control = self.path.join("cgroup.subtree_control");
        if fs::read_to_string(&control)?.contains("memory") {
            return Ok(());
        }
        let leaf = self.child_path("client");
        fs::create_dir(&leaf)?;
        fs::write(self.leaf.insert(leaf).join("cgroup.procs"), std::process::id().to_string())?;
        fs::write(control, "+memory")
    }

    /// Creates a cgroup without a limit.
    pub fn create(&self, name: &str) -> Result<Cgroup> {
        let path = self.child_path(name);
        fs::create_dir(&path).map_err(|error| self.unusable(&error))?;
        let mut shell = child::command("sh");
        shell.args(["-c", WATCHDOG, "sh"]).arg(&path).stdin(Stdio::piped()).stderr(Stdio::null());
        Ok(Cgroup { watchdog: shell.spawn()?, path, is_v2: self.is_v2 })
    }

    fn child_path(&self, name: &str) -> PathBuf {
        self.path.join(format!("violet-bench-{}-{name}", std::process::id()))
    }

    fn unusable(&self, error: &io::Error) -> anyhow::Error {
        let remedy = match self.is_v2 {
            true => "start violet-testclient itself with `systemd-run --user --scope -p Delegate=yes`",
            false => "run as root",
        };
        skip(format!("cannot create a memory cgroup in {}: {error}; {remedy}", self.path.display()))
    }
}

impl Drop for Parent {
    fn drop(&mut self) {
        if let Some(leaf) = &self.leaf {
            // Each fails if the step that it undoes failed.
            let _ = fs::write(self.path.join("cgroup.subtree_control"), "-memory");
            let _ = fs::write(self.path.join("cgroup.procs"), std::process::id().to_string());
            let _ = fs::remove_dir(leaf);
        }
    }
}

impl Cgroup {
    /// Writes a script that runs `program` in this cgroup. A process that joins later leaves its memory uncharged.
    pub fn write_launcher(&self, script: &Path, program: &Path) -> Result<()> {
        let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
        let (procs, program) = (quoted(&self.path.join("cgroup.procs")), quoted(program));
        fs::write(script, format!("#!/bin/sh\necho $$ >{procs} && exec {program} \"$@\"\n"))?;
        Ok(fs::set_permissions(script, fs::Permissions::from_mode(0o700))?)
    }

    /// Limits process memory plus page cache, and disables swap.
    pub fn limit(&self, mib: u64) -> Result<()> {
        let (swap, limit) = match self.is_v2 {
            true => ("memory.swap.max", "memory.max"),
            false => ("memory.swappiness", "memory.limit_in_bytes"),
        };
        // A kernel without swap may not have the file.
        let _ = fs::write(self.path.join(swap), "0");
        fs::write(self.path.join(limit), (mib << 20).to_string())
            .with_context(|| format!("cannot limit {} to {mib} MiB", self.path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Waiting closes the pipe.
        let _ = self.watchdog.wait();
    }
}

/// The directory of the memory cgroup in the text of `/proc/PID/cgroup`, and whether it is of version 2.
fn own_cgroup(text: &str) -> Option<(PathBuf, bool)> {
    let path = |label| text.lines().find_map(|line| Some(line.split_once(label)?.1));
    let v1 = path(":memory:").map(|path| (format!("{MOUNT}/memory{path}").into(), false));
    v1.or_else(|| path("0::").map(|path| (format!("{MOUNT}{path}").into(), true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hybrid_hierarchy_has_its_memory_controller_in_version_1() {
        assert_eq!(own_cgroup("4:memory:/a\n0::/b\n"), Some(("/sys/fs/cgroup/memory/a".into(), false)));
        assert_eq!(own_cgroup("0::/b\n"), Some(("/sys/fs/cgroup/b".into(), true)));
        assert_eq!(own_cgroup("1:cpu:/\n"), None);
    }
}
