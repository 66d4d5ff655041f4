//! The graceful end of the memcached port: its connections finish the commands that they have received, and then close.
//!
//! Any thread may request it, and the listener runs it while the node is still a member. Invariant: a connection's input ends
//! only while its socket is empty, so every command that arrived before the request runs, or a warning is logged.

use super::connections::Connections;
use crate::logging::log_format;
use mio::net::TcpStream;
use violet_base::events::{Event, Level};
use violet_base::time::{Duration, Instant};

/// The longest drain. It covers two command timeouts, and leaves time for an fsync within the 10 s of `docker stop`.
pub const DRAIN_TIME_MAX: Duration = Duration::from_secs(8);
/// For this long only idle connections are closed, because a `noreply` client cannot tell which commands came too late.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(1);
/// A memcached connection stays open until it is this old. PHP opens one per page, and writes the session at its end.
const AGE_MIN: Duration = Duration::from_secs(2);
/// How often the connections are checked.
pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(10);

/// A drain in progress.
pub(crate) struct Drain {
    started: Instant,
    /// When [`Drain::check`] is next due; `Instant::FAR` once the drain has ended.
    pub(crate) check_at: Instant,
    timeouts_before: u64,
}

impl Drain {
    pub(crate) fn new(now: Instant, connections: &Connections) -> Self {
        Self { started: now, check_at: now, timeouts_before: connections.timeouts() }
    }

    /// Closes the connections that are done, or all at the time limit.
    pub(crate) fn check(&mut self, now: Instant, connections: &Connections) {
        if now < self.check_at {
            return;
        }
        let elapsed = now.since(self.started);
        for entry in connections.entries() {
            let start = if entry.is_native_protocol {
                self.started
            } else {
                self.started.max(entry.opened_at + AGE_MIN)
            };
            if start <= now {
                connections.wind_down(&entry, now, IDLE_WAIT_MAX <= now.since(start));
            }
        }
        let open = connections.entries();
        if !open.is_empty() && elapsed < DRAIN_TIME_MAX {
            return self.check_at = now + CHECK_EVERY;
        }
        open.iter().for_each(|entry| connections.close(entry));
        warn_of_losses(open.len(), connections.timeouts() - self.timeouts_before);
        self.check_at = Instant::FAR;
        connections.end_drain();
    }
}

fn warn_of_losses(unfinished: usize, timeouts: u64) {
    let seconds = DRAIN_TIME_MAX.as_secs();
    let outcome = match (unfinished, timeouts) {
        (0, 0) => return,
        (0, _) => "is incomplete".to_owned(),
        _ => format!("gave up after {seconds} s"),
    };
    let text = format!(
        "the memcached drain {outcome}; received commands may not have run \
         (unfinished connections: {unfinished}, timeouts: {timeouts})"
    );
    log_format::tell(&Event { level: Level::Error, name: "drain-incomplete", text });
}

/// Whether the kernel still holds replies for this client. It would discard them if the client wrote to the closed socket.
#[cfg(target_os = "linux")]
pub(crate) fn has_unsent(stream: &TcpStream) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    // With this low-water mark, a socket is writable only when it has sent everything.
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(1).is_ok()
        && poll(&mut [PollFd::new(stream, PollFlags::OUT)], Some(&Timespec::default())) != Ok(1)
}

/// Always `false`: unsent replies are detected only on Linux.
#[cfg(not(target_os = "linux"))]
pub(crate) fn has_unsent(_: &TcpStream) -> bool {
    false
}

#[cfg(test)]
mod tests {
    #[test]
    #[cfg(target_os = "linux")]
    fn replies_are_unsent_until_the_client_has_room_for_them() {
        use std::io::{Read, Write};
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        let mut stream = super::TcpStream::from_std(stream);
        let bytes = std::iter::from_fn(|| stream.write(&[0; 65_536]).ok()).sum();
        assert!(super::has_unsent(&stream));
        client.read_exact(&mut vec![0; bytes]).unwrap();
        assert!(!super::has_unsent(&stream));
    }
}
