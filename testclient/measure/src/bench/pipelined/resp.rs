//! Pipelines for Redis and Valkey: one connection per master, one write per pipeline.
//!
//! Writes block. That cannot deadlock, because these servers keep reading while their replies queue up.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::super::codec::{Answer, Kind};
use super::super::contents::{Contents, KEY_BYTES};
use super::super::redis::{self, Reply};
use super::{Change, Operation, Transport, write_decimal};

/// TCP loses nothing, so a server that is silent for this long has failed.
pub const TIMEOUT: Duration = Duration::from_secs(10);

pub struct Resp {
    streams: Vec<TcpStream>,
    contents: Contents,
    /// What precedes the key of a `SET`, and what follows its value.
    set_start: &'static str,
    set_end: String,
    /// The `WAIT` or `WAITAOF` command, and its expected reply.
    wait: Option<(String, String)>,
    replicas: usize,
    has_multi_key_gets: bool,
    sets: u32,
    replies_seen: usize,
    replies_expected: usize,
    /// The start of an incomplete reply.
    unparsed: Vec<u8>,
}

impl Resp {
    pub fn connect(masters: &[SocketAddr], contents: &Contents, replicas: usize) -> io::Result<Self> {
        let (set_start, set_end) = match contents.ttl_seconds().map(|ttl| ttl.to_string()) {
            Some(ttl) => ("*5\r\n$3\r\nSET\r\n", format!("\r\n$2\r\nEX\r\n${}\r\n{ttl}\r\n", ttl.len())),
            None => ("*3\r\n$3\r\nSET\r\n", "\r\n".to_owned()),
        };
        let wait = (command(&["WAIT", &replicas.to_string(), "0"]), format!(":{replicas}\r\n"));
        Ok(Self {
            streams: masters.iter().map(connect).collect::<io::Result<_>>()?,
            contents: contents.clone(),
            set_start,
            set_end,
            wait: (0 < replicas).then_some(wait),
            replicas,
            has_multi_key_gets: false,
            sets: 0,
            replies_seen: 0,
            replies_expected: 0,
            unparsed: Vec::new(),
        })
    }

    /// Sends a pipeline of GETs as one `MGET`, which Redis Cluster accepts only for the keys of one slot.
    pub fn with_multi_key_gets(self) -> Self {
        Self { has_multi_key_gets: true, ..self }
    }

    /// Ends a pipeline with writes in `WAITAOF`. A replica reports its fsync when it is next asked, or after up to a second.
    /// A client that `is_alone` therefore sends `WAIT` first, so that `WAITAOF` asks again.
    pub fn with_fsyncs(self, is_alone: bool) -> Self {
        let count = self.replicas.to_string();
        let (mut commands, mut replies) = self.wait.clone().filter(|_| is_alone).unwrap_or_default();
        commands += &command(&["WAITAOF", "1", &count, "0"]);
        replies += &format!("*2\r\n:1\r\n:{count}\r\n");
        Self { wait: Some((commands, replies)), ..self }
    }

    fn encode(&mut self, operations: &[Operation], out: &mut Vec<u8>) {
        let sets_before = self.sets;
        let mut get_start = "*2\r\n$3\r\nGET\r\n";
        if self.has_multi_key_gets && operations.iter().all(|operation| operation.kind == Kind::Get) {
            out.push(b'*');
            write_decimal(1 + operations.len(), out);
            out.extend_from_slice(b"\r\n$4\r\nMGET\r\n");
            get_start = "";
        }
        for &Operation { kind, key, change, .. } in operations {
            let start = match change {
                _ if kind == Kind::Get => get_start,
                Change::Set => self.set_start,
                Change::FailedAdd | Change::Lock => "*6\r\n$3\r\nSET\r\n",
                Change::Increment => "*2\r\n$4\r\nINCR\r\n",
                Change::Unlock => "*2\r\n$3\r\nDEL\r\n",
            };
            out.extend_from_slice(start.as_bytes());
            write_length(KEY_BYTES + self.contents.name_suffix(key).len(), out);
            self.contents.write_name(key, out);
            out.extend_from_slice(b"\r\n");
            self.sets = self.sets.wrapping_add(u32::from(kind == Kind::Put));
            if kind == Kind::Put && !matches!(change, Change::Increment | Change::Unlock) {
                write_length(self.contents.value_bytes_of(key), out);
                self.contents.write_value(key, self.sets, out);
                out.extend_from_slice(self.set_end.as_bytes());
                if change != Change::Set {
                    out.extend_from_slice(b"$2\r\nNX\r\n");
                }
            }
        }
        (self.replies_seen, self.replies_expected) = (0, operations.len());
        if let Some((command, _)) = self.wait.as_ref().filter(|_| self.sets != sets_before) {
            out.extend_from_slice(command.as_bytes());
            self.replies_expected += 1;
        }
    }

