//! A blocking TCP connection to a node. TLS authenticates and encrypts it.

use std::io::{self, ErrorKind, IoSlice};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::conversation::{BulkKey, Conversation, Fault, Heard, Hello};
use super::tls::Tls;
use super::{Generation, MemberId, key};
use crate::AccessKey;
use crate::random;

/// The text of the error for a key that the member does not accept.
pub const WRONG_KEY: &str = "wrong key";
/// The highest bulk protocol version that this release's administrative clients support.
const NEWEST: u8 = 1;
/// The timeout of each connect, read and write.
const PATIENCE: Duration = Duration::from_secs(10);

/// The delay before each attempt. A node closes new connections while it has too many.
const TLS_PAUSES_MS: [u64; 4] = [0, 10, 40, 150];

/// The key with which a client opens a [`Line`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Credential {
    key: [u8; 32],
    is_backup: bool,
}

impl Credential {
    /// The cluster key, which permits everything.
    #[must_use]
    pub fn cluster(cluster_key: &[u8; 32]) -> Self {
        Self { key: key::for_programs(cluster_key), is_backup: false }
    }

    /// A backup key, which permits only reads.
    #[must_use]
    pub fn backup(key: &AccessKey) -> Self {
        Self { key: key.for_backups(), is_backup: true }
    }

    /// Changes nothing, because every [`Line`] uses TLS.
    #[must_use]
    pub fn with_encryption(self) -> Self {
        self
    }

    /// Whether it is a backup key.
    #[must_use]
    pub fn is_backup(&self) -> bool {
        self.is_backup
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credential").field("is_backup", &self.is_backup).finish_non_exhaustive()
    }
}

/// An open bulk connection. Drop it after an error.
#[derive(Debug)]
pub struct Line {
    stream: TcpStream,
    tls: Box<Tls>,
    talk: Conversation,
    /// The bytes to send next.
    out: Vec<u8>,
    buffer: Vec<u8>,
}

impl Line {
    /// Connects to a node's advertised address and authenticates with the cluster key.
    ///
    /// # Errors
    /// If the node is unreachable or closes each connection, or the key is wrong.
    pub fn open(member: SocketAddr, cluster_key: &[u8; 32]) -> io::Result<Self> {
        Self::connect(member, &Credential::cluster(cluster_key))
    }

    /// Like [`Self::open`], with any credential.
    ///
    /// # Errors
    /// As [`Self::open`]. A wrong key is [`ErrorKind::InvalidData`].
    pub fn connect(member: SocketAddr, credential: &Credential) -> io::Result<Self> {
        for pause in TLS_PAUSES_MS {
            std::thread::sleep(Duration::from_millis(pause));
            let mut line = Self::dial(member, credential)?;
            let Err(error) = line.greet() else { return Ok(line) };
            let is_closed = matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe);
            if !is_closed || line.tls.has_received() {
                return Err(error);
            }
        }
        Err(io::Error::new(ErrorKind::ConnectionRefused, "the node closed each TLS connection; see its log"))
    }

    /// Whether it uses TLS, which it always does.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        true
    }

    fn dial(member: SocketAddr, credential: &Credential) -> io::Result<Self> {
        let hello = Hello {
            newest: 0,
            key: [0; 4],
            sender: MemberId::PROGRAM,
            receiver: MemberId::of(member),
            generation: 0,
            nonce: random::bytes(),
        };
        let mut talk = Conversation::ask(BulkKey::new(NEWEST, &credential.key), hello);
        talk.over_tls();
        let tls = Box::new(Tls::connect(talk.key()));
        let stream = TcpStream::connect_timeout(&member, PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(Self { stream, tls, talk, out: Vec::new(), buffer: vec![0; 64 * 1024] })
    }

    fn greet(&mut self) -> io::Result<()> {
        self.out.extend_from_slice(&self.talk.hello());
        self.send()?;
        self.await_one(Heard::Hello)?;
        self.talk.greet(&mut self.out);
        self.send()
    }

    /// The generation of the node's process. It differs after a restart.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.talk.peer().map_or(0, |hello| hello.generation)
    }

    /// Sends a request ([`super::questions`]) and waits for the response.
    ///
    /// # Errors
    /// If the connection fails or times out, the key is wrong, or the node does not support the request.
    pub fn ask(&mut self, question: &[u8]) -> io::Result<Vec<u8>> {
        self.talk.seal(question, &mut self.out).map_err(nonsense)?;
        self.send()?;
        self.await_one(Heard::Frame)?;
        Ok(self.talk.take_frame())
    }

    fn send(&mut self) -> io::Result<()> {
        let mut sent = 0;
        while sent < self.out.len() {
            sent += self.tls.write(&mut self.stream, &[IoSlice::new(&self.out[sent..])])?;
        }
        self.tls.flush(&mut self.stream)?;
        self.out.clear();
        Ok(())
    }

    fn await_one(&mut self, wanted: Heard) -> io::Result<()> {
        loop {
            let most = self.talk.wanted().min(self.buffer.len());
            let count = match self.tls.read(&mut self.stream, &mut self.buffer[..most]) {
                Ok(0) => return Err(ErrorKind::ConnectionReset.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Err(io::Error::new(ErrorKind::InvalidData, error));
                }
                Err(error) => return Err(error),
            };
            match self.talk.feed(&self.buffer[..count]).map_err(nonsense)? {
                Heard::Part => {}
                heard if heard == wanted => return Ok(()),
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }
}

fn nonsense(fault: Fault) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{fault:?}"))
}
