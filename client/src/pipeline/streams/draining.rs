//! Takes streams out of use without failing their calls.
//!
//! A *draining* stream takes no new request, and makes way for a new one to its server. Its replies still count, and it is closed
//! once no call awaits one. A stream drains if it has unsent bytes of an abandoned write, falls silent after reuse, is too old,
//! or rejects a timely request as too late.

use std::net::SocketAddr;
use std::time::Duration;

use super::{StreamSocket, Streams, Timeouts};

/// The most replaced streams of a lane. A further draining stream keeps its place, so that new calls wait.
pub(super) const REPLACED_MAX: usize = 8;
/// Far below the 49 days after which a start deadline would overflow its field.
pub(super) const AGE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Identifies a stream within its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    pub(super) server: SocketAddr,
    /// Its number among the replaced streams; `None` for the server's current stream.
    pub(super) replaced: Option<usize>,
}

impl StreamId {
    pub(super) fn current(server: SocketAddr) -> Self {
        Self { server, replaced: None }
    }
}

impl<S: StreamSocket> Streams<S> {
    /// Ends a stream's output at its first abandoned write. The requests behind it start over, at no cost to their calls.
    pub(super) fn cut_abandoned(&mut self, stream: StreamId) {
        let connection = self.connections.get_mut(&stream).expect("the caller listed it");
        let is_live =
            |ticket| self.transfers.get(&ticket).is_some_and(|transfer| transfer.is_live(self.clock.now));
        for request in connection.cut(is_live) {
            if let Some(transfer) = self.transfers.get_mut(&request.ticket) {
                transfer.on_unsent(self.clock.now, stream);
            }
        }
    }

    /// Replaces a stream that must drain. It must just have been read, because a stall of the caller is not silence.
    pub(super) fn drain(&mut self, stream: StreamId, timeouts: Timeouts) {
        let is_silent = self.connections[&stream].is_reused && self.is_silent(stream, timeouts.stall);
        let connection = self.connections.get_mut(&stream).expect("the caller listed it");
        if is_silent && !connection.is_draining {
            log::info!("stream to {} is silent; replacing it", stream.server);
            self.silent_since = self.silent_since.max(Some(connection.progress_at));
        }
        connection.is_draining |= is_silent || connection.opened_at + AGE_MAX <= self.clock.now;
        if connection.has_short_reads()
            && (connection.is_draining || self.clock.has_reached(connection.progress_at + timeouts.step))
        {
            connection.give_up_short_reads(&mut self.notices);
        }
        if connection.is_draining && stream.replaced.is_none() {
            self.make_way(stream);
        }
    }

    /// Closes the draining streams on which no call awaits a reply.
    pub(super) fn close_drained(&mut self) {
        let drained = self.connections.extract_if(.., |_, connection| {
            connection.is_draining
                && !connection.awaited.iter().any(|request| self.transfers.contains_key(&request.ticket))
        });
        for (_, connection) in drained {
            connection.close();
            // Calls may be waiting for its place.
            self.clock.wake_at = self.clock.now;
        }
    }

    fn make_way(&mut self, stream: StreamId) {
        let is_free = |&number: &usize| self.connections.keys().all(|other| other.replaced != Some(number));
        let Some(number) = (0..REPLACED_MAX).find(is_free) else { return };
        let replaced = StreamId { replaced: Some(number), ..stream };
        let connection = self.connections.remove(&stream).expect("the caller found it");
        self.connections.insert(replaced, connection);
        let holders = self.transfers.values_mut().flat_map(|transfer| &mut transfer.holders);
        holders.filter(|holder| **holder == stream).for_each(|holder| *holder = replaced);
    }

    /// Closes the streams that have been idle since another fell silent. A firewall has probably forgotten them too.
    pub(in crate::pipeline) fn close_idle(&mut self, since: Duration) {
        self.connections.retain(|_, connection| !connection.is_idle() || since < connection.progress_at);
    }
}
