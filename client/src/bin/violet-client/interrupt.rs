//! Defers Ctrl-C, SIGTERM and SIGHUP until a command has printed its pending output or cleaned up. The signal then ends the process as usual.
//!
//! On platforms other than Unix nothing is deferred.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

/// How often [`Interrupt::during`] looks for a signal.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Receives the first termination signal.
pub struct Interrupt {
    signals: Receiver<i32>,
    /// Keeps the channel open where no signal is caught.
    _sender: Sender<i32>,
    signal: Option<i32>,
}

impl Interrupt {
    pub fn catch() -> Self {
        let (sender, signals) = mpsc::channel();
        // Without a handler, a signal ends the process at once.
        #[cfg(unix)]
        let _ = unix::forward(sender.clone());
        Self { signals, _sender: sender, signal: None }
    }

    /// Sleeps until the time is over or a signal arrives. Returns whether one has arrived.
    pub fn sleep(&mut self, time: Duration) -> bool {
        self.signal = self.signal.or_else(|| self.signals.recv_timeout(time).ok());
        self.signal.is_some()
    }

    /// Runs `work`. A signal meanwhile ends the process after `report`, even while the work waits.
    pub fn during<T>(&mut self, report: impl FnOnce() + Send, work: impl FnOnce() -> T) -> T {
        let (working, has_ended) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while has_ended.recv_timeout(POLL_EVERY) == Err(RecvTimeoutError::Timeout) {
                    if self.sleep(Duration::ZERO) {
                        report();
                        return self.deliver();
                    }
                }
            });
            let _working = working;
            work()
        })
    }

    /// Ends the process if a signal has arrived.
    pub fn deliver(&mut self) {
        self.sleep(Duration::ZERO);
        #[cfg(unix)]
        if let Some(signal) = self.signal {
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
    }
}

#[cfg(unix)]
mod unix {
    use super::{Duration, Sender};
    use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
    use signal_hook::iterator::Signals;
    use signal_hook::low_level::emulate_default_handler;
    use std::{io, thread};
    use violet_cli_support::signals::heeded;

    /// Signals within this time count as one: `timeout` signals both its child and its process group.
    const REPEAT_TIME: Duration = Duration::from_millis(500);
    /// Limit on the flush, in case standard output blocks. It outlasts the timeout for one unresponsive member.
    const FLUSH_TIME_MAX: Duration = Duration::from_secs(15);

    pub(super) fn forward(sender: Sender<i32>) -> io::Result<()> {
        let mut signals = Signals::new(heeded(&[SIGINT, SIGTERM, SIGHUP]))?;
        thread::spawn(move || {
            let Some(signal) = signals.forever().next() else { return };
            let _ = sender.send(signal);
            thread::sleep(REPEAT_TIME);
            signals.pending().for_each(drop);
            for _ in 0..FLUSH_TIME_MAX.as_millis() / REPEAT_TIME.as_millis() {
                thread::sleep(REPEAT_TIME);
                if signals.pending().next().is_some() {
                    break;
                }
            }
            let _ = emulate_default_handler(signal);
        });
        Ok(())
    }
}
