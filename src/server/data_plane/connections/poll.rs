//! Turns the events of the connections' sockets into turns, for the listener and for workers that poll themselves.
//!
//! Invariant: the kernel reports each event to one thread, which must serve or queue that connection.

use super::{Connections, Entry};
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Poll, Registry, Token};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

/// A connection's token is its index in the table plus this.
pub(crate) const FIRST_CONNECTION: usize = 32;

/// An event of a connection's socket. Without either flag, the socket has become writable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readiness {
    token: Token,
    is_readable: bool,
    has_hung_up: bool,
}

impl From<&Event> for Readiness {
    fn from(event: &Event) -> Self {
        Self {
            token: event.token(),
            is_readable: event.is_readable(),
            has_hung_up: event.is_read_closed() || event.is_error(),
        }
    }
}

/// A poll that several threads can ask at once. The listener's own poll reports when it has events.
pub(crate) struct SharedPoll(Poll);

impl SharedPoll {
    /// `None` on systems without epoll, where only the listener polls.
    pub(crate) fn open() -> io::Result<Option<Self>> {
        cfg!(target_os = "linux").then(|| Poll::new().map(Self)).transpose()
    }

    pub(crate) fn registry(&self) -> &Registry {
        self.0.registry()
    }

    pub(crate) fn nest_in(&self, outer: &Registry, token: Token) -> io::Result<()> {
        outer.register(&mut SourceFd(&self.0.as_raw_fd()), token, Interest::READABLE)
    }

    /// Takes up to `N` events without waiting, and returns whether there may be more. mio's own call needs exclusive access.
    #[cfg(target_os = "linux")]
    fn take<const N: usize>(&self, mut handle: impl FnMut(Readiness)) -> bool {
        use rustix::event::epoll::{EventFlags, wait};
        let mut buffer = [std::mem::MaybeUninit::uninit(); N];
        // Only a signal can make the call fail.
        let Ok((events, _)) = wait(self.registry(), &mut buffer, Some(&Default::default())) else {
            return true;
        };
        for event in &*events {
            let (flags, data) = (event.flags, event.data);
            handle(Readiness {
                token: Token(data.u64() as usize),
                is_readable: flags.intersects(EventFlags::IN | EventFlags::PRI),
                has_hung_up: flags.intersects(EventFlags::HUP | EventFlags::RDHUP | EventFlags::ERR),
            });
        }
        events.len() == N
    }

    #[cfg(not(target_os = "linux"))]
    fn take<const N: usize>(&self, _: impl FnMut(Readiness)) -> bool {
        unreachable!("it is opened only on Linux")
    }
}

impl Connections {
    /// Appends the connection to `due`, unless it waits for a turn already. An event of a closed connection may reach the
    /// successor at its index, which then only reads in vain.
    pub(crate) fn on_event(&self, event: Readiness, due: &mut Vec<Arc<Entry>>) {
        let Some(entry) = &self.table.read()[event.token.0 - FIRST_CONNECTION] else { return };
        if event.has_hung_up {
            entry.has_hung_up.store(true, SeqCst);
        }
        if event.has_hung_up || event.is_readable {
            entry.is_readable.store(true, SeqCst);
        }
        if !entry.is_queued.swap(true, SeqCst) {
            due.push(Arc::clone(entry));
        }
    }

    /// Passes up to `N` events of the shared poll to [`Self::on_event`]. Returns whether there may be more.
    pub(crate) fn poll<const N: usize>(&self, due: &mut Vec<Arc<Entry>>) -> bool {
        0 < self.count.load(Relaxed) + self.stream_count.load(Relaxed)
            && self.poll.as_ref().is_some_and(|poll| poll.take::<N>(|event| self.on_event(event, due)))
    }
}
