//! Timers for [held output](Connection::hold_output): replies that wait briefly so that several leave in one write.
//!
//! Most holds are equally long, so a new deadline usually goes to the end of the sorted queue.

use super::{Connections, Entry};
use crate::data_plane::client_socket::ClientSocket;
use crate::data_plane::job::DEADLINE_SLACK;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use violet_base::time::Instant;
use violet_core::memcached::Connection;

/// The deadlines at which connections must write their held output.
#[derive(Default)]
pub(super) struct Holds {
    /// Each hold's deadline in nanoseconds and its connection, earliest first. Holds that ended early are removed lazily.
    queue: Mutex<VecDeque<(u64, Arc<Entry>)>>,
    /// The earliest deadline in `queue`, readable without the lock; 0 if the queue is empty.
    first: AtomicU64,
}

impl Holds {
    pub(super) fn deadline(&self) -> Instant {
        match self.first.load(SeqCst) {
            0 => Instant::FAR,
            first => Instant::from_nanos(first),
        }
    }

    fn push(&self, until: u64, entry: &Arc<Entry>) {
        let mut queue = self.queue.lock();
        let place = queue.iter().rposition(|(other, _)| *other <= until).map_or(0, |before| before + 1);
        queue.insert(place, (until, Arc::clone(entry)));
        self.first.store(queue[0].0, SeqCst);
    }

    fn pop_due(&self, now: Instant) -> Option<Arc<Entry>> {
        let mut queue = self.queue.lock();
        while queue.pop_front_if(|(until, entry)| entry.held_until.load(Relaxed) != *until).is_some() {}
        let due = queue.pop_front_if(|(until, _)| *until <= now.as_nanos());
        self.first.store(queue.front().map_or(0, |(until, _)| *until), SeqCst);
        due.map(|(_, entry)| entry)
    }
}

impl Connections {
    /// Writes a connection's output unless it is held, and returns the number of bytes written.
    #[inline]
    pub(super) fn write(
        &self,
        entry: &Arc<Entry>,
        client: &mut ClientSocket,
        connection: &mut Connection,
        now: Instant,
    ) -> usize {
        let Some(until) = connection.hold_output(now).filter(|_| self.allowance().is_ample()) else {
            entry.held_until.store(0, Relaxed);
            return client.write(connection, now);
        };
        if entry.held_until.swap(until.as_nanos(), Relaxed) != until.as_nanos() {
            self.holds.push(until.as_nanos(), entry);
            self.thread_signals
                .get()
                .inspect(|thread_signals| thread_signals.wake_for(|| until - DEADLINE_SLACK));
        }
        0
    }

    /// Writes the output that has been held for long enough.
    #[inline]
    pub(super) fn end_holds(&self, now: Instant) {
        while self.holds.deadline() != Instant::FAR
            && let Some(entry) = self.holds.pop_due(now)
        {
            self.settle(&entry, &mut entry.socket.lock(), now);
        }
    }
}
