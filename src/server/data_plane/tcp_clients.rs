//! The listener's part of the memcached port and of client streams: it admits connections, and collects those that have work.
//!
//! Invariant: a connection beyond its limit or outside `allow-clients` is closed before any command is read. At a limit,
//! the [acceptor](crate::net::acceptor) first tries to make room.

use super::client_socket::ClientSocket;
use super::connections::{Connections, Entry, FIRST_CONNECTION, INDEX_BITS, Readiness};
use super::drain::Drain;
use crate::credentials::{Credentials, Incident};
use crate::net::acceptor::{self, ACCEPTS_A_ROUND_MAX, Acceptor, BACKLOG, Shortage};
use crate::net::arrival;
use crate::system::descriptors::Port;
use crate::system::random::new_nonce;
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use violet_base::config::{Config, TlsMode};
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_core::memcached::Connection;
use violet_core::outbox::Outbox;
use violet_wire::stream::Greeting;
use violet_wire::{Refusal, Status};

/// The token of the listening socket. The other TCP tokens are above it, and those of the lanes below.
pub(crate) const FIRST_TOKEN: usize = 16;
/// The token of the connections' own poll, and the most events of one call.
const SHARED_POLL: usize = FIRST_TOKEN + 1;
const EVENTS_MAX: usize = 256;
/// The most client streams.
pub(crate) const STREAMS_MAX: usize = 512;
/// TCP keepalive frees the connections of hosts that are gone.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(300);

/// The listening socket and the connections to serve.
pub(crate) struct TcpClients {
    /// The memcached port; `None` if there is none, and from the start of the drain.
    listener: Option<Acceptor>,
    drain: Option<Drain>,
    pub(crate) connections: Arc<Connections>,

    tls: TlsMode,
    credentials: Arc<Credentials>,
    connections_max: usize,
    /// The high bits of the last connection's ID. They start at random, so that no ID of an earlier process returns.
    serial: u64,

    scan_at: Instant,
    /// The shared poll may have events.
    has_events: bool,
    /// The connections that wait for a thread.
    pub(crate) due: Vec<Arc<Entry>>,
}

impl TcpClients {
    pub(crate) fn new(
        listener: Option<Acceptor>,
        connections: Arc<Connections>,
        credentials: Arc<Credentials>,
        config: &Config,
        seed: u64,
    ) -> Self {
        Self {
            listener,
            drain: None,
            connections,
            tls: config.memcached_tls,
            credentials,
            connections_max: config.memcached_connections,
            serial: seed,
            scan_at: Instant::ZERO,
            has_events: false,
            due: Vec::new(),
        }
    }

    pub(crate) fn register(&mut self, registry: &Registry) -> io::Result<()> {
        self.connections.poll.iter().try_for_each(|poll| poll.nest_in(registry, Token(SHARED_POLL)))?;
        self.listener
            .iter_mut()
            .try_for_each(|it| registry.register(&mut it.listener, Token(FIRST_TOKEN), Interest::READABLE))
    }

