//! What Ctrl-C, SIGTERM or a closed terminal leaves behind: nothing.
//!
//! Masters have sessions of their own and would outlive this process by their idle time, temporary directories for
//! good. So a thread waits for the signal, tells the masters to end, removes the directories and ends the process. The
//! directories are listed in a static, because a signal is for the whole process, too.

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

/// Temporary directories that are in use. One is made and removed while the lock is held, so none is missed.
static DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
static WATCH: Once = Once::new();
/// Set by the signal handler.
static IS_ENDING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// A temporary directory that goes when it is dropped, and also when a signal ends the process.
#[derive(Debug)]
pub struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    /// The directory that `make` makes.
    ///
    /// # Errors
    /// Those of `make`, and the kernel's when no signal can be watched.
    pub fn new(make: impl FnOnce() -> io::Result<tempfile::TempDir>) -> io::Result<Self> {
        let mut begun = Ok(());
        WATCH.call_once(|| begun = watch());
        begun?;
        let mut directories = DIRECTORIES.lock().expect("no thread panics while it holds the lock");
        let made = make()?.keep();
        directories.push(made.clone());
        Ok(Self(made))
    }

    /// Where it is.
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

/// Does not return when a signal is ending the process: connections break then, which is no fault of any host.
///
/// A terminal signals the whole process group, and `ssh` can exit before this process has run its handler. So if
/// `may_be_signal`, this waits [`SIGNAL_GRACE`] for the handler.
pub fn stay_if_ending(may_be_signal: bool) {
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

/// Ends the masters whose sockets are in a directory, and removes it. Only processes of this machine are asked.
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
    // All at once; each takes some milliseconds.
    for mut ssh in told.collect::<Vec<_>>() {
        drop(ssh.wait());
    }
    drop(std::fs::remove_dir_all(directory));
}
