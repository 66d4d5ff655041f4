//! Lines for the user on standard error, which no thread of a node waits for.
//!
//! A pipe that is not read, a stopped terminal and a slow disk hold up the thread that writes to them. So a thread of
//! its own writes, and what it cannot take in time is lost and counted.

use crossbeam_channel::{Sender, bounded};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Builder;
use std::time::{Duration, Instant};

/// So many messages may wait to be written.
const WAITING_MAX: usize = 1_024;
/// At its end a node waits this long for its last lines to be taken.
const FAREWELL: Duration = Duration::from_millis(200);

static INLET: OnceLock<Sender<String>> = OnceLock::new();
/// Messages given to the thread, and those that it has done with.
static GIVEN: AtomicU64 = AtomicU64::new(0);
static DONE: AtomicU64 = AtomicU64::new(0);
static LOST: AtomicU64 = AtomicU64::new(0);

/// Writes some lines soon, each with its end.
pub fn write(lines: String) {
    if lines.is_empty() {
        return;
    }
    match INLET.get_or_init(start).try_send(lines) {
        Ok(()) => GIVEN.fetch_add(1, Ordering::Relaxed),
        Err(_) => LOST.fetch_add(1, Ordering::Relaxed),
    };
}

/// Has panics written here, too. A worker goes on after one, and the end of any other thread is that of the process: neither
/// may wait for who reads.
pub fn take_panics() {
    // Later the system may refuse the thread that writes.
    let _ = INLET.get_or_init(start);
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace =
            if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
        write(format!("thread '{}' {panic}\n{trace}", thread.name().unwrap_or_default()));
        finish();
    }));
}

/// Waits a moment for the last lines.
pub(crate) fn finish() {
    let begun = Instant::now();
    while DONE.load(Ordering::Relaxed) < GIVEN.load(Ordering::Relaxed) && begun.elapsed() < FAREWELL {
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn start() -> Sender<String> {
    let (inlet, outlet) = bounded::<String>(WAITING_MAX);
    let work = move || {
        for lines in outlet {
            let lost = LOST.swap(0, Ordering::Relaxed);
            // What cannot be written is lost; the node goes on.
            let mut stderr = std::io::stderr();
            if 0 < lost {
                let _ =
                    writeln!(stderr, "violet: {lost} log messages dropped: stderr was not read fast enough");
            }
            let _ = stderr.write_all(lines.as_bytes());
            DONE.fetch_add(1, Ordering::Relaxed);
        }
    };
    // Without the thread all lines are lost, which is no reason to end.
    let _ = Builder::new().name("lines".into()).spawn(work);
    inlet
}
