//! Which memcached connection or client stream makes room for a new one. An admitted memcached client never does, because few
//! of them retry.

use super::{Connections, Entry, held_bytes};
use crate::data_plane::client_socket::ClientSocket;
use crate::net::acceptor::unproven::{self, Arrival, SourcePriority};
use crate::net::acceptor::{DISPLACED, Shortage};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use violet_base::time::{Duration, Instant};
use violet_core::memcached::Connection;

/// How many streams may be in their handshake, and for how long, before they rank below idle ones. Otherwise the
/// clients that reach a full node together would displace each other.
const HANDSHAKES_KEPT: (usize, Duration) = (64, Duration::from_secs(1));
/// A new stream keeps its place for so long while its first request is on the way. Among busy streams it is the only idle
/// one, so clients that arrive within one RTT would otherwise displace each other, and none would be served.
const FIRST_REQUEST_WITHIN: Duration = Duration::from_secs(1);

impl Connections {
    /// Records a socket whose handshake or login is in progress. Returns a connection that must make room for it.
    pub(crate) fn note_pending(&self, id: u64, client: &ClientSocket) -> Option<u64> {
        let (from, since) = client.pending()?;
        self.pending.lock().insert(id, from.ip(), since, client.held_bytes())
    }

    /// Updates the pending sockets after a turn, in which the client may have been admitted or timed out. Returns a
    /// connection that must make room for it.
    #[inline(never)]
    pub(super) fn review(
        &self,
        entry: &Entry,
        client: &mut ClientSocket,
        connection: &mut Connection,
        now: Instant,
    ) -> Option<u64> {
        let was_pending = client.pending().is_some();
        client.review(connection, now);
        if was_pending && client.pending().is_none() {
            self.pending.lock().remove(entry.id);
            self.account(entry, held_bytes(client, connection));
        }
        self.note_pending(entry.id, client)
    }

    /// Closes a pending connection for the sake of a new one. Returns whether there was any.
    pub(crate) fn displace_pending(&self) -> bool {
        let id = self.pending.lock().pop();
        id.inspect(|id| self.displace(*id, DISPLACED)).is_some()
    }

    /// Closes a connection, unless it has been admitted since it was chosen.
    pub(super) fn displace(&self, id: u64, why: &'static str) {
        let Some(entry) = self.entry(id) else { return };
        let socket = &mut *entry.socket.lock();
        if let Some((client, _)) = socket.as_mut().filter(|(client, _)| client.pending().is_some()) {
            client.abandon(why);
            self.close_locked(&entry, socket);
        }
    }

    /// Closes an unproven stream, or else the longest idle one. Returns its source, and whether it was unproven.
    pub(crate) fn displace_stream(&self, now: Instant, shortage: Shortage) -> Option<(SocketAddr, bool)> {
        let streams = Vec::from_iter(
            self.table.read().iter().flatten().filter(|entry| entry.is_native_protocol).cloned(),
        );
        let (mut unproven, mut idle) = (Vec::new(), Vec::new());
        for entry in &streams {
            // One that a thread is serving is not idle.
            let Some(socket) = entry.socket.try_lock() else { continue };
            let Some((_, connection)) = &*socket else { continue };
            let (source, since) = (connection.source(), connection.active_at());
            if !connection.is_admitted() {
                unproven.push((
                    (entry, source),
                    Arrival::new(SourcePriority::of(&self.node, source.ip()), source.ip(), since),
                ));
            } else if (connection.is_idle() && !entry.is_readable.load(SeqCst))
                || self.is_stalled(now, entry, connection)
            {
                idle.push(((entry, source), since));
            }
        }
        if !idle.is_empty() && unproven.len() <= HANDSHAKES_KEPT.0 {
            unproven.retain(|(_, arrival)| HANDSHAKES_KEPT.1 <= now.since(arrival.since));
        }
        idle.retain(|((entry, _), _)| {
            !keeps_place(shortage, entry.is_used.load(Relaxed), now.since(entry.opened_at))
        });
        let longest_idle = idle.iter().min_by_key(|(_, since)| *since).map(|(stream, _)| stream);
        let (entry, source) =
            unproven::choose(unproven.iter().map(|(stream, arrival)| (stream, arrival))).or(longest_idle)?;
        self.close(entry);
        Some((*source, !unproven.is_empty()))
    }
}

/// Whether an idle stream is too new to be displaced. None is when descriptors are short, because memcached clients need
/// them too and do not retry.
fn keeps_place(shortage: Shortage, is_used: bool, age: Duration) -> bool {
    shortage == Shortage::Place && !is_used && age < FIRST_REQUEST_WITHIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_stream_keeps_its_place_until_its_first_request_is_due() {
        assert!(keeps_place(Shortage::Place, false, FIRST_REQUEST_WITHIN / 2));
        assert!(!keeps_place(Shortage::Place, false, FIRST_REQUEST_WITHIN));
        assert!(!keeps_place(Shortage::Place, true, Duration::ZERO));
        assert!(!keeps_place(Shortage::Descriptor, false, Duration::ZERO));
    }
}