    fn on_bytes(&mut self, bytes: &[u8], operations: &mut [Operation]) -> io::Result<bool> {
        self.unparsed.extend_from_slice(bytes);
        let mut parsed = 0;
        while let Some((reply, length)) =
            redis::parse(&self.unparsed[parsed..]).map_err(|_| io::Error::other("cannot parse a reply"))?
        {
            if self.has_multi_key_gets && self.replies_seen == 0 && reply == Reply::Array(operations.len()) {
                parsed += length;
                continue;
            }
            if let Some(operation) = operations.get_mut(self.replies_seen) {
                let is_right = match (operation.kind, operation.change, reply) {
                    (Kind::Put, Change::Set | Change::Lock, Reply::Simple(text)) => text == b"OK",
                    (Kind::Put, Change::FailedAdd, Reply::Bulk(None)) => true,
                    (Kind::Put, Change::Increment, Reply::Integer(_)) => true,
                    (Kind::Put, Change::Unlock, Reply::Integer(count)) => count == b"1",
                    (Kind::Get, _, Reply::Bulk(Some(value))) => self.contents.is_value(operation.key, value),
                    (Kind::Get, _, Reply::Bulk(None)) => Contents::is_absent(operation.key),
                    _ => false,
                };
                operation.answer = Some(if is_right { Answer::Right } else { Answer::Wrong });
            } else {
                let (rest, expected) = (&self.unparsed[parsed..], self.wait.as_ref().map_or("", |it| &it.1));
                if rest != expected.as_bytes() && expected.as_bytes().starts_with(rest) {
                    break;
                } else if rest != expected.as_bytes() {
                    let text = rest.escape_ascii();
                    return Err(io::Error::other(format!(
                        "unexpected reply at the end of a pipeline: {text}"
                    )));
                }
                parsed += rest.len() - length;
            }
            self.replies_seen += 1;
            parsed += length;
        }
        self.unparsed.drain(..parsed);
        Ok(self.replies_seen == self.replies_expected)
    }
}

impl Transport for Resp {
    fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        self.streams.iter().map(AsFd::as_fd).collect()
    }

    fn send(&mut self, server: usize, operations: &[Operation], buffer: &mut Vec<u8>) -> io::Result<()> {
        self.encode(operations, buffer);
        self.streams[server].write_all(buffer)
    }

    fn receive(
        &mut self,
        socket: usize,
        operations: &mut [Operation],
        buffer: &mut [u8],
    ) -> io::Result<bool> {
        match self.streams[socket].read(buffer)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            bytes => self.on_bytes(&buffer[..bytes], operations),
        }
    }

    fn has_timed_out(&self, age: Duration) -> io::Result<bool> {
        if TIMEOUT < age { Err(ErrorKind::TimedOut.into()) } else { Ok(false) }
    }
}

fn command(words: &[&str]) -> String {
    let strings: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{strings}", words.len())
}

/// Starts a bulk string.
fn write_length(bytes: usize, out: &mut Vec<u8>) {
    out.push(b'$');
    write_decimal(bytes, out);
    out.extend_from_slice(b"\r\n");
}

/// Opens a connection without Nagle's algorithm.
pub fn connect(server: &SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(server, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_of_an_mget_is_checked() {
        let contents = Contents::new(1, 100);
        let mut resp = Resp::connect(&[], &contents, 2).unwrap().with_multi_key_gets();
        let mut operations = [7, 8].map(|key| Operation::new(Kind::Get, key));
        let mut sent = Vec::new();
        resp.encode(&operations, &mut sent);
        let keys = [7, 8].map(|key| [b"$32\r\n", &contents.key(key)[..], b"\r\n"].concat());
        assert_eq!(sent, [&b"*3\r\n$4\r\nMGET\r\n"[..], &keys.concat()].concat());
        let first = [b"*2\r\n$100\r\n", &contents.value(7, 1)[..], b"\r\n"].concat();
        assert!(!resp.on_bytes(&first, &mut operations).unwrap());
        assert!(resp.on_bytes(b"$-1\r\n", &mut operations).unwrap());
        assert_eq!(operations.map(|operation| operation.answer), [Some(Answer::Right), Some(Answer::Wrong)]);
    }

    #[test]
    fn only_a_pipeline_with_writes_waits_for_replicas() {
        let contents = Contents::new(1, 100);
        let mut resp = Resp::connect(&[], &contents, 2).unwrap();
        let mut operations = [Kind::Get, Kind::Put].map(|kind| Operation::new(kind, 7));
        let (mut sent, mut expected) = (Vec::new(), Vec::new());
        resp.encode(&operations[..1], &mut sent);
        redis::write_request(&contents.key(7), None, &mut expected);
        assert_eq!(sent, expected);

        sent.clear();
        resp.encode(&operations, &mut sent);
        redis::write_request(&contents.key(7), Some(&contents.value(7, 1)), &mut expected);
        assert_eq!(sent.strip_prefix(&expected[..]).unwrap(), b"*3\r\n$4\r\nWAIT\r\n$1\r\n2\r\n$1\r\n0\r\n");
        let parts = ["$-1\r\n+O", "K\r\n", ":2\r\n"];
        assert_eq!(
            parts.map(|part| resp.on_bytes(part.as_bytes(), &mut operations).unwrap()),
            [false, false, true]
        );
        assert_eq!(operations.map(|operation| operation.answer), [Some(Answer::Wrong), Some(Answer::Right)]);

        resp.encode(&operations, &mut sent);
        assert!(resp.on_bytes(b"$-1\r\n+OK\r\n:1\r\n", &mut operations).is_err(), "too few replicas");
        assert!(resp.has_timed_out(TIMEOUT + Duration::from_millis(1)).is_err());
    }
}
