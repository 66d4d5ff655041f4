//! The socket of a memcached client or a client stream, with its TLS session and the deadline of its handshake and login.
//!
//! Invariant: output counts as sent only when the kernel has it, so a [`Connection`] with unsent TLS records is never
//! finished. A plaintext socket whose client is admitted has no guard, and pays one branch per call for TLS.

use crate::credentials::{Credentials, Incident};
use crate::tls::{self, Session};
use mio::net::TcpStream;
use smallvec::SmallVec;
use std::io::{ErrorKind, IoSlice, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use violet_base::config::TlsMode;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_cli_support::signals::uninterrupted;
use violet_core::memcached::Connection;

/// The time for a TLS handshake and a login together.
const ADMISSION_TIME_MAX: Duration = Duration::from_secs(10);
/// The shortest read of TLS records. The last bytes of a command may be in a long one.
const TLS_READ_BYTES_MIN: usize = 2 * 1024;

/// One accepted socket.
pub(crate) struct ClientSocket {
    pub(crate) stream: TcpStream,
    guard: Option<Box<Guard>>,
}

/// The state of a socket that has or may get TLS, or whose client must log in.
struct Guard {
    credentials: Arc<Credentials>,
    from: SocketAddr,
    layer: Layer,
    /// Set while the client has yet to complete its handshake or login.
    pending_since: Option<Instant>,
    has_failed: bool,
}

enum Layer {
    /// Nothing has arrived yet. The first byte tells TLS from plaintext.
    Unknown {
        requires_tls: bool,
    },
    Plaintext,
    Tls(Box<Session>),
}

impl ClientSocket {
    /// A socket without TLS or login.
    pub(crate) fn open(stream: TcpStream) -> Self {
        Self { stream, guard: None }
    }

    /// A socket of the memcached port.
    pub(crate) fn accepted(
        (stream, from): (TcpStream, SocketAddr),
        now: Instant,
        mode: TlsMode,
        credentials: &Arc<Credentials>,
    ) -> Self {
        let (requires_tls, has_login) = (mode == TlsMode::Require, credentials.users().is_some());
        let layer = match mode {
            TlsMode::Off if !has_login => return Self::open(stream),
            TlsMode::Off => Layer::Plaintext,
            TlsMode::Accept | TlsMode::Require => Layer::Unknown { requires_tls },
        };
        // Where plaintext needs no login, a pool's connection may stay silent for as long as it likes.
        let pending_since = (requires_tls || has_login).then_some(now);
        let guard =
            Guard { credentials: Arc::clone(credentials), from, layer, pending_since, has_failed: false };
        Self { stream, guard: Some(Box::new(guard)) }
    }

    #[inline]
    pub(crate) fn is_guarded(&self) -> bool {
        self.guard.is_some()
    }

    #[inline]
    fn session(&self) -> Option<&Session> {
        match &self.guard.as_ref()?.layer {
            Layer::Tls(session) => Some(session),
            Layer::Unknown { .. } | Layer::Plaintext => None,
        }
    }

    /// The source and the start of a handshake or login that is in progress.
    #[inline]
    pub(crate) fn pending(&self) -> Option<(SocketAddr, Instant)> {
        self.guard.as_ref().and_then(|guard| Some((guard.from, guard.pending_since?)))
    }

    /// When [`ClientSocket::review`] is due.
    #[inline]
    pub(crate) fn deadline(&self) -> Instant {
        self.pending().map_or(Instant::FAR, |(_, since)| since + ADMISSION_TIME_MAX)
    }

    /// Whether TLS or admission has failed, so that the socket must be closed at once.
    #[inline]
    pub(crate) fn has_failed(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.has_failed)
    }

    /// Whether a part of a TLS record has arrived.
    pub(crate) fn is_receiving(&self) -> bool {
        self.session().is_some_and(Session::is_receiving)
    }

    /// The memory of its TLS buffers.
    #[inline]
    pub(crate) fn held_bytes(&self) -> usize {
        self.session().map_or(0, Session::held_bytes)
    }

    /// How many bytes to read from the socket for `wanted` bytes of plaintext.
    #[inline]
    pub(crate) fn read_bytes(&self, wanted: usize) -> usize {
        if self.session().is_some() { wanted.max(TLS_READ_BYTES_MIN) } else { wanted }
    }

    /// Passes bytes from the socket to the connection.
    #[inline]
    pub(crate) fn deliver(&mut self, connection: &mut Connection, now: Instant, bytes: &[u8]) {
        let Some(guard) = &mut self.guard else { return connection.receive(now, bytes) };
        if let Err(incident) = guard.deliver(connection, now, bytes) {
            if matches!(incident, Incident::Plaintext) {
                // It is closed whether or not it gets the reason.
                let _ = self.stream.write(b"SERVER_ERROR this port requires TLS\r\n");
            }
            guard.fail(&incident);
            connection.end_input();
        }
    }

    /// Writes until the output is empty or the socket full, and returns how many bytes. The output for a client that is gone
    /// is discarded.
    pub(crate) fn write(&mut self, connection: &mut Connection, now: Instant) -> usize {
        let (stream, mut sent) = (&mut self.stream, 0);
        let mut session = self.guard.as_mut().and_then(|guard| guard.layer.session());
        loop {
            let written = match (connection.output_bytes(), &mut session) {
                (0, None) => return sent,
                (bytes, None) if bytes == connection.output().len() => {
                    uninterrupted(|| stream.write(connection.output()))
                }
                (_, None) => {
                    let parts: SmallVec<[_; 64]> = connection.output_parts().map(IoSlice::new).collect();
                    uninterrupted(|| stream.write_vectored(&parts))
                }
                (0, Some(session)) => {
                    // The poll reports when the rest can be written, and the next read detects a client that is gone.
                    let _ = session.flush(stream);
                    return sent;
                }
                (_, Some(session)) => session.write(stream, connection.output_parts()),
            };
            let bytes = match written {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return sent,
                Ok(0) | Err(_) => connection.output_bytes(),
                Ok(bytes) => bytes,
            };
            connection.on_sent(now, bytes);
            sent += bytes;
        }
    }

    /// Notes the end of the handshake and the login, or that they are overdue. Call it after each turn.
    pub(crate) fn review(&mut self, connection: &mut Connection, now: Instant) {
        let deadline = self.deadline();
        let Some(guard) = self.guard.as_mut().filter(|guard| !guard.has_failed) else { return };
        if let Some(why) = connection.take_login_failure() {
            guard.report(&Incident::LoginFailed(why));
        }
        match guard.layer {
            _ if guard.layer.awaits_handshake() || connection.awaits_login() => {
                if deadline <= now {
                    self.abandon("it took too long");
                }
            }
            Layer::Unknown { .. } | Layer::Tls(_) => guard.pending_since = None,
            Layer::Plaintext => self.guard = None,
        }
    }

    /// Fails a handshake or login that is in progress.
    pub(crate) fn abandon(&mut self, why: &'static str) {
        let Some(guard) = self.guard.as_mut().filter(|guard| guard.pending_since.is_some()) else { return };
        let in_handshake = guard.layer.awaits_handshake();
        guard.fail(&if in_handshake { Incident::TlsUnfinished(why) } else { Incident::LoginUnfinished(why) });
    }

    /// Ends the TLS session and the output. The socket can still be read.
    pub(crate) fn end_output(&mut self) {
        if let Some(session) = self.guard.as_mut().and_then(|guard| guard.layer.session()) {
            session.close(&mut self.stream);
        }
        // The client may be gone already.
        let _ = self.stream.shutdown(Shutdown::Write);
    }
}

