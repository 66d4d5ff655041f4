//! TLS 1.3 for bulk connections, with raw public keys (RFC 7250) in place of certificates.
//!
//! Each shared key is the seed of an Ed25519 key pair. The initiator names its key in the server name, and both sides prove that
//! they have that pair. Session keys come from an ephemeral X25519 exchange, and sessions are never resumed. The
//! [hellos](super::conversation) inside say which members the two are.
//!
//! Invariant: no plaintext is read from a peer without the key, and such a peer can send at most [`HANDSHAKE_BYTES_MAX`].

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::sync::{Arc, LazyLock, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Connection, DigitallySignedStruct,
    DistinguishedName, Error, ServerConfig, ServerConnection, SignatureScheme,
};

use super::conversation::BulkKey;
use crate::wire::cipher::Secret;

/// The first byte that a TLS client sends.
pub const HANDSHAKE_RECORD: u8 = 0x16;
/// The most bytes that a peer may send during the handshake, which normally takes less than 1 KiB in each direction.
pub const HANDSHAKE_BYTES_MAX: usize = 8 * 1024;
/// What precedes an Ed25519 seed in a PKCS #8 document (RFC 8410, section 10.3).
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// It has only X25519, because the other curves cost far more.
#[allow(deprecated, reason = "ring has no post-quantum key exchange, but builds with a C compiler alone")]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    Arc::new(CryptoProvider { kx_groups: vec![ring::kx_group::X25519], ..ring::default_provider() })
});

/// One end of a TLS connection. Its calls take the socket, which may be non-blocking.
#[derive(Debug)]
pub struct Tls {
    connection: Connection,
    pin: Arc<Pin>,
    handshake_bytes: usize,
}

impl Tls {
    /// The initiator's end, with its own key.
    #[must_use]
    pub fn connect(keys: &BulkKey) -> Self {
        let secret = secret_of(keys.initiator_key());
        let pair = key_pair(&secret);
        let pin = Arc::new(Pin { accepted: Vec::new(), chosen: (Arc::clone(&pair), false).into() });
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])
            .expect("ring has TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&pin) as _)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(pair)));
        config.resumption = Resumption::disabled();
        let name = ServerName::try_from(name_of(&secret)).expect("it is a DNS label");
        let connection = ClientConnection::new(Arc::new(config), name).expect("the configuration is fixed");
        Self { connection: connection.into(), pin, handshake_bytes: 0 }
    }

    /// The responder's end, which accepts any of the keys.
    #[must_use]
    pub fn accept(keys: &BulkKey) -> Self {
        let accepted = keys.accepted().map(|(key, is_backup)| (secret_of(key), is_backup)).collect();
        let pin = Arc::new(Pin { accepted, chosen: OnceLock::new() });
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])
            .expect("ring has TLS 1.3")
            .with_client_cert_verifier(Arc::clone(&pin) as _)
            .with_cert_resolver(Arc::clone(&pin) as _);
        (config.send_tls13_tickets, config.session_storage) = (0, Arc::new(NoServerSessionStorage {}));
        let connection = ServerConnection::new(Arc::new(config)).expect("the configuration is fixed");
        Self { connection: connection.into(), pin, handshake_bytes: 0 }
    }

    /// Whether the initiator has named a [backup key](BulkKey::accepting_backups).
    #[must_use]
    pub fn has_backup_key(&self) -> bool {
        self.pin.chosen.get().is_some_and(|(_, is_backup)| *is_backup)
    }

    /// Whether the peer has sent anything.
    #[must_use]
    pub fn has_received(&self) -> bool {
        0 < self.handshake_bytes
    }

    /// Reads plaintext, and advances the handshake.
    ///
    /// # Errors
    /// Those of the socket; [`ErrorKind::PermissionDenied`] if the keys differ; [`ErrorKind::InvalidData`] for invalid or
    /// altered records.
    pub fn read(&mut self, socket: &mut (impl Read + Write), plaintext: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.connection.reader().read(plaintext) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The frames inside have lengths, so a truncation cannot go unnoticed.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                result => return result,
            }
            self.try_flush(socket)?;
            // An alert tells the peer why the connection ends.
            self.receive(socket).inspect_err(|_| _ = self.flush(socket))?;
        }
    }

    /// Takes TLS records from one read. The responder passes the bytes that it has read to detect TLS.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn receive(&mut self, source: &mut impl Read) -> io::Result<()> {
        let is_handshaking = self.connection.is_handshaking();
        let bytes = self.connection.read_tls(source)?;
        self.handshake_bytes += if is_handshaking { bytes } else { 0 };
        if let Err(error) = self.connection.process_new_packets() {
            return Err(self.explain(&error));
        }
        if self.connection.is_handshaking() && HANDSHAKE_BYTES_MAX < self.handshake_bytes {
            return Err(io::Error::new(ErrorKind::InvalidData, "the TLS handshake is too long"));
        }
        Ok(())
    }

    fn explain(&self, error: &Error) -> io::Error {
        let has_unknown_name = self.pin.chosen.get().is_none() && matches!(error, Error::General(_));
        if has_unknown_name || *error == Error::AlertReceived(AlertDescription::AccessDenied) {
            return io::Error::new(ErrorKind::PermissionDenied, super::line::WRONG_KEY);
        }
        io::Error::new(ErrorKind::InvalidData, format!("TLS: {error}"))
    }

    /// Takes up to 64 KiB of plaintext, which leaves after the handshake. [`Self::flush`] sends what the socket does not take now.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn write(&mut self, socket: &mut impl Write, plaintext: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(socket)?;
        let bytes = self.connection.writer().write_vectored(plaintext)?;
        self.try_flush(socket).map(|()| bytes)
    }

    /// Sends all pending records.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }

    fn try_flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        match self.flush(socket) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            result => result,
        }
    }
}

