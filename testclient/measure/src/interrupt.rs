//! Ctrl-C, SIGTERM, and a terminal that goes away: the run ends at the next good place, and its result is written.
//!
//! A second Ctrl-C or SIGTERM ends the program at once, as if nothing were caught. A second SIGHUP does not: the kernel
//! and the shell may both tell the end of a terminal. Signals that the run was started to ignore do not end it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use violet_cli_support::signals::heeded;

/// How often a sleeper looks whether it shall end.
const LOOK: Duration = Duration::from_millis(50);

/// Whether the run shall end early. Clones mean the same run.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// One that the signals set.
    ///
    /// # Errors
    /// The kernel's reason for refusing.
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

    /// Asks for the end.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether the end was asked for.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sleeps, but not longer than until the end is asked for; whether the whole time has passed.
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
