//! Handles Ctrl-C, SIGTERM and SIGHUP: the run stops at the next safe point and still writes its result.
//!
//! A second Ctrl-C or SIGTERM exits at once. A second SIGHUP does not, because both the kernel and the shell may send
//! one when a terminal closes. Signals that were ignored at startup stay ignored.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use violet_cli_support::signals::heeded;

/// Why the result of a stopped run is incomplete.
pub const INTERRUPTED: &str = "interrupted by a signal";
/// How often [`Stop::sleep`] checks the stop flag.
const LOOK: Duration = Duration::from_millis(50);

/// A flag that asks the run to stop early. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Creates a flag that SIGINT, SIGTERM and SIGHUP set.
    ///
    /// # Errors
    /// If a signal handler cannot be installed.
    pub fn on_signals() -> io::Result<Self> {
        let stop = Self::default();
        for signal in heeded(&[SIGINT, SIGTERM]) {
            // In this order: the first signal finds the flag unset here and sets it below.
            flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(&stop.0))?;
            flag::register(signal, Arc::clone(&stop.0))?;
        }
        for signal in heeded(&[SIGHUP]) {
            flag::register(signal, Arc::clone(&stop.0))?;
        }
        Ok(stop)
    }

    /// Asks the run to stop.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether a stop was requested.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sleeps for `time`. Returns false early if a stop is requested.
    pub fn sleep(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        while !self.is_set() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            thread::sleep(left.min(LOOK));
        }
        false
    }
}
