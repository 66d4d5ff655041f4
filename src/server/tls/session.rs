//! The server's side of one TLS connection, with bounded and known buffers.
//!
//! Invariant: `rustls` gets only whole records, and all their plaintext is passed on at once. So no input waits here while
//! the socket is empty, which an edge-triggered poll would never report.

use super::Failure;
use rustls::{ServerConfig, ServerConnection};
use smallvec::SmallVec;
use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::sync::Arc;
use violet_cli_support::signals::uninterrupted;

/// The content type of a handshake record. No memcached command or HTTP request starts with it.
const HANDSHAKE: u8 = 0x16;
const RECORD_HEADER_BYTES: usize = 5;
/// The longest record, after its header (RFC 5246, 6.2.3).
const RECORD_BYTES_MAX: usize = 16 * 1024 + 2_048;
/// The most input that is not application data yet: the client's whole handshake, or later one record.
const UNDELIVERED_BYTES_MAX: usize = 20 * 1024;
/// The plaintext of one write to the socket. A slow reader's connection keeps this much twice.
const WRITE_BYTES_MAX: usize = 32 * 1024;
const _: () = assert!(RECORD_HEADER_BYTES + RECORD_BYTES_MAX <= UNDELIVERED_BYTES_MAX);

/// Whether a connection that begins with this byte is TLS.
pub(crate) fn starts_handshake(first_byte: u8) -> bool {
    first_byte == HANDSHAKE
}

/// One connection's keys and buffers.
#[derive(Debug)]
pub(crate) struct Session {
    tls: ServerConnection,
    /// The start of the next record.
    partial: Vec<u8>,
    /// The length of the records since the last application data or the end of the handshake. `rustls` may hold them.
    handshake_bytes: usize,
    /// The length of the plaintext whose records the socket has not taken entirely.
    unsent_bytes: usize,
    /// The client has sent `close_notify`.
    has_ended: bool,
}

impl Session {
    pub(crate) fn new(config: Arc<ServerConfig>) -> Result<Self, Failure> {
        let tls = ServerConnection::new(config).map_err(Failure::Protocol)?;
        Ok(Self { tls, partial: Vec::new(), handshake_bytes: 0, unsent_bytes: 0, has_ended: false })
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Whether the client has proved a certificate.
    pub(crate) fn has_certificate(&self) -> bool {
        !self.is_handshaking() && self.tls.peer_certificates().is_some_and(|chain| !chain.is_empty())
    }

    /// Whether the client sends nothing more.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether a part of a record has arrived.
    pub(crate) fn is_receiving(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Whether records wait for room in the socket.
    pub(crate) fn has_unsent(&self) -> bool {
        self.tls.wants_write()
    }

    /// The memory beyond that of an idle session.
    pub(crate) fn held_bytes(&self) -> usize {
        self.partial.capacity() + self.handshake_bytes + self.unsent_bytes
    }

    /// Takes bytes from the socket, and passes on the plaintext of the records that they complete.
    pub(crate) fn receive(&mut self, bytes: &[u8], mut deliver: impl FnMut(&[u8])) -> Result<(), Failure> {
        let joined = if self.partial.is_empty() { Vec::new() } else { [&self.partial, bytes].concat() };
        let mut rest = if joined.is_empty() { bytes } else { &joined };
        while let Some(record) = first_record(rest).filter(|_| !self.has_ended) {
            self.check_size(record)?;
            self.on_record(record, &mut deliver)?;
            rest = &rest[record.len()..];
        }
        self.partial = if self.has_ended { Vec::new() } else { rest.to_vec() };
        // An attempt to read makes `rustls` shrink its receive buffer.
        let _ = self.tls.read_tls(&mut NoInput);
        self.check_size(&self.partial)
    }

    fn check_size(&self, record: &[u8]) -> Result<(), Failure> {
        if self.handshake_bytes + record.len() <= UNDELIVERED_BYTES_MAX {
            Ok(())
        } else {
            Err(Failure::TooLarge)
        }
    }

    fn on_record(&mut self, mut record: &[u8], deliver: &mut impl FnMut(&[u8])) -> Result<(), Failure> {
        let was_handshaking = self.is_handshaking();
        self.handshake_bytes += record.len();
        while !record.is_empty() && !self.has_ended {
            // Reading from a slice fails only if the buffer of `rustls` is full.
            self.tls.read_tls(&mut record).map_err(|_| Failure::TooLarge)?;
            self.has_ended = self.tls.process_new_packets().map_err(Failure::Protocol)?.peer_has_closed();
        }
        if was_handshaking && !self.is_handshaking() {
            self.handshake_bytes = 0;
        }
        let mut reader = self.tls.reader();
        while let Ok(plaintext @ [_, ..]) = reader.fill_buf() {
            deliver(plaintext);
            let bytes = plaintext.len();
            reader.consume(bytes);
            self.handshake_bytes = 0;
        }
        Ok(())
    }

    /// Sends the start of this plaintext, and returns how much the socket has taken. After `WouldBlock`,
    /// the next call must start with the same plaintext.
    pub(crate) fn write<'a>(
        &mut self,
        socket: &mut impl Write,
        parts: impl IntoIterator<Item = &'a [u8]>,
    ) -> io::Result<usize> {
        if self.unsent_bytes == 0 {
            self.flush(socket)?;
            let mut room = WRITE_BYTES_MAX;
            let parts = parts.into_iter().map(|part| {
                let part = &part[..part.len().min(room)];
                room -= part.len();
                IoSlice::new(part)
            });
            self.unsent_bytes = self.tls.writer().write_vectored(&parts.collect::<SmallVec<[_; 8]>>())?;
        }
        match self.flush(socket) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(error),
            flushed => {
                let bytes = std::mem::take(&mut self.unsent_bytes);
                flushed.map(|()| bytes)
            }
        }
    }

