//! The listener's part of the memcached port and of client streams: it admits connections, and collects those that have work.
//!
//! Invariant: a connection beyond its limit or outside `allow-clients` is closed before any command is read. At the limit,
//! a new memcached connection takes the place of one that has not completed its handshake or login.

use super::bulk::new_nonce;
use super::client_socket::ClientSocket;
use super::connections::{Connections, Entry, INDEX_BITS};
use super::drain::Drain;
use crate::config::{Config, Networks, TlsMode};
use crate::credentials::Credentials;
use crate::descriptors::Port;
use crate::memcached::Connection;
use crate::metrics::Metric;
use crate::outbox::Outbox;
use crate::time::{Duration, Instant};
use mio::event::Event;
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use violet_client::wire::stream::Greeting;
use violet_client::{Refusal, Status};

/// The token of the listening socket. Those of the connections follow it, and the lanes' are below.
pub(super) const FIRST_TOKEN: usize = 16;
/// Connections that the kernel keeps until they are accepted.
pub(super) const BACKLOG: i32 = 1_024;
/// The most client streams.
pub(super) const STREAMS_MAX: usize = 512;
/// Connections accepted before others get their turn.
const ACCEPTS_A_ROUND_MAX: usize = 64;
/// How long nothing is accepted after the system had no file descriptor or memory for it.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// TCP keepalive frees the connections of hosts that are gone.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(300);

/// The listening socket and the connections to serve.
pub(super) struct TcpClients {
    /// The memcached port; `None` if there is none, and from the start of the drain.
    listener: Option<TcpListener>,
    drain: Option<Drain>,
    pub(super) connections: Arc<Connections>,
    allowed: Networks,
    tls: TlsMode,
    credentials: Arc<Credentials>,
    connections_max: usize,
    /// The high bits of the last connection's ID. They start at random, so that no ID of an earlier process returns.
    serial: u64,
    /// When to accept again; far when the poll will tell.
    accept_at: Instant,
    scan_at: Instant,
    /// The connections that wait for a thread.
    pub(super) due: Vec<Arc<Entry>>,
}

impl TcpClients {
    pub(super) fn new(
        listener: Option<TcpListener>,
        connections: Arc<Connections>,
        credentials: Arc<Credentials>,
        config: &Config,
        seed: u64,
    ) -> Self {
        let (allowed, connections_max) = (config.allow_clients.clone(), config.memcached_connections);
        let (accept_at, scan_at) =
            (if listener.is_some() { Instant::ZERO } else { Instant::FAR }, Instant::ZERO);
        Self {
            listener,
            drain: None,
            connections,
            allowed,
            tls: config.memcached_tls,
            credentials,
            connections_max,
            serial: seed,
            accept_at,
            scan_at,
            due: Vec::new(),
        }
    }

    pub(super) fn register(&mut self, registry: &Registry) -> io::Result<()> {
        self.listener
            .iter_mut()
            .try_for_each(|it| registry.register(it, Token(FIRST_TOKEN), Interest::READABLE))
    }

