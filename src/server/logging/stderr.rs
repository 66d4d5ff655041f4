//! Asynchronous logging to stderr, through a bounded queue and a writer thread.
//!
//! A full pipe, a stopped terminal or a slow disk blocks the thread that writes to it. Invariant: logging never
//! blocks the caller; messages that overflow the queue are dropped and counted.

use crossbeam_channel::{Sender, bounded};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Builder;
use std::time::{Duration, Instant};

/// Capacity of the queue, in messages.
const WAITING_MAX: usize = 1_024;
/// Longest wait for the queue to drain at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

static QUEUE: OnceLock<Sender<String>> = OnceLock::new();
/// Messages queued, processed and dropped.
static QUEUED: AtomicU64 = AtomicU64::new(0);
static DONE: AtomicU64 = AtomicU64::new(0);
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Queues newline-terminated lines.
pub fn write(lines: String) {
    if lines.is_empty() {
        return;
    }
    match QUEUE.get_or_init(start).try_send(lines) {
        Ok(()) => QUEUED.fetch_add(1, Ordering::Relaxed),
        Err(_) => DROPPED.fetch_add(1, Ordering::Relaxed),
    };
}

/// Whether this process has begun to use the queue. A direct write would then block behind a stalled queued one.
#[must_use]
pub fn is_queued() -> bool {
    QUEUE.get().is_some()
}

/// Routes panic messages through the queue. A worker continues after a panic and any other thread exits the process;
/// neither may block on stderr.
pub fn install_panic_hook() {
    // Start the writer now, because spawning may fail later.
    let _ = QUEUE.get_or_init(start);
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace =
            if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
        write(format!("thread '{}' {panic}\n{trace}", thread.name().unwrap_or_default()));
        finish();
    }));
}

/// Waits briefly for the queue to drain.
pub fn finish() {
    let begun = Instant::now();
    while DONE.load(Ordering::Relaxed) < QUEUED.load(Ordering::Relaxed) && begun.elapsed() < FLUSH_TIMEOUT {
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn start() -> Sender<String> {
    let (sender, receiver) = bounded::<String>(WAITING_MAX);
    let work = move || {
        for lines in receiver {
            let lost = DROPPED.swap(0, Ordering::Relaxed);
            // A write error loses the message but does not stop the node.
            let mut stderr = std::io::stderr();
            if 0 < lost {
                let _ =
                    writeln!(stderr, "violet: {lost} log messages dropped: stderr was not read fast enough");
            }
            let _ = stderr.write_all(lines.as_bytes());
            DONE.fetch_add(1, Ordering::Relaxed);
        }
    };
    // Without the thread all messages are lost, but the node can still serve.
    let _ = Builder::new().name("lines".into()).spawn(work);
    sender
}
