//! Pipelines for memcached over TCP. Reads are one multi-key `get`, which lets extstore submit their I/O together.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::super::codec::{Answer, Kind};
use super::super::contents::{Contents, KEY_BYTES};
use super::resp::{TIMEOUT, connect};
use super::{Operation, Transport};

/// The command that a PUT becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// `set` without a TTL.
    Set,
    /// `set` with a TTL of 1 s.
    SetForSecond,
    /// `set` of a counter to 0.
    SetZero,
    /// `incr` by 1.
    Increment,
}

impl Verb {
    fn encode(self, contents: &Contents, key: u32, out: &mut Vec<u8>) -> io::Result<()> {
        out.extend_from_slice(if self == Self::Increment { b"incr " } else { b"set " });
        out.extend_from_slice(&contents.key(key));
        match self {
            Self::Set | Self::SetForSecond => {
                write!(out, " 0 {} {}\r\n", u8::from(self == Self::SetForSecond), contents.value_bytes())?;
                out.extend(contents.value(key, 0));
            }
            Self::SetZero => out.extend_from_slice(b" 0 0 1\r\n0"),
            Self::Increment => out.extend_from_slice(b" 1"),
        }
        out.write_all(b"\r\n")
    }

    /// `None` if the line is neither this command's success nor a refusal.
    fn answer(self, line: &[u8]) -> Option<Answer> {
        let is_right = match self {
            Self::Set | Self::SetForSecond | Self::SetZero => line == b"STORED\r\n",
            Self::Increment => {
                matches!(line, [b'1'..=b'9', rest @ .., b'\r', b'\n'] if rest.iter().all(u8::is_ascii_digit))
            }
        };
        if is_right {
            Some(Answer::Right)
        } else {
            line.starts_with(b"SERVER_ERROR ").then_some(Answer::Refused)
        }
    }
}

pub struct Memcached {
    stream: TcpStream,
    replies: Replies,
}

/// Matches replies to the operations of one pipeline.
struct Replies {
    contents: Contents,
    verb: Verb,
    /// The first operation that the next reply can belong to.
    next: usize,
    /// The start of an incomplete reply.
    unparsed: Vec<u8>,
}

impl Memcached {
    pub fn connect(server: SocketAddr, contents: &Contents, verb: Verb) -> io::Result<Self> {
        let replies = Replies { contents: contents.clone(), verb, next: 0, unparsed: Vec::new() };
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
                self.replies.verb.encode(contents, key, buffer)?;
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
                write.answer = Some(self.verb.answer(line).ok_or_else(unexpected)?);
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
    fn only_a_number_answers_an_increment() {
        let answers = ["12\r\n", "SERVER_ERROR busy\r\n", "NOT_FOUND\r\n", "STORED\r\n"]
            .map(|line| Verb::Increment.answer(line.as_bytes()));
        assert_eq!(answers, [Some(Answer::Right), Some(Answer::Refused), None, None]);
    }

    #[test]
    fn only_a_hit_with_the_right_value_is_served() {
        let contents = Contents::new(1, 100);
        let hit = |key, value| {
            [b"VALUE ", &contents.key(key)[..], b" 0 100\r\n", &contents.value(value, 0), b"\r\n"].concat()
        };
        let text = [hit(0, 0), hit(2, 9), hit(0, 0), b"END\r\n".to_vec()].concat();
        let mut operations = [0, 1, 2, 0].map(|key| Operation { kind: Kind::Get, key, answer: None });
        let mut replies = Replies { contents, verb: Verb::Set, next: 0, unparsed: Vec::new() };
        let complete = text.chunks(7).position(|bytes| replies.on_bytes(bytes, &mut operations).unwrap());
        assert_eq!(complete, Some(text.chunks(7).count() - 1));
        let expected = [Some(Answer::Right), None, Some(Answer::Wrong), Some(Answer::Right)];
        assert_eq!(operations.map(|operation| operation.answer), expected);
    }
}
