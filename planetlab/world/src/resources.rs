//! Records the system resources that a run creates, and removes them using only that record.
//!
//! The record is a file in the run's directory. It is written before the first resource is created and updated
//! afterwards, so that after `kill -9` it lists at least everything that exists. Names include the run's name,
//! namespaces have their inode and processes their start time, so cleanup spares anything that later reuses a name or
//! PID. Devices are listed only for information: a TUN device disappears with the emulator's file descriptor.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};

use crate::control::Socket;
use crate::process::{self, Process};

/// The directory of named network namespaces, where `ip netns exec` finds them.
pub const NAMED: &str = "/run/netns";
/// A marker file that identifies the mount at [`NAMED`] as created by a run. It is removed with that mount.
const MARK: &str = "/run/violet-testbed.mount";
const RECORD: &str = "made.json";
/// A second copy of each run's record, for when the run's directory has been deleted under it.
pub const COPIES: &str = "/run/violet-testbed";

/// Moves the calling thread into a new mount namespace with a private [`NAMED`] and [`COPIES`]. Their contents
/// disappear once the thread and all its descendants have exited, even if they are killed.
pub fn keep_private() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>)?;
    for directory in [NAMED, COPIES] {
        fs::create_dir_all(directory)?;
        mount(Some("tmpfs"), directory, Some("tmpfs"), MsFlags::empty(), None::<&str>)?;
    }
    Ok(())
}

/// A network namespace with a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// The name under [`NAMED`].
    pub name: String,
    /// The namespace's inode, once it has been created.
    pub inode: Option<u64>,
    /// The name of the namespace's TUN device.
    pub device: String,
}

impl Namespace {
    /// Where it is mounted.
    pub fn path(&self) -> PathBuf {
        Path::new(NAMED).join(&self.name)
    }

    /// The inode of the namespace that is currently mounted at this path, if any.
    pub fn inode_now(&self) -> Option<u64> {
        let (here, above) = (fs::metadata(self.path()).ok()?, fs::metadata(NAMED).ok()?);
        (here.dev() != above.dev()).then(|| here.ino())
    }
}

/// Everything that one run made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunResources {
    /// The run's name, which is in the names of all namespaces.
    pub run: String,
    /// The run's directory, in which this record is.
    pub directory: PathBuf,
    /// The emulator's process.
    pub emulator: Process,
    /// The kernel's boot id during the run. Processes and namespaces of another boot need no cleanup.
    pub boot: String,
    /// Whether the directory of named namespaces was made by this run.
    pub directory_made: bool,
    /// Whether this run bind-mounted [`NAMED`] onto itself, as `ip netns` does.
    pub directory_mounted: bool,
    /// Whether the names of the namespaces have been taken for this run. Before that another program may take them.
    pub names_taken: bool,
    /// The namespaces of the nodes and of the client.
    pub namespaces: Vec<Namespace>,
    /// The command that was started in the client's namespace.
    pub command: Option<Process>,
    /// The control socket, once it is bound.
    pub control: Option<Socket>,
}

impl RunResources {
    /// Reads the record in a directory; nothing if there is none.
    pub fn read(directory: &Path) -> Result<Option<Self>> {
        Self::read_file(&directory.join(RECORD))
    }

    /// Reads all backup records in [`COPIES`].
    pub fn copies() -> Vec<Self> {
        let files = fs::read_dir(COPIES).into_iter().flatten().flatten();
        files.filter_map(|file| Self::read_file(&file.path()).ok().flatten()).collect()
    }