    /// Whether there is any socket to poll or work to do. A node that has only UDP clients skips both.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.listener.is_some()
            || 0 < self.connections.stream_count.load(Relaxed)
            || !self.due.is_empty()
            || self.deadline() != Instant::FAR
    }

    /// Takes an event whose token is at least [`FIRST_TOKEN`].
    pub(crate) fn on_event(&mut self, event: &Event) {
        match event.token().0 {
            FIRST_TOKEN => self.listener.iter_mut().for_each(Acceptor::on_ready),
            SHARED_POLL => self.has_events = true,
            _ => self.connections.on_event(Readiness::from(event), &mut self.due),
        }
    }

    /// When [`TcpClients::collect`] should be called without an event.
    pub(crate) fn deadline(&self) -> Instant {
        if self.has_events {
            return Instant::ZERO;
        }
        let accept_at = self.listener.as_ref().map_or(Instant::FAR, Acceptor::deadline);
        self.drain.as_ref().map_or(accept_at, |drain| drain.check_at).min(self.connections.deadline())
    }

    /// Accepts connections, adds those that are ready or overdue to `due`, and runs the drain.
    pub(crate) fn collect(&mut self, now: Instant, registry: &Registry, outbox: &Outbox) {
        self.has_events = self.has_events && self.connections.poll::<EVENTS_MAX>(&mut self.due);
        self.accept(now, registry, outbox, ACCEPTS_A_ROUND_MAX);
        outbox.count_many(
            Metric::MemcachedStalled,
            self.connections.take_due(now, (&mut self.scan_at, &mut self.due)),
        );
        for stream in self.connections.take_new_streams() {
            let is_accepted = self.admit_stream(now, registry, stream).is_some();
            outbox.count(if is_accepted { Metric::StreamsAccepted } else { Metric::StreamsRefused });
        }
        if self.drain.is_none() && self.connections.is_draining() {
            // Connections in the backlog may have delivered commands already.
            self.listener.iter_mut().for_each(Acceptor::on_ready);
            self.accept(now, registry, outbox, BACKLOG + 1);
            (self.listener, self.drain) = (None, Some(Drain::new(now, &self.connections)));
        }
        self.drain.iter_mut().for_each(|drain| drain.check(now, &self.connections));
    }

    fn accept(&mut self, now: Instant, registry: &Registry, outbox: &Outbox, count_max: usize) {
        for _ in 0..count_max {
            let Some((stream, from)) = self.listener.as_mut().and_then(|it| it.accept(now)) else { return };
            let is_accepted = self.admit(now, registry, stream, from).is_some();
            outbox.count(if is_accepted { Metric::MemcachedAccepted } else { Metric::MemcachedRefused });
        }
    }

    fn admit(
        &mut self,
        now: Instant,
        registry: &Registry,
        mut stream: TcpStream,
        from: SocketAddr,
    ) -> Option<()> {
        if !self.connections.node.access().admission().allows(from.ip()) {
            self.credentials.audit.report("memcached", from, &Incident::NotAllowed);
            return None;
        }
        let is_full = self.connections_max <= self.connections.count.load(Relaxed);
        let displace = |shortage| {
            self.connections.displace_pending()
                || (shortage == Shortage::Descriptor && self.displace_stream(now, shortage))
        };
        if !acceptor::make_room(Port::Memcached, &mut stream, is_full, displace) {
            self.credentials.audit.report("memcached", from, &Incident::Full);
            // It is closed whether or not it gets the reason.
            let _ = stream.write(b"ERROR Too many open connections\r\n");
            return None;
        }
        let (socket, users) = (
            ClientSocket::accepted((stream, from), now, self.tls, &self.credentials),
            self.credentials.users(),
        );
        self.insert(registry, socket, |id| match users {
            Some(users) => Connection::new(id, now).with_source(from).with_login(users),
            None => Connection::new(id, now).with_source(from),
        })
    }

    fn displace_stream(&self, now: Instant, shortage: Shortage) -> bool {
        let Some((from, was_unproven)) = self.connections.displace_stream(now, shortage) else {
            return false;
        };
        self.credentials.audit.count(Metric::StreamsDisplaced);
        if was_unproven {
            self.credentials.audit.report("native", from, &Incident::Unproven);
        }
        true
    }

    fn admit_stream(&mut self, now: Instant, registry: &Registry, mut stream: TcpStream) -> Option<()> {
        let (from, nonce, connections) =
            (stream.peer_addr().ok()?, new_nonce()?, Arc::clone(&self.connections));
        let (admission, is_full) =
            (connections.node.access().admission(), STREAMS_MAX <= connections.stream_count.load(Relaxed));
        let displace = |shortage| {
            (shortage == Shortage::Descriptor && connections.displace_pending())
                || self.displace_stream(now, shortage)
        };
        // Where streams prove a key, that may be the cluster key, which is valid from any address.
        let status = if !admission.requires_key() && !admission.allows(from.ip()) {
            self.credentials.audit.report("native", from, &Incident::NotAllowed);
            Refusal::SourceNotAllowed.status()
        } else if connections.is_draining() {
            Status::Overload
        } else if acceptor::make_room(Port::Memcached, &mut stream, is_full, displace) {
            return self.insert(registry, ClientSocket::open(stream), |id| {
                Connection::new(id, now).into_native_protocol(
                    &connections.node,
                    &connections.options,
                    from,
                    nonce,
                )
            });
        } else {
            self.credentials.audit.report("native", from, &Incident::Full);
            Status::Overload
        };
        let mut greeting = Vec::new();
        Greeting { status, value_bytes_max: 0, nonce }.encode(&mut greeting);
        let _ = stream.write(&greeting);
        None
    }

    /// Adds a socket to the poll and the table. `open` gets its ID.
    fn insert(
        &mut self,
        registry: &Registry,
        mut socket: ClientSocket,
        open: impl FnOnce(u64) -> Connection,
    ) -> Option<()> {
        let stream = &mut socket.stream;
        stream.set_nodelay(true).ok()?;
        arrival::ask_for_times(stream);
        SockRef::from(&*stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER)).ok()?;
        let table = &mut *self.connections.table.write();
        let index = table.iter().position(Option::is_none).unwrap_or(table.len());
        let registry = self.connections.poll.as_ref().map_or(registry, |poll| poll.registry());
        registry
            .register(stream, Token(FIRST_CONNECTION + index), Interest::READABLE | Interest::WRITABLE)
            .ok()?;
        self.serial = self.serial.wrapping_add(1);
        table.resize(table.len().max(index + 1), None);
        let id = self.serial << INDEX_BITS | index as u64;
        let connection = open(id);
        self.connections.count_of(&connection).fetch_add(1, Relaxed);
        self.connections.note_pending(id, &socket);
        table[index] = Some(Arc::new(Entry::new(id, socket, connection)));
        Some(())
    }
}
