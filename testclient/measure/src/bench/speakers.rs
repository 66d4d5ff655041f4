//! How the clusters that are measured are spoken to: Violet and the bare relay by datagrams, Redis Cluster by its own protocol,
//! etcd by HTTP.
//!
//! A Redis client knows which master has a slot and keeps a connection to each. An etcd client keeps one connection to the
//! JSON gateway, which costs etcd more than gRPC would. Every value that is read is checked.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use violet_cli_support::signals::uninterrupted;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use violet_client::Key;

use super::clients::{Request, Speaker};
use super::codec::{Answer, Asked, Codec, Dialect, Kind};
use super::contents::Contents;
use super::redis::{self, Reply};
use super::relay::{GET_REPLY_BYTES, PUT_REPLY_BYTES};
use crate::routes::Routes;
use crate::values::Random;

/// Slots of Redis Cluster.
const SLOTS: usize = 16_384;
/// Bytes that are read at once.
const READ_BYTES: usize = 16 << 10;

/// Which keys and values, and which run they are of.
#[derive(Clone, Copy, Debug)]
pub struct Data {
    /// Of keys and values.
    pub seed: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// No two loads have the same.
    pub run: u32,
}

impl Data {
    fn contents(self) -> Contents {
        Contents::new(self.seed, self.value_bytes)
    }
}

/// What the datagrams are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// Violet's raw format.
    Raw,
    /// Its checksummed envelope.
    Protobuf,
    /// Requests of the raw format, and replies of the bare relay.
    Relay,
}

/// Which node a client asks.
pub enum Entry {
    /// Always the first.
    First,
    /// Any.
    Any,
    /// One that holds the key.
    Holder(Routes),
}

/// Clients with a socket each, answered from wherever it may be.
pub struct Datagrams {
    language: Language,
    contents: Contents,
    codec: Codec,
    servers: Vec<SocketAddr>,
    entry: Entry,
    sockets: Vec<UdpSocket>,
    random: Random,
    buffer: Vec<u8>,
}

impl Datagrams {
    /// Opens the sockets.
    ///
    /// # Errors
    /// As the system says.
    pub fn new(
        language: Language,
        data: Data,
        servers: &[SocketAddr],
        entry: Entry,
        clients: usize,
    ) -> io::Result<Self> {
        let open = |_| {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        let dialect = if language == Language::Protobuf { Dialect::Protobuf } else { Dialect::Raw };
        Ok(Self {
            language,
            contents: data.contents(),
            codec: Codec::new(dialect, data.contents(), data.run),
            servers: servers.to_vec(),
            entry,
            sockets: (0..clients).map(open).collect::<io::Result<_>>()?,
            random: Random::new(data.seed ^ u64::from(data.run)),
            buffer: Vec::new(),
        })
    }
}

impl Speaker for Datagrams {
    fn sockets(&self, client: usize) -> Vec<BorrowedFd<'_>> {
        vec![self.sockets[client].as_fd()]
    }

    fn ask(&mut self, client: usize, request: Request) -> io::Result<()> {
        let Request { number, kind, key } = request;
        self.buffer.clear();
        self.codec.write(kind, key, number, number as u32, &mut self.buffer);
        let server = match &self.entry {
            Entry::First => 0,
            Entry::Any => self.random.below(self.servers.len()),
            Entry::Holder(routes) => {
                let key = Key::parse(&self.contents.key(key)).expect("32 bytes are a legal key");
                routes.server(&key, kind == Kind::Put, &mut self.random)
            }
        };
        self.sockets[client].send_to(&self.buffer, self.servers[server]).map(drop)
    }

    fn hear(&mut self, client: usize, request: Request) -> io::Result<Option<Answer>> {
        let mut buffer = [0; READ_BYTES];
        let bytes = match uninterrupted(|| self.sockets[client].recv(&mut buffer)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            Err(error) => return Err(error),
        };
        let reply = &buffer[..bytes];
        if self.codec.number(reply) != Some(request.number) {
            return Ok(None);
        }
        if self.language == Language::Relay {
            let expected = if request.kind == Kind::Get { GET_REPLY_BYTES } else { PUT_REPLY_BYTES };
            return Ok(Some(if bytes == expected { Answer::Right } else { Answer::Wrong }));
        }
        let mut asked = Asked { kind: request.kind, key: request.key, pieces_seen: 0 };
        Ok(Some(self.codec.check(&mut asked, reply)))
    }

    fn give_up(&mut self, _client: usize) -> io::Result<()> {
        // Replies carry the number of their request.
        Ok(())
    }
}

/// A connection whose replies come in the order of the requests.
struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
    /// Replies to requests that were given up.
    stale: usize,
}

