//! The socket of an admin client, with or without TLS. The reader reads it without blocking, and a handler writes it.

use crate::credentials::{Credentials, Incident};
use crate::tls::{self, Session};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use violet_base::config::TlsMode;
use violet_base::metrics::Metric;

/// How the admin port uses TLS.
#[derive(Clone, Debug)]
pub struct Tls {
    /// Whether plaintext is refused.
    pub mode: TlsMode,
    /// Whether requests other than health checks need a client certificate.
    pub requires_certificate: bool,
    /// The node's credentials, which must include a certificate unless the mode is `Off`.
    pub credentials: Arc<Credentials>,
}

impl Default for Tls {
    fn default() -> Self {
        Self { mode: TlsMode::Off, requires_certificate: false, credentials: Arc::default() }
    }
}

/// One accepted socket.
#[derive(Debug)]
pub(super) struct Transport {
    pub(super) stream: TcpStream,
    from: SocketAddr,
    session: Option<Box<Session>>,
    has_received: bool,
}

impl Transport {
    pub(super) fn new(stream: TcpStream, from: SocketAddr) -> Self {
        Self { stream, from, session: None, has_received: false }
    }

    /// Reads once, and appends the plaintext, which may be none.
    pub(super) fn read(&mut self, tls: &Tls, plaintext: &mut Vec<u8>) -> io::Result<()> {
        if let Some(session) = &mut self.session {
            session.flush(&mut self.stream)?;
            if session.has_ended() {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        let mut part = [0; 1024];
        let bytes = match self.stream.read(&mut part)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            bytes => &part[..bytes],
        };
        self.decrypt(tls, bytes, plaintext).map_err(|failure| {
            self.report(tls, &Incident::TlsFailed(failure));
            self.session.iter_mut().for_each(|session| session.close(&mut self.stream));
            ErrorKind::InvalidData.into()
        })
    }

    fn decrypt(&mut self, tls: &Tls, bytes: &[u8], plaintext: &mut Vec<u8>) -> Result<(), tls::Failure> {
        let is_first = !std::mem::replace(&mut self.has_received, true);
        if is_first && tls.mode != TlsMode::Off && tls::starts_handshake(bytes[0]) {
            let identity = tls.credentials.identity().expect("a port with TLS has a certificate");
            self.session = Some(Box::new(Session::new(Arc::clone(&identity.admin))?));
        }
        let Some(session) = &mut self.session else {
            plaintext.extend_from_slice(bytes);
            return Ok(());
        };
        let was_handshaking = session.is_handshaking();
        session.receive(bytes, |part| plaintext.extend_from_slice(part))?;
        if was_handshaking && !session.is_handshaking() {
            tls.credentials.audit.count(Metric::TlsHandshakes);
        }
        Ok(())
    }

    /// Whether the client has sent plaintext to a port that refuses it.
    pub(super) fn lacks_tls(&self, tls: &Tls) -> bool {
        tls.mode == TlsMode::Require && self.has_received && self.session.is_none()
    }

    /// Whether the client uses TLS without the certificate that most requests need.
    pub(super) fn lacks_certificate(&self, tls: &Tls) -> bool {
        tls.requires_certificate && self.session.as_ref().is_some_and(|session| !session.has_certificate())
    }

    /// Whether its handshake waits for room in the socket.
    pub(super) fn has_unsent(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.has_unsent())
    }

    pub(super) fn report(&self, tls: &Tls, incident: &Incident) {
        tls.credentials.audit.report("admin", self.from, incident);
    }

    /// Closes it, and reports that if its handshake is unfinished.
    pub(super) fn abandon(self, tls: &Tls, why: &'static str) {
        if self.session.as_ref().map_or(tls.mode == TlsMode::Require, |session| session.is_handshaking()) {
            self.report(tls, &Incident::TlsUnfinished(why));
        }
    }

    /// Ends the TLS session.
    pub(super) fn into_stream(mut self) -> TcpStream {
        self.session.iter_mut().for_each(|session| session.close(&mut self.stream));
        self.stream
    }
}

impl Write for Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.session {
            Some(session) => session.write(&mut self.stream, [bytes, &[], &[]]),
            None => self.stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
