//! Memcached clients that act on the whole key space: steady writes of new keys, which keep memory full, and `flush_all`.
//!
//! Their own keys are never read. The checkers look at what they do to the keys of the other clients.

use super::World;
use super::events::Event;
use crate::checks::floors::Flush;
use crate::faults::fault_log::Window;
use crate::world::host::State;
use violet_base::time::{Duration, Instant};

/// Steady writes of new keys.
#[derive(Clone, Copy, Debug)]
pub struct Stream {
    /// When it ends.
    pub until: Instant,
    /// The average rate of its values.
    pub bytes_per_second: usize,
    /// The longest of them.
    pub value_bytes_max: usize,
    /// Each item has one of these TTLs, where 0 is none.
    pub ttls_s: &'static [u64],
}

impl Stream {
    /// Values up to this size fill a node with few writes.
    pub const LARGE_BYTES: usize = 16_000;
}

impl World {
    /// Sends the next write of a stream, and plans the one after it.
    pub fn write_stream(&mut self, stream: Stream) {
        let mut rng = self.rng("stream", self.sequence);
        let (bytes, ttl) =
            (1 + rng.index(stream.value_bytes_max), stream.ttls_s[rng.index(stream.ttls_s.len())]);
        self.send_to_any(&format!(
            "set stream{} 0 {ttl} {bytes}\r\n{}\r\n",
            self.sequence,
            "s".repeat(bytes)
        ));
        let next = self.now + Duration::from_micros((1_000_000 * bytes / stream.bytes_per_second) as u64);
        if next < stream.until {
            self.push(next, Event::Stream(stream));
        }
    }

    /// Plans a `flush_all` through a random node.
    pub fn flush_at(&mut self, at: Instant) {
        self.push(at, Event::Flush);
    }

    pub(super) fn begin_flush(&mut self) {
        if let Some(session) = self.send_to_any("flush_all\r\n") {
            let window = Window { since: self.now, until: Instant::FAR };
            self.history.floors.flushes.push(Flush { session, window, is_acknowledged: false });
        }
    }

    /// Records the replies to flushes.
    pub(super) fn end_flushes(&mut self) {
        for flush in self.history.floors.flushes.iter_mut().filter(|it| it.window.until == Instant::FAR) {
            let session = &self.sessions[flush.session];
            if session.is_closed {
                (flush.window.until, flush.is_acknowledged) = (self.now, session.received == b"OK\r\n");
            }
        }
    }

    fn send_to_any(&mut self, command: &str) -> Option<usize> {
        let mut nodes = self.living();
        nodes.retain(|node| self.hosts[*node].state == State::Up);
        let node = *nodes.get(self.rng("front end", self.sequence).index(nodes.len().max(1)))?;
        Some(self.send_memcached(node, command.as_bytes()))
    }
}
