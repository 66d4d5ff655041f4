//! Cleans up after SIGINT, SIGQUIT, SIGTERM and SIGHUP.
//!
//! SSH master connections run in their own sessions and would outlive this process until their idle timeout, and
//! temporary directories would stay forever. So a thread waits for a signal, closes the masters, removes the
//! directories and exits. The list of directories is a static, because signals are process-wide too.
//!
//! A command that must also clean up on the hosts calls [`defer`], and then polls [`pending`].

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Once};
use std::thread;
use std::time::Duration;
use violet_cli_support::signals::heeded;

/// How long the thread that handles a signal may wait for a CPU.
const SIGNAL_GRACE: Duration = Duration::from_secs(2);

/// The temporary directories in use. They are created and removed under this lock, so the signal thread misses none.
static DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
static WATCH: Once = Once::new();
/// Set by the signal handler.
static IS_ENDING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
/// Set by [`defer`].
static IS_DEFERRED: AtomicBool = AtomicBool::new(false);
/// The exit status for a deferred signal; 0 until one arrives.
static PENDING: AtomicU8 = AtomicU8::new(0);

/// A private temporary directory that goes when it is dropped, and also when a signal ends the process.
#[derive(Debug)]
pub struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    /// Creates a directory in `base`, and registers it for cleanup.
    ///
    /// # Errors
    /// It cannot be created or made private, or the signal handlers cannot be installed.
    pub fn new(base: &Path) -> io::Result<Self> {
        let mut begun = Ok(());
        WATCH.call_once(|| begun = watch());
        begun?;
        let mut directories = DIRECTORIES.lock().expect("no thread panics while it holds the lock");
        let private = std::fs::Permissions::from_mode(0o700);
        let made = tempfile::Builder::new().prefix("violet-").permissions(private).tempdir_in(base)?;
        check_private(made.path(), rustix::process::geteuid().as_raw())?;
        let made = made.keep();
        directories.push(made.clone());
        Ok(Self(made))
    }

    /// The directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        let mut directories = DIRECTORIES.lock().expect("no thread panics while it holds the lock");
        // Nothing can be done about one that cannot be removed.
        drop(std::fs::remove_dir_all(&self.0));
        directories.retain(|other| *other != self.0);
    }
}

/// Some file systems ignore modes or map owners. Whoever can replace a control socket receives the cluster key.
fn check_private(directory: &Path, user: u32) -> io::Result<()> {
    let found = std::fs::symlink_metadata(directory)?;
    let (mode, owner) = (found.mode() & 0o777, found.uid());
    if found.is_dir() && mode == 0o700 && owner == user {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "a new directory has mode {mode:o} and owner {owner}, not 700 and {user}; set TMPDIR to a local file system"
    )))
}

/// From now on, the first signal only sets [`pending`]. A second one ends the process.
pub fn defer() {
    IS_DEFERRED.store(true, Ordering::SeqCst);
}

/// Whether [`defer`] was called.
pub fn is_deferred() -> bool {
    IS_DEFERRED.load(Ordering::SeqCst)
}

/// The status to exit with after cleaning up, if a deferred signal has arrived.
pub fn pending() -> Option<u8> {
    Some(PENDING.load(Ordering::SeqCst)).filter(|status| *status != 0)
}

/// Blocks forever if a signal is terminating the process, so that the resulting lost connections are not blamed on hosts.
///
/// A terminal signals the whole process group, and `ssh` can exit before this process has run its handler. So if
/// `may_be_signal`, this waits [`SIGNAL_GRACE`] for the handler.
pub fn park_if_terminating(may_be_signal: bool) {
    if is_deferred() {
        return;
    }
    if may_be_signal {
        thread::sleep(SIGNAL_GRACE);
    }
    while IS_ENDING.load(Ordering::SeqCst) {
        thread::park();
    }
}

fn watch() -> io::Result<()> {
    let caught = heeded(&[SIGINT, SIGQUIT, SIGTERM, SIGHUP]);
    for signal in &caught {
        flag::register(*signal, Arc::clone(&IS_ENDING))?;
    }
    let mut signals = Signals::new(caught)?;
    let wait = move || {
        if let Some(signal) = signals.forever().next() {
            if is_deferred() {
                PENDING.store(128 + signal as u8, Ordering::SeqCst);
                eprintln!("interrupted: cleaning up on the hosts; interrupt again to skip that");
                // A closing terminal and `timeout` signal twice in a row.
                thread::sleep(SIGNAL_GRACE);
                signals.pending().for_each(drop);
                signals.forever().next();
            }
            // The lock is kept to the end, so that no directory is made any more.
            let directories = DIRECTORIES.lock().expect("no thread panics while it holds the lock");
            for directory in directories.iter() {
                clear(directory);
            }
            // What a shell reports for a process that a signal has ended.
            std::process::exit(128 + signal);
        }
    };
    thread::Builder::new().name("interrupt".into()).spawn(wait)?;
    Ok(())
}

/// Closes the SSH masters whose sockets are in `directory`, and removes it. This does not wait for any host.
fn clear(directory: &Path) {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sockets = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket()));
    let told = sockets.filter_map(|entry| {
        let mut ssh = Command::new("ssh");
        ssh.arg("-o")
            .arg(format!("ControlPath={}", entry.path().display()))
            .args(["-O", "exit", "-F", "none", "master"]);
        ssh.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
    });
    // Collecting starts all commands before the first wait, since each takes a few milliseconds.
    for mut ssh in told.collect::<Vec<_>>() {
        drop(ssh.wait());
    }
    drop(std::fs::remove_dir_all(directory));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_directory_is_private_or_refused() {
        let directory = TemporaryDirectory::new(&std::env::temp_dir()).unwrap();
        let found = directory.path().metadata().unwrap();
        assert_eq!(found.mode() & 0o777, 0o700);
        assert!(check_private(directory.path(), found.uid() + 1).is_err());
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o750)).unwrap();
        assert!(check_private(directory.path(), found.uid()).is_err());
    }
}