    fn read_file(path: &Path) -> Result<Option<Self>> {
        match fs::read_to_string(path) {
            Ok(text) => serde_json::from_str(&text).map(Some).map_err(|error| {
                anyhow!("{}: {error}; it must be the record that `emulate` wrote", path.display())
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).context(path.display().to_string()),
        }
    }

    /// Writes the record and its backup copy, each atomically.
    pub fn write(&self) -> io::Result<()> {
        let text = serde_json::to_string_pretty(self).expect("plain fields have a JSON form") + "\n";
        // A failure is ignored, because the copy is needed only if the run's directory is deleted.
        let _missed_seldom = fs::create_dir_all(COPIES).and_then(|()| replace(&self.copy(), &text));
        replace(&self.directory.join(RECORD), &text)
    }

    /// The path of the backup copy. It includes the PID and start time, because successive runs may share a name, and a
    /// run may be killed before it has reserved its name.
    fn copy(&self) -> PathBuf {
        let Process { pid, start_ticks, .. } = self.emulator;
        Path::new(COPIES).join(format!("{}-{pid}-{start_ticks}.json", self.run))
    }

    /// Ends what runs in the recorded namespaces and removes everything recorded, the record last.
    /// Returns a line for each thing that was there, and one for each that could not be removed.
    pub fn remove(&self) -> Removal {
        let mut removal = Removal::default();
        if self.boot == boot() {
            let [ended, left] = process::end_all(|| self.processes());
            removal.removed.extend(ended.iter().map(|process| format!("process {}", process.pid)));
            removal.failed.extend(left.iter().map(|process| format!("process {} did not exit", process.pid)));
            // Every `clean` removes runs whose directory is gone, so several may process this record concurrently.
            let _alone = hold_names();
            for namespace in &self.namespaces {
                self.remove_namespace(namespace, &mut removal);
            }
            self.leave_named_directory(&mut removal);
        }
        if let Some(control) = &self.control {
            match control.remove() {
                Ok(true) => removal.removed.push(format!("socket {}", control.path.display())),
                Ok(false) => {}
                Err(error) => removal.failed.push(format!("socket {}: {error}", control.path.display())),
            }
        }
        if removal.failed.is_empty() {
            self.forget(&mut removal);
        }
        removal
    }

    /// Removes the record and its copy.
    fn forget(&self, removal: &mut Removal) {
        let _never_written = fs::remove_file(self.copy());
        let _others_are_there = fs::remove_dir(COPIES);
        match fs::remove_file(self.directory.join(RECORD)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                removal.failed.push(format!("{RECORD}: {error}"));
            }
            Ok(()) | Err(_) => {}
        }
    }

    /// The command, if it runs, and whatever lives in a recorded namespace; never the caller, nor a run's own emulator.
    fn processes(&self) -> BTreeSet<Process> {
        let inodes = self.namespaces.iter().filter(|namespace| self.owns(namespace));
        let inodes = inodes.filter_map(Namespace::inode_now).collect();
        let mut found: BTreeSet<Process> = self.command.into_iter().filter(Process::is_alive).collect();
        let known = |process: &Process| {
            process.pid == self.emulator.pid || self.command.is_some_and(|command| command.pid == process.pid)
        };
        found.extend(process::living_in(&inodes).into_iter().filter(|process| !known(process)));
        found
    }

    /// Whether the namespace that has a recorded name now is the one that this run made.
    fn owns(&self, namespace: &Namespace) -> bool {
        match (namespace.inode, namespace.inode_now()) {
            (Some(made), Some(now)) => made == now,
            (None, Some(_)) => self.names_taken,
            // A run that was killed between reserving the name and mounting the namespace leaves a plain file.
            (_, None) => true,
        }
    }

    fn remove_namespace(&self, namespace: &Namespace, removal: &mut Removal) {
        let path = namespace.path();
        if !path.exists() {
            return;
        }
        if !self.owns(namespace) {
            // This is no failure if the run never reserved its names, because it then created no namespace.
            if self.names_taken {
                let left = format!("namespace {}: no longer owned by this run, skipped", namespace.name);
                removal.failed.push(left);
            }
            return;
        }
        let is_mounted = namespace.inode_now().is_some();
        let unmounted = if is_mounted { umount2(&path, MntFlags::MNT_DETACH) } else { Ok(()) };
        match unmounted.map_err(io::Error::from).and_then(|()| fs::remove_file(&path)) {
            Ok(()) => removal
                .removed
                .push(format!("namespace {} with its device {}", namespace.name, namespace.device)),
            Err(error) => removal.failed.push(format!("namespace {}: {error}", namespace.name)),
        }
    }

    fn leave_named_directory(&self, removal: &mut Removal) {
        let is_empty = || fs::read_dir(NAMED).is_ok_and(|mut entries| entries.next().is_none());
        // The mount must stay while other programs have namespaces in it. The last of several concurrent runs removes
        // it, whichever created it.
        let is_ours = self.directory_mounted || is_marked();
        if is_ours && is_empty() && is_mount(NAMED) && umount2(NAMED, MntFlags::MNT_DETACH).is_ok() {
            let _not_marked = fs::remove_file(MARK);
            removal.removed.push(format!("mount {NAMED}"));
        }
        if self.directory_made && is_empty() && fs::remove_dir(NAMED).is_ok() {
            removal.removed.push(format!("directory {NAMED}"));
        }
    }
}

