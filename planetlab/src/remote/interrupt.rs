//! Cleans up after SIGINT, SIGTERM and SIGHUP.
//!
//! SSH master connections run in their own sessions and would outlive this process until their idle timeout, and
//! temporary directories would stay forever. So a thread waits for a signal, closes the masters, removes the
//! directories and exits. The list of directories is a static, because signals are process-wide too.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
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

/// A temporary directory that goes when it is dropped, and also when a signal ends the process.
#[derive(Debug)]
pub struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    /// Creates a directory with `make`, and registers it for cleanup.
    ///
    /// # Errors
    /// `make` fails, or the signal handlers cannot be installed.
    pub fn new(make: impl FnOnce() -> io::Result<tempfile::TempDir>) -> io::Result<Self> {
        let mut begun = Ok(());
        WATCH.call_once(|| begun = watch());
        begun?;
        let mut directories = DIRECTORIES.lock().expect("no thread panics while it holds the lock");
        let made = make()?.keep();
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

/// Blocks forever if a signal is terminating the process, so that the resulting lost connections are not blamed on hosts.
///
/// A terminal signals the whole process group, and `ssh` can exit before this process has run its handler. So if
/// `may_be_signal`, this waits [`SIGNAL_GRACE`] for the handler.
pub fn park_if_terminating(may_be_signal: bool) {
    if may_be_signal {
        thread::sleep(SIGNAL_GRACE);
    }
    while IS_ENDING.load(Ordering::SeqCst) {
        thread::park();
    }
}

fn watch() -> io::Result<()> {
    let caught = heeded(&[SIGINT, SIGTERM, SIGHUP]);
    for signal in &caught {
        flag::register(*signal, Arc::clone(&IS_ENDING))?;
    }
    let mut signals = Signals::new(caught)?;
    let wait = move || {
        if let Some(signal) = signals.forever().next() {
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