fn secret_of(key: &[u8; 32]) -> Secret {
    Secret::new("violet bulk tls 1", key)
}

fn name_of(secret: &Secret) -> String {
    format!(
        "k{:016x}",
        u64::from_be_bytes(*secret.derive(&[b"name"]).first_chunk().expect("it has 32 bytes"))
    )
}

fn key_pair(secret: &Secret) -> Arc<CertifiedKey> {
    let document = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], &secret.derive(&[b"ed25519 seed"])].concat());
    let key = ring::sign::any_eddsa_type(&document).expect("any 32 bytes are a seed");
    let public = key.public_key().expect("ring exposes the public key").to_vec();
    Arc::new(CertifiedKey::new(vec![public.into()], key))
}

/// The one key pair that both sides of a connection must have.
#[derive(Debug)]
struct Pin {
    /// The responder's keys, and whether each is a backup key.
    accepted: Vec<(Secret, bool)>,
    chosen: OnceLock<(Arc<CertifiedKey>, bool)>,
}

impl Pin {
    fn check(&self, public_key: &CertificateDer<'_>) -> Result<(), Error> {
        let is_pinned = self.chosen.get().is_some_and(|(pair, _)| pair.cert[0] == *public_key);
        is_pinned.then_some(()).ok_or(CertificateError::ApplicationVerificationFailure.into())
    }
}

fn verify(message: &[u8], key: &CertificateDer<'_>, signature: &DigitallySignedStruct) -> Verified {
    let key = SubjectPublicKeyInfoDer::from(key.as_ref());
    verify_tls13_signature_with_raw_key(message, &key, signature, &PROVIDER.signature_verification_algorithms)
}

type Verified = Result<HandshakeSignatureValid, Error>;