impl Connection {
    fn open(server: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(server)?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self { stream, received: Vec::new(), stale: 0 })
    }

    /// Takes what has come; whether there was anything.
    fn read(&mut self) -> io::Result<bool> {
        let mut buffer = [0; READ_BYTES];
        match self.stream.read(&mut buffer) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => {
                self.received.extend_from_slice(&buffer[..bytes]);
                Ok(true)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Clients of Redis Cluster, with a connection to each master.
pub struct Redis {
    contents: Contents,
    masters: usize,
    /// How many replicas a PUT waits for.
    awaited: usize,
    connections: Vec<Vec<Connection>>,
    /// The master that each client has asked, and how many replies it owes.
    asked: Vec<(usize, usize)>,
    buffer: Vec<u8>,
}

/// The first slot of a master, and the one behind its last.
pub fn slots_of(master: usize, masters: usize) -> (usize, usize) {
    (master * SLOTS / masters, (master + 1) * SLOTS / masters)
}

/// The master that owns a key.
pub(super) fn master_of(key: &[u8], masters: usize) -> usize {
    let slot = slot_of(key);
    (0..masters).find(|&master| slot < slots_of(master, masters).1).unwrap_or(0)
}

/// The slot of a key: CRC-16 as XMODEM has it.
fn slot_of(key: &[u8]) -> usize {
    let step = |sum: u16, byte: &u8| {
        (0..8)
            .fold(sum ^ u16::from(*byte) << 8, |sum, _| sum << 1 ^ if sum & 0x8000 == 0 { 0 } else { 0x1021 })
    };
    usize::from(key.iter().fold(0, step)) % SLOTS
}

impl Redis {
    /// Connects. PUTs wait until this many replicas have them.
    ///
    /// # Errors
    /// As the system says.
    pub fn new(data: Data, masters: &[SocketAddr], awaited: usize, clients: usize) -> io::Result<Self> {
        let connect = |_| masters.iter().map(|&master| Connection::open(master)).collect::<io::Result<_>>();
        Ok(Self {
            contents: data.contents(),
            masters: masters.len(),
            awaited,
            connections: (0..clients).map(connect).collect::<io::Result<_>>()?,
            asked: vec![(0, 0); clients],
            buffer: Vec::new(),
        })
    }

    fn judge(&self, request: Request, reply: Reply<'_>) -> Answer {
        let is_right = match (request.kind, reply) {
            (Kind::Put, Reply::Simple(text)) => text == b"OK",
            (Kind::Put, Reply::Integer(count)) => count == self.awaited.to_string().as_bytes(),
            (Kind::Get, Reply::Bulk(Some(value))) => self.contents.is_value(request.key, value),
            _ => false,
        };
        if is_right { Answer::Right } else { Answer::Wrong }
    }

    fn replies_to(&self, kind: Kind) -> usize {
        1 + usize::from(kind == Kind::Put && 0 < self.awaited)
    }
}

impl Speaker for Redis {
    fn sockets(&self, client: usize) -> Vec<BorrowedFd<'_>> {
        self.connections[client].iter().map(|connection| connection.stream.as_fd()).collect()
    }

    fn ask(&mut self, client: usize, request: Request) -> io::Result<()> {
        let key = self.contents.key(request.key);
        let value =
            (request.kind == Kind::Put).then(|| self.contents.value(request.key, request.number as u32));
        self.buffer.clear();
        redis::write_request(&key, value.as_deref(), &mut self.buffer);
        if 1 < self.replies_to(request.kind) {
            self.buffer.extend_from_slice(format!("WAIT {} 1000\r\n", self.awaited).as_bytes());
        }
        let master = master_of(&key, self.masters);
        self.asked[client] = (master, self.replies_to(request.kind));
        self.connections[client][master].stream.write_all(&self.buffer)
    }

    fn hear(&mut self, client: usize, request: Request) -> io::Result<Option<Answer>> {
        let (master, awaited) = self.asked[client];
        if !self.connections[client][master].read()? {
            // Late replies to requests that were given up; unread, they would wake us again and again.
            for connection in &mut self.connections[client] {
                connection.read()?;
            }
            return Ok(None);
        }
        let (mut answer, mut at) = (None, 0);
        let connection = &self.connections[client][master];
        let (mut stale, mut seen) = (connection.stale, 0);
        while let Some((reply, bytes)) =
            redis::parse(&connection.received[at..]).map_err(|_| ErrorKind::InvalidData)?
        {
            at += bytes;
            if 0 < stale {
                stale -= 1;
                continue;
            }
            seen += 1;
            let judged = self.judge(request, reply);
            answer = Some(if answer == Some(Answer::Wrong) { Answer::Wrong } else { judged });
        }
        if 0 < seen && seen < awaited {
            // Its other reply is still to come; all are looked at again then.
            return Ok(None);
        }
        let connection = &mut self.connections[client][master];
        connection.received.drain(..at);
        connection.stale = stale;
        Ok(answer)
    }

    fn give_up(&mut self, client: usize) -> io::Result<()> {
        // A first reply without its second is still among what was received.
        let (master, replies) = self.asked[client];
        self.connections[client][master].stale += replies;
        Ok(())
    }
}

/// Clients of etcd, with a connection each to one member.
pub struct Etcd {
    contents: Contents,
    connections: Vec<Connection>,
    buffer: Vec<u8>,
}

impl Etcd {
    /// Connects, to the members in turn.
    ///
    /// # Errors
    /// As the system says.
    pub fn new(data: Data, members: &[SocketAddr], clients: usize) -> io::Result<Self> {
        let connect = |client: usize| Connection::open(members[client % members.len()]);
        let connections = (0..clients).map(connect).collect::<io::Result<_>>()?;
        Ok(Self { contents: data.contents(), connections, buffer: Vec::new() })
    }

    /// Judges a whole body.
    fn judge(&self, request: Request, body: &[u8]) -> Answer {
        let text = String::from_utf8_lossy(body);
        let is_right = match request.kind {
            Kind::Put => text.contains("\"revision\""),
            Kind::Get => {
                let value = text.split("\"value\":\"").nth(1).and_then(|rest| rest.split('"').next());
                let value = value.and_then(|text| BASE64.decode(text).ok());
                value.is_some_and(|value| self.contents.is_value(request.key, &value))
            }
        };
        if is_right { Answer::Right } else { Answer::Wrong }
    }
}

/// The first whole response of HTTP/1.1 with a length: its body, and where it ends.
fn response(bytes: &[u8]) -> Result<Option<(&[u8], usize)>, ErrorKind> {
    let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
    let head = std::str::from_utf8(&bytes[..end]).map_err(|_| ErrorKind::InvalidData)?.to_ascii_lowercase();
    let length =
        head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
    let all = end + 4 + length.ok_or(ErrorKind::InvalidData)?;
    Ok((all <= bytes.len()).then(|| (&bytes[end + 4..all], all)))
}

impl Speaker for Etcd {
    fn sockets(&self, client: usize) -> Vec<BorrowedFd<'_>> {
        vec![self.connections[client].stream.as_fd()]
    }

    fn ask(&mut self, client: usize, request: Request) -> io::Result<()> {
        let key = BASE64.encode(self.contents.key(request.key));
        let (path, body) = match request.kind {
            Kind::Get => ("range", format!("{{\"key\":\"{key}\"}}")),
            Kind::Put => {
                let value = BASE64.encode(self.contents.value(request.key, request.number as u32));
                ("put", format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"))
            }
        };
        self.buffer.clear();
        write!(
            self.buffer,
            "POST /v3/kv/{path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        self.connections[client].stream.write_all(&self.buffer)
    }

    fn hear(&mut self, client: usize, request: Request) -> io::Result<Option<Answer>> {
        if !self.connections[client].read()? {
            return Ok(None);
        }
        loop {
            let connection = &self.connections[client];
            let Some((body, bytes)) = response(&connection.received)? else { return Ok(None) };
            let answer = (connection.stale == 0).then(|| self.judge(request, body));
            let connection = &mut self.connections[client];
            connection.received.drain(..bytes);
            connection.stale = connection.stale.saturating_sub(1);
            if answer.is_some() {
                return Ok(answer);
            }
        }
    }

    fn give_up(&mut self, client: usize) -> io::Result<()> {
        self.connections[client].stale += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_and_each_has_a_master() {
        // From the specification of Redis Cluster, and by `CLUSTER KEYSLOT`.
        assert_eq!(slot_of(b"123456789"), 0x31c3);
        assert_eq!(slot_of(b"foo"), 12_182);
        assert_eq!(slots_of(0, 5).0, 0);
        assert!((0..4).all(|master| slots_of(master, 5).1 == slots_of(master + 1, 5).0));
        assert_eq!(slots_of(4, 5).1, SLOTS);
    }

    #[test]
    fn responses_are_taken_whole() {
        let text = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}HTTP";
        assert_eq!(response(text), Ok(Some((&b"{}"[..], text.len() - 4))));
        assert_eq!(response(&text[..text.len() - 5]), Ok(None));
        assert_eq!(response(&text[..20]), Ok(None));
        assert!(response(b"HTTP/1.1 200 OK\r\n\r\n").is_err(), "no length");
    }
}