/// Replaces a file atomically, by renaming a temporary one.
fn replace(file: &Path, text: &str) -> io::Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, text)?;
    fs::rename(new, file)
}

/// What a removal did.
#[derive(Debug, Default)]
pub struct Removal {
    /// A description of each removed resource.
    pub removed: Vec<String>,
    /// Each resource that could not be removed, with the reason.
    pub failed: Vec<String>,
}

/// The kernel's boot id.
pub fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Whether a directory is a mount point.
pub fn is_mount(directory: &str) -> bool {
    mount_number(directory).is_some()
}

/// The kernel's number for the topmost mount at a directory.
fn mount_number(directory: &str) -> Option<String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut here = mounts.lines().filter(|line| line.split(' ').nth(4) == Some(directory));
    here.next_back()?.split(' ').next().map(str::to_owned)
}

/// Locks the directory of namespace names against other runs, until the result is dropped.
pub fn hold_names() -> io::Result<fs::File> {
    let above = fs::File::open("/run")?;
    above.lock()?;
    Ok(above)
}

/// Marks the mount at [`NAMED`] as created by a run, so that the last run to end removes it.
pub fn mark_mount() -> io::Result<()> {
    fs::write(MARK, mark())
}

fn is_marked() -> bool {
    fs::read_to_string(MARK).is_ok_and(|text| text == mark())
}

fn mark() -> String {
    format!("{} {}\n", boot(), mount_number(NAMED).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control;

    fn resources(directory: &Path) -> RunResources {
        RunResources {
            run: "t".into(),
            directory: directory.into(),
            emulator: Process {
                pid: 1,
                start_ticks: directory.metadata().expect("there").ino(),
                leads_group: false,
            },
            boot: boot(),
            directory_made: false,
            directory_mounted: false,
            names_taken: true,
            namespaces: vec![Namespace {
                name: "violet-test-of-the-record-n1".into(),
                inode: Some(1),
                device: "wan0".into(),
            }],
            command: None,
            control: None,
        }
    }

    #[test]
    fn a_record_is_read_back_as_it_was_written() {
        let directory = tempfile::tempdir().expect("a directory");
        assert_eq!(RunResources::read(directory.path()).unwrap(), None);
        let resources = resources(directory.path());
        resources.write().expect("written");
        assert_eq!(RunResources::read(directory.path()).unwrap(), Some(resources.clone()));
        assert!(resources.remove().failed.is_empty());
        assert!(!RunResources::copies().contains(&resources));
    }

    #[test]
    fn a_garbled_record_is_named_and_nothing_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join(RECORD), "{").expect("written");
        let error = format!("{:#}", RunResources::read(directory.path()).expect_err("not a record"));
        assert!(error.contains(RECORD), "{error}");
        assert!(directory.path().join(RECORD).exists());
    }

    #[test]
    fn what_is_gone_already_is_no_failure_and_the_record_goes_last() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("control");
        let control =
            control::listen(&path, std::sync::Arc::new(|_: &str| anyhow::bail!("no"))).expect("free");
        let resources = RunResources { control: Some(control), ..resources(directory.path()) };
        resources.write().expect("written");
        let removal = resources.remove();
        assert!(removal.failed.is_empty(), "{removal:?}");
        assert_eq!(removal.removed, [format!("socket {}", path.display())]);
        assert_eq!(RunResources::read(directory.path()).unwrap(), None);
        fs::write(&path, "notes").expect("written");
        assert!(
            resources.remove().removed.is_empty() && path.exists(),
            "what came after the socket is not the run's"
        );
    }

    #[test]
    fn only_a_running_process_with_the_recorded_start_is_ended() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("sleep is everywhere");
        let directory = tempfile::tempdir().expect("a directory");
        let process = Process::of(i32::try_from(child.id()).expect("small"), false).expect("runs");
        let other = Process { start_ticks: process.start_ticks + 1, ..process };
        let stays = RunResources { command: Some(other), ..resources(directory.path()) }.remove();
        assert!(stays.removed.is_empty() && process.is_alive(), "{stays:?}");
        let ended = RunResources { command: Some(process), ..resources(directory.path()) }.remove();
        assert_eq!(ended.removed, [format!("process {}", process.pid)]);
        child.wait().expect("ended");
    }
}