impl ResolvesServerCert for Pin {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name()?;
        let (secret, is_backup) = self.accepted.iter().find(|(secret, _)| name_of(secret) == name)?;
        // A second client hello cannot change the choice.
        Some(Arc::clone(&self.chosen.get_or_init(|| (key_pair(secret), *is_backup)).0))
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

/// The methods that the verifiers of both sides have in common.
macro_rules! ed25519_raw_public_keys {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Verified {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            text: &[u8],
            key: &CertificateDer<'_>,
            by: &DigitallySignedStruct,
        ) -> Verified {
            verify(text, key, by)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Pin {
    ed25519_raw_public_keys!();

    fn verify_server_cert(
        &self,
        public_key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(public_key).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Pin {
    ed25519_raw_public_keys!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        public_key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(public_key).map(|()| ClientCertVerified::assertion())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// A non-blocking socket in memory.
    #[derive(Default)]
    struct Socket {
        input: VecDeque<u8>,
        output: Vec<u8>,
    }

    impl Read for Socket {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.input.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { self.input.read(buffer) }
        }
    }

    impl Write for Socket {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.output.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn key(number: u8) -> BulkKey {
        BulkKey::new(1, &[number; 32])
    }

    /// What each end reads of the other's text, and everything that the initiator sent. `alter` gets that byte by byte.
    fn talk(
        ends: [&mut Tls; 2],
        alter: impl Fn(usize, u8) -> u8,
    ) -> ([Result<String, ErrorKind>; 2], Vec<u8>) {
        let (mut sockets, mut wire) = ([Socket::default(), Socket::default()], Vec::new());
        let mut results = [Err(ErrorKind::WouldBlock), Err(ErrorKind::WouldBlock)];
        for (side, text) in ["question", "answer"].into_iter().enumerate() {
            ends[side].write(&mut sockets[side], &[IoSlice::new(text.as_bytes())]).unwrap();
        }
        for side in [0, 1, 0, 1, 0] {
            if results[side] == Err(ErrorKind::WouldBlock) {
                let mut text = [0; 16];
                let read = ends[side].read(&mut sockets[side], &mut text).map_err(|error| error.kind());
                results[side] = read.map(|bytes| text[..bytes].escape_ascii().to_string());
            }
            ends[side].flush(&mut sockets[side]).unwrap();
            let mut sent = std::mem::take(&mut sockets[side].output);
            if side == 0 {
                sent.iter_mut().enumerate().for_each(|(at, byte)| *byte = alter(wire.len() + at, *byte));
                wire.extend_from_slice(&sent);
            }
            sockets[1 - side].input.extend(sent);
        }
        (results, wire)
    }

    #[test]
    fn any_accepted_key_connects_and_tells_its_role() {
        let node = key(1).accepting(&[2; 32]).accepting_backups(&[3; 32]);
        for number in 1..=3 {
            let mut responder = Tls::accept(&node);
            let (read, wire) = talk([&mut Tls::connect(&key(number)), &mut responder], |_, byte| byte);
            assert_eq!(read, [Ok("answer".into()), Ok("question".into())]);
            assert_eq!(responder.has_backup_key(), number == 3);
            assert!(!wire.windows(8).any(|part| part == b"question"));
        }
    }

    #[test]
    fn both_sides_name_a_wrong_key() {
        let (read, _) = talk([&mut Tls::connect(&key(2)), &mut Tls::accept(&key(1))], |_, byte| byte);
        assert_eq!(read, [Err(ErrorKind::PermissionDenied), Err(ErrorKind::PermissionDenied)]);
    }

    /// A backup key's holder has seen the name of the members' key on the wire.
    #[test]
    fn the_name_of_a_key_does_not_replace_the_key() {
        let (node, members) = (key(1).accepting_backups(&[3; 32]), secret_of(key(1).initiator_key()));
        let trusting = Arc::new(Pin { accepted: Vec::new(), chosen: (key_pair(&members), false).into() });
        let config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(trusting)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key_pair(
                &secret_of(key(3).initiator_key()),
            ))));
        let connection =
            ClientConnection::new(Arc::new(config), name_of(&members).try_into().unwrap()).unwrap();
        let mut impostor = Tls { connection: connection.into(), ..Tls::connect(&key(3)) };
        let ([_, read], _) = talk([&mut impostor, &mut Tls::accept(&node)], |_, byte| byte);
        assert_eq!(read, Err(ErrorKind::InvalidData));
    }

    #[test]
    fn no_altered_or_replayed_byte_is_read() {
        let run = |alter: &dyn Fn(usize, u8) -> u8| {
            talk([&mut Tls::connect(&key(1)), &mut Tls::accept(&key(1))], alter)
        };
        let (_, recorded) = run(&|_, byte| byte);
        // The first bytes are the header of a plaintext record, whose version is ignored.
        for altered in (5..recorded.len()).step_by(7) {
            let ([_, read], _) = run(&|at, byte| if at == altered { byte ^ 0x40 } else { byte });
            assert!(read.is_err() || is_in_record_header(&recorded, altered), "byte {altered}");
        }
        let mut socket = Socket { input: recorded.into(), ..Socket::default() };
        let replayed = Tls::accept(&key(1)).read(&mut socket, &mut [0; 16]);
        assert_eq!(replayed.map_err(|error| error.kind()), Err(ErrorKind::InvalidData));
    }

    fn is_in_record_header(records: &[u8], at: usize) -> bool {
        let next = |start: &usize| {
            Some(start + 5 + usize::from(u16::from_be_bytes(*records.get(start + 3..)?.first_chunk()?)))
        };
        std::iter::successors(Some(0), next).any(|start| (start + 1..start + 3).contains(&at))
    }

    #[test]
    fn an_endless_handshake_is_cut_off() {
        let mut socket = Socket::default();
        // A record that starts a client hello of 60,000 bytes.
        socket.input.extend([HANDSHAKE_RECORD, 3, 1, 0x40, 0, 1, 0, 0xea, 0x60]);
        socket.input.extend([0; 0x4000]);
        let error = Tls::accept(&key(1)).read(&mut socket, &mut [0; 16]).unwrap_err();
        assert_eq!(
            (error.to_string().as_str(), socket.input.is_empty()),
            ("the TLS handshake is too long", false)
        );
    }
}