    /// Sends the records that wait, such as those of the handshake.
    pub(crate) fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.tls.wants_write() {
            if uninterrupted(|| self.tls.write_tls(socket))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Sends `close_notify`, or after a failure its alert, as far as the socket takes it.
    pub(crate) fn close(&mut self, socket: &mut impl Write) {
        self.tls.send_close_notify();
        // The client may be gone already.
        let _ = self.flush(socket);
    }
}

/// The first record, if it is complete. An impossible header counts as one, so that `rustls` refuses it at once.
fn first_record(bytes: &[u8]) -> Option<&[u8]> {
    let &[kind, major_version, _, high, low] = bytes.first_chunk::<RECORD_HEADER_BYTES>()?;
    let length = usize::from(u16::from_be_bytes([high, low]));
    let is_possible = (0x14..=0x17).contains(&kind) && major_version == 3 && length < RECORD_BYTES_MAX;
    bytes.get(..RECORD_HEADER_BYTES + if is_possible { length } else { 0 })
}

/// An empty socket.
struct NoInput;

impl io::Read for NoInput {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(ErrorKind::WouldBlock.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use std::io::Read;
    use violet_startup::tls::{Identity, KeyPair, provider};

    struct SmallSocket<'a>(&'a mut [u8]);

    impl Write for SmallSocket<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.0.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { self.0.write(bytes) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn open() -> (Session, ClientConnection) {
        let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let own = KeyPair::parse(pair.cert.pem().as_bytes(), pair.signing_key.serialize_pem().as_bytes());
        let identity = Identity::new(&own.unwrap(), None, 0);
        let mut roots = RootCertStore::empty();
        roots.add(pair.cert.der().clone()).unwrap();
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        (Session::new(identity.memcached).unwrap(), client)
    }

    fn output_of(client: &mut ClientConnection) -> Vec<u8> {
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        bytes
    }

    fn plaintext_of(client: &mut ClientConnection, mut bytes: &[u8]) -> Vec<u8> {
        let mut plaintext = Vec::new();
        while !bytes.is_empty() {
            client.read_tls(&mut bytes).unwrap();
            client.process_new_packets().unwrap();
            let _ = client.reader().read_to_end(&mut plaintext);
        }
        plaintext
    }

    fn connect() -> (Session, ClientConnection) {
        let (mut session, mut client) = open();
        while session.is_handshaking() {
            let mut flight = Vec::new();
            session.receive(&output_of(&mut client), |_| panic!("data in the handshake")).unwrap();
            session.flush(&mut flight).unwrap();
            plaintext_of(&mut client, &flight);
        }
        (session, client)
    }

    #[test]
    fn all_plaintext_arrives_however_the_records_are_split() {
        let sent: Vec<u8> = (0..40_000).map(|at| (at % 251) as u8).collect();
        for chunk_bytes in [3, 4_096, 16_407, 1 << 20] {
            let ((mut session, mut client), mut received) = (connect(), Vec::new());
            client.writer().write_all(&sent).unwrap();
            for chunk in output_of(&mut client).chunks(chunk_bytes) {
                session.receive(chunk, |plaintext| received.extend_from_slice(plaintext)).unwrap();
            }
            assert!(received == sent && session.held_bytes() == 0, "{chunk_bytes}");
            client.send_close_notify();
            session
                .receive(&[output_of(&mut client), vec![7; 9]].concat(), |_| panic!("data after the end"))
                .unwrap();
            assert!(session.has_ended() && !session.is_receiving());
        }
    }

    #[test]
    fn plaintext_counts_as_sent_only_when_the_socket_has_all_its_records() {
        let ((mut session, mut client), value) = (connect(), vec![7; 50_000]);
        let (parts, mut first, mut rest) = ([&b"head"[..], &value, b"end"], [0; 1_000], Vec::new());
        assert_eq!(
            session.write(&mut SmallSocket(&mut first), parts).unwrap_err().kind(),
            ErrorKind::WouldBlock
        );
        assert_eq!(session.held_bytes(), WRITE_BYTES_MAX);
        assert_eq!((session.write(&mut rest, parts).unwrap(), session.held_bytes()), (WRITE_BYTES_MAX, 0));
        assert!(
            plaintext_of(&mut client, &[&first[..], &rest].concat()) == parts.concat()[..WRITE_BYTES_MAX]
        );
    }

    #[test]
    fn an_impossible_header_is_refused_at_once() {
        for header in [*b"get k", [0x17, 3, 3, 0x48, 0], [0x17, 3, 3, 0xff, 0xff]] {
            assert!(matches!(connect().0.receive(&header, |_| {}), Err(Failure::Protocol(_))), "{header:?}");
        }
    }

    #[test]
    fn a_handshake_is_limited_in_size() {
        // Records of 1 KiB, whose first bytes announce a ClientHello of 60 KiB.
        let mut record = vec![0; 1_024];
        record[..9].copy_from_slice(&[HANDSHAKE, 3, 1, 3, 0xfb, 1, 0, 0xf0, 0]);
        let (mut session, _) = open();
        session.receive(&record.repeat(UNDELIVERED_BYTES_MAX / record.len()), |_| {}).unwrap();
        assert_eq!(session.held_bytes(), UNDELIVERED_BYTES_MAX);
        assert!(matches!(session.receive(&[HANDSHAKE], |_| {}), Err(Failure::TooLarge)));
    }
}
