//! A blocking, authenticated TCP connection to a node.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::conversation::{BulkKey, Conversation, Fault, Heard, Hello, NONCE_BYTES};
use super::{Generation, MemberId, key};
use crate::ids::random_number;

/// The newest version of questions that programs of this release know.
const NEWEST: u8 = 1;
/// How long a member may take for anything.
const PATIENCE: Duration = Duration::from_secs(10);

/// An open bulk connection. Drop it after an error.
#[derive(Debug)]
pub struct Line {
    stream: TcpStream,
    talk: Conversation,
    /// What is sent next, and what was read.
    out: Vec<u8>,
    buffer: Vec<u8>,
}

impl Line {
    /// Connects to a node's advertised address and authenticates with the cluster key.
    ///
    /// # Errors
    /// If the node is unreachable or closes the connection, as it does on a key mismatch.
    pub fn open(member: SocketAddr, cluster_key: &[u8; 32]) -> io::Result<Self> {
        let mut nonce = [0; NONCE_BYTES];
        nonce.chunks_exact_mut(8).for_each(|part| part.copy_from_slice(&random_number().to_le_bytes()));
        let hello = Hello {
            newest: 0,
            key: [0; 4],
            sender: MemberId::PROGRAM,
            receiver: MemberId::of(member),
            generation: 0,
            nonce,
        };
        let talk = Conversation::ask(BulkKey::new(NEWEST, &key::for_programs(cluster_key)), hello);
        let stream = TcpStream::connect_timeout(&member, PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        let out = talk.hello().to_vec();
        let mut line = Self { stream, talk, out, buffer: vec![0; 64 * 1024] };
        line.send()?;
        line.await_one(Heard::Hello)?;
        line.talk.greet(&mut line.out);
        line.send()?;
        Ok(line)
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
        self.stream.write_all(&self.out)?;
        self.out.clear();
        Ok(())
    }

    fn await_one(&mut self, wanted: Heard) -> io::Result<()> {
        loop {
            let most = self.talk.wanted().min(self.buffer.len());
            let count = match self.stream.read(&mut self.buffer[..most]) {
                Ok(0) => return Err(io::ErrorKind::ConnectionReset.into()),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            match self.talk.feed(&self.buffer[..count]).map_err(nonsense)? {
                Heard::Part => {}
                heard if heard == wanted => return Ok(()),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }
}

fn nonsense(fault: Fault) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{fault:?}"))
}
