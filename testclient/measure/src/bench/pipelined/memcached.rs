//! Pipelines for memcached over TCP. Reads are one multi-key `get`, which lets extstore submit their I/O together.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::super::codec::{Answer, Kind};
use super::super::contents::{Contents, KEY_BYTES};
use super::super::memcached::set_text;
use super::resp::{TIMEOUT, connect};
use super::{Operation, Transport};

pub struct Memcached {
    stream: TcpStream,
    replies: Replies,
}

/// Matches replies to the operations of one pipeline.
struct Replies {
    contents: Contents,
    /// The first operation that the next reply can belong to.
    next: usize,
    /// The start of an incomplete reply.
    unparsed: Vec<u8>,
}

impl Memcached {
    pub fn connect(server: SocketAddr, contents: &Contents) -> io::Result<Self> {
        let replies = Replies { contents: contents.clone(), next: 0, unparsed: Vec::new() };
        Ok(Self { stream: connect(&server)?, replies })
    }
}

impl Transport for Memcached {
    fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        vec![self.stream.as_fd()]
    }

    fn send(&mut self, _: usize, operations: &[Operation], buffer: &mut Vec<u8>) -> io::Result<()> {
        let contents = &self.replies.contents;
        if operations.iter().all(|operation| operation.kind == Kind::Get) {
            buffer.extend_from_slice(b"get");
            for operation in operations {
                buffer.push(b' ');
                buffer.extend_from_slice(&contents.key(operation.key));
            }
            buffer.extend_from_slice(b"\r\n");
        } else {
            for &Operation { kind, key, .. } in operations {
                assert_eq!(kind, Kind::Put, "a pipeline does not mix reads and writes");
                buffer.extend(set_text(&contents.key(key), &contents.value(key, 0)));
            }
        }
        self.replies.next = 0;
        self.stream.write_all(buffer)
    }

    fn receive(&mut self, _: usize, operations: &mut [Operation], buffer: &mut [u8]) -> io::Result<bool> {
        match self.stream.read(buffer)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            bytes => self.replies.on_bytes(&buffer[..bytes], operations),
        }
    }

    fn has_timed_out(&self, age: Duration) -> io::Result<bool> {
        if TIMEOUT < age { Err(ErrorKind::TimedOut.into()) } else { Ok(false) }
    }

    fn udp_port(&self) -> Option<u16> {
        None
    }
}

impl Replies {
    /// Returns whether the pipeline is complete. A miss keeps no answer, so it counts as lost.
    fn on_bytes(&mut self, bytes: &[u8], operations: &mut [Operation]) -> io::Result<bool> {
        self.unparsed.extend_from_slice(bytes);
        let (mut rest, mut is_complete) = (self.unparsed.as_slice(), false);
        while let Some(end) = rest.iter().position(|&byte| byte == b'\n') {
            let (line, after) = rest.split_at(end + 1);
            let unexpected = || io::Error::other(format!("unexpected reply: {}", line.escape_ascii()));
            let open = &mut operations[self.next..];
            if let Some(key) = line.strip_prefix(b"VALUE ").and_then(|head| head.get(..KEY_BYTES)) {
                let Some((value, after)) = after.split_at_checked(self.contents.value_bytes() + 2) else {
                    break;
                };
                let hit =
                    open.iter().position(|read| self.contents.key(read.key) == key).ok_or_else(unexpected)?;
                let value = value.strip_suffix(b"\r\n");
                let is_right = value.is_some_and(|value| self.contents.is_value(open[hit].key, value));
                open[hit].answer = Some(if is_right { Answer::Right } else { Answer::Wrong });
                self.next += hit + 1;
                rest = after;
                continue;
            }
            if line == b"END\r\n" {
                is_complete = true;
            } else {
                let write =
                    open.first_mut().filter(|first| first.kind == Kind::Put).ok_or_else(unexpected)?;
                write.answer = Some(match line {
                    b"STORED\r\n" => Answer::Right,
                    _ if line.starts_with(b"SERVER_ERROR out of memory") => Answer::Refused,
                    _ => return Err(unexpected()),
                });
                self.next += 1;
                is_complete = self.next == operations.len();
            }
            rest = after;
        }
        self.unparsed.drain(..self.unparsed.len() - rest.len());
        Ok(is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_hit_with_the_right_value_is_served() {
        let contents = Contents::new(1, 100);
        let hit = |key, value| {
            [b"VALUE ", &contents.key(key)[..], b" 0 100\r\n", &contents.value(value, 0), b"\r\n"].concat()
        };
        let text = [hit(0, 0), hit(2, 9), hit(0, 0), b"END\r\n".to_vec()].concat();
        let mut operations = [0, 1, 2, 0].map(|key| Operation { kind: Kind::Get, key, answer: None });
        let mut replies = Replies { contents, next: 0, unparsed: Vec::new() };
        let complete = text.chunks(7).position(|bytes| replies.on_bytes(bytes, &mut operations).unwrap());
        assert_eq!(complete, Some(text.chunks(7).count() - 1));
        let expected = [Some(Answer::Right), None, Some(Answer::Wrong), Some(Answer::Right)];
        assert_eq!(operations.map(|operation| operation.answer), expected);
    }
}