    /// Whether there is any socket to poll or work to do. A node that has only UDP clients skips both.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.listener.is_some()
            || 0 < self.connections.stream_count.load(Relaxed)
            || !self.due.is_empty()
            || self.deadline() != Instant::FAR
    }

    /// Takes an event whose token is at least [`FIRST_TOKEN`].
    pub(super) fn on_event(&mut self, event: &Event) {
        let Some(index) = (event.token().0 - FIRST_TOKEN).checked_sub(1) else {
            return self.accept_at = Instant::ZERO;
        };
        let Some(entry) = &self.connections.table.read()[index] else { return };
        let has_hung_up = event.is_read_closed() || event.is_error();
        if has_hung_up {
            entry.has_hung_up.store(true, SeqCst);
        }
        if has_hung_up || event.is_readable() {
            entry.is_readable.store(true, SeqCst);
        }
        if !entry.is_queued.swap(true, SeqCst) {
            self.due.push(Arc::clone(entry));
        }
    }

    /// When [`TcpClients::collect`] should be called without an event.
    pub(super) fn deadline(&self) -> Instant {
        self.drain.as_ref().map_or(self.accept_at, |drain| drain.check_at).min(self.connections.deadline())
    }

    /// Accepts connections, adds those that are ready or overdue to `due`, and runs the drain.
    pub(super) fn collect(&mut self, now: Instant, registry: &Registry, outbox: &Outbox) {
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
            self.accept_at = now;
            self.accept(now, registry, outbox, BACKLOG as usize + 1);
            (self.listener, self.drain) = (None, Some(Drain::new(now, &self.connections)));
        }
        self.drain.iter_mut().for_each(|drain| drain.check(now, &self.connections));
    }

    fn accept(&mut self, now: Instant, registry: &Registry, outbox: &Outbox, count_max: usize) {
        for _ in 0..count_max {
            let Some(listener) = self.listener.as_ref().filter(|_| self.accept_at <= now) else { break };
            match listener.accept() {
                Ok((stream, from)) => {
                    let is_accepted = self.admit(now, registry, stream, from).is_some();
                    outbox.count(if is_accepted {
                        Metric::MemcachedAccepted
                    } else {
                        Metric::MemcachedRefused
                    });
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.accept_at = Instant::FAR,
                Err(error)
                    if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::Interrupted) => {}
                Err(_) => self.accept_at = now + ACCEPT_PAUSE,
            }
        }
    }

    fn admit(
        &mut self,
        now: Instant,
        registry: &Registry,
        mut stream: TcpStream,
        from: SocketAddr,
    ) -> Option<()> {
        self.allows(from).then_some(())?;
        if !self.has_room(&stream) && self.connections.displace_pending() && !Port::Memcached.admits(&stream)
        {
            // A duplicate gets the descriptor that has just become free.
            stream = TcpStream::from_std(SockRef::from(&stream).try_clone().ok()?.into());
        }
        if !self.has_room(&stream) {
            // It is closed whether or not it gets the reason.
            let _ = stream.write(b"ERROR Too many open connections\r\n");
            return None;
        }
        let (socket, users) = (
            ClientSocket::accepted((stream, from), now, self.tls, &self.credentials),
            self.credentials.users(),
        );
        self.insert(registry, socket, |id| match users {
            Some(users) => Connection::new(id, now).with_login(users),
            None => Connection::new(id, now),
        })
    }

    fn has_room(&self, stream: &TcpStream) -> bool {
        self.connections.count.load(Relaxed) < self.connections_max && Port::Memcached.admits(stream)
    }

    fn admit_stream(&mut self, now: Instant, registry: &Registry, mut stream: TcpStream) -> Option<()> {
        let (from, nonce, connections) =
            (stream.peer_addr().ok()?, new_nonce()?, Arc::clone(&self.connections));
        let has_room =
            connections.stream_count.load(Relaxed) < STREAMS_MAX && Port::Memcached.admits(&stream);
        if self.allows(from) && has_room && !connections.is_draining() {
            return self.insert(registry, ClientSocket::open(stream), |id| {
                Connection::new(id, now).into_stream(&connections.node, &connections.options, from, nonce)
            });
        }
        let status = if self.allows(from) { Status::Overload } else { Refusal::SourceNotAllowed.status() };
        let mut greeting = Vec::new();
        Greeting { status, value_bytes_max: 0, nonce }.encode(&mut greeting);
        let _ = stream.write(&greeting);
        None
    }

    fn allows(&self, from: SocketAddr) -> bool {
        self.allowed.is_empty() || self.allowed.contains(from.ip())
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
        SockRef::from(&*stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER)).ok()?;
        let table = &mut *self.connections.table.write();
        let index = table.iter().position(Option::is_none).unwrap_or(table.len());
        registry
            .register(stream, Token(FIRST_TOKEN + 1 + index), Interest::READABLE | Interest::WRITABLE)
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