impl Guard {
    #[inline(never)]
    fn deliver(&mut self, connection: &mut Connection, now: Instant, bytes: &[u8]) -> Result<(), Incident> {
        match self.layer {
            Layer::Unknown { .. } if tls::starts_handshake(bytes[0]) => {
                let identity = self.credentials.identity().expect("a port with TLS has a certificate");
                let session = Session::new(Arc::clone(&identity.memcached)).map_err(Incident::TlsFailed)?;
                self.layer = Layer::Tls(Box::new(session));
                self.pending_since.get_or_insert(now);
            }
            Layer::Unknown { requires_tls: true } => return Err(Incident::Plaintext),
            Layer::Unknown { requires_tls: false } => self.layer = Layer::Plaintext,
            Layer::Plaintext | Layer::Tls(_) => {}
        }
        let Some(session) = self.layer.session() else {
            connection.receive(now, bytes);
            return Ok(());
        };
        let (was_handshaking, mut delivered) = (session.is_handshaking(), 0);
        let received = session.receive(bytes, |plaintext| {
            connection.receive(now, plaintext);
            delivered += plaintext.len();
        });
        if was_handshaking && !session.is_handshaking() {
            self.credentials.audit.count(Metric::TlsHandshakes);
        }
        if delivered == 0 {
            connection.on_partial_record(now, bytes.len());
        }
        if session.has_ended() {
            connection.end_input();
        }
        received.map_err(Incident::TlsFailed)
    }

    fn report(&self, incident: &Incident) {
        self.credentials.audit.report("memcached", self.from, incident);
    }

    fn fail(&mut self, incident: &Incident) {
        self.report(incident);
        (self.has_failed, self.pending_since) = (true, None);
    }
}

impl Layer {
    fn session(&mut self) -> Option<&mut Session> {
        match self {
            Self::Tls(session) => Some(session),
            Self::Unknown { .. } | Self::Plaintext => None,
        }
    }

    fn awaits_handshake(&self) -> bool {
        match self {
            Self::Unknown { requires_tls } => *requires_tls,
            Self::Plaintext => false,
            Self::Tls(session) => session.is_handshaking(),
        }
    }
}
