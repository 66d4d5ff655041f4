//! One client's encrypted sessions under the cluster key. They last as long as a cookie, two minutes.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use violet_client::wire::access::RefusalReply;
use violet_client::wire::cipher::Cipher;
use violet_client::wire::encryption::{Hello, KeyKind, Prefix, Received};
use violet_client::{AccessKey, Format, MessageId};

use crate::values::Random;

const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The session with one node.
pub struct Session {
    prefix: Prefix,
    requests: Cipher,
    replies: Cipher,
    opened_at: Instant,
    counter: u32,
}

impl Session {
    pub fn open(server: SocketAddr, cluster_key: &[u8; 32]) -> io::Result<Self> {
        let (key, kind, mut bytes) = (AccessKey::cluster(cluster_key), KeyKind::Cluster, Vec::new());
        Hello { kind, key: key.id() }.encode(Format::Raw, MessageId([b'v'; 16]), &mut bytes);
        let socket = UdpSocket::bind((server.ip(), 0))?;
        socket.set_read_timeout(Some(HELLO_TIMEOUT))?;
        socket.send_to(&bytes, server)?;
        let length = socket.recv(&mut bytes)?;
        let cookie = RefusalReply::decode(Format::Raw, &bytes[..length]).and_then(|reply| reply.cookie);
        let cookie =
            cookie.ok_or_else(|| io::Error::other("the node refuses encryption with this cluster key"))?;
        // The load has no secrets, so this need only be unique.
        let prefix = Prefix::new(kind, &u128::from(Random::fresh_seed()).to_le_bytes(), &cookie);
        let (requests, replies) =
            (Cipher::new(&prefix.request_key(&key)), Cipher::new(&prefix.reply_key(&key)));
        Ok(Self { prefix, requests, replies, opened_at: Instant::now(), counter: 0 })
    }

    /// Replaces the contents of `buffer` with the encrypted request.
    pub fn encrypt<'a>(&mut self, request: &[u8], buffer: &'a mut Vec<u8>) -> &'a [u8] {
        self.counter += 1;
        buffer.clear();
        let age_ms = self.opened_at.elapsed().as_millis() as u32;
        self.prefix.encrypt(&self.requests, self.counter, age_ms, request, buffer);
        buffer
    }

    /// The reply in a datagram, if it belongs to this session.
    pub fn decrypt<'a>(&self, datagram: &[u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        match Received::decode(datagram) {
            Received::Reply(id, ciphertext) if id == self.prefix.session() => {
                ciphertext.decrypt(&self.replies, buffer)
            }
            _ => None,
        }
    }
}
